"""Runs `orbweb redis-copy` from a real Redis to real nodes."""

import asyncio
import contextlib
import pathlib
import subprocess
from collections.abc import AsyncIterator

import pytest
import redis
from harness import DEADLINE_S, eventually
from harness.node import free_port, orbweb
from harness.programs import program
from harness.redis import NEW_REDIS, redis_cluster, redis_server
from harness.skips import NO_CONDA


def url(port: int, database: object = "") -> str:
    return f"redis://127.0.0.1:{port}/{database}"


def client(port: int, database: int = 0) -> redis.Redis:
    return redis.Redis("127.0.0.1", port, db=database, socket_timeout=DEADLINE_S)


async def copy(source: str, target: str, *flags: str) -> subprocess.CompletedProcess:
    arguments = ("redis-copy", "--from", source, "--to", target, *flags)
    return await asyncio.to_thread(orbweb, *arguments, within=6 * DEADLINE_S, check=False)


async def test_a_copy_keeps_ttls_lists_the_rest_and_can_be_repeated() -> None:
    async with redis_cluster(2) as c, redis_server("--databases", 20) as server:
        old, new, urls = client(server.port), client(c[1].redis_port), (url(server.port), url(c[0].redis_port))
        values = {b"k%d" % n: b"v%d" % n for n in range(1500)} | {b"\0\xff\n": b"", b"large": b"x" * (2 << 20)}
        old.mset(values)
        old.set("session", "alice", ex=1440)
        old.xgroup_create("jobs", "workers", mkstream=True)
        old.setrange("huge", 10 << 20, "x")
        old.set("n" * 20_000, 1)
        old.script_load("return 1")
        client(server.port, 3).set("three", 3)
        client(server.port, 17).set("far", 17)

        done = await copy(*urls)
        assert done.returncode == 3 and "keys done; the source has 1508" in done.stderr, done
        for line in ['db0 "jobs" (stream with consumer groups)', '"huge" (value too large)', "(key too long)", 'db17 "far"', "its 1 scripts"]:
            assert line in done.stdout, done.stdout
        assert "Copied 1504 keys, left out 1" in done.stdout
        assert new.mget(list(values)) == list(values.values()) and client(c[1].redis_port, 3).get("three") == b"3"
        assert 1300 < new.ttl("session") <= 1440 and new.ttl("k0") == -1

        old.mset({"k1": "old", "k10": "old"})
        old.delete("k11")
        new.set("k1", "new")
        new.delete("k10")
        done = await copy(*urls, "--match", "k1*")
        assert done.returncode == 0 and "Copied 610 keys." in done.stdout, done
        assert new.mget("k1", "k10", "k11") == [b"old", b"old", b"v11"]
        new.set("other", 1)
        done = await copy(*urls, "--match", "k1*", "--delete")
        assert "Copied 610 keys, deleted 1." in done.stdout, done
        assert new.mget("k1", "k11", "other") == [b"old", None, b"1"]

        done = await copy(url(server.port, 17), url(c[0].redis_port, 4))
        assert done.returncode == 0 and client(c[1].redis_port, 4).get("far") == b"17", done
        for source, target, error in [
            (urls[1], urls[0], "the target isn't an Orbweb node"),
            (urls[1], urls[1], "the source is an Orbweb node"),
            (urls[0], url(c[0].redis_port, 4), "--from must name one"),
            (urls[0], url(c[0].redis_port, 16), "no database 16"),
            (url(server.port, "x"), urls[1], "must be a number"),
        ]:
            done = await copy(source, target)
            assert done.returncode == 1 and error in done.stderr, done


async def test_collections_are_copied_whole_and_replace_those_of_the_target() -> None:
    async with redis_cluster(2) as c, redis_server() as server:
        old, new, urls = client(server.port), client(c[1].redis_port), (url(server.port), url(c[0].redis_port))
        old.hset("user:}1", mapping={f"f{n}": n for n in range(1200)})
        old.sadd("{online}users", *range(1200))
        old.rpush("queues:default", *range(1000))
        old.zadd("ranking", {f"m{n}": n / 3 for n in range(1200)})
        old.expire("ranking", 1440)
        new.rpush("queues:default", "stale")

        def contents(it: redis.Redis) -> list[object]:
            ranking = it.zrange("ranking", 0, -1, withscores=True)
            return [it.hgetall("user:}1"), it.smembers("{online}users"), it.lrange("queues:default", 0, -1), ranking]

        done = await copy(*urls)
        assert done.returncode == 0 and "Copied 4 keys." in done.stdout, done
        assert contents(new) == contents(old) and new.dbsize() == 4
        assert 1300 < new.ttl("ranking") <= 1440 and new.ttl("queues:default") == -1


