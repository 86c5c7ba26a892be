"""The commands of a connection go to their owner together, and each has its own outcome."""

import asyncio

import pytest
from harness import Cluster, Node, eventually
from harness.advice import restart
from harness.layouts import in_both_layouts, in_both_versions_and_layouts
from harness.node import BINARY
from harness.redis import (
    RedisClient,
    RedisError,
    owner_first,
    redis_cluster,
    redis_server,
    start_all,
    wait_replicated,
)
from harness.redis_differential import ConnectionPair, MixedPipelines
from harness.redis_distance import distant_nodes
from test_redis_collections import FEW_SLOTS

INCREMENT = ["EVAL", "return redis.call('INCR', KEYS[1])", 1, "n"]
MIB = 1 << 20


async def compare_pipelines(nodes: Cluster, version: int, seed: int) -> None:
    async with redis_server() as reference:
        pairs = [await ConnectionPair.connect(reference.port, node.redis_port, version) for node in nodes]
        await pairs[0].assert_same_replies([["FLUSHALL"]])
        pipelines = MixedPipelines(seed)
        for _ in range(40):
            await pipelines.random.choice(pairs).assert_same_replies(pipelines.pipeline())


@in_both_versions_and_layouts
async def test_mixed_pipelines_get_the_same_replies_as_from_redis(version: int, layout: str) -> None:
    async with redis_cluster(2, more=FEW_SLOTS + layout) as c:
        await compare_pipelines(c, version, seed=version)


@pytest.mark.upgrade
async def test_mixed_pipelines_work_beside_the_previous_release(released: str) -> None:
    async with redis_cluster(2, peers=True, binary=released) as c:
        for seed, binaries in enumerate([(BINARY, released), (released, BINARY)]):
            for node, binary in zip(c, binaries, strict=True):
                node.binary = binary
                await restart(node)
                await wait_replicated(c)
            await compare_pipelines(c, 2, seed)
            await read_beside_a_writer(c[seed], members=4)


async def test_a_pipeline_needs_no_round_trip_for_each_command() -> None:
    read_and_write = [["GET", "n"], ["EXPIRE", "n", 1000]]
    async with distant_nodes(2, delay_s=0) as (nodes, relays):
        client = await RedisClient.connect(nodes[1].redis_port)
        await client(*INCREMENT)
        for unit in (
            read_and_write,
            [["MULTI"], *read_and_write, ["EXEC"]],
            [["MGET", "n", "m"], ["HGET", "h", "f"]],
            [INCREMENT, *read_and_write],
        ):
            before = sum(relay.turns for relay in relays)
            replies = await client.pipeline(unit * 500)
            assert not any(isinstance(reply, RedisError) for reply in replies)
            # One round trip for each unit would be 1,000 turns.
            assert sum(relay.turns for relay in relays) - before < 1000, unit


@in_both_layouts
async def test_large_reads_keep_their_place_among_writes_and_scripts(layout: str) -> None:
    value = b"v" * MIB
    async with redis_cluster(2, more=FEW_SLOTS + layout) as c:
        client = await RedisClient.connect((await owner_first(c))[1].redis_port)
        await client.pipeline([["SET", "text", value], *[["RPUSH", "list", value]] * 13])
        for increment in (["INCR", "n"], INCREMENT):
            commands = [["SET", "n", 0], increment, ["MGET", "text", "text", "n"], increment, ["LRANGE", "list", 0, -1]]
            commands += [["LPOP", "list"], ["GET", "text"], increment, ["RPUSH", "list", value]]
            assert await client.pipeline(commands) == ["OK", 1, [value, value, b"1"], 2, [value] * 13, value, value, 3, 13]
        assert await client("LPOP", "list", 13) == [value] * 13


async def test_a_refused_write_fails_none_of_its_neighbours() -> None:
    async with redis_cluster(1, more='values.memory_max = "16MiB"\n') as c:
        client = await RedisClient.connect(c[0].redis_port)
        await client("SET", "n", 0)

        async def is_full() -> bool:
            return isinstance(await client("RPUSH", "filler", "x" * MIB), RedisError)

        await eventually(is_full)
        for increment in (["INCR", "n"], INCREMENT):
            replies = await client.pipeline([increment, ["SET", "new", "x" * 1000], ["GET", "n"], ["DECR", "n"]])
            assert replies.pop(1).text.startswith("OOM") and replies == [1, b"1", 0]


