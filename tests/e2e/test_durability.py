"""By default, what was acknowledged is on a disk, and only writers wait for that."""

import asyncio
import contextlib
import functools
import itertools
import pathlib
import subprocess
import time
from collections.abc import Iterator

from harness import Cluster, Raw, cluster, eventually, token
from harness.redis import RedisClient, open_redis, redis_cluster, start_all

# Makes each fsync of a log last until a file is gone.
BLOCKING_DISK = """
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int descriptor) {
    while (access(getenv("DISK_BLOCKER"), F_OK) == 0) usleep(5000);
    return syscall(SYS_fdatasync, descriptor);
}
"""
POLL = "redis.call('ZREMRANGEBYSCORE', KEYS[2], 0, 1) return redis.call('LPOP', KEYS[1])"
# Each command with its reply, given the data of `prepare`.
CHANGE_NOTHING = [
    (["GET", "visits"], b"1"),
    (["SINTER", "friends:1", "friends:2"], [b"bob"]),
    (["LPOP", "jobs"], None),
    (["RPOPLPUSH", "jobs", "running"], None),
    (["ZPOPMIN", "delayed"], []),
    (["DEL", "absent"], 0),
    (["EXPIRE", "absent", 10], 0),
    (["SET", "visits", 5, "NX"], None),
    (["SREM", "friends:1", "nobody"], 0),
    (["EVAL_RO", "return redis.call('GET', KEYS[1])", 1, "visits"], b"1"),
    (["EVAL", POLL, 2, "jobs", "delayed"], None),
]


async def prepare(client: RedisClient) -> None:
    commands = [["SADD", "friends:1", "ann", "bob"], ["SADD", "friends:2", "bob", "eve"], ["INCR", "visits"]]
    assert await client.pipeline(commands) == [2, 2, 1]

    # The cluster stores a script at its first use.
    for name, script, *_ in (command for command, _ in CHANGE_NOTHING if command[0].startswith("EVAL")):
        assert isinstance(await client("SCRIPT", "LOAD", script), bytes), name


async def written_bytes(nodes: Cluster) -> float:
    return sum([await node.counter("orbweb_data_written_bytes_total") for node in nodes])


async def polls_without_writing(nodes: Cluster, client: RedisClient) -> bool:
    before, started = await written_bytes(nodes), time.monotonic()
    for command, reply in CHANGE_NOTHING * 30:
        assert await client(*command) == reply, command

    # Each node writes its clock once a second. The smallest change has 100 bytes on each of two disks.
    return await written_bytes(nodes) - before < 1_000 + 50 * len(nodes) * (time.monotonic() - started)


@contextlib.contextmanager
def blocked(blocker: pathlib.Path) -> Iterator[None]:
    blocker.touch()
    try:
        yield
    finally:
        blocker.unlink()


async def test_only_writers_wait_for_a_disk(tmp_path: pathlib.Path) -> None:
    library, blocker = tmp_path / "disk.so", tmp_path / "blocker"
    compiler = ["cc", "-shared", "-fPIC", "-o", library, "-x", "c", "-"]
    await asyncio.to_thread(subprocess.run, compiler, input=BLOCKING_DISK, text=True, check=True)

    async with cluster(1, start=False) as c:
        node = open_redis(c[0])
        node.prefix = ["env", f"LD_PRELOAD={library}", f"DISK_BLOCKER={blocker}"]
        await start_all(c)
        with contextlib.closing(await RedisClient.connect(node.redis_port)) as client:
            await prepare(client)

            async with await Raw.dial(node.ws) as page:
                with blocked(blocker):
                    await page.connect(token=token("alice"))
                    assert "error" not in await page.call(subscribe={"channel": "long:new"})
                    for command, reply in CHANGE_NOTHING:
                        assert await client(*command) == reply, command
                assert await client("INCR", "visits") == 2

                with blocked(blocker):
                    publishing = asyncio.create_task(node.call("publish", channel="long:new", data="hello"))
                    assert (await page.receive())["push"]["pub"]["data"] == "hello"
                    await node.call("history", channel="long:new")
                    assert not publishing.done(), "it was acknowledged before it was on the disk"
                assert (await publishing)["offset"] == 1


async def test_no_read_is_written_to_a_disk() -> None:
    large = b"x" * 50_000
    async with redis_cluster(3) as c:
        # The owner runs a command in another way than the other nodes.
        for node in c:
            with contextlib.closing(await RedisClient.connect(node.redis_port)) as client:
                await client("DEL", "friends:1", "friends:2", "visits", "views")
                assert await client("SET", "page", large) == "OK"
                await prepare(client)

                # A new cluster is still writing the replica sets of its slots.
                await eventually(functools.partial(polls_without_writing, c, client), what="idle disks")

                before = await written_bytes(c)
                read, count = ["GET", "page"], ["INCR", "views"]
                assert await client.pipeline([count, read, count]) == [1, large, 2]
                assert (await client.pipeline([["MULTI"], read, count, ["EXEC"]]))[-1] == [large, 3]
                script = "redis.call('INCR', KEYS[2]) return redis.call('GET', KEYS[1])"
                assert await client("EVAL", script, 2, "page", "views") == large
                assert await written_bytes(c) - before < len(large)


async def test_a_single_node_loses_no_acknowledged_increment_when_it_is_killed() -> None:
    async with redis_cluster(1) as c:
        for _ in range(3):
            with contextlib.closing(await RedisClient.connect(c[0].redis_port)) as client:
                counts = [await client("INCR", "visits") for _ in range(50)]
                c[0].kill()

            await start_all(c)
            with contextlib.closing(await RedisClient.connect(c[0].redis_port)) as client:
                assert await client("GET", "visits") == str(counts[-1]).encode()


async def test_a_node_leaves_although_some_publications_always_wait_for_a_disk() -> None:
    async def publish(page: Raw, channel: str) -> None:
        with contextlib.suppress(OSError):
            for number in itertools.count(10):
                await page.send({"id": number, "publish": {"channel": f"{channel}-{number % 16}", "data": 0}})
                await asyncio.sleep(0.002)

    args = ["--set", "drain_timeout=20s", "--set", "namespaces.long.allow_publish_for_client=true"]
    async with cluster(3, args=args) as c, contextlib.AsyncExitStack() as pages:
        publishers = []
        for number in range(16):
            page = await pages.enter_async_context(await Raw.dial(c[0].ws))
            await page.connect(token=token(f"user{number}"))
            publishers.append(asyncio.create_task(publish(page, f"long:{number}")))

        async def is_published() -> bool:
            return (await c[1].call("history", channel="long:15-0", limit=0)).get("offset", 0) > 1

        await eventually(is_published)
        c[0].terminate()
        assert await c[0].exit_code() == 0
        for publisher in publishers:
            publisher.cancel()
        assert "drain.timed_out" not in c[0].log
