"""The layout of the Redis databases: whole by default, sharded on request, and converted while clients go on."""

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator

import pytest
from harness import Cluster, cluster, eventually
from harness.advice import FEW_CLIENTS, advises, restart, run, setting
from harness.node import BINARY, Node
from harness.redis import (
    RedisClient,
    RedisError,
    open_redis,
    owner_first,
    redis_cluster,
    start_all,
    wait_replicated,
)

KEYS = [f"key:{n}" for n in range(600)]
# Over ten times as many as a flush deletes one by one.
LARGE_KEYS = 110_000
COUNTERS = [f"counter:{n}" for n in range(20)]
# A conversion writes to every slot, which takes long in a debug build.
WHOLE = setting("slots=512", FEW_CLIENTS)
SHARDED = [*WHOLE, *setting('values.sharded=["*"]')]
INCREMENT_ALL = "for _, key in ipairs(KEYS) do redis.call('INCR', key) end return #KEYS"
COLLECTIONS = {
    "list": (["RPUSH", "list", "c", "a", "b"], ["LRANGE", "list", 0, -1], [b"c", b"a", b"b"]),
    "set": (["SADD", "set", "a"], ["SMEMBERS", "set"], [b"a"]),
    "hash": (["HSET", "hash", "a", 1], ["HGETALL", "hash"], [b"a", b"1"]),
    "zset": (["ZADD", "zset", 4.5, "a"], ["ZSCORE", "zset", "a"], b"4.5"),
}


async def fill(client: RedisClient) -> None:
    await client.pipeline([["SET", key, key, "EX", 600] for key in KEYS])
    await client.pipeline([write for write, _, _ in COLLECTIONS.values()])


async def expect_filled(client: RedisClient, other_keys: int = 0) -> None:
    assert await client("MGET", *KEYS) == [key.encode() for key in KEYS]
    assert all(300 < ttl <= 600 for ttl in await client.pipeline([["TTL", key] for key in KEYS[:50]]))
    for _, read, expected in COLLECTIONS.values():
        assert await client(*read) == expected
    assert await client("DBSIZE") == len(KEYS) + len(COLLECTIONS) + other_keys


async def cross_slot(c: Cluster, client: RedisClient) -> int:
    """Runs a script over many keys. Returns how often the nodes have counted one over several slots."""
    names = [f"script:{n}" for n in range(8)]
    assert await client("EVAL", INCREMENT_ALL, len(names), *names) == len(names)
    assert await client("DEL", *names) == len(names)
    return sum([await node.counter("orbweb_redis_cross_slot_total") for node in c.running])


class Counting:
    """Clients that increment counters. No number may be missing or occur twice, and no request may fail."""

    def __init__(self, ports: list[int]) -> None:
        self.ports, self.seen, self.is_over = ports, {key: [] for key in COUNTERS}, False

    async def count(self, port: int) -> None:
        with contextlib.closing(await RedisClient.connect(port)) as client:
            while not self.is_over:
                replies = await client.pipeline([["INCR", key] for key in COUNTERS * 2])
                for key, reply in zip(itertools.cycle(COUNTERS), replies):
                    assert isinstance(reply, int), reply
                    self.seen[key].append(reply)
                assert all(first < second for first, second in zip(replies, replies[len(COUNTERS) :], strict=False))

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        async with asyncio.TaskGroup() as group:
            for port in self.ports:
                group.create_task(self.count(port))
            yield
            self.is_over = True
        for key, seen in self.seen.items():
            assert seen and sorted(seen) == list(range(1, len(seen) + 1)), key


async def change(node: Node, *flags: str) -> str:
    code, said = await run(node, "layout", *flags)
    assert code == 0, said
    return said