async def test_commands_that_wait_for_a_script_are_dropped_when_their_clients_leave() -> None:
    async with redis_cluster(2) as c:
        owner, other = await owner_first(c)
        runner, operator = [await RedisClient.connect(owner.redis_port) for _ in range(2)]
        await operator(*INCREMENT)
        runner.send([["EVAL", "local text = ('a'):rep(1e6) while true do text:upper() end", 1, "n"]])
        probes = []

        async def is_busy() -> bool:
            probe = await RedisClient.connect(owner.redis_port)
            probes.append(asyncio.create_task(probe("SET", "probe", 1)))
            done, _ = await asyncio.wait(probes[-1:], timeout=0.5)
            return not done

        await eventually(is_busy)
        leavers = []
        for node in c:
            for commands in ([["INCR", "n"]] * 2, [INCREMENT], [["MULTI"], ["INCR", "n"], ["EXEC"]]):
                leavers.append(await RedisClient.connect(node.redis_port))
                leavers[-1].send(commands)
                leavers[-1].writer.write_eof()
        patient = await RedisClient.connect(other.redis_port)
        patient.send([INCREMENT])

        async def have_left() -> bool:
            counts = [await node.counter("orbweb_port_refusals_total", protocol="redis", reason="left") for node in c]
            assert sum(counts) == len(leavers)
            return True

        await eventually(have_left)
        assert await operator("SCRIPT", "KILL") == "OK"
        for leaver in leavers:
            assert b"TRYAGAIN" in await leaver.read_to_end()
        assert [await probes[-1], await patient.next(), await operator("GET", "n")] == ["OK", 2, b"2"]


async def read_beside_a_writer(node: Node, members: int) -> None:
    """The writer keeps changing the scores at both ends of a ranking."""
    reader, writer = [await RedisClient.connect(node.redis_port) for _ in range(2)]
    names = [b"%d" % number + b"." * MIB for number in range(members)]
    await writer.pipeline([["ZADD", "ranking", 0, name] for name in [*names, "a", "b"]])

    async def move(step: int) -> None:
        await writer("ZADD", "ranking", -step, "a", step, "b")

    await move(1)
    read, step = asyncio.create_task(reader("ZRANGE", "ranking", 0, -1, "WITHSCORES")), 1
    while not read.done():
        await move(step := step + 1)
    first, low, *middle, last, high = await read
    assert (first, last, int(low) + int(high)) == (b"a", b"b", 0)
    assert middle[::2] == sorted(names)


async def test_a_large_read_beside_a_writer_sees_one_version() -> None:
    async with redis_cluster(1) as c:
        await read_beside_a_writer(c[0], members=18)


@in_both_layouts
async def test_patches_of_a_large_string_are_stored_without_the_string(layout: str) -> None:
    setbit = "return redis.call('BITFIELD', KEYS[1], 'SET', 'u1', ARGV[1], 1)"
    commands = [
        ["BITFIELD", "bits", "SET", "u1", 77, 1, "INCRBY", "i16", 8 * MIB - 3, -2, "GET", "u8", 72],
        ["EXPIRE", "bits", 1000],
        ["SETRANGE", "bits", MIB + 10, "end"],
        ["APPEND", "bits", "!"],
        ["EVAL", setbit, 1, "bits", 78],
        ["MULTI"],
        ["SETRANGE", "bits", 9, "a"],
        ["BITFIELD", "bits", "INCRBY", "u8", 72, 1],
        ["STRLEN", "bits"],
        ["EXEC"],
    ]
    more = FEW_SLOTS + 'data_sync = "0s"\n' + layout
    async with redis_cluster(3, on_disk=True, more=more) as c, redis_server() as reference:
        pair = await ConnectionPair.connect(reference.port, c[0].redis_port, 2)
        await pair.assert_same_replies([["SETRANGE", "bits", MIB - 1, "x"]])
        await wait_replicated(c)

        async def written_bytes() -> float:
            return sum([await node.counter("orbweb_data_written_bytes_total") for node in c])

        before = await written_bytes()
        for _ in range(20):
            await pair.assert_same_replies(commands)
        # A compaction may rewrite the string meanwhile. Without patches, each round would write it at least twice.
        assert 0 < await written_bytes() - before < 10 * MIB

        for node in c:
            node.kill()
        await start_all(c)
        pair = await ConnectionPair.connect(reference.port, c[1].redis_port, 2)
        await pair.assert_same_replies([["GET", "bits"]])