async def test_small_collections_are_copied_in_batches() -> None:
    async with redis_cluster(2) as c, redis_server() as server:
        old, new = client(server.port), client(c[1].redis_port)
        with old.pipeline(transaction=False) as commands:
            for n in range(100):
                commands.hset(f"h{n}", mapping={"b": n, "a": 1}).expire(f"h{n}", 1440)
                commands.sadd(f"s}}{n}", n).rpush(f"queues:{n}", n, n).zadd(f"z{n}", {"a": n / 7})
            commands.config_resetstat().execute()
        new.set("s}1", "another type")
        done = await copy(url(server.port), url(c[0].redis_port))
        assert done.stdout == "Copied 400 keys.\n"
        assert old.info("stats")["total_reads_processed"] < 100
        assert list(new.hgetall("h7").items()) == [(b"b", b"7"), (b"a", b"1")] and 1300 < new.ttl("h7") <= 1440
        assert (new.smembers("s}7"), new.lrange("queues:7", 0, -1)) == ({b"7"}, [b"7", b"7"])
        assert (new.zscore("z3", "a"), new.ttl("z3"), new.dbsize()) == (3 / 7, -1, 400)
        assert new.type("s}1") == b"set"


async def test_large_members_are_copied_from_a_server_that_does_not_report_memory() -> None:
    """One page of them exceeds what the command reads at once, and no other name is in the slot of the key."""
    key, jobs = "}mail", [b"%03d" % n * 200_000 for n in range(120)]
    async with redis_cluster(1, mesh=False) as (node,), redis_server("--rename-command", "MEMORY", "") as server:
        for job in jobs:
            client(server.port).rpush(key, job)
        client(server.port).rpush("huge", "small", b"x" * ((10 << 20) + 1))
        done = await copy(url(server.port), url(node.redis_port))
        assert done.returncode == 3 and '"huge" (member too large)' in done.stdout, done
        new = client(node.redis_port)
        assert new.lrange(key, 0, -1) == jobs and new.dbsize() == 1 and new.ttl(key) == -1


@pytest.mark.skipif(program(NEW_REDIS) is None, reason=NO_CONDA)
async def test_a_hash_with_expiring_fields_is_left_out() -> None:
    async with redis_cluster(1, mesh=False) as (node,), redis_server(name=NEW_REDIS) as server:
        old = client(server.port)
        for key, fields in (("small", 2), ("large", 9_000), ("plain", 2)):
            old.hset(key, mapping={f"f{n}": n for n in range(fields)})
        for key in ("small", "large"):
            old.hexpire(key, 3600, "f1")
        done = await copy(url(server.port), url(node.redis_port))
        assert done.returncode == 3 and "left out 2 (hash with expiring fields)" in done.stdout, done
        assert client(node.redis_port).keys() == [b"plain"]


async def test_a_source_without_its_data_changes_nothing(tmp_path: pathlib.Path) -> None:
    (tmp_path / "sentinel.conf").touch()
    slow_load = ("--key-load-delay", 100_000, "--loading-process-events-interval-bytes", 1024)
    async with redis_cluster(1, mesh=False) as (node,), redis_server("--dir", tmp_path) as primary:
        old, new, target = client(primary.port, 2), client(node.redis_port), url(node.redis_port)
        new.set("session", 1)
        done = await copy(url(primary.port), target, "--delete")
        assert done.returncode == 1 and "the source has no keys" in done.stderr, done
        old.config_set("rdbcompression", "no")
        old.mset({f"k{n}": "x" * 2000 for n in range(3000)})
        old.save()
        for options, error in [
            (("--replicaof", "127.0.0.1", free_port()), "replica without a link"),
            (("--dir", tmp_path, *slow_load), "still loading"),
            ((tmp_path / "sentinel.conf", "--sentinel"), "is a Sentinel"),
        ]:
            async with redis_server(*options) as server:
                done = await copy(url(server.port), target, "--delete")
                assert done.returncode == 1 and error in done.stderr and new.dbsize() == 1, done

        client(primary.port, 1).set("one", 1)
        old.config_set("repl-diskless-sync-delay", 0)
        async with redis_server("--replicaof", "127.0.0.1", primary.port) as replica:
            await eventually(lambda: client(replica.port).info()["master_link_status"] == "up")
            done = await copy(url(replica.port, "?db=1"), url(node.redis_port, "?database=5"))
            assert done.stdout == "Copied 1 keys.\n" and client(node.redis_port, 5).get("one") == b"1", done
        await eventually(lambda: "db5" in new.info("keyspace"), what="the target has counted its keys")
        done = await copy(url(primary.port), target, "--delete", "--match", "one")
        assert "db5 has 1 keys in the target and none in the source" in done.stdout, done


