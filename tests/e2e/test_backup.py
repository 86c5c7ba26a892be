"""`orbweb backup` and `orbweb restore`."""

import asyncio
import contextlib
import os
import pathlib
from asyncio.subprocess import PIPE

import pytest
from harness import Node, cluster, eventually
from harness.backup import finish, run, start
from harness.redis import Arg, RedisClient, redis_cluster

FIXTURE = pathlib.Path(__file__).parents[1] / "fixtures" / "backup-1.orbweb"
FIXTURE_COUNTS = "3 values, 1 job, 2 publications in 1 stream, 1 user"
# Several batches of a restore, and several responses of a backup.
LARGE = {f"key:{n}": b"%d" % (n % 10) * 200_000 for n in range(40)}
# Equal publications in a row are the hard case for a repeated restore.
PUBLISHED = [n // 3 for n in range(90)]


def slots(count: int) -> tuple[str, str]:
    return ("--set", f"slots={count}")


async def send(node: Node, *commands: tuple[Arg, ...]) -> list[object]:
    with contextlib.closing(await RedisClient.connect(node.redis_port)) as client:
        return [await client(*command) for command in commands]


async def history(node: Node, channel: str) -> list[object]:
    return [it["data"] for it in (await node.call("history", channel=channel, limit=300))["publications"]]


async def fill(node: Node) -> None:
    assert set(await send(node, *(("SET", key, value) for key, value in LARGE.items()))) == {"OK"}
    await node.post("batch", commands=[{"publish": {"channel": "long:a", "data": n}} for n in PUBLISHED])


async def assert_filled(node: Node) -> None:
    assert await send(node, *(("GET", key) for key in LARGE), ("DBSIZE",)) == [*LARGE.values(), len(LARGE)]
    assert await history(node, "long:a") == PUBLISHED


async def test_a_cluster_moves_to_another_size_and_number_of_slots(tmp_path: pathlib.Path) -> None:
    file = tmp_path / "backup.orbweb"
    async with redis_cluster(2, args=slots(200)) as old:
        await fill(old[0])
        await send(old[1], ("SELECT", 5), ("SET", b"\xff", b"\0", "EX", 3600))
        await old[0].call("session_set", user="alice", key="theme", value="dark")
        await old[0].call("subscribe", user="alice", channel="chat:a")
        await old[0].call("revoke_token", user="alice", uid="stolen")
        await old[0].call("send", users=["bob"], data="hi")
        position = await old[0].call("history", channel="long:a")
        output = await run("backup", file, old[1])
        assert "41 values, 0 jobs, 91 publications in 2 streams, 1 user" in output and "backup: " in output, (
            output
        )
        assert file.stat().st_mode & 0o777 == 0o600
        assert "it exists" in await run("backup", file, old[1], code=1)
        assert list(tmp_path.iterdir()) == [file]

    async with redis_cluster(3, args=slots(16)) as new:
        await run("restore", file, new[0])
        assert "isn't empty" in await run("restore", file, new[0], code=1)
        assert "for 135 of these entries" in await run("restore", file, new[0], "--merge")
        # The restored data is replicated.
        new[0].kill()
        await eventually(lambda: new[1].call("session_get", user="alice"))
        await assert_filled(new[1])
        _, value, ttl_ms = await send(new[1], ("SELECT", 5), ("GET", b"\xff"), ("PTTL", b"\xff"))
        assert value == b"\0" and 3_000_000 < ttl_ms < 3_600_000
        assert (await new[1].call("session_get", user="alice"))["attributes"] == {"theme": "dark"}
        assert await history(new[1], "#bob") == ["hi"]
        since = {"offset": 1, "epoch": position["epoch"]}

        async def is_unrecoverable() -> bool:
            return (await new[1].post("history", channel="long:a", since=since))["error"]["code"] == 112

        await eventually(is_unrecoverable)


async def test_both_commands_outlast_a_failure_and_a_restore_can_be_repeated(tmp_path: pathlib.Path) -> None:
    file = tmp_path / "backup.orbweb"
    async with redis_cluster(3, args=slots(16)) as old:
        await fill(old[0])
        backup = await start("backup", file, old[0])
        assert b"backup: " in await backup.stdout.readline()
        old[2].kill()
        await finish(backup)

    async with redis_cluster(3, args=slots(64)) as new:
        restore = await start("restore", file, new[0])
        while b"restore: " not in (line := await restore.stdout.readline()):
            assert line, "the command has ended"
        restore.kill()
        await restore.wait()
        restore = await start("restore", file, new[1])
        assert b"is intact" in await restore.stdout.readline()
        assert b"continuing an interrupted restore" in await restore.stdout.readline()
        new[2].kill()
        await finish(restore)
        await assert_filled(new[0])


async def test_only_an_intact_file_is_restored_and_only_with_all_permissions(tmp_path: pathlib.Path) -> None:
    key = "a-key-that-cannot-publish"
    keys = f'api.keys=["k-e2e-7f3a9c52d1", {{name="backup", rights=["read", "manage"], secret="{key}"}}]'
    async with cluster(1, mesh=False, args=(*slots(16), "--set", keys)) as (node,):
        intact, file = FIXTURE.read_bytes(), tmp_path / "damaged"
        for content, cause in (
            (intact[:-1], "truncated"),
            (intact[:-40] + b"?" + intact[-39:], "damaged, at"),
        ):
            file.write_bytes(content)
            output = await run("restore", file, node, "--pause-ttl", code=1)
            assert "nothing was restored" in output and cause in output, output
        assert "lacks the right `publish`" in await run("restore", FIXTURE, node, code=1, key=key)
        assert "0 values, 0 jobs, 0 publications" in await run("backup", tmp_path / "empty", node, key=key)

        assert "the TTL of 5 more has run out" in await run("restore", FIXTURE, node)
        await run("restore", FIXTURE, node, "--pause-ttl", "--merge")
        assert FIXTURE_COUNTS in await run("backup", tmp_path / "copy", node)
        assert (await node.call("value_get", key="greeting"))["value"] == "hello"
        assert await history(node, "chat:lobby") == [1, {"text": "hi"}]


async def test_a_broken_pipe_fails_on_both_sides_and_the_restore_can_be_continued(tmp_path: pathlib.Path) -> None:
    file = tmp_path / "backup.orbweb"
    async with redis_cluster(1, mesh=False, args=slots(16)) as (node,):
        await fill(node)
        read_end, write_end = os.pipe()
        os.close(read_end)
        backup = await start("backup", "-", node, stdout=write_end)
        os.close(write_end)
        assert "is incomplete" in await finish(backup, 1)
        await run("backup", file, node)

    async with redis_cluster(1, mesh=False, args=slots(16)) as (node,):
        whole = file.read_bytes()
        for content, code, expected in ((whole[: len(whole) // 2], 1, b"truncated"), (whole, 0, b"continuing")):
            restore = await start("restore", "-", node, stdin=PIPE)
            output, _ = await restore.communicate(content)
            assert restore.returncode == code and expected in output, output
        await assert_filled(node)


async def test_a_list_that_clients_use_during_a_restore_gets_all_its_elements(tmp_path: pathlib.Path) -> None:
    file, jobs = tmp_path / "backup.orbweb", [b"%03d" % n * 10_000 for n in range(300)]
    async with redis_cluster(1, mesh=False, args=slots(16)) as (node,):
        await send(node, *(("RPUSH", "queues:mail", job) for job in jobs))
        await run("backup", file, node)

    whole = file.read_bytes()
    async with redis_cluster(1, mesh=False, args=slots(16)) as (node,):
        restore = await start("restore", "-", node, stdin=PIPE)
        await restore.communicate(whole[: len(whole) // 2])
        (taken,) = await send(node, ("LPOP", "queues:mail", 10))
        (length,) = await send(node, ("RPUSH", "queues:mail", "new"))
        assert taken == jobs[:10] and 1 < length < 200
        await run("restore", file, node)
        assert await send(node, ("LRANGE", "queues:mail", 0, -1)) == [[*jobs[10:], b"new"]]
        await run("restore", file, node, "--merge")
        assert await send(node, ("LLEN", "queues:mail"), ("DBSIZE",)) == [291, 1]


async def test_a_merge_restores_a_whole_history_into_a_stream_that_has_become_empty(tmp_path: pathlib.Path) -> None:
    # Several requests of the restore.
    file, published = tmp_path / "backup.orbweb", [f"{n:02}" * 15_000 for n in range(50)]
    async with cluster(1, mesh=False, args=slots(16)) as (node,):
        for data in published:
            await node.call("publish", channel="long:a", data=data)
        await run("backup", file, node)

    async with cluster(1, mesh=False, args=slots(16)) as (node,):
        for data in range(20):
            await node.call("publish", channel="long:a", data=data)
        await node.call("history_remove", channel="long:a")
        for _ in range(2):
            await run("restore", file, node, "--merge")
            assert await history(node, "long:a") == published


async def test_a_cache_does_not_evict_the_marker_of_a_restore() -> None:
    cache = ("--set", 'values.caches=["0"]', "--set", "values.memory_max=16MiB")
    async with redis_cluster(1, mesh=False, args=(*slots(16), *cache)) as (node,):
        keys = ["orbweb:restore:1", "old"]
        await send(node, *(("SET", key, 1) for key in keys))
        for n in range(600):
            await send(node, ("SET", n, b"x" * 100_000))
        assert await send(node, ("MGET", *keys)) == [[b"1", None]]


@pytest.mark.timing
async def test_a_cluster_that_is_too_small_is_refused_or_stops_the_restore(tmp_path: pathlib.Path) -> None:
    file = tmp_path / "backup.orbweb"
    async with redis_cluster(1, mesh=False, args=slots(16)) as (old,):
        assert set(await send(old, *(("SET", n, b"v" * (1 << 20)) for n in range(140)))) == {"OK"}
        await run("backup", file, old)
    for memory, error in (("128MiB", "nothing was restored"), ("144MiB", "run the same command again")):
        async with cluster(1, mesh=False, args=(*slots(16), "--set", f"memory_max={memory}")) as (new,):
            output = await run("restore", file, new, "--timeout", "1s", code=1)
            assert error in output and "raise `memory_max`" in output, output


@pytest.mark.upgrade
async def test_a_cluster_with_a_node_of_the_previous_release_is_restored_and_backed_up(
    tmp_path: pathlib.Path, released: str
) -> None:
    async with cluster(2, start=False) as c:
        c[1].binary = pathlib.Path(released)
        await asyncio.gather(*(node.start() for node in c))
        await c.settled()
        assert FIXTURE_COUNTS in await run("restore", FIXTURE, c[1], "--pause-ttl")
        for node in c:
            assert FIXTURE_COUNTS in await run("backup", tmp_path / node.name, node)
