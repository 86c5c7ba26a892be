"""Clients that only open a WebSocket through a proxy, and reconnect when it closes. They are so lightweight that a
test can run a thousand."""

import asyncio
import contextlib
import random
import ssl
import time
from collections.abc import AsyncIterator

from .guests import HANDSHAKE
from .proxies import HOST, Proxy
from .waiting import DEADLINE_S

# The SDKs' backoff before the second attempt.
PAUSE_S = (0.2, 0.7)
# The SDKs' handshake timeout.
PATIENCE_S = 5.0
HANDSHAKES_AT_ONCE = 64


class Openers:
    """The clients of one proxy."""

    def __init__(self, proxy: Proxy, size: int) -> None:
        self.size = size
        self.arrivals = 0
        self._inside = 0
        self._proxy = proxy
        self._trust = ssl.create_default_context(cafile=proxy.authority)
        self._places = asyncio.Semaphore(HANDSHAKES_AT_ONCE)
        self._changed = asyncio.Event()
        self._random = random.Random(proxy.name)

    def __str__(self) -> str:
        return f"{self._proxy.name}: {self._inside} of {self.size} clients are in"

    async def all_come(self, within: float = DEADLINE_S) -> float:
        """Waits until every client has a new WebSocket, and returns the seconds that this took."""
        began, wanted = time.monotonic(), self.arrivals + self.size
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(within):
                while self.arrivals < wanted or self._inside < self.size:
                    self._changed.clear()
                    await self._changed.wait()
        assert self._inside == self.size, f"after {within} s, {self}"
        return time.monotonic() - began

    async def stay(self) -> None:
        """Runs one client, which reconnects until it is cancelled."""
        while True:
            with contextlib.suppress(OSError, EOFError, TimeoutError):
                await self._visit()
            await asyncio.sleep(self._random.uniform(*PAUSE_S))

    async def _visit(self) -> None:
        async with self._places, asyncio.timeout(PATIENCE_S):
            reader, writer = await asyncio.open_connection(HOST, self._proxy.port, ssl=self._trust)
            try:
                greeting = HANDSHAKE.format(query="", host="localhost", headers="Connection: Upgrade\r\n")
                writer.write(greeting.encode())
                answer = await reader.readuntil(b"\r\n\r\n")
            except BaseException:
                writer.transport.abort()
                raise
        try:
            if b" 101 " in answer.partition(b"\r\n")[0]:
                await self._remain(reader)
        finally:
            writer.transport.abort()

    async def _remain(self, reader: asyncio.StreamReader) -> None:
        self.arrivals += 1
        self._inside += 1
        self._changed.set()
        try:
            while await reader.read(1 << 12):
                pass
        finally:
            self._inside -= 1


@contextlib.asynccontextmanager
async def openers(proxy: Proxy, size: int) -> AsyncIterator[Openers]:
    """Starts `size` clients. All are connected when the block begins."""
    clients = Openers(proxy, size)
    tasks = [asyncio.create_task(clients.stay()) for _ in range(size)]
    try:
        await clients.all_come()
        yield clients
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