@contextlib.asynccontextmanager
async def faulty_relay(port: int, trigger: bytes, faults: list[bytes | None]) -> AsyncIterator[int]:
    """Relays to a port. Each of the first reads from the server that contain `trigger` gets a fault: its first trigger
    is replaced by these bytes, or the connection is closed for `None`."""

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, is_reply: bool) -> None:
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                if is_reply and faults and trigger in data:
                    if (fault := faults.pop(0)) is None:
                        return
                    data = data.replace(trigger, fault, 1)
                writer.write(data)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        server_reader, server_writer = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(forward(reader, server_writer, False), forward(server_reader, writer, True))

    with contextlib.closing(await asyncio.start_server(serve, "127.0.0.1", 0)) as relay:
        yield relay.sockets[0].getsockname()[1]


async def test_a_copy_retries_lost_connections_and_temporary_errors() -> None:
    source_faults = [None, b"-LOADING\r\n", None]
    target_faults = [None, b"-TRYAGAIN later\r\n", b"-ERR the outcome is unknown\r\n", None, b"-OOM\r\n"]
    async with (
        redis_cluster(1) as c,
        redis_server() as server,
        faulty_relay(server.port, b"+string\r\n", source_faults) as source,
        faulty_relay(c[0].redis_port, b"+OK\r\n", target_faults) as target,
    ):
        values = {f"k{n}": b"v%d" % n for n in range(300)}
        client(server.port, 2).mset(values)
        done = await copy(url(source, 2), url(target, 0))
        assert done.returncode == 0 and done.stdout == "Copied 300 keys.\n" and "retrying" in done.stderr, done
        assert source_faults == target_faults == []
        assert client(c[0].redis_port).mget(list(values)) == list(values.values())

        for faults, error in [([b"-NOPERM no\r\n"], "the target replied: NOPERM"), ([None] * 99, "has failed for 1s")]:
            target_faults[:] = faults
            done = await copy(url(source, 2), url(target, 0), "--retry-for", "1s")
            assert done.returncode == 1 and error in done.stderr, done


async def test_a_copy_to_a_full_target_fails_and_says_so() -> None:
    async with redis_cluster(1, args=("--set", "memory_max=128MiB")) as c, redis_server() as server:
        keys, old = [f"k{n}" for n in range(1500)], client(server.port)
        for key in keys:
            old.setrange(key, 100_000, "x")
        done = await copy(url(server.port), url(c[0].redis_port), "--retry-for", "1s")
        assert done.returncode == 1 and "incomplete" in done.stderr and "the target is full" in done.stderr, done
        assert 0 < int(done.stdout.split()[1]) <= sum(map(client(c[0].redis_port).exists, keys)) < len(keys)


async def test_streams_keep_their_ids() -> None:
    async with redis_cluster(1) as c, redis_server() as server:
        old, new = client(server.port), client(c[0].redis_port)
        for name, count, deleted in (("long", 300, 150), ("cut", 3, 3), ("empty", 1, 1)):
            for number in range(1, count + 1):
                old.xadd(name, {"number": number, "": b"\xff"}, id=f"7-{number}")
            old.xdel(name, f"7-{deleted}")
        old.expire("cut", 600)

        done = await copy(url(server.port), url(c[0].redis_port))
        assert done.returncode == 0, done
        assert new.dbsize() == 3 and new.ttl("cut") > 500 and new.ttl("long") == -1
        for name in old.scan_iter():
            assert new.xrange(name) == old.xrange(name)
            assert new.xadd(name, {"a": 1}, id="7-*") == old.xadd(name, {"a": 1}, id="7-*")
