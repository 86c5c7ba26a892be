"""Applications that were written for one Redis, on three nodes with the default settings. Their scripts and moves use
keys without a hash tag. Each test begins on a healthy cluster, and goes on through a kill of the database's owner."""

import asyncio
import contextlib
import hashlib
import itertools
import pathlib
import queue
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass

import dramatiq
import pytest
from dramatiq.brokers.redis import RedisBroker
from harness import DEADLINE_S
from harness.js_client import MODULES
from harness.redis import RedisClient, owner_first, redis_cluster
from harness.subprocesses import run_through_fault

NODE = ["node", MODULES / "redis_queues.js"]
PHP = ["php", pathlib.Path(__file__).parent / "php" / "redis_libraries.php"]


@dataclass
class Database:
    # The ports of the two nodes that survive.
    ports: list[int]
    kill_owner: Callable[[], object]

    async def connect(self, count: int) -> list[RedisClient]:
        return [await RedisClient.connect(self.ports[n % 2]) for n in range(count)]


@contextlib.asynccontextmanager
async def database() -> AsyncIterator[Database]:
    async with redis_cluster(3) as c:
        owner, *others = await owner_first(c)
        yield Database([node.redis_port for node in others], owner.kill)


@pytest.mark.parametrize(
    "scenario",
    [
        *([*NODE, use] for use in ("bee-queue", "bull", "bullmq", "socket.io streams")),
        *([*PHP, use] for use in ("symfony_tags", "laravel_newsletter")),
    ],
    ids=lambda scenario: scenario[-1],
)
async def test_a_library(scenario: list[object]) -> None:
    async with database() as db:
        await run_through_fault(db.kill_owner, [*scenario, *db.ports])


async def test_a_tag_is_flushed_completely_beside_a_writer() -> None:
    """Laravel 12 flushes a cache tag with one such script, and ignores its reply. Debian's version has none yet."""
    flush = "for _, page in ipairs(KEYS) do redis.call('DEL', page) redis.call('ZREM', ARGV[1], page) end return 1"
    pages = [f"cache:page:{n}" for n in range(900)]
    async with database() as db:
        flusher, writer = await db.connect(2)
        for kills in (False, True):
            await flusher("MSET", *(arg for page in pages for arg in (page, "old price")))
            assert await flusher("ZADD", "cache:tag", *(arg for page in pages for arg in (1, page))) == len(pages)
            flushed = asyncio.create_task(flusher("EVAL", flush, len(pages), *pages, "cache:tag"))
            for written in itertools.count(1):
                assert await writer("ZADD", "cache:tag", 1, f"cache:other:{written}") == 1
                if kills and written == 1:
                    db.kill_owner()
                if flushed.done():
                    break
            assert await flushed == 1
            assert await writer.pipeline([["EXISTS", *pages], ["ZCARD", "cache:tag"]]) == [0, written]
            await writer("DEL", "cache:tag")


async def test_four_movers_show_each_job_once() -> None:
    jobs, done = [b"%d" % n for n in range(400)], []
    async with database() as db:
        *movers, first, second = await db.connect(6)
        assert await first("LPUSH", "waiting", *jobs) == len(jobs)

        async def move_all(client: RedisClient) -> None:
            while (job := await client("RPOPLPUSH", "waiting", "ready")) is not None:
                assert isinstance(job, bytes), job

        async def work(client: RedisClient) -> None:
            while (job := (await client("BRPOP", "ready", 0))[1]) != b"stop":
                done.append(job)
                if len(done) == len(jobs) // 2:
                    db.kill_owner()

        async with asyncio.TaskGroup() as workers:
            for client in (first, second):
                workers.create_task(work(client))
            await asyncio.gather(*map(move_all, movers))
            await movers[0]("LPUSH", "ready", "stop", "stop")
        assert sorted(done, key=int) == jobs


async def test_a_worker_finds_the_data_that_a_script_stored_before_it_pushed_the_job() -> None:
    add = "for i = 2, #KEYS do redis.call('SET', KEYS[i], ARGV[1]) end return redis.call('LPUSH', KEYS[1], ARGV[1])"
    jobs = {b"%d" % n: [f"job:{n}:{part}" for part in range(5)] for n in range(150)}
    async with database() as db:
        producer, worker = await db.connect(2)

        async def produce() -> None:
            for number, (job, keys) in enumerate(jobs.items()):
                producer.send([["EVAL", add, 1 + len(keys), "todo", *keys, job]])
                if number == len(jobs) // 2:
                    db.kill_owner()
                reply = await producer.next()
                assert isinstance(reply, int), reply

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(produce())
            for job, keys in jobs.items():
                assert await worker.pipeline([["BRPOP", "todo", 0], ["MGET", *keys]]) == [[b"todo", job], [job] * 5]
        assert await worker("LLEN", "todo") == 0


async def test_a_transaction_that_loads_its_script_is_isolated() -> None:
    async def transact(client: RedisClient, numbers: range) -> None:
        for number in numbers:
            script = f"return redis.call('DECRBY', KEYS[1], {number})"
            digest = hashlib.sha1(script.encode()).hexdigest().encode()
            load = [["SCRIPT", "EXISTS", digest], ["SCRIPT", "LOAD", script], ["SCRIPT", "EXISTS", digest]]
            commands = [["MULTI"], ["INCRBY", "sum", number], *load, ["EVALSHA", digest, 1, "sum"], ["EXEC"]]
            assert (await client.pipeline(commands))[-1] == [number, [0], digest, [1], 0]

    async with database() as db:
        first, second = await db.connect(2)
        await asyncio.gather(transact(first, range(1, 20)), transact(second, range(20, 40)))
        db.kill_owner()
        assert await first("GET", "sum") == b"0"


async def test_dramatiq_runs_the_jobs_of_dead_workers() -> None:
    jobs, prefetched, done = 120, 5, queue.Queue()
    async with database() as db:

        def broker(port: int, **options: int) -> RedisBroker:
            return RedisBroker(host="127.0.0.1", port=port, socket_timeout=DEADLINE_S, middleware=[], **options)

        # Each call of this broker looks for dead workers, and takes all others for dead.
        survivor = broker(db.ports[0], maintenance_chance=1_000_000, heartbeat_timeout=1)
        report = dramatiq.actor(lambda number: done.put(number), actor_name="report", broker=survivor)
        for number in range(jobs):
            report.send(number)
        for _ in range(jobs // prefetched):
            assert next(broker(db.ports[1], maintenance_chance=0).consume("default", prefetched))
        worker = dramatiq.Worker(survivor, worker_threads=2, worker_timeout=100)
        worker.start()
        try:
            numbers = [done.get(timeout=DEADLINE_S) for _ in range(jobs // 2)]
            db.kill_owner()
            numbers += [done.get(timeout=DEADLINE_S) for _ in range(jobs // 2)]
            assert sorted(numbers) == list(range(jobs))
            survivor.join("default", timeout=1000 * DEADLINE_S)
        finally:
            worker.stop(timeout=1000)
        assert done.empty(), "a job has run twice"
        assert survivor.client.keys("dramatiq:*default*") == [], "a job is waiting, unacknowledged or dead"
        assert survivor.client.zrange("dramatiq:__heartbeats__", 0, -1) == [survivor.broker_id.encode()]
