"""Nodes with the threads of a large machine. `.ci/deep threads` runs all other tests with them."""

import asyncio
import collections
import pathlib
import time

from harness.redis import RedisClient, redis_cluster


async def test_pipelines_keep_their_order_with_several_worker_threads() -> None:
    started = time.monotonic()
    async with redis_cluster(2, args=("--set", "worker_threads=3", "--set", "client.shards=2")) as c:
        threads = collections.Counter(it.read_text() for it in pathlib.Path(f"/proc/{c[0].pid}/task").glob("*/comm"))
        assert threads["worker\n"] >= 3 and threads["engine-output\n"] == 1, threads
        busy_before = await c[0].counter("orbweb_engine_busy_seconds_total")

        async def count(number: int) -> None:
            client = await RedisClient.connect(c[number % 2].redis_port)
            replies = await client.pipeline([["INCR", number]] * 1000 + [["GET", number]] * 100)
            assert replies == [*range(1, 1001), *[b"1000"] * 100]

        await asyncio.gather(*map(count, range(8)))
        assert busy_before < await c[0].counter("orbweb_engine_busy_seconds_total") < time.monotonic() - started
