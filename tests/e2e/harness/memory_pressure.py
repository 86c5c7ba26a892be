"""Client workloads that make a node hold memory.

Each is a row of `WORKLOADS`, and would exceed the memory budget of the smallest node. Large tokens aren't covered here,
because verifying so many is slow: see `src/frontends/gateway/tests/memory.rs`.
"""

import asyncio
import contextlib
import dataclasses
import json
import time
import zlib
from collections.abc import Awaitable, Callable
from typing import Any, Self

from .backend import Backend
from .bulk import Bulk
from .light_clients import HANDSHAKE
from .node import Node
from .settings import token
from .waiting import DEADLINE_S, eventually

TEXT, TEXT_FIRST_FRAGMENT = 0x81, 0x01
# The frame flag for a compressed payload.
COMPRESSED = 0x40
# The maximum sizes of the incomplete messages and request headers that clients send.
MESSAGE_BYTES = 256 * 1024
HEAD_BYTES = 200 * 1024
# The number of clients that connect concurrently.
AT_ONCE = 50
# How long the backend delays its response.
SLOW_S = 4

# Namespaces for the workloads that need one, and a backend that authenticates clients without a token.
CONFIG = """
[namespaces.tagged]
allow_subscribe = true
allow_tags_filter = true

[namespaces.changes]
allow_subscribe = true
allow_publish = true
delta = true

[client]
connect_hook = "connect"
compression = true
"""


def config(backend: Backend) -> str:
    """The node configuration that all workloads need."""
    return backend.hooks(connect={"timeout": "5s"}) + "\n" + CONFIG


def frame(payload: bytes, first: int = TEXT) -> bytes:
    """Encodes a frame with a zero mask."""
    size = len(payload)
    if size < 126:
        length = bytes([0x80 | size])
    elif size < 1 << 16:
        length = bytes([0x80 | 126]) + size.to_bytes(2)
    else:
        length = bytes([0x80 | 127]) + size.to_bytes(8)
    return bytes([first]) + length + bytes(4) + payload


def compress(payload: bytes) -> bytes:
    compressor = zlib.compressobj(wbits=-15)
    return (compressor.compress(payload) + compressor.flush(zlib.Z_SYNC_FLUSH))[:-4]


def decompress(payload: bytes) -> bytes:
    return zlib.decompressobj(wbits=-15).decompress(payload + b"\0\0\xff\xff")


def command(number: int, **method: object) -> bytes:
    return json.dumps({"id": number, **method}).encode()


