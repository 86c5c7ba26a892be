"""Rolling restarts under load, as in an upgrade. No client notices."""

import contextlib
import itertools
import math

import pytest
from harness import assert_timing, cluster
from harness.node import BINARY
from harness.recorder import REFUSED, UNANSWERED, Recorder
from harness.redis import RedisClient, redis_cluster, wait_until_serving
from harness.traffic import Traffic

CHANNELS = [f"long:{number}" for number in range(8)]
SDKS = ("js", "python", "js", "python")
BETWEEN = 300


@pytest.mark.has_timing
@pytest.mark.parametrize("nodes", [2, 3])
async def test_a_rolling_restart_causes_no_error_loss_or_duplicate(nodes):
    await roll(nodes, BINARY, BINARY)


@pytest.mark.upgrade
@pytest.mark.has_timing
@pytest.mark.parametrize("mode", ["up", "down"])
async def test_a_rolling_upgrade_from_a_release_and_a_rolling_downgrade_to_it(mode, released):
    before, after = (released, BINARY) if mode == "up" else (BINARY, released)
    await roll(3, before, after)


@pytest.mark.upgrade
async def test_values_survive_an_upgrade_and_a_downgrade(released):
    async with redis_cluster(2, peers=True, binary=released) as c:
        assert await count(c[0]) == 1
        total = 1
        for binary, node in itertools.product((BINARY, released), c):
            node.binary = binary
            await restart(c, node)
            for each in c:
                total += 1
                assert await count(each) == total


@pytest.mark.upgrade
async def test_keys_that_a_release_has_stored_move_into_their_group(released):
    async def send(node, *command):
        await wait_until_serving(node.redis_port)
        with contextlib.closing(await RedisClient.connect(node.redis_port)) as client:
            return await client(*command)

    keys = [f"app_queues:{number}" for number in range(20)]
    async with redis_cluster(2, peers=True, binary=released) as c:
        for key in keys:
            assert await send(c[0], "SET", key, key, "EX", 600) == "OK"
        for node in c:
            node.binary = BINARY
            await restart(c, node)
            assert await send(node, "MGET", *keys) == [key.encode() for key in keys]
            if node is c[0]:
                assert "once all nodes are upgraded" in (await send(node, "HSET", "h", "f", 1)).text
        assert await send(c[0], "DBSIZE") == len(keys) and await send(c[0], "TTL", keys[0]) > 500
        assert await send(c[0], "HSET", "h", "f", 1) == 1
        c[1].kill()
        c[1].binary = released
        c[1].launch()
        await c[0].wait_for_log("no protocol version in common")


async def count(node):
    """Increments a value through a node."""
    await wait_until_serving(node.redis_port)
    with contextlib.closing(await RedisClient.connect(node.redis_port)) as client:
        return await client("INCR", "n")


async def roll(nodes, before, after):
    """Starts a cluster with the binary `before`, and restarts each node with `after`, under load."""
    recorder = Recorder()
    async with cluster(nodes, peers=True, binary=before) as c:
        async with Traffic(c, recorder, CHANNELS, rate=300, recovering_clients=4, sdks=SDKS) as traffic:
            for node in c:
                await recorder.reaches(recorder.acknowledged + BETWEEN)
                node.binary = after
                await restart(c, node)
            await recorder.reaches(recorder.acknowledged + BETWEEN)
            await traffic.stop()
            missing = await traffic.arrived()
    assert recorder.count(REFUSED) + recorder.count(UNANSWERED) == 0, traffic.failures
    taken = recorder.accepted_without_response(in_flight_s=math.inf)
    assert not taken, {recorder.name(item): how for item, how in taken.items()}
    # A long wait before the close also shows that the node had read the publish.
    waited = recorder.accepted_without_response()
    assert_timing(not waited, {recorder.name(item): how for item, how in waited.items()})
    assert not any(missing.values()), missing
    for subscriber_log in recorder.subscriber_logs:
        assert subscriber_log.gaps == [], subscriber_log
        assert subscriber_log.never_sent == [], subscriber_log
        assert subscriber_log.duplicates == [], subscriber_log
        assert subscriber_log.out_of_order() == [], subscriber_log


async def restart(c, node):
    """Drains and restarts a node. Returns as soon as every node reports that it is ready."""
    node.terminate()
    assert await node.exit_code() == 0
    assert "drain.timed_out" not in node.log, node.log
    await node.start()
    for each in c:
        await each.ready()
