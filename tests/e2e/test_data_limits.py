"""Data at every limit of the store goes from a real Redis through `redis-copy`, `backup` and `restore`, and arrives
unchanged. ORBWEB_FUZZ_SEED selects other contents, names and sizes."""

import asyncio
import base64
import contextlib
import hashlib
import os
import random
import struct
from collections.abc import Iterator
from dataclasses import dataclass

import redis
from harness import DEADLINE_S, Node, backup, eventually
from harness.node import orbweb
from harness.redis import Arg, redis_cluster, redis_server
from harness.workerman import PORTS, address, php_frame

SEED = int(os.environ.get("ORBWEB_FUZZ_SEED", "1"))
# As in docs/reference/redis.md and docs/reference/clients.md. The test checks that the store refuses one byte
# more.
VALUE_MAX, KEY_MAX, SCORE_BYTES = 10 << 20, 16 << 10, 8
PUBLICATION_MAX, ATTRIBUTE_MAX, ATTRIBUTES_MAX = 64 << 10, 4 << 10, 64
TTL_MAX_MS = 100 * 365 * 86_400_000
READS = {
    b"string": ("GET",),
    b"hash": ("HGETALL",),
    b"set": ("SMEMBERS",),
    b"list": ("LRANGE", 0, -1),
    b"zset": ("ZRANGE", 0, -1, "WITHSCORES"),
}
TIMEOUT_S = 2 * DEADLINE_S

Command = tuple[Arg, ...]


