"""Large writes are atomic and durable, and no channel waits for work on values."""

import asyncio
import itertools
import time
from collections.abc import Awaitable

import pytest
from harness import Cluster, cluster, eventually
from harness.advice import setting
from harness.node import BINARY
from harness.redis import RedisClient, open_redis, owner_first, redis_cluster, start_all, wait_replicated

MEMBERS = 30_000
SET_PAGES = "for n = 1, ARGV[1] do redis.call('SET', 'page:' .. n, n, 'PX', ARGV[2]) end"


def add_ranking(members: range, prefix: str = "user") -> list[object]:
    return ["ZADD", "today", *(word for number in members for word in (number, f"{prefix}:{number}"))]


async def sizes_during(reader: RedisClient, key: str, write: Awaitable[object]) -> set[object]:
    sizes = {await reader("ZCARD", key)}
    task = asyncio.ensure_future(write)
    while not task.done():
        sizes.add(await reader("ZCARD", key))
    assert isinstance(task.result(), int), task.result()
    return sizes | {await reader("ZCARD", key)}


async def write_rankings(writer: RedisClient, reader: RedisClient, size: int = MEMBERS, prefix: str = "user") -> None:
    assert await sizes_during(reader, "today", writer(*add_ranking(range(size), prefix))) == {0, size}
    assert await sizes_during(reader, "week", writer("ZUNIONSTORE", "week", 1, "today")) == {0, size}
    assert await sizes_during(reader, "today", writer("ZREMRANGEBYRANK", "today", 0, -2)) == {size, 1}


async def test_large_commands_are_atomic_and_survive_their_owner_and_a_power_cut() -> None:
    async with redis_cluster(3, on_disk=True, args=setting("data_sync=0s")) as c:
        owner, *others = await owner_first(c)
        writer, reader = [await RedisClient.connect(node.redis_port) for node in others]
        await write_rankings(writer, reader)
        assert await writer("EVAL", SET_PAGES, 0, MEMBERS, 600_000) is None

        reads = [["ZRANGE", "today", 0, -1], ["ZRANK", "week", "user:20000"], ["GET", "page:7"], ["DBSIZE"]]
        expected = [[b"user:29999"], 20_000, b"7", MEMBERS + 2]
        owner.kill()
        assert await reader.pipeline(reads) == expected

        for node in others:
            node.kill()
        await start_all(c)
        reader = await RedisClient.connect(owner.redis_port)
        assert await reader.pipeline(reads) == expected
        assert 0 < await reader("PTTL", "page:7") < 600_000


@pytest.mark.upgrade
async def test_large_commands_reach_the_replicas_of_the_other_release(released: str) -> None:
    async with cluster(0, args=setting("copies=3")) as c:
        for binary in (BINARY, released, released, BINARY):
            open_redis(c.node(binary=binary))
        c.seed_with_all_peers()
        await start_all(c)
        writer, reader = [await RedisClient.connect(node.redis_port) for node in c[:2]]
        # Their owners are of both releases.
        databases = range(8)
        for database in databases:
            assert await writer("SELECT", database) == await reader("SELECT", database) == "OK"
            # 2 MB in few members: many would stall the unoptimised nodes of the release.
            await write_rankings(writer, reader, 2_000, "u" * 1_000)

        for node in c[2:]:
            await wait_replicated(c)
            node.kill()
            for database in databases:
                reads = [["SELECT", database], ["ZCARD", "today"], ["ZCARD", "week"]]
                assert await reader.pipeline(reads) == ["OK", 1, 2_000]
            await node.start()


@pytest.mark.timing
async def test_no_room_waits_for_a_large_write_or_a_mass_expiry() -> None:
    async with redis_cluster(3, args=setting("slots=16")) as c:
        client = await RedisClient.connect(c[0].redis_port)
        await client.pipeline([add_ranking(range(first, first + 500)) for first in range(0, 200_000, 500)])
        await wait_replicated(c)
        rooms = {(await c[0].get("/api/owner", key=f"chat:{number}"))["slot"]: f"chat:{number}" for number in range(200)}
        assert len(rooms) == 16, "one of them shares the slot of the database"

        async def has_expired() -> bool:
            return await client("DBSIZE") == 2

        for work in (
            client("ZUNIONSTORE", "week", 1, "today"),
            client("EVAL", SET_PAGES, 0, 50_000, 3_000),
            eventually(has_expired),
        ):
            task = asyncio.create_task(work)
            waits = await asyncio.gather(*(longest_wait(c, room, task) for room in rooms.values()))
            print(f"longest wait: {max(waits):.3f} s")
            assert task.result() in (200_000, None, True)
            assert max(waits) < 0.3


async def longest_wait(c: Cluster, room: str, work: asyncio.Task[object]) -> float:
    longest = 0.0
    for node in itertools.takewhile(lambda _: not work.done(), itertools.cycle(c)):
        started = time.monotonic()
        await node.call("publish", channel=room, data=1)
        longest = max(longest, time.monotonic() - started)
        await asyncio.wait([work], timeout=0.05)
    return longest
