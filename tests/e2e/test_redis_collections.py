"""Hashes, sets, lists and sorted sets at the Redis port."""

import asyncio
import itertools
import pathlib
import random

import pytest
from harness import Cluster, backup, eventually
from harness.advice import run
from harness.layouts import SHARDED, in_both_layouts, in_both_versions_and_layouts
from harness.node import BINARY
from harness.programs import program
from harness.redis import NEW_REDIS, RedisClient, RedisError, redis_cluster, redis_server, start_all
from harness.redis_differential import CollectionCommands, ConnectionPair
from harness.skips import NO_CONDA

FEW_SLOTS = "slots = 256\n"
FILL = [["HSET", "h", "b", 1, "a", 2], ["SADD", "s", 1], ["RPUSH", "rq:l", "x", "y"], ["ZADD", "z", 1.5, "m"]]
READ = [["HGETALL", "h"], ["SMEMBERS", "s"], ["LRANGE", "rq:l", 0, -1], ["ZRANGE", "z", 0, -1, "WITHSCORES"]]
FILLED = [[b"b", b"1", b"a", b"2"], [b"1"], [b"x", b"y"], [b"m", b"1.5"]]


async def connect(c: Cluster) -> list[RedisClient]:
    return [await RedisClient.connect(node.redis_port) for node in c.running]


async def blocked(client: RedisClient, count: int) -> None:
    async def has_count() -> bool:
        return b"blocked_clients:%d\r\n" % count in await client("INFO", "clients")

    await eventually(has_count)


@in_both_versions_and_layouts
async def test_commands_get_the_same_replies_as_from_redis(version: int, layout: str) -> None:
    async with redis_cluster(2, more=FEW_SLOTS + layout) as c, redis_server("--hz", 500) as reference:
        pair = [await ConnectionPair.connect(reference.port, node.redis_port, version) for node in c]
        commands = CollectionCommands(seed=version)
        for _ in range(1200):
            await commands.random.choice(pair).assert_same_replies(commands.batch())


@pytest.mark.skipif(program(NEW_REDIS) is None, reason=NO_CONDA)
async def test_scores_are_printed_as_by_redis_since_7_2() -> None:
    rng = random.Random(1)
    scores = ["4.3", "19.99", "-0.1", "1700000000.123456", 2**53 + 2, 2**62, 2**63, "5e-324", "inf", "-inf"]
    scores += [f"{digits}e{exponent}" for digits in (1, -25, 1234567) for exponent in range(-15, 15)]
    scores += [round(rng.uniform(-1000, 1000), rng.randint(0, 6)) for _ in range(200)]
    async with redis_cluster(1) as c, redis_server(name=NEW_REDIS) as reference:
        for version in (2, 3):
            pair = await ConnectionPair.connect(reference.port, c[0].redis_port, version)
            await pair.assert_same_replies([["ZINCRBY", version, score, n] for n, score in enumerate(scores)])
            in_script = ["EVAL", "return redis.call('zscore', KEYS[1], 0)", 1, version]
            reads = [["ZRANGE", version, 0, -1, "WITHSCORES"], ["ZMSCORE", version, 0, 1], in_script]
            await pair.assert_same_replies([*reads, ["ZINCRBY", version, 0.3, 2], ["ZPOPMIN", version, 3]])


async def test_a_change_of_a_member_aborts_a_transaction_that_watches_its_key() -> None:
    async with redis_cluster(2) as c:
        watcher, writer = await connect(c)
        await writer("HSET", "stock", "left", 1)
        for command in (["HINCRBY", "stock", "left", -1], ["HINCRBYFLOAT", "stock", "left", -1]):
            await watcher("WATCH", "stock")
            await writer("HINCRBY", "stock", "left", 1)
            assert await watcher.pipeline([["MULTI"], command, ["EXEC"]]) == ["OK", "QUEUED", None]
        assert await watcher("HGET", "stock", "left") == b"3"


@in_both_layouts
async def test_blocked_clients_are_served_in_order_and_one_that_has_left_takes_nothing(layout: str) -> None:
    async with redis_cluster(2, more=layout) as c:
        (observer, pusher), waiting = await connect(c), []
        for number in range(3):
            waiting.append(await RedisClient.connect(c[0].redis_port))
            waiting[-1].send([["BRPOP", "other", "jobs", 0], ["PING"]])
            await blocked(observer, number + 1)
        waiting[0].close()
        await blocked(observer, 2)
        assert await pusher("LPUSH", "jobs", 1, 2, 3) == 3
        for client, job in zip(waiting[1:], [b"1", b"2"], strict=True):
            assert [await client.next(), await client.next()] == [[b"jobs", job], "PONG"]
        assert await pusher("LRANGE", "jobs", 0, -1) == [b"3"]
        waiting[1].send([["BZPOPMIN", "none", 0]])
        await blocked(observer, 1)
        c[0].terminate()
        assert await waiting[1].next() is None


