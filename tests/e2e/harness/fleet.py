"""Many JavaScript SDK clients in one process, simulating a site's visitors. Reports each client's downtime."""

import asyncio
import contextlib
import dataclasses
import json
import os
import time
from collections.abc import AsyncIterator, Callable
from typing import Any

from .js_client import MODULES
from .settings import token

ARRIVED_S = 60.0


@dataclasses.dataclass(frozen=True)
class Downtime:
    """One period in which a client wasn't subscribed, whether it was connected or not."""

    client: int
    seconds: float
    why: str

    def __str__(self) -> str:
        return f"client {self.client} for {self.seconds:.2f} s ({self.why})"


class Fleet:
    """A handle to the clients' process."""

    def __init__(self, process: asyncio.subprocess.Process, size: int) -> None:
        self.size = size
        # Each client's time from its start to its first subscription; then the later downtimes.
        self.arrivals: list[Downtime] = []
        self.downtimes: list[Downtime] = []
        self.errors: list[str] = []
        self._process = process
        # Client → since when it is unsubscribed, and why.
        self._down: dict[int, tuple[float, str]] = {}
        self._received: set[str] = set()
        self._changed = asyncio.Event()

    async def arrived(self) -> None:
        """Waits until every client has subscribed for the first time."""
        await self._until(lambda: len(self.downtimes) >= self.size, ARRIVED_S)
        self.arrivals, self.downtimes = self.downtimes, []

    async def all_received(self, data: str, within: float) -> None:
        """Waits until every client has received a publication with this data."""
        await self._until(lambda: data in self._received, within)

    def longest(self, number: int = 3) -> list[Downtime]:
        """The longest downtimes, including ongoing ones."""
        now = time.monotonic()
        lasting = [Downtime(client, now - since, why) for client, (since, why) in self._down.items()]
        return sorted(self.downtimes + lasting, key=lambda downtime: -downtime.seconds)[:number]

    async def _until(self, done: Callable[[], bool], within: float) -> None:
        try:
            async with asyncio.timeout(within):
                while not done():
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            away = f"{len(self._down)} of {self.size} clients are away"
            raise AssertionError(f"after {within} s, {away}; last errors: {self.errors[-3:]}") from None

    async def read(self) -> None:
        """Reads the clients' reports until the process exits."""
        assert self._process.stdout
        async for line in self._process.stdout:
            self._handle(json.loads(line))
            self._changed.set()

    def _handle(self, message: dict[str, Any]) -> None:
        match message:
            case {"kind": "received", "data": data}:
                self._received.add(data)
            case {"kind": "back", "client": client, "after_s": seconds}:
                _, why = self._down.pop(client)
                self.downtimes.append(Downtime(client, seconds, why))
            case {"kind": "away", "client": client, "code": code, "reason": reason}:
                self._down[client] = (time.monotonic(), f"{code} {reason}")
            case {"kind": "error", "client": client, "code": code, "reason": reason}:
                self.errors.append(f"client {client}: {code} {reason}")


@contextlib.asynccontextmanager
async def fleet(url: str, size: int, channel: str, ca_file: str) -> AsyncIterator[Fleet]:
    """Clients that are connected to a URL and subscribed to a channel. `ca_file` is the CA certificate file that
    they trust."""
    process = await asyncio.create_subprocess_exec(
        *("node", str(MODULES / "fleet.js"), url, channel),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        env={**os.environ, "NODE_EXTRA_CA_CERTS": ca_file},
    )
    clients = Fleet(process, size)
    reader = asyncio.ensure_future(clients.read())
    assert process.stdin
    try:
        tokens = [token(f"visitor-{number}") for number in range(size)]
        process.stdin.write(json.dumps(tokens).encode() + b"\n")
        await clients.arrived()
        yield clients
    finally:
        process.stdin.close()
        await process.wait()
        await reader
