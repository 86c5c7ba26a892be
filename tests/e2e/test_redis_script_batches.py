"""Scripts share a commit, but not their fate."""

import asyncio

from harness import eventually
from harness.redis import RedisClient, owner_first, redis_cluster

INCREMENT = "return redis.call('INCR', KEYS[1])"


async def test_the_scripts_of_many_connections_each_run_once_through_a_kill() -> None:
    async with redis_cluster(3) as c:
        owner, *others = await owner_first(c)
        clients = [await RedisClient.connect(node.redis_port) for node in others * 150]
        pipelines = [asyncio.create_task(it.pipeline([["EVAL", INCREMENT, 1, "count"]] * 20)) for it in clients]
        await pipelines[0]
        owner.kill()

        replies = await asyncio.gather(*pipelines)
        assert all(numbers == sorted(numbers) for numbers in replies)
        assert sorted(number for numbers in replies for number in numbers) == [*range(1, 6001)]


async def test_a_pipeline_keeps_its_order_around_scripts_that_leave_their_batch() -> None:
    others = [
        "redis.call('INCRBY', KEYS[1], 1000) while true do redis.call('EXISTS', KEYS[1]) end",
        f"redis.call('SELECT', 1) redis.call('GET', 'other') redis.call('SELECT', 0) {INCREMENT}",
        "redis.call('INCR', KEYS[1]) error('after the write')",
    ]
    async with redis_cluster(2) as c:
        _, node = await owner_first(c)
        client, operator = [await RedisClient.connect(node.redis_port) for _ in range(2)]
        scripts = [INCREMENT, *(script for other in others for script in (other, INCREMENT))]
        await client("SET", "count", 0)
        pipeline = asyncio.create_task(client.pipeline([*(["EVAL", it, 1, "count"] for it in scripts), ["GET", "count"]]))

        async def has_killed() -> bool:
            return await operator("SCRIPT", "KILL") == "OK"

        await eventually(has_killed)
        first, killed, second, third, fourth, failed, *rest = await pipeline
        assert [first, second, third, fourth, *rest] == [1, 2, 3, 4, 6, b"6"]
        assert "SCRIPT KILL" in str(killed) and "after the write" in str(failed)


async def test_an_aborted_script_leaves_no_write_in_its_batch() -> None:
    script = "local n = redis.call('INCR', KEYS[1]) local text = ('x'):rep(ARGV[1]) return n"
    async with redis_cluster(1) as c:
        client = await RedisClient.connect(c[0].redis_port)
        await client("EVAL", script, 1, "other", 0)
        replies = await client.pipeline([["EVAL", script, 1, "count", size] for size in (0, 0, 1 << 30, 0)])
        assert "nothing was written" in str(replies.pop(2))
        assert replies == [1, 2, 3]