async def test_a_database_is_sharded_and_made_whole_again_while_clients_count() -> None:
    async with redis_cluster(3, args=WHOLE) as c:
        client = await RedisClient.connect(c[0].redis_port)
        await fill(client)
        assert "each database is in one slot" in await change(c[1])
        assert await cross_slot(c, client) == 0
        async with Counting([node.redis_port for node in c]).running():
            assert "sharded  0\n" in await change(c[1], "--shard", "0")
            await expect_filled(client, len(COUNTERS))
            assert await cross_slot(c, client) == 1
            assert "sharded  0:key:\n" in await change(c[2], "--whole", "0", "--shard", "0:key:")
            await expect_filled(client, len(COUNTERS))
            assert await cross_slot(c, client) == 1


async def test_a_conversion_goes_on_after_the_kill_of_any_node() -> None:
    async with redis_cluster(3, peers=True, args=SHARDED) as c:
        await fill(await RedisClient.connect(c[0].redis_port))
        for victim, sharded in zip(c, ([], ["*"], []), strict=True):
            other = next(node for node in c if node is not victim)
            assert (await other.call("layout_change", sharded=sharded, groups=[]))["conversion"]
            victim.kill()

            async def is_converted(node: Node = other) -> bool:
                return not (await node.call("layout")).get("conversion")

            await eventually(is_converted)
            await expect_filled(await RedisClient.connect(other.redis_port))
            await victim.start()
            await wait_replicated(c)


async def test_the_settings_of_a_node_do_not_change_the_layout_of_its_cluster() -> None:
    async with redis_cluster(2, on_disk=True, peers=True, args=WHOLE) as c:
        client = await RedisClient.connect(c[0].redis_port)
        await fill(client)
        assert await client("SET", "lock", "first", "NX") == "OK"
        other = open_redis(c.node())
        other.args += setting('values.sharded=["*"]', 'values.groups=["lo*"]')
        await other.start()
        assert await (await RedisClient.connect(other.redis_port))("SET", "lock", "second", "NX") is None
        await wait_replicated(c)
        other.terminate()
        assert await c.nodes.pop().exit_code() == 0
        for node in c:
            node.terminate()
            node.args += SHARDED
        await asyncio.gather(*(node.exit_code() for node in c))
        await start_all(c)
        await expect_filled(await RedisClient.connect(c[1].redis_port), other_keys=1)
        assert "each database is in one slot" in await change(c[0])


async def test_a_move_between_slots_shows_each_job_once_and_doctor_names_the_cure() -> None:
    jobs = [b"%d" % n for n in range(200)]
    async with redis_cluster(3, args=SHARDED) as c:
        clients = [await RedisClient.connect(node.redis_port) for node in [*c, c[0]]]
        await clients[0]("LPUSH", "waiting", *jobs)

        async def move_all(client: RedisClient) -> list[object]:
            moved = []
            while (job := await client("RPOPLPUSH", "waiting", "ready")) is not None:
                moved.append(job)
            return moved

        moved = itertools.chain(*await asyncio.gather(*map(move_all, clients)))
        assert sorted(moved) == sorted(await clients[0]("LRANGE", "ready", 0, -1)) == sorted(jobs)
        await advises(c[0], "orbweb layout --whole")


async def test_a_script_at_a_limit_writes_nothing_and_is_logged_and_counted() -> None:
    async with redis_cluster(1, args=setting("memory_max=256MiB")) as c:
        client = await RedisClient.connect(c[0].redis_port)
        reply = await client("EVAL", "redis.call('SET', 'half', 1) local s = 'x' while true do s = s .. s end", 0)
        assert isinstance(reply, RedisError) and "nothing was written" in reply.text, reply
        assert await client("EXISTS", "half") == 0
        await c[0].wait_for_log("redis.script_limit")
        assert await c[0].counter("orbweb_redis_script_limits_total") == 1


