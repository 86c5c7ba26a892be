"""Unmodified queue libraries on three nodes. The owner of the queue is killed while jobs run, and no acknowledged job is
lost."""

import asyncio
import contextlib
import pathlib
import sys

import pytest
from channels_redis.core import RedisChannelLayer
from harness import DEADLINE_S, Node, eventually
from harness.layouts import in_both_layouts
from harness.redis import owner_first, redis_cluster
from harness.subprocesses import started

HERE = pathlib.Path(__file__).parent
JOBS = 200


async def next_number(process: asyncio.subprocess.Process) -> int | None:
    """The next number that a process prints; `None` for `failed`."""
    while line := await process.stdout.readline():
        if line.strip().isdigit() or line == b"failed\n":
            return None if line == b"failed\n" else int(line)
    raise AssertionError("the process has ended")


async def assert_no_job_is_lost(key: str, *command: object, layout: str = "") -> None:
    async with redis_cluster(3, more=layout) as c, contextlib.AsyncExitStack() as stack:
        owner, *others = await owner_first(c, key)
        producer = await stack.enter_async_context(started(*command, "push", others[0].redis_port))
        acknowledged, done = set(), []

        async def collect(node: Node) -> None:
            async with started(*command, "work", node.redis_port) as worker:
                while True:
                    done.append(await next_number(worker))

        workers = [asyncio.create_task(collect(node)) for node in others]
        try:
            for number in range(JOBS):
                producer.stdin.write(b"%d\n" % number)
                if number == JOBS // 2:
                    await eventually(lambda: done, what="a job has run")
                    owner.kill()
                acknowledged.add(await asyncio.wait_for(next_number(producer), DEADLINE_S))
            acknowledged.discard(None)
            assert len(acknowledged) > JOBS - 10
            await eventually(lambda: acknowledged <= set(done), what="all acknowledged jobs have run")
            assert len(done) < JOBS + 10 and not any(worker.done() for worker in workers)
        finally:
            for worker in workers:
                worker.cancel()
            await asyncio.gather(*workers, return_exceptions=True)


@in_both_layouts
async def test_laravels_queue(layout: str) -> None:
    await assert_no_job_is_lost("queues:probe", "php", HERE / "php" / "laravel_queue.php", layout=layout)


async def test_rq() -> None:
    await assert_no_job_is_lost("rq:probe", sys.executable, HERE / "python" / "rq_roles.py")


@pytest.mark.originals
async def test_workermans_queue(tmp_path: pathlib.Path) -> None:
    await assert_no_job_is_lost("{redis-queue}", "php", HERE / "php" / "workerman_queue.php", "start", tmp_path)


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
