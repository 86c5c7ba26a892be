"""Nodes with a Redis port, Debian's redis-server for comparison, and a client that exposes the raw bytes."""

import asyncio
import contextlib
import tempfile
from collections.abc import AsyncIterator, Iterable
from dataclasses import dataclass
from subprocess import DEVNULL
from typing import Any, Self

from .cluster import Cluster, cluster
from .node import Node, free_port
from .programs import program
from .waiting import DEADLINE_S, eventually

Arg = bytes | str | int | float
# Redis 8 from conda-forge, for features that Debian's version lacks.
NEW_REDIS = "redis-server-8"


@dataclass(frozen=True)
class RedisError:
    """An error reply."""

    text: str


@dataclass
class RespFrame:
    """A reply or a push message: its bytes and its decoded value. A status is a `str`, and a map is a flat list."""

    raw: bytes
    value: Any


def request(*args: Arg) -> bytes:
    parts = [arg if isinstance(arg, bytes) else str(arg).encode() for arg in args]
    return b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts)


class RedisClient:
    """One connection. `await client("GET", "k")` returns the reply, even if that is an error."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    @classmethod
    async def connect(cls, port: int, version: int = 2) -> Self:
        client = cls(*await asyncio.open_connection("127.0.0.1", port))
        if version != 2:
            assert isinstance(await client("HELLO", version), list)
        return client

    async def __call__(self, *args: Arg) -> object:
        self.send([args])
        return await self.next()

    def send(self, commands: Iterable[Iterable[Arg]]) -> None:
        self.writer.write(b"".join(request(*args) for args in commands))

    async def pipeline(self, commands: list[Any]) -> list[Any]:
        self.send(commands)
        return [frame.value for frame in await self.frames(len(commands))]

    async def next(self) -> object:
        return (await self.frames(1))[0].value

    async def frames(self, count: int) -> list[RespFrame]:
        async with asyncio.timeout(DEADLINE_S):
            return [await self._frame() for _ in range(count)]

    async def read_to_end(self) -> bytes:
        """Everything received until the server closes the connection."""
        async with asyncio.timeout(DEADLINE_S):
            return await self.reader.read()

    async def _frame(self) -> RespFrame:
        line = await self.reader.readuntil(b"\r\n")
        mark, text = line[:1], line[1:-2].decode(errors="replace")
        if mark in b"+-":
            return RespFrame(line, text if mark == b"+" else RedisError(text))
        if mark == b":":
            return RespFrame(line, int(text))
        if mark == b",":
            return RespFrame(line, float(text))
        if mark == b"_" or text == "-1":
            return RespFrame(line, None)
        if mark in b"$=":
            body = await self.reader.readexactly(int(text) + 2)
            return RespFrame(line + body, body[4 if mark == b"=" else 0 : -2])
        assert mark in b"*%~>", line
        items = [await self._frame() for _ in range(int(text) * (2 if mark == b"%" else 1))]
        return RespFrame(line + b"".join(item.raw for item in items), [item.value for item in items])

    def close(self) -> None:
        self.writer.close()


async def wait_until_serving(port: int, may_load: bool = False) -> None:
    """Waits until a server serves clients, or with `may_load` until it responds."""

    async def serves() -> bool:
        with contextlib.closing(await RedisClient.connect(port)) as client:
            return await client("PING") in ("PONG", RedisError("NOAUTH Authentication required.")) or may_load

    await eventually(serves, what=f"port {port} serves")


def open_redis(node: Node) -> Node:
    """Gives a node a Redis port, `node.redis_port`, effective at its next start."""
    port = node.redis_port = free_port()
    node.args += ["--set", f"redis.listen=127.0.0.1:{port}"]
    return node


async def start_all(nodes: Cluster) -> None:
    for node in nodes:
        node.launch()
    await asyncio.gather(*(node.ready() for node in nodes))
    if len(nodes) > 1:
        await wait_replicated(nodes)
    await asyncio.gather(*(wait_until_serving(node.redis_port) for node in nodes))


async def wait_replicated(nodes: Cluster) -> None:
    """Waits until all nodes own slots, and these have all their replicas."""

    async def is_healthy() -> bool:
        members = list((await nodes[0].members()).values())
        is_busy = any(it["slots_claiming"] or it["slots_under_replicated"] or it["slots_astray"] for it in members)
        all_serve = all(it["serving"] == "full" and it["slots_owned"] for it in members)
        return (
            len(members) == len(nodes) and len({it["view_hash"] for it in members}) == 1 and all_serve and not is_busy
        )

    await eventually(is_healthy)


@contextlib.asynccontextmanager
async def redis_cluster(size: int, on_disk: bool = True, **options: object) -> AsyncIterator[Cluster]:
    """Like `cluster`, but each node has a `redis_port`."""
    async with cluster(size, start=False, disk=on_disk, **options) as nodes:
        for node in nodes:
            open_redis(node)
        await start_all(nodes)
        # A file of the test's own may lack the API key.
        if "config" not in options:
            await eventually(lambda: all_have_a_quorum(nodes))
        yield nodes


async def all_have_a_quorum(nodes: Cluster) -> bool:
    """A first node without seeds is ready before it founds its cluster."""
    reports = [await node.members() for node in nodes]
    return not any((it.get("quorum") or {}).get("lacks_quorum") for report in reports for it in report.values())


async def owner_first(nodes: Cluster, key: str = "probe") -> list[Node]:
    """The nodes, starting with the one that owns a key's slot: it counts the key's expiry. No other key may have
    expired."""
    with contextlib.closing(await RedisClient.connect(nodes[0].redis_port)) as client:
        assert await client("SET", key, 1, "PX", 1) == "OK"

    async def ordered() -> list[Node] | None:
        counts = {node: await node.counter("orbweb_values_expired_total") for node in nodes}
        return sorted(nodes, key=counts.__getitem__, reverse=True) if any(counts.values()) else None

    return await eventually(ordered)


@dataclass
class RedisServer:
    port: int
    pid: int


@contextlib.asynccontextmanager
async def redis_server(*options: object, name: str = "redis-server") -> AsyncIterator[RedisServer]:
    """Debian's redis-server, without persistence. The first option may be a configuration file."""
    path, port = program(name), free_port()
    assert path, f"there is no {name}: run .ci/test setup"
    with tempfile.TemporaryDirectory(prefix="orbweb-redis-") as directory:
        args = [path, *options, "--bind", "127.0.0.1", "--port", port, "--save", ""]
        process = await asyncio.create_subprocess_exec(*map(str, args), stdin=DEVNULL, stdout=DEVNULL, cwd=directory)
        try:
            await wait_until_serving(port, "--key-load-delay" in options)
            yield RedisServer(port, process.pid)
        finally:
            process.kill()
            await process.wait()