async def test_a_split_transaction_in_a_whole_database_is_logged() -> None:
    async with redis_cluster(1) as c:
        client = await RedisClient.connect(c[0].redis_port)
        replies = await client.pipeline([["MULTI"], ["INCR", "a"], ["FLUSHALL"], ["INCR", "a"], ["EXEC"]])
        assert replies[-1] == [1, "OK", 1]
        await c[0].wait_for_log("redis.transaction_split")


async def test_a_read_of_several_pages_sees_no_part_of_a_transaction() -> None:
    async with redis_cluster(2) as c:
        owner, other = await owner_first(c)
        writer = await RedisClient.connect(owner.redis_port)
        await writer("RPUSH", "list", 0, *["x" * 10_000] * 800)
        # The reply has almost 16 MiB, the most that an owner reads in one step.
        await writer("RPUSH", "list", *["x" * 10_000] * 850, 0)
        readers = [await RedisClient.connect(node.redis_port) for node in (owner, other)]

        async def read_ends() -> list[tuple[object, object]]:
            lists = [await reader("LRANGE", "list", 0, -1) for reader in readers * 5]
            assert all(isinstance(it, list) and len(it) == 1_652 for it in lists)
            return [(it[0], it[-1]) for it in lists]

        reads, numbers = asyncio.create_task(read_ends()), itertools.count(1)
        while not reads.done():
            number = next(numbers)
            writes = [["LSET", "list", end, number] for end in (0, -1)]
            assert (await writer.pipeline([["MULTI"], *writes, ["EXEC"]]))[-1] == ["OK", "OK"]
        firsts, lasts = zip(*reads.result(), strict=True)
        assert firsts == lasts and len(set(firsts)) > 1


@pytest.mark.parametrize("selected", [0, 1], ids=["from_its_database", "from_a_sharded_one"])
async def test_a_transaction_of_one_large_command_is_atomic(selected: int) -> None:
    async with redis_cluster(2, args=setting('values.sharded=["1"]')) as c:
        owner, other = await owner_first(c)
        writer, reader = await RedisClient.connect(other.redis_port), await RedisClient.connect(owner.redis_port)
        # Too many for one step of the engine.
        members = range(20_000)
        assert await writer("SELECT", selected) == "OK"
        write = asyncio.create_task(writer.pipeline([["MULTI"], ["SELECT", 0], ["SADD", "set", *members], ["EXEC"]]))
        sizes = set()
        while not write.done():
            sizes.add(await reader("SCARD", "set"))
        assert write.result()[-1] == ["OK", len(members)]
        assert sizes | {len(members)} == {0, len(members)}