@dataclass
class Data:
    rng: random.Random

    def blob(self, size: int) -> bytes:
        """Random bytes at both ends, and a pattern between them, which is quicker to generate."""
        ends = self.rng.randbytes(min(size, 32))
        return ends[:16] + bytes([self.rng.randrange(256)]) * (size - len(ends)) + ends[16:]

    def key(self) -> bytes:
        """Short or long, in a group or not, and perhaps with braces that make no hash tag."""
        prefix = self.rng.choice([b"", b"queues:", b"{tag}", b"}{", b"shop:"])
        return prefix + self.blob(self.rng.choice([16, 200, KEY_MAX - len(prefix)]))

    def member(self, name: str, key: bytes, size: int) -> Command:
        """Adds a member that counts as `size` bytes."""
        if name == "HSET":
            field = self.rng.choice([0, 16, size // 2, size])
            return (name, key, self.blob(field), self.blob(size - field))
        if name == "ZADD":
            score = self.rng.choice(["-inf", "inf", repr(self.rng.uniform(-1e18, 1e18))])
            return (name, key, score, self.blob(max(0, size - SCORE_BYTES)))
        return (name, key, self.blob(size))

    def commands(self) -> Iterator[Command]:
        yield from (("SET", b"", b""), ("SET", self.blob(KEY_MAX), self.blob(VALUE_MAX), "PX", TTL_MAX_MS))
        for name in ("HSET", "SADD", "RPUSH", "ZADD"):
            # The largest member among others; members around the size of a page; many small ones.
            largest = [16, VALUE_MAX, 20, self.rng.randrange(1 << 20, 2 << 20)]
            self.rng.shuffle(largest)
            pages = [self.rng.randrange(100_000, 1_100_000) for _ in range(4)]
            for sizes in (largest, pages, [16] * 300, [SCORE_BYTES]):
                key = self.key()
                yield from (self.member(name, key, size) for size in sizes)
                if self.rng.random() < 0.5:
                    yield ("PEXPIRE", key, self.rng.randrange(3_600_000, TTL_MAX_MS))
        yield ("SADD", self.key(), *range(12_000))
        yield ("RPUSH", self.key(), *[b""] * 12_000)


def connect(port: int) -> redis.Redis:
    return redis.Redis("127.0.0.1", port, db=15, socket_timeout=TIMEOUT_S, protocol=2)


def contents(port: int) -> dict[bytes, tuple[str, int]]:
    """For each key, a hash of its value, and its expiry time in Unix milliseconds."""
    found = {}
    with contextlib.closing(connect(port)) as client:
        client.response_callbacks.clear()
        for key in client.execute_command("KEYS", "*"):
            kind = client.execute_command("TYPE", key)
            items = client.execute_command(READS[kind][0], key, *READS[kind][1:])
            if kind == b"hash":
                items = [part for pair in sorted(zip(items[::2], items[1::2], strict=True)) for part in pair]
            elif kind == b"zset":
                items[1::2] = [struct.pack("d", float(score)) for score in items[1::2]]
            elif kind != b"list":
                items = sorted(items) if kind == b"set" else [items]
            digest = hashlib.sha256(kind + b"".join(len(it).to_bytes(4) + it for it in items)).hexdigest()
            found[key] = (digest, client.execute_command("PEXPIRETIME", key))
    return found


def assert_equal(found: dict[bytes, tuple[str, int]], expected: dict[bytes, tuple[str, int]]) -> None:
    assert sorted(key[:40] for key in found) == sorted(key[:40] for key in expected)
    for key, (digest, expires_ms) in expected.items():
        assert found[key][0] == digest and abs(found[key][1] - expires_ms) < 1000 * TIMEOUT_S, key[:40]


def write(port: int, commands: Iterator[Command]) -> None:
    with contextlib.closing(connect(port)) as client:
        for command in commands:
            client.execute_command(*command)


def add_members_that_only_the_store_makes(port: int, data: Data) -> None:
    """A number makes a name at the limit larger than any argument. Everything else above the limit is refused."""
    with contextlib.closing(connect(port)) as client:
        client.hincrby("counters", data.blob(VALUE_MAX), -(2**63))
        client.zincrby("ranking", 0.1, data.blob(VALUE_MAX))
        too_large = [data.member(name, b"other", VALUE_MAX + 1) for name in ("HSET", "SADD", "RPUSH", "ZADD", "SET")]
        for command in [*too_large, ("SET", data.blob(KEY_MAX + 1), 1)]:
            with contextlib.suppress(redis.ResponseError):
                client.execute_command(*command)
                raise AssertionError(f"the limit of {command[0]!r} has changed")


async def add_channels_and_users(node: Node, data: Data) -> None:
    await node.call("publish", channel="chat:" + "c" * 250, data="p" * (PUBLICATION_MAX - 2), tags={"t": "t" * 4000})
    await node.call("publish", channel="chat:binary", b64data=base64.b64encode(data.blob(40_000)).decode())
    for n in range(ATTRIBUTES_MAX):
        await node.call("session_set", user="u" * 254, key=f"{n:0128}", value="a" * (ATTRIBUTE_MAX - 2))


async def channels_and_users(node: Node) -> list[object]:
    histories = [await node.call("history", channel="chat:" + it, limit=9) for it in ("c" * 250, "binary")]
    attributes = (await node.call("session_get", user="u" * 254))["attributes"]
    assert len(attributes) == ATTRIBUTES_MAX and all(it["publications"] for it in histories)
    return [attributes, *(it["publications"] for it in histories)]


async def workerman(node: Node, protocol: str, request: bytes) -> bytes:
    """Sends frames, and returns the first one that arrives."""
    host, port = (await address(node, protocol)).split(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    with contextlib.closing(writer):
        writer.write(request)
        async with asyncio.timeout(TIMEOUT_S):
            return await reader.readexactly(int.from_bytes(await reader.readexactly(4)) - 4)


async def enqueue(node: Node, queue: bytes, job: bytes) -> None:
    """Adds a job to an empty node. The protocol has no acknowledgement."""
    host, port = (await address(node, "channel")).split(":")
    _, writer = await asyncio.open_connection(host, int(port))

    async def is_stored() -> bool:
        return await node.counter("orbweb_memory_values") > len(job)

    with contextlib.closing(writer):
        writer.write(php_frame(type=b"enqueue", channels=[queue], data=job))
        await eventually(is_stored, TIMEOUT_S, poll=0.1)


async def test_data_at_every_limit_survives_a_copy_a_backup_and_a_restore() -> None:
    data = Data(random.Random(SEED))
    # The frame with the name and the content is at the limit.
    name, content = b"n" * KEY_MAX, data.blob(VALUE_MAX - KEY_MAX - 200)
    settings = ("--set", "session.ttl=1h", *PORTS)
    # The backup moves the data from whole databases into sharded ones.
    sharded = ("--set", 'values.sharded=["*"]', "--set", 'values.groups=["shop:*"]')
    async with (
        redis_server() as server,
        redis_cluster(2, args=("--set", "slots=64", *settings)) as old,
        redis_cluster(1, mesh=False, args=("--set", "slots=16", *sharded, *settings)) as (new,),
    ):
        await enqueue(old[0], name, content)
        await asyncio.to_thread(write, server.port, data.commands())
        urls = [f"redis://127.0.0.1:{port}" for port in (server.port, old[0].redis_port)]
        await asyncio.to_thread(orbweb, "redis-copy", "--from", urls[0], "--to", urls[1], within=2 * TIMEOUT_S)
        expected = await asyncio.to_thread(contents, server.port)
        await asyncio.to_thread(add_members_that_only_the_store_makes, old[0].redis_port, data)
        copied = await asyncio.to_thread(contents, old[1].redis_port)
        assert_equal({key: it for key, it in copied.items() if key not in (b"counters", b"ranking")}, expected)

        await add_channels_and_users(old[0], data)
        await workerman(old[0], "global_data", php_frame(cmd=b"set", key=name, value=content))

        assert "1 job" in await backup.pipe(old[0], new)
        assert_equal(await asyncio.to_thread(contents, new.redis_port), copied)
        assert await channels_and_users(new) == await channels_and_users(old[0])
        assert content in await workerman(new, "global_data", php_frame(cmd=b"get", key=name))
        assert content in await workerman(new, "channel", php_frame(type=b"watch", channels=[name]) + php_frame(type=b"reserve"))
