"""Steady traffic over many channels, and a check that all of it arrives."""

import asyncio

from .clients import connect
from .settings import token
from .waiting import DEADLINE_S


class Load:
    """One publisher per channel at a constant rate, and subscribers to all channels."""

    def __init__(self, channels, pause):
        self.channels = channels
        self.pause = pause
        self.sent = {channel: 0 for channel in channels}
        self.failed = []
        self.listeners = {}
        self._publishers = []
        self._tasks = []

    async def listen(self, name, to, sdk="python", **options):
        """Adds a subscriber that is connected to a node or a `TcpRelay`."""
        client = await connect(sdk, to, token=token(f"listener-{name}"), **options)
        for channel in self.channels:
            await client.subscribe(channel)
        self.listeners[name] = client
        return client

    async def publish_on(self, *nodes):
        """Starts publishing. The channels are distributed over these nodes."""
        for number, node in enumerate(nodes):
            client = await connect("python", node, token=token(f"publisher-{number}"))
            self._publishers.append(client)
            for channel in self.channels[number :: len(nodes)]:
                await client.subscribe(channel)
                self._tasks.append(asyncio.ensure_future(self._publish(client, channel)))

    async def _publish(self, client, channel):
        while True:
            number = self.sent[channel]
            try:
                await client.publish(channel, number)
                self.sent[channel] = number + 1
            except asyncio.CancelledError:
                raise
            except Exception as error:  # whatever the SDK raises is a failed publish
                self.failed.append((channel, number, repr(error)))
            await asyncio.sleep(self.pause)

    async def wait_for_progress(self, number=3, within=DEADLINE_S):
        """Waits until `number` more publications have succeeded in every channel."""
        goal = {channel: sent + number for channel, sent in self.sent.items()}
        async with asyncio.timeout(within):
            while any(self.sent[channel] < goal[channel] for channel in self.channels):
                await asyncio.sleep(self.pause)

    async def stop(self):
        """Stops publishing. Every publish that has a response by then counts."""
        await asyncio.sleep(self.pause)
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def arrived(self, name, channel, within=DEADLINE_S):
        """The payloads that a subscriber received in a channel, once all acknowledged ones have arrived."""
        sent = self.sent[channel]
        events = self.listeners[name].events
        got = [event["data"] for event in events.seen("publication", channel=channel)]
        missing = sorted(set(range(sent)) - set(got))
        for number in missing:
            await events.next("publication", within, channel=channel, data=number)
        return [event["data"] for event in events.seen("publication", channel=channel)]

    async def check(self):
        """Checks that no publish failed, and that every subscriber received every publication once and in order."""
        assert self.failed == [], self.failed[:5]
        for name in self.listeners:
            for channel in self.channels:
                got = await self.arrived(name, channel)
                # A publish that was cancelled in flight may have arrived, too.
                expected = list(range(max(self.sent[channel], len(got))))
                assert got == expected, f"{name} got of {channel}: {got}"
                assert len(got) <= self.sent[channel] + 1

    async def close(self):
        await self.stop()
        for client in [*self._publishers, *self.listeners.values()]:
            await client.close()

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        await self.close()