async def test_a_flush_of_a_large_database_is_atomic_replicated_and_stored() -> None:
    async def fill_large(client: RedisClient) -> None:
        await fill(client)
        for first in range(0, LARGE_KEYS, 1000):
            assert await client("MSET", *(part for n in range(first, first + 1000) for part in (n, n))) == "OK"

    # The commands before the flush leave edits of stored collections, and those after it reuse the names.
    transaction = [
        (["SREM", "set", "a"], 1),
        (["RPUSH", "list", "d"], 4),
        (["FLUSHDB"], "OK"),
        (["DBSIZE"], 0),
        (["GET", 1], None),
        (["SADD", "set", "b"], 1),
        (["RPUSH", "list", "e"], 1),
        (["HSET", "hash", "b", 2], 1),
        (["RENAME", "hash", "zset"], "OK"),
        (["APPEND", KEYS[0], "x"], 1),
        (["EVAL", "return redis.call('INCR', 7)", 0], 1),
        (["KEYS", "7*"], [b"7"]),
        (["SCRIPT", "FLUSH"], "OK"),
        (["DBSIZE"], 5),
    ]
    afterwards = [
        (["DBSIZE"], 5),
        (["SMEMBERS", "set"], [b"b"]),
        (["LRANGE", "list", 0, -1], [b"e"]),
        (["HGETALL", "zset"], [b"b", b"2"]),
        (["MGET", KEYS[0], KEYS[1], 7, 8], [b"x", None, b"1", None]),
        (["TTL", KEYS[0]], -1),
    ]

    async def expect_flushed(node: Node) -> None:
        client = await RedisClient.connect(node.redis_port)

        async def replies_match() -> bool:
            return await client.pipeline([it for it, _ in afterwards]) == [reply for _, reply in afterwards]

        await eventually(replies_match, 30, "the keys that were written after the flush")

    async with redis_cluster(3, on_disk=True, args=WHOLE) as c:
        owner, other, _ = await owner_first(c)
        client, watcher = await RedisClient.connect(other.redis_port), await RedisClient.connect(owner.redis_port)
        await fill_large(client)
        assert await client("FLUSHALL") == "OK"
        assert await watcher("DBSIZE") == 0
        await fill_large(client)
        await watcher("WATCH", 9)
        flush = asyncio.create_task(client.pipeline([["MULTI"], *(it for it, _ in transaction), ["EXEC"]]))
        counter, sizes = await RedisClient.connect(owner.redis_port), set()
        while not flush.done():
            sizes.add(await counter("DBSIZE"))
        assert flush.result()[-1] == [reply for _, reply in transaction]
        assert sizes <= {LARGE_KEYS + len(KEYS) + len(COLLECTIONS), 5}
        assert (await watcher.pipeline([["MULTI"], ["SET", 9, 9], ["EXEC"]]))[-1] is None
        owner.kill()
        await expect_flushed(other)
        running = [node for node in c if node is not owner]
        for node in running:
            node.terminate()
        await asyncio.gather(*(node.exit_code() for node in running))
        await start_all(c)
        await expect_flushed(owner)


async def test_a_change_is_refused_if_a_slot_would_exceed_a_node() -> None:
    async with redis_cluster(4, args=[*SHARDED, *setting("values.memory_max=16MiB", "copies=1")]) as c:
        client = await RedisClient.connect(c[0].redis_port)
        for number in range(100):
            assert await client("SET", f"page:text:{number}", "v" * 100_000) == "OK"
            assert await client("RPUSH", f"page:list:{number}", *["v" * 1_000] * 100) == 100

        for flags in (["--whole", "0"], ["--group", "page:*"], ["--whole", "0", "--shard", "0:session:"]):
            code, said = await run(c[0], "layout", *flags)
            assert code == 1 and "MB" in said and "for values" in said, said
        await change(c[0], "--group", "page:list:1*")
        assert await client("DBSIZE") == 200


async def test_status_warns_of_a_database_that_nears_the_memory_of_a_node() -> None:
    async with redis_cluster(2, args=setting("values.memory_max=16MiB", FEW_CLIENTS)) as c:
        client = await RedisClient.connect(c[0].redis_port)
        await client("SELECT", 3)
        for name in range(13):
            assert await client("SET", name, "v" * (1 << 20)) == "OK"
        await advises(c[0], "database 3 uses", "orbweb layout --shard 3:PREFIX")


@pytest.mark.upgrade
@pytest.mark.parametrize("converter", ["released", "current"])
async def test_a_mixed_cluster_converts_its_layout_and_keeps_it_in_a_rollback(released: str, converter: str) -> None:
    async with cluster(0, args=SHARDED) as c:
        for binary in (released, BINARY, released if converter == "current" else BINARY):
            open_redis(c.node(binary=binary))
        c.seed_with_all_peers()
        await start_all(c)
        client = await RedisClient.connect(c[0].redis_port)
        await fill(client)
        assert await cross_slot(c, client) == 1

        await change(c[0] if converter == "released" else c[1], "--whole", "*")
        await expect_filled(client)
        assert await cross_slot(c, client) == 1

        for node in c:
            node.binary = released if node.binary == BINARY else BINARY
            await restart(node)
            await wait_replicated(c)
            client = await RedisClient.connect(node.redis_port)
            await expect_filled(client)
        assert await cross_slot(c, client) == 0
