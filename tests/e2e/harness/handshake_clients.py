"""Clients that only open a WebSocket through a proxy, and reconnect when it closes. They are so lightweight that a
test can run a thousand."""

import asyncio
import contextlib
import random
import ssl
import time
from collections.abc import AsyncIterator

from .light_clients import HANDSHAKE
from .proxies import HOST, Proxy
from .waiting import DEADLINE_S

# The SDKs' backoff before the second attempt.
BACKOFF_S = (0.2, 0.7)
# The SDKs' handshake timeout.
TIMEOUT_S = 5.0
HANDSHAKES_AT_ONCE = 64


class HandshakeClients:
    """The clients of one proxy."""

    def __init__(self, proxy: Proxy, size: int) -> None:
        self.size = size
        self.connects = 0
        self._connected = 0
        self._proxy = proxy
        self._tls_context = ssl.create_default_context(cafile=proxy.ca_file)
        self._permits = asyncio.Semaphore(HANDSHAKES_AT_ONCE)
        self._changed = asyncio.Event()
        self._random = random.Random(proxy.name)

    def __str__(self) -> str:
        return f"{self._proxy.name}: {self._connected} of {self.size} clients are in"

    async def all_connected(self, within: float = DEADLINE_S) -> float:
        """Waits until every client has a new WebSocket, and returns the seconds that this took."""
        started, wanted = time.monotonic(), self.connects + self.size
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(within):
                while self.connects < wanted or self._connected < self.size:
                    self._changed.clear()
                    await self._changed.wait()
        assert self._connected == self.size, f"after {within} s, {self}"
        return time.monotonic() - started

    async def run(self) -> None:
        """Runs one client, which reconnects until it is cancelled."""
        while True:
            with contextlib.suppress(OSError, EOFError, TimeoutError):
                await self._connect()
            await asyncio.sleep(self._random.uniform(*BACKOFF_S))

    async def _connect(self) -> None:
        async with self._permits, asyncio.timeout(TIMEOUT_S):
            reader, writer = await asyncio.open_connection(HOST, self._proxy.port, ssl=self._tls_context)
            try:
                greeting = HANDSHAKE.format(query="", host="localhost", headers="Connection: Upgrade\r\n")
                writer.write(greeting.encode())
                response = await reader.readuntil(b"\r\n\r\n")
            except BaseException:
                writer.transport.abort()
                raise
        try:
            if b" 101 " in response.partition(b"\r\n")[0]:
                await self._read_until_closed(reader)
        finally:
            writer.transport.abort()

    async def _read_until_closed(self, reader: asyncio.StreamReader) -> None:
        self.connects += 1
        self._connected += 1
        self._changed.set()
        try:
            while await reader.read(1 << 12):
                pass
        finally:
            self._connected -= 1


@contextlib.asynccontextmanager
async def handshake_clients(proxy: Proxy, size: int) -> AsyncIterator[HandshakeClients]:
    """Starts `size` clients. All are connected when the block begins."""
    clients = HandshakeClients(proxy, size)
    tasks = [asyncio.create_task(clients.run()) for _ in range(size)]
    try:
        await clients.all_connected()
        yield clients
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
