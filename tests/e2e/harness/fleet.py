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
class Absence:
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
        self.arrivals: list[Absence] = []
        self.absences: list[Absence] = []
        self.errors: list[str] = []
        self._process = process
        # Client → since when it is unsubscribed, and why.
        self._away: dict[int, tuple[float, str]] = {}
        self._heard: set[str] = set()
        self._changed = asyncio.Event()

    async def arrived(self) -> None:
        """Waits until every client has subscribed for the first time."""
        await self._until(lambda: len(self.absences) >= self.size, ARRIVED_S)
        self.arrivals, self.absences = self.absences, []

    async def all_heard(self, data: str, within: float) -> None:
        """Waits until every client has received a publication with this data."""
        await self._until(lambda: data in self._heard, within)

    def longest(self, number: int = 3) -> list[Absence]:
        """The longest downtimes, including ongoing ones."""
        now = time.monotonic()
        lasting = [Absence(client, now - since, why) for client, (since, why) in self._away.items()]
        return sorted(self.absences + lasting, key=lambda absence: -absence.seconds)[:number]

    async def _until(self, done: Callable[[], bool], within: float) -> None:
        try:
            async with asyncio.timeout(within):
                while not done():
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            away = f"{len(self._away)} of {self.size} clients are away"
            raise AssertionError(f"after {within} s, {away}; last errors: {self.errors[-3:]}") from None

    async def read(self) -> None:
        """Reads the clients' reports until the process exits."""
        assert self._process.stdout
        async for line in self._process.stdout:
            self._take(json.loads(line))
            self._changed.set()

    def _take(self, message: dict[str, Any]) -> None:
        match message:
            case {"kind": "heard", "data": data}:
                self._heard.add(data)
            case {"kind": "back", "client": client, "after_s": seconds}:
                _, why = self._away.pop(client)
                self.absences.append(Absence(client, seconds, why))
            case {"kind": "away", "client": client, "code": code, "reason": reason}:
                self._away[client] = (time.monotonic(), f"{code} {reason}")
            case {"kind": "error", "client": client, "code": code, "reason": reason}:
                self.errors.append(f"client {client}: {code} {reason}")


@contextlib.asynccontextmanager
async def fleet(url: str, size: int, channel: str, authority: str) -> AsyncIterator[Fleet]:
    """Clients that are connected to a URL and subscribed to a channel. `authority` is the CA certificate file that
    they trust."""
    process = await asyncio.create_subprocess_exec(
        *("node", str(MODULES / "fleet.js"), url, channel),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        env={**os.environ, "NODE_EXTRA_CA_CERTS": authority},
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
