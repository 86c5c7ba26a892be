"""Ways in which clients make a node keep something. Each is a row of `KINDS`, and would take more memory than the
smallest node may use for it. Tokens that say much aren't here, because it takes long to check so many: see
`src/frontends/gateway/tests/memory.rs`."""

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
from .guests import HANDSHAKE
from .node import Node
from .settings import token
from .waiting import DEADLINE_S, eventually

TEXT, TEXT_BEGINS = 0x81, 0x01
# The payload of such a frame is packed.
PACKED = 0x40
# Longest parts of a message, and of the head of a request, that clients leave unfinished.
MESSAGE_BYTES = 256 * 1024
HEAD_BYTES = 200 * 1024
# So many clients connect at the same time.
AT_ONCE = 50
# How long a backend leaves its node without an answer.
SLOW_S = 4

# Namespaces for the kinds that need one, and a backend that is asked about clients without a token.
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
    """What the configuration of a node needs for all kinds."""
    return backend.hooks(connect={"timeout": "5s"}) + "\n" + CONFIG


def frame(payload: bytes, first: int = TEXT) -> bytes:
    """A frame whose mask changes nothing."""
    size = len(payload)
    if size < 126:
        length = bytes([0x80 | size])
    elif size < 1 << 16:
        length = bytes([0x80 | 126]) + size.to_bytes(2)
    else:
        length = bytes([0x80 | 127]) + size.to_bytes(8)
    return bytes([first]) + length + bytes(4) + payload


def packed(payload: bytes) -> bytes:
    packer = zlib.compressobj(wbits=-15)
    return (packer.compress(payload) + packer.flush(zlib.Z_SYNC_FLUSH))[:-4]


def unpacked(payload: bytes) -> bytes:
    return zlib.decompressobj(wbits=-15).decompress(payload + b"\0\0\xff\xff")


def command(number: int, **method: object) -> bytes:
    return json.dumps({"id": number, **method}).encode()


class Hoarder:
    """One client. It sends what it is told, and can leave answers unread."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, number: int) -> None:
        self.reader, self.writer, self.number = reader, writer, number

    @classmethod
    async def dial(cls, node: Node, number: int, packed: bool = True) -> Self:
        client = cls(*await asyncio.open_connection(node.host, node.port), number)
        packs = "Sec-WebSocket-Extensions: permessage-deflate\r\n" if packed else ""
        lines = HANDSHAKE.format(
            query="", host=f"{node.host}:{node.port}", headers=f"Connection: Upgrade\r\n{packs}"
        )
        client.writer.write(lines.encode())
        answer = await client.reader.readuntil(b"\r\n\r\n")
        if not answer.startswith(b"HTTP/1.1 101 "):
            client.leave()
            raise ConnectionRefusedError(answer.decode())
        return client

    async def send(self, *frames: bytes) -> None:
        for one in frames:
            self.writer.write(one)
            await self.writer.drain()

    async def next(self) -> tuple[int, bytes]:
        """The kind and the payload of the next frame."""
        kind, size = await self.reader.readexactly(2)
        if size >= 126:
            size = int.from_bytes(await self.reader.readexactly(2 if size == 126 else 8))
        payload = await self.reader.readexactly(size)
        return kind & 15, unpacked(payload) if kind & PACKED else payload

    async def answer(self, number: int) -> dict[str, Any]:
        """The answer to a command. Others are dropped, and pings are answered."""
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
        return await self.answer(1)

    def stop_reading(self) -> None:
        transport = self.writer.transport
        assert isinstance(transport, asyncio.Transport)
        transport.pause_reading()

    def leave(self) -> None:
        self.writer.transport.abort()


async def unfinished(client: Hoarder) -> None:
    """All of a message but its last byte."""
    await client.send(frame(b" " * MESSAGE_BYTES)[:-1])


async def heads(client: Hoarder) -> None:
    """Headers of a request that never end, on a new connection."""
    host, port = client.writer.get_extra_info("peername")[:2]
    client.leave()
    client.reader, client.writer = await asyncio.open_connection(host, port)
    await client.send(b"GET /healthz HTTP/1.1\r\nCookie: " + b"x" * HEAD_BYTES)


async def fragments(client: Hoarder) -> None:
    """A message whose last fragment never comes."""
    first = frame(b" " * 1024, TEXT_BEGINS)
    await client.send(first, *[frame(b" " * 1024, 0)] * (MESSAGE_BYTES // 1024 - 2))


async def packed_fragments(client: Hoarder) -> None:
    """A message that is a thousand times as long as what is sent of it, and never ends."""
    await client.send(frame(packed(b" " * (MESSAGE_BYTES - 1)), TEXT_BEGINS | PACKED))


async def behind_a_backend(client: Hoarder) -> None:
    """Commands behind a connect command that a backend decides about."""
    await client.send(frame(command(1, connect={})), frame(command(2, rpc={"data": "x" * 60_000})) * 2)


async def unfinished_of_known(client: Hoarder) -> None:
    await client.connect()
    await unfinished(client)


async def filters(client: Hoarder) -> None:
    """Filters with many values, which take eight times their text."""
    await client.connect()
    tags = {"key": "a", "cmp": "in", "vals": [""] * 670}
    asks = [{"channel": f"tagged:{client.number}-{n}", "tf": tags} for n in range(120)]
    await client.send(*(frame(command(n, subscribe=ask)) for n, ask in enumerate(asks, 2)))
    await client.answer(len(asks) + 1)


async def long_names(client: Hoarder) -> None:
    """Subscriptions to channels with long names."""
    await client.connect()
    asks = [{"channel": f"tagged:{client.number:04}-{n:03}".ljust(250, "x")} for n in range(120)]
    await client.send(*(frame(command(n, subscribe=ask)) for n, ask in enumerate(asks, 2)))
    await client.answer(len(asks) + 1)


async def bases(client: Hoarder) -> None:
    """The last publications of channels whose subscribers want only what changes."""
    await client.connect()
    names = [f"changes:{client.number}-{n}" for n in range(40)]
    for number, name in enumerate(names, 1):
        await client.send(
            frame(command(2 * number, subscribe={"channel": name, "delta": "fossil"})),
            frame(command(2 * number + 1, publish={"channel": name, "data": "x" * 50_000})),
        )
        await client.answer(2 * number + 1)


async def publications(client: Hoarder) -> None:
    """Many long publications at once."""
    await client.connect()
    whole = frame(command(2, publish={"channel": f"p{client.number}", "data": "x" * 60_000}))
    await client.send(*[whole] * 100)


async def unread(client: Hoarder) -> None:
    """Answers that nobody reads."""
    await client.connect()
    await client.send(frame(command(2, subscribe={"channel": "chat:long"})))
    await client.answer(2)
    client.stop_reading()
    asks = (frame(command(n, history={"channel": "chat:long", "limit": -1})) for n in range(3, 60))
    await client.send(*asks)


async def recovered(client: Hoarder) -> None:
    """Publications that a client has missed and doesn't read."""
    await client.connect()
    client.stop_reading()
    missed = {"channel": "chat:long", "recover": True, "offset": 0}
    await client.send(frame(command(2, subscribe=missed)))


