"""Unmodified queue libraries on three nodes. The owner of the queue is killed while jobs run. Each job runs once, and
none stays in the queue."""

import asyncio
import contextlib
import pathlib
import sys

import pytest
from channels_redis.core import RedisChannelLayer
from harness import DEADLINE_S, eventually
from harness.layouts import in_both_layouts
from harness.redis import RedisClient, owner_first, redis_cluster
from harness.subprocesses import run_through_fault, started

HERE = pathlib.Path(__file__).parent
JOBS = 200


async def next_number(process: asyncio.subprocess.Process) -> int:
    """Skips other lines, such as Workerman's banner."""
    while line := await asyncio.wait_for(process.stdout.readline(), DEADLINE_S):
        assert line != b"failed\n"
        if line.strip().isdigit():
            return int(line)
    raise AssertionError("the process has ended")


async def assert_each_job_runs_once(keys: list[str], *command: object, layout: str = "") -> None:
    """The library keeps its waiting jobs in the first key, and its delayed, running or failed jobs in the others."""
    done = []

    async def collect(worker: asyncio.subprocess.Process) -> None:
        async for line in worker.stdout:
            if line.strip().isdigit():
                done.append(int(line))

    async with redis_cluster(3, more=layout) as c, contextlib.AsyncExitStack() as stack:
        owner, *others = await owner_first(c, keys[0])
        client = await RedisClient.connect(others[0].redis_port)
        producer = await stack.enter_async_context(started(*command, "push", others[0].redis_port))
        workers = [await stack.enter_async_context(started(*command, "work", node.redis_port)) for node in others]
        collected = asyncio.gather(*map(collect, workers))

        for number in range(JOBS):
            if number == JOBS // 2:
                await eventually(lambda: done, what="a job has run")
            producer.stdin.write(b"%d\n" % number)
            if number == JOBS // 2:
                owner.kill()
            assert await next_number(producer) == number

        async def queue_is_empty() -> bool:
            return await client("EXISTS", *keys) == 0

        await eventually(lambda: len(set(done)) == JOBS, what="all jobs have run")
        await eventually(queue_is_empty)
        assert [worker.returncode for worker in workers] == [None, None]

    await collected
    assert sorted(done) == list(range(JOBS))


@in_both_layouts
async def test_laravels_queue(layout: str) -> None:
    keys = [f"shop_database_queues:default{suffix}" for suffix in ("", ":delayed", ":reserved")]
    await assert_each_job_runs_once(keys, "php", HERE / "php" / "laravel_queue.php", layout=layout)


@pytest.mark.originals
async def test_workermans_queue(tmp_path: pathlib.Path) -> None:
    keys = ["{redis-queue}-waitingnumbers", "{redis-queue}-delayed", "{redis-queue}-failed"]
    await assert_each_job_runs_once(keys, "php", HERE / "php" / "workerman_queue.php", "start", tmp_path)


@pytest.mark.parametrize(
    "application",
    [[sys.executable, HERE / "python" / "rq_queue.py"], ["ruby", HERE / "ruby" / "sidekiq_queue.rb"]],
    ids=["rq", "sidekiq"],
)
async def test_a_library_with_its_own_worker_program(application: list[object]) -> None:
    async with redis_cluster(3) as c:
        owner, *others = await owner_first(c)
        await run_through_fault(owner.kill, [*application, *(node.redis_port for node in others)])


async def test_laravels_cache_tags() -> None:
    script = HERE / "php" / "laravel_queue.php"
    async with redis_cluster(3) as c:
        owner, other, _ = await owner_first(c)
        async with started("php", script, "tags", other.redis_port) as process:
            assert [await next_number(process) for _ in range(100)][-1] == 100
            owner.kill()
            assert await asyncio.wait_for(process.wait(), 3 * DEADLINE_S) == 0


async def test_the_default_layer_of_django_channels() -> None:
    async with redis_cluster(3) as c:
        owner, *others = await owner_first(c, "asgi:probe")
        sender, receiver = [RedisChannelLayer(hosts=[("127.0.0.1", node.redis_port)]) for node in others]
        channel = await receiver.new_channel()
        await receiver.group_add("room", channel)

        async def receive_all() -> list[int]:
            return [(await receiver.receive(channel))["number"] for _ in range(60)]

        received = asyncio.create_task(receive_all())
        for number in range(60):
            if number == 30:
                owner.kill()
            await sender.group_send("room", {"type": "chat", "number": number})
        assert await asyncio.wait_for(received, DEADLINE_S) == list(range(60))
        for layer in (sender, receiver):
            await layer.flush()