@in_both_layouts
async def test_a_blocking_pop_keeps_its_place_in_a_pipeline(layout: str) -> None:
    async with redis_cluster(2, more=layout) as c:
        for worker, pusher in itertools.permutations(await connect(c)):
            jobs = [str(number).encode() for number in range(300)]
            pairs = [command for job in jobs for command in (["LPUSH", "jobs", job], ["BRPOP", "jobs", 0])]
            assert await worker.pipeline(pairs) == [reply for job in jobs for reply in (1, [b"jobs", job])]
            *_, error = await worker.pipeline([["SET", "text", 1], ["BRPOP", "text", 0]])
            assert "WRONGTYPE" in str(error)
            worker.send([["DEL", "jobs"], ["BRPOP", "jobs", 0], ["LPUSH", "jobs", "later"], ["RPOP", "jobs"]])
            assert await worker.next() == 0
            assert await pusher("LPUSH", "jobs", "first") == 1
            assert [await worker.next() for _ in range(3)] == [[b"jobs", b"first"], 1, b"later"]


@pytest.mark.parametrize("lists", [("{q}a", "{q}b"), ("waiting", "active")], ids=["one slot", "two slots"])
async def test_concurrent_workers_move_each_element_once(lists: tuple[str, str]) -> None:
    async with redis_cluster(3, more=SHARDED) as c:
        workers = await connect(c)
        await workers[0]("RPUSH", lists[0], *range(90))
        moved = await asyncio.gather(*(it.pipeline([["BRPOPLPUSH", *lists, 0]] * 30) for it in workers))
        expected = sorted(b"%d" % n for n in range(90))
        assert sorted(job for jobs in moved for job in jobs) == expected
        assert sorted(await workers[0]("LRANGE", lists[1], 0, -1)) == expected


@in_both_layouts
async def test_large_collections_are_read_moved_and_removed_and_survive_each_node(layout: str) -> None:
    async with redis_cluster(3, more=layout) as c:
        first, second, _ = await connect(c)
        # A step has 8,192 members. An unoptimised node can't combine many more within the timeout of a request.
        names = [b"member:%020d" % n for n in range(9_000 if BINARY.parent.name == "debug" else 30_000)]
        assert await first("ZADD", "z", *(arg for pair in enumerate(names) for arg in pair)) == len(names)
        assert await second("ZRANGE", "z", 0, -1) == names
        assert await second("RENAME", "z", "elsewhere") == "OK"
        assert await first("ZUNIONSTORE", "{elsewhere}2", 1, "elsewhere") == len(names)
        assert await first("ZREMRANGEBYSCORE", "elsewhere", 1, "+inf") == len(names) - 1
        assert await first("SCAN", 0, "TYPE", "hash") == [b"0", []]
        assert sorted((await first("SCAN", 0, "TYPE", "zset"))[1]) == [b"elsewhere", b"{elsewhere}2"]
        for node in c:
            node.kill()
            await node.start()
            await c.wait_healthy()
        reader = (await connect(c))[0]

        # After two departures within seconds, a new owner waits a while for their replicas.
        async def read() -> list[object] | None:
            reply = await reader("ZREVRANGE", "{elsewhere}2", 0, -1)
            return None if isinstance(reply, RedisError) and reply.text.startswith("TRYAGAIN") else [reply]

        assert await eventually(read) == [names[::-1]]


async def test_a_script_on_a_key_group_is_atomic() -> None:
    move = "local job = redis.call('lpop', KEYS[1]) redis.call('zadd', KEYS[2], 1, job) return redis.call('incr', KEYS[3])"
    keys = ["app_queues:default", "app_queues:default:reserved", "app_queues:default:count"]
    async with redis_cluster(3, more=SHARDED) as c:
        workers = await connect(c) + await connect(c)
        await workers[0]("RPUSH", keys[0], *range(300))
        counts = await asyncio.gather(*(it.pipeline([["EVAL", move, 3, *keys]] * 50) for it in workers))
        assert sorted(count for each in counts for count in each) == list(range(1, 301))
        assert await workers[0].pipeline([["LLEN", keys[0]], ["ZCARD", keys[1]]]) == [0, 300]


