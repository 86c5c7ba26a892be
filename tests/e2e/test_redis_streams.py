"""Streams at the Redis port."""

import asyncio
import itertools
import pathlib

import pytest
from harness import backup
from harness.advice import restart, run
from harness.layouts import in_both_layouts, in_both_versions_and_layouts
from harness.node import BINARY
from harness.redis import RedisClient, owner_first, redis_cluster, redis_server, start_all, wait_replicated
from harness.redis_differential import ConnectionPair, StreamCommands
from test_redis_collections import FEW_SLOTS, blocked, connect


@in_both_versions_and_layouts
async def test_commands_get_the_same_replies_as_from_redis(version: int, layout: str) -> None:
    async with redis_cluster(2, more=FEW_SLOTS + layout) as c, redis_server() as reference:
        pairs = [await ConnectionPair.connect(reference.port, node.redis_port, version) for node in c]
        commands = StreamCommands(seed=version)
        for _ in range(400):
            batch = [commands.command() for _ in range(commands.random.randint(1, 5))]
            if commands.random.random() < 0.2:
                batch = [["MULTI"], *batch, ["EXEC"]]
            await commands.random.choice(pairs).assert_same_replies(batch)


async def test_all_blocked_readers_get_each_entry_in_order_through_a_kill() -> None:
    async with redis_cluster(3) as c:
        owner, one, other = await owner_first(c)
        writer = await RedisClient.connect(one.redis_port)
        await writer("XADD", "events", "*", "number", "old")
        assert await writer("XREAD", "BLOCK", 10, "STREAMS", "events", "$") is None

        async def read() -> list[bytes]:
            client, ids = await RedisClient.connect(other.redis_port), ["$"]
            while len(ids) <= 100:
                [[_, entries]] = await client("XREAD", "BLOCK", 0, "STREAMS", "unused", "events", "$", ids[-1])
                ids += [entry[0] for entry in entries]
            return ids[1:]

        readers = asyncio.gather(read(), read(), read())
        await blocked(await RedisClient.connect(other.redis_port), 3)
        added = []
        for number in range(100):
            if number == 50:
                owner.kill()
            added.append(await writer("XADD", "events", "MAXLEN", "~", 100, "*", "number", number))
        assert await readers == [added] * 3
        assert await writer("XLEN", "events") == 100
        assert "no consumer groups" in str(await writer("XGROUP", "CREATE", "events", "workers", "$"))


async def test_the_info_of_a_stream_has_the_same_fields_as_from_redis() -> None:
    async def info(client: RedisClient, command: list[object]) -> object:
        _, reply = await client.pipeline([command, ["XINFO", "STREAM", "s"]])
        names = b"length last-generated-id groups first-entry last-entry".split()
        return [reply[reply.index(name) + 1] for name in names] if isinstance(reply, list) else reply

    async with redis_cluster(1, more=FEW_SLOTS) as c, redis_server() as server:
        client, reference = [await RedisClient.connect(port) for port in (c[0].redis_port, server.port)]
        additions = [["XADD", "s", f"1-{number}", "a", number] for number in range(3)]
        for command in (["PING"], *additions, ["XDEL", "s", "1-2"], ["XTRIM", "s", "MAXLEN", 0], ["SET", "s", 1]):
            assert await info(client, command) == await info(reference, command)


async def test_a_reader_that_is_far_behind_gets_the_entries_in_several_replies() -> None:
    async with redis_cluster(1) as c:
        [client] = await connect(c)
        added = await client.pipeline([["XADD", "events", "*", "text", b"x" * (1 << 20)]] * 33)
        [[_, first]] = await client("XREAD", "STREAMS", "events", 0)
        [[_, rest]] = await client("XREAD", "STREAMS", "events", first[-1][0])
        assert [entry[0] for entry in first + rest] == added
        *_, [[[_, queued]]] = await client.pipeline([["MULTI"], ["XREAD", "STREAMS", "events", 0], ["EXEC"]])
        assert len(queued) == len(first)


@in_both_layouts
async def test_a_reader_waits_for_thousands_of_streams(layout: str) -> None:
    names = [b"user%d" % number for number in range(4200)]
    async with redis_cluster(1, more=FEW_SLOTS + layout) as c:
        reader, writer = [await RedisClient.connect(c[0].redis_port) for _ in range(2)]
        for count in (1100, 1100, 4200):
            reader.send([["XREAD", "BLOCK", 0, "STREAMS", *names[:count], *"$" * count]])
            await blocked(writer, 1)
            added = await writer("XADD", names[count - 1], "*", "a", 1)
            assert await reader.next() == [[names[count - 1], [[added, [b"a", b"1"]]]]]


async def test_a_read_of_several_streams_sees_whole_transactions() -> None:
    names = [f"user{number}" for number in range(50)]
    async with redis_cluster(2, more=FEW_SLOTS) as c:
        writer, reader = [await RedisClient.connect(node.redis_port) for node in await owner_first(c)]
        both = [["MULTI"], *(["XADD", name, "*", "a", 1] for name in (names[0], names[-1])), ["EXEC"]]
        await writer.pipeline(both)
        for _ in range(20):
            [[_, first], [_, last]], _ = await asyncio.gather(
                reader("XREAD", "STREAMS", *names, *[0] * len(names)), writer.pipeline(both)
            )
            assert len(first) == len(last)


async def test_streams_survive_a_restart_a_conversion_and_a_backup(tmp_path: pathlib.Path) -> None:
    entries = [[b"7-%d" % number, [b"text", b"x" * 10_000]] for number in range(300)]
    async with redis_cluster(2, on_disk=True, more=FEW_SLOTS) as c:
        writes = [["XADD", "long", entry_id, *fields] for entry_id, fields in entries]
        await (await connect(c))[0].pipeline([*writes, ["XADD", "empty", "MAXLEN", 0, "9-9", "a", 1]])
        for node in c:
            node.terminate()
        for node in c:
            await node.exit_code()
        await start_all(c)
        assert (await run(c[0], "layout", "--shard", "0"))[0] == 0
        await backup.run("backup", tmp_path / "backup", c[0])

    async with redis_cluster(1, more=FEW_SLOTS) as c:
        await backup.run("restore", tmp_path / "backup", c[0])
        assert (await c[0].call("layout"))["sharded"] == ["0"]
        commands = [["XRANGE", "long", "-", "+"], ["XLEN", "empty"], ["XADD", "empty", "9-*", "a", 1]]
        assert await (await connect(c))[0].pipeline(commands) == [entries, 0, b"9-10"]


@pytest.mark.upgrade
async def test_scripts_and_streams_work_through_an_upgrade_and_a_rollback(released: str) -> None:
    async with redis_cluster(2, peers=True, binary=released) as c:
        for step, (binary, node) in enumerate(itertools.product((BINARY, released), c), start=1):
            node.binary = binary
            await restart(node)
            await wait_replicated(c)
            client = await RedisClient.connect(node.redis_port)
            counts = await client.pipeline([["EVAL", "return redis.call('INCR', KEYS[1])", 1, f"n{step}"]] * 9)
            assert counts == [*range(1, 10)]
            assert await client("XADD", "events", f"{step}-1", "a", 1) == b"%d-1" % step
            assert await client("XLEN", "events") == step
