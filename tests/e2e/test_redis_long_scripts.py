"""Scripts that outlast the timeout of a request, and whose writes take longer to apply than the failure detection."""

import asyncio

import pytest
from harness import Cluster, eventually
from harness.redis import RedisClient, RedisError, owner_first, redis_cluster

pytestmark = pytest.mark.timing

MEMORY = ("--set", "memory_max=8GiB")
JOB_BYTES = 1_500
# Like Laravel's queue, it notifies the workers once for each job, and returns the jobs.
MOVE_DUE_JOBS = """
local due = redis.call('ZRANGE', 'delayed', 0, -1)
redis.call('ZREMRANGEBYRANK', 'delayed', 0, #due - 1)
for first = 1, #due, 100 do redis.call('RPUSH', 'queue', unpack(due, first, math.min(first + 99, #due))) end
for _ in ipairs(due) do redis.call('RPUSH', 'notify', 1) end
return due
"""
LENGTHS = [["ZCARD", "delayed"], ["LLEN", "queue"], ["LLEN", "notify"]]
ENDLESS = "redis.call('SET', 'half', 1) local text = ('a'):rep(1e6) while true do text:upper() end"


async def add_delayed_jobs(client: RedisClient, count: int) -> list[bytes]:
    jobs = [(b"%d" % n).ljust(JOB_BYTES) for n in range(count)]
    for first in range(0, count, 250):
        members = (it for n in range(first, first + 250) for it in (n, jobs[n]))
        assert await client("ZADD", "delayed", *members) == 250
    return jobs


async def run_beside_clients(c: Cluster, client: RedisClient, script: str) -> object:
    """Returns the script's reply. Meanwhile, no command on any node may fail, and no slot may move."""

    async def count(port: int) -> None:
        other, total = await RedisClient.connect(port), 0
        while not reply.done():
            total += 1
            assert await other.pipeline([["INCR", port], ["GET", port]]) == [total, b"%d" % total]

    async def monitor(port: int) -> None:
        other = await RedisClient.connect(port)
        while not (await asyncio.wait([reply], timeout=0.1))[0]:
            assert b"used_memory" in await other("INFO", "memory")

    won = [await node.counter("orbweb_slot_won_total") for node in c]
    assert all(won)
    reply = asyncio.create_task(client("EVAL", script, 0))
    await asyncio.gather(*(work(node.redis_port) for node in c for work in (count, monitor)))
    assert [await node.counter("orbweb_slot_won_total") for node in c] == won
    return await reply


@pytest.mark.parametrize(("count", "on_disk"), [(200_000, False), (100_000, True)])
async def test_very_many_due_jobs_are_moved_and_survive_the_owner(count: int, on_disk: bool) -> None:
    async with redis_cluster(3, on_disk, args=MEMORY) as c:
        owner, other, _ = await owner_first(c)
        client = await RedisClient.connect(other.redis_port)
        jobs = await add_delayed_jobs(client, count)
        reply = await run_beside_clients(c, client, MOVE_DUE_JOBS)
        assert not isinstance(reply, RedisError)
        assert all(got == job for got, job in zip(reply, jobs, strict=True))
        owner.kill()
        await c.settled()
        assert await client.pipeline([*LENGTHS, ["LINDEX", "queue", -1]]) == [0, count, count, jobs[-1]]


@pytest.mark.parametrize("victim", ["owner", "follower"])
@pytest.mark.parametrize("phase", ["script", "replication"])
async def test_a_kill_during_a_large_write_moves_all_jobs_or_none(phase: str, victim: str) -> None:
    count = 60_000
    async with redis_cluster(3, args=(*MEMORY, "--set", "copies=3")) as c:
        owner, follower, other = await owner_first(c)
        client = await RedisClient.connect(other.redis_port)
        jobs = await add_delayed_jobs(client, count)
        # The owner's memory grows while the script reads the jobs, and a follower's while it receives the write.
        watched = owner if phase == "script" else follower
        threshold = watched.anonymous_bytes() + count * JOB_BYTES // 3
        request = asyncio.create_task(client("EVAL", MOVE_DUE_JOBS, 0))
        await eventually(lambda: watched.anonymous_bytes() > threshold, poll=0.005)
        assert not request.done()
        (owner if victim == "owner" else follower).kill()
        reply = await request
        await c.settled()
        if isinstance(reply, RedisError):
            assert victim == "owner", reply
            lengths = await client.pipeline(LENGTHS)
            if reply.text.startswith("TRYAGAIN"):
                assert lengths == [count, 0, 0]
            else:
                assert reply.text.startswith("ERR the outcome is unknown"), reply
                assert lengths in ([count, 0, 0], [0, count, count])
            assert isinstance(await client("EVAL", MOVE_DUE_JOBS, 0), list)
        else:
            assert len(reply) == count
        assert await client.pipeline(LENGTHS) == [0, count, count]
        queue = await client("LRANGE", "queue", 0, -1)
        assert all(got == job for got, job in zip(queue, jobs, strict=True))


async def test_a_script_writes_and_deletes_very_many_keys() -> None:
    async with redis_cluster(3, args=MEMORY) as c:
        client = await RedisClient.connect(c[0].redis_port)
        for command, keys in [("'SET', 'key:' .. n, n", 200_000), ("'DEL', 'key:' .. n", 0)]:
            assert (
                await run_beside_clients(c, client, f"for n = 1, 200000 do redis.call({command}) end") is None
            )
            await client("DEL", *(node.redis_port for node in c))
            assert await client("DBSIZE") == keys


async def test_a_script_that_never_ends_is_logged_and_fails_no_other_client() -> None:
    async with redis_cluster(3, args=MEMORY) as c:
        client = await RedisClient.connect(c[0].redis_port)
        assert "20 s; nothing was written" in (await run_beside_clients(c, client, ENDLESS)).text
        assert await client("EXISTS", "half") == 0
        await c[0].wait_for_log("redis.script_limit")
        assert await c[0].counter("orbweb_redis_script_limits_total") == 1


async def test_a_script_that_waits_for_a_minute_times_out_and_is_counted() -> None:
    async with redis_cluster(3, args=MEMORY) as c:
        clients = [await RedisClient.connect(c[0].redis_port) for _ in range(4)]
        # Each runs for 20 s. The others arrive halfway through the first, so the last one's minute ends while it runs.
        clients[0].send([["EVAL", ENDLESS, 0]])
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(clients[0].reader.readline(), 10)
        for client in clients[1:]:
            client.send([["EVAL", ENDLESS, 0]])
        async with asyncio.timeout(65):
            replies = [await client.reader.readline() for client in clients]
        assert any(b"timed out during a long script" in reply for reply in replies), replies
        assert await c[0].counter("orbweb_redis_script_limits_total") == len(clients)