async def test_a_full_node_lets_a_queue_be_emptied() -> None:
    reserve = "local job = redis.call('lpop', KEYS[1]) redis.call('zadd', KEYS[2], 1, job) return job"
    async with redis_cluster(1, more='values.memory_max = "16MiB"') as c:
        (client,), pushed = await connect(c), 0
        while not isinstance(reply := await client("RPUSH", "queues:a", b"%100000d" % pushed), RedisError):
            pushed += 1
        assert reply.text.startswith("OOM") and 100 < pushed < 400
        await eventually(lambda: c[0].counter("orbweb_values_members", type="list"))
        for number in range(pushed):
            job = await client("EVAL", reserve, 2, "queues:a", "queues:a:reserved")
            assert int(job) == number and await client("ZREM", "queues:a:reserved", job) == 1


async def test_expired_keys_are_announced_only_if_that_is_switched_on() -> None:
    for is_on in (True, False):
        async with redis_cluster(2, more=f"values.notify_expired = {str(is_on).lower()}") as c:
            listener, client = await connect(c)
            await listener("SUBSCRIBE", "__keyevent@0__:expired")
            keys = [b"order:%d" % n for n in range(8)]
            await client.pipeline([it for key in keys for it in (["HSET", key, "paid", 0], ["PEXPIRE", key, 50])])
            if is_on:
                assert sorted(frame.value[2] for frame in await listener.frames(len(keys))) == keys

            async def are_gone(client: RedisClient = client, keys: list[bytes] = keys) -> bool:
                return await client("EXISTS", *keys) == 0

            await eventually(are_gone)
            await client("PUBLISH", "__keyevent@0__:expired", "end")
            assert (await listener.next())[2] == b"end"


async def test_collections_survive_a_restart_a_new_group_and_a_backup(tmp_path: pathlib.Path) -> None:
    file, count = tmp_path / "backup", 20_000
    async with redis_cluster(2, on_disk=True, more=FEW_SLOTS + SHARDED) as c:
        client = (await connect(c))[0]
        await client.pipeline([*FILL, ["EXPIRE", "h", 600], ["RPUSH", "long", *(b"%80d" % n for n in range(count))]])
        for node in c:
            node.terminate()
        for node in c:
            await node.exit_code()
        await start_all(c)
        code, said = await run(c[0], "layout", "--group", "h", "--group", "lo*")
        assert code == 0 and "groups   h lo*" in said, said
        client = (await connect(c))[1]
        assert await client.pipeline([*READ, ["LLEN", "long"], ["DBSIZE"]]) == [*FILLED, count, 5]
        (info,) = (await c[0].call("value_info", key="h"))["values"]
        assert (info["kind"], info["length"]) == ("hash", 2) and info["ttl_ms"] > 500_000
        await backup.run("backup", file, c[0])
    async with redis_cluster(1, more="slots = 64") as c:
        output = await backup.run("restore", file, c[0])
        (client,) = await connect(c)
        assert "5 values" in output and await client.pipeline(READ) == FILLED
        assert await client("LRANGE", "long", 0, -1) == [b"%80d" % n for n in range(count)]
        assert await client("TTL", "h") > 500


async def test_a_merged_backup_changes_no_ttl_and_no_list_that_exists(tmp_path: pathlib.Path) -> None:
    async with redis_cluster(1, more=FEW_SLOTS) as c:
        (client,) = await connect(c)
        long = [b"%80d" % n for n in range(20_000)]
        await client.pipeline([["HSET", "h", "old", 1], ["EXPIRE", "h", 600], ["RPUSH", "l", *long]])
        await backup.run("backup", tmp_path / "backup", c[0])
        await client.pipeline([["DEL", "h", "l"], ["HSET", "h", "new", 2], ["RPUSH", "l", "x", "y"]])
        assert "had data already" in await backup.run("restore", tmp_path / "backup", c[0], "--merge")
        assert await client.pipeline([["HLEN", "h"], ["TTL", "h"], ["LLEN", "l"]]) == [2, -1, 2]


async def test_a_stored_backup_with_each_type_is_restored() -> None:
    async with redis_cluster(1, more=FEW_SLOTS) as c:
        # A cluster with only a script counts as empty.
        await (await connect(c))[0]("SCRIPT", "LOAD", "return 1")
        await backup.run("restore", pathlib.Path(__file__).parents[1] / "fixtures" / "backup-1-collections.orbweb", c[0])
        assert await (await connect(c))[0].pipeline(READ) == FILLED
