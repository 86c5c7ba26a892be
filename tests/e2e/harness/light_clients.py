"""Lightweight clients, so that one process can run thousands. They expose what an SDK hides: the status and headers
of a rejected handshake."""

import asyncio
import contextlib
import dataclasses
import json
import os
from typing import Self

from .node import Node
from .waiting import DEADLINE_S

HANDSHAKE = (
    "GET /connection/websocket{query} HTTP/1.1\r\nHost: {host}\r\nUpgrade: websocket\r\n{headers}"
    "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
)


@dataclasses.dataclass
class Response:
    """A node's response to a handshake."""

    status: int
    headers: dict[str, str]
    text: str = ""


def masked(text: str) -> bytes:
    """Encodes a WebSocket client frame. The mask is zero, so the payload is unchanged."""
    data = text.encode()
    size = bytes([0x80 | len(data)]) if len(data) < 126 else b"\xfe" + len(data).to_bytes(2)
    return b"\x81" + size + bytes(4) + data


class LightClient:
    """One client. It doesn't respond to pings, so a node that must keep it connected needs a long ping interval."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self.response = Response(0, {})

    @classmethod
    async def dial(
        cls,
        node: Node,
        query: str = "",
        host: str | None = None,
        headers: tuple[str, ...] = ("Connection: Upgrade",),
    ) -> Self:
        """Performs a handshake with these header lines. `response` has the response."""
        client = cls(*await asyncio.open_connection(node.host, node.port))
        lines = "".join(f"{line}\r\n" for line in headers)
        host = host or f"{node.host}:{node.port}"
        try:
            client._writer.write(HANDSHAKE.format(query=query, host=host, headers=lines).encode())
            client.response = await client._head()
        except BaseException:
            client.close()
            raise
        return client

    async def _head(self) -> Response:
        first, *lines = (await self._reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")
        pairs = (line.partition(":") for line in lines if line)
        headers = {name.lower(): value.strip() for name, _, value in pairs}
        response = Response(int(first.split()[1]), headers)
        if length := int(headers.get("content-length", 0)):
            response.text = (await self._reader.readexactly(length)).decode()
        return response

    async def call(self, command: dict) -> dict:
        """Sends a command. Returns the next message, or the close code and reason as `close` and `reason`."""
        payload = json.dumps(command).encode()
        mask = os.urandom(4)
        masked = bytes(byte ^ mask[at % 4] for at, byte in enumerate(payload))
        size = len(payload)
        length = bytes([0x80 | size]) if size < 126 else bytes([0x80 | 126]) + size.to_bytes(2)
        self._writer.write(b"\x81" + length + mask + masked)
        return await self.next()

    async def next(self) -> dict:
        """The next frame: a message, or a close code and reason."""
        kind, size = await self._reader.readexactly(2)
        if size == 126:
            size = int.from_bytes(await self._reader.readexactly(2))
        payload = await self._reader.readexactly(size)
        if kind & 15 == 8:
            return {"close": int.from_bytes(payload[:2]), "reason": payload[2:].decode()}
        if kind & 15 == 9:
            return {"ping": payload}
        return json.loads(payload.split(b"\n")[0])

    def close(self) -> None:
        self._writer.transport.abort()


class LightClients:
    """A set of clients that stay connected until the set is closed."""

    def __init__(self) -> None:
        self.connected: list[LightClient] = []

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        for client in self.connected:
            client.close()

    async def connect(
        self,
        node: Node,
        token: str,
        within: float = DEADLINE_S,
        headers: tuple[str, ...] = ("Connection: Upgrade",),
    ) -> Response | None:
        """Connects one more client as the token's user. Returns the handshake response, or `None` on a timeout.
        Status 101 means that it has connected."""
        client = None
        with contextlib.suppress(OSError, TimeoutError, asyncio.IncompleteReadError):
            async with asyncio.timeout(within):
                client = await LightClient.dial(node, headers=headers)
                if client.response.status == 101:
                    reply = await client.call({"id": 1, "connect": {"token": token}})
                    assert "connect" in reply, reply
                    self.connected.append(client)
                    return client.response
                client.close()
                return client.response
        if client:
            client.close()
        return None

    async def connect_many(
        self, node: Node, tokens: list[str], at_once: int = 50, within: float = DEADLINE_S
    ) -> list[Response | None]:
        """Connects a client for each token, `at_once` at a time. Returns the handshake responses."""
        responses: list[Response | None] = []
        turns = iter(tokens)

        async def work() -> None:
            for token in turns:
                responses.append(await self.connect(node, token, within))

        async with asyncio.TaskGroup() as group:
            for _ in range(at_once):
                group.create_task(work())
        return responses
