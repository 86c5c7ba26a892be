"""All nodes are restarted one after the other under load, as in an upgrade. No client notices."""

import os

import pytest
from harness import cluster
from harness.node import BINARY
from harness.recorder import REFUSED, UNANSWERED, Recorder
from harness.redis import RedisClient, RedisError, answers, open_redis
from harness.traffic import Traffic
from harness.waiting import eventually

CHANNELS = [f"long:{number}" for number in range(8)]
SDKS = ("js", "python", "js", "python")
BETWEEN = 300


# The binary of a released version, as `.ci/released` builds it.
RELEASED = os.environ.get("ORBWEB_RELEASED")


@pytest.mark.parametrize("nodes", [2, 3])
async def test_a_rolling_restart_fails_loses_and_repeats_nothing(nodes):
    await roll(nodes, BINARY, BINARY)


@pytest.mark.skipif(RELEASED is None, reason="ORBWEB_RELEASED names no released binary")
@pytest.mark.parametrize("way", ["up", "down"])
async def test_a_released_version_is_replaced_node_by_node_and_the_other_way_round(way):
    before, after = (RELEASED, BINARY) if way == "up" else (BINARY, RELEASED)
    await roll(3, before, after)


@pytest.mark.skipif(RELEASED is None, reason="ORBWEB_RELEASED names no released binary")
async def test_values_wait_for_the_last_released_node_and_then_keep_such_nodes_out():
    async with cluster(2, peers=True, binary=RELEASED) as c:
        open_redis(c[0]).binary = BINARY
        await restart(c, c[0])
        await answers(c[0].redis_port)
        client = await RedisClient.connect(c[0].redis_port)
        assert isinstance(await client("SET", "k", "v"), RedisError)
        c[1].binary = BINARY
        await restart(c, c[1])

        async def is_stored():
            stored = await client("SET", "k", "v") == "OK"
            return stored and all([await node.counter("orbweb_memory_values") > 0 for node in c])

        await eventually(is_stored, 15, "both nodes hold the value")
        late = c.node("late", binary=RELEASED)
        late.launch()

        def is_explained():
            return all("link.refused" in node.log and "upgrade late" in node.log for node in (c[0], late))

        await eventually(is_explained, 15, "both sides log why")
        assert await late.get_status_code("/readyz") == 503
        assert await client("GET", "k") == b"v"
        client.close()


async def roll(nodes, before, after):
    """Restarts each node of one binary with another, under load."""
    recorder = Recorder()
    async with cluster(nodes, peers=True, binary=before) as c:
        async with Traffic(c, recorder, CHANNELS, rate=300, keepers=4, sdks=SDKS) as traffic:
            for node in c:
                await recorder.reaches(recorder.acknowledged + BETWEEN, 15)
                node.binary = after
                await restart(c, node)
            await recorder.reaches(recorder.acknowledged + BETWEEN, 15)
            await traffic.stop()
            lacking = await traffic.arrived(15)
    assert recorder.count(REFUSED) + recorder.count(UNANSWERED) == 0, traffic.failures
    taken = recorder.taken_unanswered()
    assert not taken, {recorder.name(item): how for item, how in taken.items()}
    assert not any(lacking.values()), lacking
    for account in recorder.accounts:
        assert account.gaps == [], account
        assert account.foreign == [], account
        assert account.again == [], account
        assert account.out_of_order() == [], account


async def restart(c, node):
    """Drains a node and starts it again, and goes on as soon as every node says it is ready."""
    node.terminate()
    assert await node.exit_code(within=40) == 0
    assert "drain.timed_out" not in node.log, node.log
    await node.start()
    for each in c:
        await each.ready()
