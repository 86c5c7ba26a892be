"""Streams migrate to other nodes while clients read them. Each SDK keeps its position across the epoch change."""

import asyncio

import pytest
from cent import PublishRequest
from harness import DEADLINE_S, TcpRelay, api, cluster, connect, token


class Feed:
    """Publishes 0, 1, 2, … to a channel through the server API at a constant rate."""

    def __init__(self, server, channel):
        self.sent, self.epochs, self.failed = 0, [], []
        self._is_stopped = False
        self._task = asyncio.ensure_future(self._publish(server, channel))

    async def _publish(self, server, channel):
        while not self._is_stopped:
            try:
                response = await server.publish(PublishRequest(channel=channel, data=self.sent))
            except Exception as error:  # whatever the client raises is a failed publish
                self.failed.append((self.sent, repr(error)))
                continue
            self.sent += 1
            if response.epoch not in self.epochs:
                self.epochs.append(response.epoch)
            await asyncio.sleep(0.02)

    async def wait_for_progress(self, number=10, within=DEADLINE_S):
        goal = self.sent + number
        async with asyncio.timeout(within):
            while self.sent < goal:
                await asyncio.sleep(0.01)

    async def stop(self):
        """Stops between two publications, so that each one was acknowledged."""
        self._is_stopped = True
        await self._task
        return self.sent


@pytest.mark.parametrize("kind", ["subscription", "inbox"])
async def test_a_client_keeps_its_position_while_its_stream_migrates_away_and_back(sdk, kind):
    async with cluster(4) as c, TcpRelay(c[0]) as relay, api(c[1]) as server:
        mover, server_side = c[3], kind == "inbox"
        key = await c.key(mover, "user-" if server_side else "long:")
        user, channel = (key, f"#{key}") if server_side else ("alice", key)
        async with await connect(sdk, relay, token=token(user)) as alice:
            if not server_side:
                await alice.subscribe(channel)
            feed = Feed(server, channel)
            await feed.wait_for_progress()
            mover.terminate()
            assert await mover.exit_code() == 0
            await c.settled()
            await feed.wait_for_progress()
            await mover.start()
            await c.settled()
            assert await c[0].owner(key) == mover.name
            await feed.wait_for_progress()
            assert len(feed.epochs) >= 3, feed.epochs
            # Neither migration closed the connection.
            assert len(alice.events.seen("connected")) == 1

            # By now, the SDK's position is in the latest epoch.
            before = len(alice.events.seen("subscribed", channel=channel))
            relay.drop()
            await alice.events.count(2, "connected")
            back = (await alice.events.count(before + 1, "subscribed", channel=channel))[-1]
            assert (back["was_recovering"], back["recovered"]) == (True, True), back
            assert back["epoch"] == feed.epochs[-1]
            await feed.wait_for_progress()

            sent = await feed.stop()
            assert feed.failed == []
            await alice.events.next("publication", channel=channel, data=sent - 1)
            again = alice.events.seen("subscribed", channel=channel, was_recovering=True)
            assert again and all(event["recovered"] for event in again), again
            got = alice.events.seen("publication", channel=channel)
            assert all(event["server"] == server_side for event in got)
            assert [event["data"] for event in got] == list(range(sent))
