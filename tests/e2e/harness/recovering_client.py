"""A lightweight client for heavy traffic, which tracks its positions as SDKs do.

It holds one connection to one node. When that closes, it connects to any other node and resubscribes from its epoch
and offset. It never sends a publication twice.
"""

import asyncio
import contextlib
import random

import websockets

from .raw import Raw
from .recorder import ACKNOWLEDGED, CUT, REFUSED
from .settings import token
from .waiting import DEADLINE_S

RETRY_S = 0.05
DIAL_S = 5.0
RESUBSCRIBE = 2500


class RecoveringClient:
    """A subscriber that also publishes, for each `PublisherLog` whose channel it is subscribed to."""

    def __init__(self, name, nodes, subscriber_log, adopts_epochs=True, seed=0):
        self.name, self.subscriber_log = name, subscriber_log
        self.channels = sorted(subscriber_log.channels)
        self.node = None
        self.session = 0
        # The flag that the JavaScript SDK sets: the client adopts a new epoch from the publication that carries it.
        self._flag = {"flag": 1} if adopts_epochs else {}
        self._nodes = list(nodes)
        self._random = random.Random(f"{seed} {name}")
        self._raw = None
        self._id = 0
        # The highest command id with a response. All earlier commands have reached the server.
        self._answered_id = 0
        self._positions = {}
        self._subscribed = set()
        self._subscribing = {}
        self._publishing = {}
        self._retries = set()
        self._task = None
        self._all_subscribed = asyncio.Event()
        self._answered = asyncio.Event()

    async def __aenter__(self):
        return await self.start()

    async def __aexit__(self, *_):
        await self.close()

    async def start(self, within=DEADLINE_S):
        """Connects to the first of its nodes and subscribes to all its channels."""
        self._task = asyncio.ensure_future(self._run())
        await self.subscribed(within)
        return self

    async def subscribed(self, within=DEADLINE_S):
        async with asyncio.timeout(within):
            await self._all_subscribed.wait()

    async def close(self):
        if self._task is not None:
            self._task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._task
            self._task = None

    def can_publish(self, publisher_log):
        return publisher_log.channel in self._subscribed

    async def publish(self, publisher_logs):
        """Sends the next publication of each `PublisherLog` in one frame, without waiting for the responses.
        Skips those whose channel isn't currently subscribed. Returns the sequence numbers."""
        session, commands, sent = self.session, [], []
        for publisher_log in filter(self.can_publish, publisher_logs):
            number = publisher_log.send(session)
            content = {"channel": publisher_log.channel, "data": [publisher_log.number, number]}
            commands.append({"id": self._next(), "publish": content})
            self._publishing[self._id] = (publisher_log, number)
            sent.append((publisher_log, number))
        # On a closed connection none of them gets a response; `_on_disconnect` records that.
        with contextlib.suppress(websockets.ConnectionClosed, OSError):
            if commands:
                await self._raw.send(*commands)
        return sent

    async def publish_until_acknowledged(self, publisher_log, within=DEADLINE_S):
        """Publishes new sequence numbers of a `PublisherLog` until one is acknowledged, and returns that number."""
        async with asyncio.timeout(within):
            while True:
                await self._all_subscribed.wait()
                for _, number in await self.publish([publisher_log]):
                    await self.wait_for_responses(within)
                    if publisher_log.acknowledged(number):
                        return number
                await asyncio.sleep(RETRY_S)

    async def wait_for_responses(self, within):
        """Waits until every command sent has its response, or until the timeout."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(within):
                while self._publishing:
                    self._answered.clear()
                    await self._answered.wait()

    async def _run(self):
        nodes = list(self._nodes)
        while True:
            for node in nodes:
                with contextlib.suppress(OSError, websockets.WebSocketException, TimeoutError):
                    await self._serve(node)
            await asyncio.sleep(RETRY_S)
            self._random.shuffle(nodes)

    async def _serve(self, node):
        """Runs one connection until it closes."""
        async with await Raw.dial(node.ws, open_timeout=DIAL_S) as raw:
            try:
                self._raw, self.session = raw, self.session + 1
                reply = await raw.call(connect={"token": token(self.name)})
                if "error" in reply:
                    # An SDK connects again after a temporary error.
                    assert reply["error"].get("temporary"), reply
                    return
                self.node = node
                await self._subscribe(*self.channels)
                async for message in raw.messages():
                    # A failed send must not discard the responses that arrived before the close.
                    with contextlib.suppress(websockets.ConnectionClosed):
                        await self._handle(message)
            finally:
                self._on_disconnect()

    def _on_disconnect(self):
        self.node = None
        self._subscribed.clear()
        self._subscribing.clear()
        for task in self._retries:
            task.cancel()
        for command, (publisher_log, number) in self._publishing.items():
            publisher_log.record_result(number, CUT, overtaken=command < self._answered_id)
        self._publishing.clear()
        self._answered.set()
        self._all_subscribed.clear()

    async def _subscribe(self, *channels):
        commands = []
        for channel in channels:
            position = self._positions.get(channel)
            recovery = {"recover": True, **position} if position else {}
            content = {"channel": channel, **self._flag, **recovery}
            commands.append({"id": self._next(), "subscribe": content})
            self._subscribing[self._id] = channel
        await self._raw.send(*commands)

    async def _handle(self, message):
        if "push" in message:
            await self._handle_push(message["push"])
        elif not message:
            await self._raw.socket.send("{}")
        else:
            self._handle_response(message)

    def _handle_response(self, message):
        self._answered_id = max(self._answered_id, message["id"])
        if message["id"] in self._publishing:
            publisher_log, number = self._publishing.pop(message["id"])
            publisher_log.record_result(number, REFUSED if "error" in message else ACKNOWLEDGED)
            self._answered.set()
        elif message["id"] in self._subscribing:
            self._handle_subscribed(self._subscribing.pop(message["id"]), message)

    async def _handle_push(self, push):
        channel = push.get("channel")
        if "pub" in push:
            self._handle_publication(channel, push["pub"])
        elif "unsubscribe" in push:
            self._subscribed.discard(channel)
            self._all_subscribed.clear()
            if push["unsubscribe"]["code"] >= RESUBSCRIBE:
                await self._subscribe(channel)
            else:
                self.subscriber_log.ended(channel, f"unsubscribed {push['unsubscribe']['code']}")
        elif "disconnect" in push:
            await self._raw.socket.close()

    def _handle_subscribed(self, channel, message):
        if "error" in message:
            self._handle_refused(channel, message["error"])
            return
        result = message["subscribe"]
        self.subscriber_log.subscribed(channel, result.get("recovered", False))
        position = {"epoch": result.get("epoch", ""), "offset": result.get("offset", 0)}
        self._positions[channel] = position
        for publication in result.get("publications", []):
            self._handle_publication(channel, publication)
        self._subscribed.add(channel)
        if len(self._subscribed) == len(self.channels):
            self._all_subscribed.set()

    def _handle_refused(self, channel, error):
        if not error.get("temporary"):
            self.subscriber_log.ended(channel, f"error {error['code']}")
            self._positions.pop(channel, None)
        retry = asyncio.ensure_future(self._subscribe_later(channel))
        self._retries.add(retry)
        retry.add_done_callback(self._retries.discard)

    async def _subscribe_later(self, channel):
        await asyncio.sleep(RETRY_S)
        with contextlib.suppress(websockets.ConnectionClosed, OSError):
            await self._subscribe(channel)

    def _handle_publication(self, channel, publication):
        position = self._positions[channel]
        if publication.get("epoch"):
            position["epoch"] = publication["epoch"]
        position["offset"] = publication.get("offset", position["offset"])
        self.subscriber_log.received(channel, publication["data"])

    def _next(self):
        self._id += 1
        return self._id