class PressureClient:
    """One client. It sends the given bytes, and can leave responses unread."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, number: int) -> None:
        self.reader, self.writer, self.number = reader, writer, number

    @classmethod
    async def dial(cls, node: Node, number: int, compressed: bool = True) -> Self:
        client = cls(*await asyncio.open_connection(node.host, node.port), number)
        extension = "Sec-WebSocket-Extensions: permessage-deflate\r\n" if compressed else ""
        lines = HANDSHAKE.format(
            query="", host=f"{node.host}:{node.port}", headers=f"Connection: Upgrade\r\n{extension}"
        )
        client.writer.write(lines.encode())
        response = await client.reader.readuntil(b"\r\n\r\n")
        if not response.startswith(b"HTTP/1.1 101 "):
            client.close()
            raise ConnectionRefusedError(response.decode())
        return client

    async def send(self, *frames: bytes) -> None:
        for one in frames:
            self.writer.write(one)
            await self.writer.drain()

    async def next(self) -> tuple[int, bytes]:
        """The opcode and payload of the next frame."""
        kind, size = await self.reader.readexactly(2)
        if size >= 126:
            size = int.from_bytes(await self.reader.readexactly(2 if size == 126 else 8))
        payload = await self.reader.readexactly(size)
        return kind & 15, decompress(payload) if kind & COMPRESSED else payload

    async def response(self, number: int) -> dict[str, Any]:
        """Returns the response to a command. Discards other messages and responds to pings."""
        async with asyncio.timeout(DEADLINE_S):
            while True:
                kind, payload = await self.next()
                if kind == 8:
                    raise ConnectionResetError(payload)
                if payload == b"{}":
                    await self.send(frame(payload))
                for line in payload.split(b"\n"):
                    if (message := json.loads(line or b"{}")).get("id") == number:
                        return message

    async def connect(self, **claims: object) -> dict[str, Any]:
        await self.send(frame(command(1, connect={"token": token(f"u{self.number}", **claims)})))
        return await self.response(1)

    def stop_reading(self) -> None:
        transport = self.writer.transport
        assert isinstance(transport, asyncio.Transport)
        transport.pause_reading()

    def close(self) -> None:
        self.writer.transport.abort()


async def unfinished(client: PressureClient) -> None:
    """Sends a message without its last byte."""
    await client.send(frame(b" " * MESSAGE_BYTES)[:-1])


async def unfinished_headers(client: PressureClient) -> None:
    """Sends incomplete request headers on a new connection."""
    host, port = client.writer.get_extra_info("peername")[:2]
    client.close()
    client.reader, client.writer = await asyncio.open_connection(host, port)
    await client.send(b"GET /healthz HTTP/1.1\r\nCookie: " + b"x" * HEAD_BYTES)


async def fragments(client: PressureClient) -> None:
    """Sends a message without its final fragment."""
    first = frame(b" " * 1024, TEXT_FIRST_FRAGMENT)
    await client.send(first, *[frame(b" " * 1024, 0)] * (MESSAGE_BYTES // 1024 - 2))


async def compressed_fragments(client: PressureClient) -> None:
    """Sends an incomplete compressed message that expands to a thousand times its size."""
    await client.send(frame(compress(b" " * (MESSAGE_BYTES - 1)), TEXT_FIRST_FRAGMENT | COMPRESSED))


async def pipelined_after_connect(client: PressureClient) -> None:
    """Pipelines commands after a connect command that waits for the backend."""
    await client.send(frame(command(1, connect={})), frame(command(2, rpc={"data": "x" * 60_000})) * 2)


async def unfinished_after_connect(client: PressureClient) -> None:
    await client.connect()
    await unfinished(client)


async def filters(client: PressureClient) -> None:
    """Subscribes with filters of many values, which take eight times their encoded size in memory."""
    await client.connect()
    tags = {"key": "a", "cmp": "in", "vals": [""] * 670}
    requests = [{"channel": f"tagged:{client.number}-{n}", "tf": tags} for n in range(120)]
    await client.send(*(frame(command(n, subscribe=request)) for n, request in enumerate(requests, 2)))
    await client.response(len(requests) + 1)


async def long_names(client: PressureClient) -> None:
    """Subscribes to channels with long names."""
    await client.connect()
    requests = [{"channel": f"tagged:{client.number:04}-{n:03}".ljust(250, "x")} for n in range(120)]
    await client.send(*(frame(command(n, subscribe=request)) for n, request in enumerate(requests, 2)))
    await client.response(len(requests) + 1)


async def delta_bases(client: PressureClient) -> None:
    """Makes the node store delta bases: the last publications of channels with delta compression."""
    await client.connect()
    names = [f"changes:{client.number}-{n}" for n in range(40)]
    for number, name in enumerate(names, 1):
        await client.send(
            frame(command(2 * number, subscribe={"channel": name, "delta": "fossil"})),
            frame(command(2 * number + 1, publish={"channel": name, "data": "x" * 50_000})),
        )
        await client.response(2 * number + 1)


async def publications(client: PressureClient) -> None:
    """Sends many large publications at once."""
    await client.connect()
    whole = frame(command(2, publish={"channel": f"p{client.number}", "data": "x" * 60_000}))
    await client.send(*[whole] * 100)


async def unread(client: PressureClient) -> None:
    """Requests responses and never reads them."""
    await client.connect()
    await client.send(frame(command(2, subscribe={"channel": "chat:long"})))
    await client.response(2)
    client.stop_reading()
    requests = (frame(command(n, history={"channel": "chat:long", "limit": -1})) for n in range(3, 60))
    await client.send(*requests)


async def recovered(client: PressureClient) -> None:
    """Recovers missed publications and never reads them."""
    await client.connect()
    client.stop_reading()
    missed = {"channel": "chat:long", "recover": True, "offset": 0}
    await client.send(frame(command(2, subscribe=missed)))


@dataclasses.dataclass
class Workload:
    """A workload: a number of clients and what each does. `unauthenticated` clients must not lock other clients
    out."""

    clients: int
    act: Callable[[PressureClient], Awaitable[None]]
    unauthenticated: bool = False
    # Whether the node compresses the messages to these clients.
    compressed: bool = True


WORKLOADS = {
    "unauthenticated: headers": Workload(800, unfinished_headers, unauthenticated=True),
    "unauthenticated: unfinished messages": Workload(800, unfinished, unauthenticated=True),
    "unauthenticated: fragments": Workload(800, fragments, unauthenticated=True),
    "unauthenticated: compressed fragments": Workload(800, compressed_fragments, unauthenticated=True),
    "unauthenticated: commands behind a backend": Workload(1200, pipelined_after_connect, unauthenticated=True),
    "unfinished messages": Workload(800, unfinished_after_connect),
    "tag filters": Workload(100, filters),
    "channels with long names": Workload(200, long_names),
    "delta bases": Workload(120, delta_bases),
    "publications at once": Workload(60, publications),
    "unread responses": Workload(150, unread),
    "unread recovered publications": Workload(100, recovered),
    "the same, not compressed": Workload(100, recovered, compressed=False),
}


class WorkloadClients:
    """The clients of one workload. They stay connected until it finishes."""

    def __init__(self, node: Node, workload: Workload) -> None:
        self.node, self.workload = node, workload
        self.connected: list[PressureClient] = []
        # The number of clients that completed their workload.
        self.done = 0

    async def __aenter__(self) -> Self:
        turns = iter(range(self.workload.clients))

        async def work() -> None:
            for number in turns:
                with contextlib.suppress(OSError, asyncio.IncompleteReadError):
                    client = await PressureClient.dial(self.node, number, self.workload.compressed)
                    self.connected.append(client)
                    await self.workload.act(client)
                    self.done += 1

        async with asyncio.TaskGroup() as group:
            for _ in range(AT_ONCE):
                group.create_task(work())
        return self

    async def __aexit__(self, *_: object) -> None:
        for client in self.connected:
            client.close()


class LatencyProbe:
    """A probe client that sends requests continuously and records their latency."""

    def __init__(self, node: Node) -> None:
        self.node, self.longest = node, 0.0
        self._task: asyncio.Task

    async def __aenter__(self) -> Self:
        # After a burst of connections, the node may ask new clients to retry a few seconds later.
        self.client = await eventually(lambda: PressureClient.dial(self.node, -1), what="the node takes clients again")
        await self.client.connect()
        self._task = asyncio.create_task(self._request())
        return self

    async def __aexit__(self, *_: object) -> None:
        self._task.cancel()
        ended = await asyncio.gather(self._task, return_exceptions=True)
        self.client.close()
        assert isinstance(ended[0], asyncio.CancelledError), f"a client that does nothing wrong: {ended}"

    async def _request(self) -> None:
        number = 2
        while True:
            started = time.monotonic()
            await self.client.send(frame(command(number, ping={})))
            await self.client.response(number)
            self.longest = max(self.longest, time.monotonic() - started)
            number += 1
            await asyncio.sleep(0.02)


async def check_late_client(node: Node) -> None:
    """Checks that a client can connect with a long token and a connect command that arrives in parts."""
    client = await PressureClient.dial(node, -2)
    whole = frame(command(1, connect={"token": token("late", info={"text": "x" * 40_000})}))
    for part in (whole[:20_000], whole[20_000:40_000], whole[40_000:]):
        await client.send(part)
        await asyncio.sleep(0.02)
    response = await client.response(1)
    client.close()
    assert "connect" in response, response


async def fill(bulk: Bulk) -> None:
    """Publishes the data that some workloads read."""
    for _ in range(100):
        await bulk.call("publish", channel="chat:long", data="x" * 50_000)