@dataclasses.dataclass
class Kind:
    """What each of so many clients does. `strangers`: they haven't connected, so they mustn't keep others out."""

    clients: int
    act: Callable[[Hoarder], Awaitable[None]]
    strangers: bool = False
    # Whether the node packs what it sends them.
    packed: bool = True


KINDS = {
    "strangers' headers": Kind(800, heads, strangers=True),
    "strangers' unfinished messages": Kind(800, unfinished, strangers=True),
    "strangers' fragments": Kind(800, fragments, strangers=True),
    "strangers' packed fragments": Kind(800, packed_fragments, strangers=True),
    "strangers' commands behind a backend": Kind(1200, behind_a_backend, strangers=True),
    "unfinished messages": Kind(800, unfinished_of_known),
    "tag filters": Kind(100, filters),
    "channels with long names": Kind(200, long_names),
    "bases of changes": Kind(120, bases),
    "publications at once": Kind(60, publications),
    "unread answers": Kind(150, unread),
    "unread recovered publications": Kind(100, recovered),
    "the same, not packed": Kind(100, recovered, packed=False),
}


class Crowd:
    """The clients of a kind, who stay until the end."""

    def __init__(self, node: Node, kind: Kind) -> None:
        self.node, self.kind = node, kind
        self.present: list[Hoarder] = []
        # The clients that could do all that they wanted.
        self.done = 0

    async def __aenter__(self) -> Self:
        turns = iter(range(self.kind.clients))

        async def work() -> None:
            for number in turns:
                with contextlib.suppress(OSError, asyncio.IncompleteReadError):
                    client = await Hoarder.dial(self.node, number, self.kind.packed)
                    self.present.append(client)
                    await self.kind.act(client)
                    self.done += 1

        async with asyncio.TaskGroup() as group:
            for _ in range(AT_ONCE):
                group.create_task(work())
        return self

    async def __aexit__(self, *_: object) -> None:
        for client in self.present:
            client.leave()


class Witness:
    """A client that asks all the time, and notes how long it waits."""

    def __init__(self, node: Node) -> None:
        self.node, self.longest = node, 0.0
        self._task: asyncio.Task

    async def __aenter__(self) -> Self:
        # After a crowd has come, the node may ask others to come a few seconds later.
        self.client = await eventually(lambda: Hoarder.dial(self.node, -1), what="the node takes clients again")
        await self.client.connect()
        self._task = asyncio.create_task(self._ask())
        return self

    async def __aexit__(self, *_: object) -> None:
        self._task.cancel()
        ended = await asyncio.gather(self._task, return_exceptions=True)
        self.client.leave()
        assert isinstance(ended[0], asyncio.CancelledError), f"a client that does nothing wrong: {ended}"

    async def _ask(self) -> None:
        number = 2
        while True:
            began = time.monotonic()
            await self.client.send(frame(command(number, ping={})))
            await self.client.answer(number)
            self.longest = max(self.longest, time.monotonic() - began)
            number += 1
            await asyncio.sleep(0.02)


async def late_guest(node: Node) -> None:
    """A client with a long token, whose connect command comes in parts, gets in."""
    client = await Hoarder.dial(node, -2)
    whole = frame(command(1, connect={"token": token("late", info={"text": "x" * 40_000})}))
    for part in (whole[:20_000], whole[20_000:40_000], whole[40_000:]):
        await client.send(part)
        await asyncio.sleep(0.02)
    answer = await client.answer(1)
    client.leave()
    assert "connect" in answer, answer


async def fill(bulk: Bulk) -> None:
    """Publishes what some kinds read."""
    for _ in range(100):
        await bulk.call("publish", channel="chat:long", data="x" * 50_000)
