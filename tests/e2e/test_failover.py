"""Failover: when nodes are killed, no acknowledged write is lost, and clients of each SDK keep their stream
position."""

import asyncio
import contextlib
import time

import pytest
from harness import Raw, TcpRelay, api, assert_timing, cluster, connect, token
from harness.failover import RESUMED_S_MAX, Plan, failover
from harness.feed import Feed, resumed


@contextlib.asynccontextmanager
async def client_of(sdk, relay, user, kind):
    """A client that is subscribed to its inbox (`kind` is "inbox") or to the channel named `user`."""
    async with await connect(sdk, relay, token=token(user if kind == "inbox" else "alice")) as it:
        if kind == "inbox":
            await it.events.next("subscribed", channel=f"#{user}", server=True)
        else:
            await it.subscribe(user)
        yield it


@pytest.mark.parametrize("position", ["never lost", "before", "during", "after"])
@pytest.mark.parametrize("kind", ["subscription", "inbox"])
async def test_a_client_keeps_its_position_when_the_owner_is_killed(sdk, kind, position):
    """`position`: whether the client is disconnected before, during or after the failover, or never."""
    async with cluster(3) as c, TcpRelay(c[0]) as relay, api(c[1]) as server:
        owner = c[2]
        key = await c.key(owner, "user-" if kind == "inbox" else "chat:")
        channel = f"#{key}" if kind == "inbox" else key
        async with client_of(sdk, relay, key, kind) as alice:
            feed = Feed(server, channel)
            await feed.publish()
            await feed.reached(alice)
            if position == "before":
                await relay.cut()
            await feed.publish()
            owner.kill()
            if position == "during":
                await relay.cut()
            await feed.publish()
            if position == "after":
                await feed.reached(alice)
                await relay.cut()
            await feed.publish()
            if position == "never lost":
                await feed.reached_exactly(alice)
                assert len(alice.events.seen("connected")) == 1, "the failover made the client reconnect"
                return
            await relay.restore()
            await resumed(alice, channel)
            await feed.reached_exactly(alice)


@pytest.mark.parametrize("victim", ["gateway", "gateway and owner"])
async def test_clients_of_a_killed_node_resume_on_another(sdk, victim):
    async with cluster(3) as c, TcpRelay(c[0], c[1]) as relay, api(c[1]) as server:
        owner = c[0] if victim == "gateway and owner" else c[2]
        user, room = await c.key(owner, "user-"), await c.key(owner)
        async with client_of(sdk, relay, user, "inbox") as alice:
            await alice.subscribe(room)
            feed = Feed(server, f"#{user}", room)
            await feed.publish()
            await feed.reached(alice)
            c[0].kill()
            await feed.publish()
            await resumed(alice, f"#{user}", room)
            await feed.publish()
            await feed.reached_exactly(alice)


@pytest.mark.has_timing
async def test_nothing_acknowledged_is_lost_when_nodes_are_killed():
    report = await failover(Plan.from_environment(kills=6, publications=20_000))
    assert report.violations() == []
    assert_timing(not report.slow_failovers(), report.slow_failovers())


@pytest.mark.timing
async def test_users_connect_at_once_while_a_killed_node_restarts():
    """The kills above follow each other within 5 s, so that connects may have to wait for the earlier victim."""
    users = [f"user-{number}" for number in range(60)]

    async def connect_s(node, user):
        async with await Raw.dial(node.ws) as client:
            started = time.monotonic()
            await client.connect(token=token(user))
            return time.monotonic() - started

    async def slowest_connect_s(node):
        await node.ready()
        return max(await asyncio.gather(*(connect_s(node, user) for user in users)))

    async with cluster(4, peers=True) as c:
        await slowest_connect_s(c[0])
        await c.wait_healthy()

        c[0].kill()
        c[0].launch()
        waits = await asyncio.gather(*(slowest_connect_s(node) for node in c))

    _, limit_s = RESUMED_S_MAX["p99"]
    assert max(waits) < limit_s, waits


@pytest.mark.has_timing
async def test_nothing_acknowledged_is_lost_when_nodes_are_killed_and_paused():
    report = await failover(Plan.from_environment(kills=3, pauses=3, pause_max=8, publications=10_000))
    assert report.violations() == []
    assert_timing(not report.slow_failovers(), report.slow_failovers())


async def test_with_one_replica_the_recorder_detects_lost_publications():
    """Shows that the tests above can fail."""
    report = await failover(Plan(kills=6, publications=20_000, copies=1))
    assert report.lost and report.gaps, report.table()
