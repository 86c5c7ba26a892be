"""Clients that fill streams with large publications, and a monitor of the nodes' memory."""

import asyncio
import itertools
import time
from collections.abc import Callable, Iterable
from typing import Self

from .node import Node
from .raw import Raw
from .settings import token

NO_MEMORY = 507
UNKNOWN = 100
# With its envelope, this is a frame of nearly 64 KiB, the maximum that a client may send.
TEXT = "x" * 65_000
# The number of pipelined publications.
AT_ONCE = 8
# Commands per second. This is below the connection's rate limit, so that the node doesn't close it.
RATE = 900
SAMPLE_S = 0.1
# Commands per publication.
COMMANDS = 3


class Filler:
    """One client that publishes to `PREFIX0`, `PREFIX1`, …, once to each."""

    def __init__(self, node: Node, prefix: str = "chat:") -> None:
        self.node = node
        self.channels = (f"{prefix}{number}" for number in itertools.count())
        self.taken: list[str] = []
        self.refusals: set[int] = set()
        self.refused: str | None = None
        self._raw: Raw

    async def __aenter__(self) -> Self:
        self._raw = await Raw.dial(self.node.ws)
        await self._raw.connect(token=token("filler"))
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._raw.__aexit__()

    async def fill(self, *, until_refused: bool = True, publications: int = 10_000) -> None:
        """Publishes at most `publications` times, or until a command is rejected."""
        started = time.monotonic()
        for number in range(0, publications, AT_ONCE):
            await self._publish(list(itertools.islice(self.channels, AT_ONCE)))
            await asyncio.sleep(started + COMMANDS * (number + AT_ONCE) / RATE - time.monotonic())
            if until_refused and self.refused:
                return
        assert not until_refused, f"{publications} publications were taken"

    async def _publish(self, channels: list[str]) -> None:
        """Clients publish to channels that they are subscribed to."""
        joined = await self._all("subscribe", channels, [{"channel": it} for it in channels])
        contents = [{"channel": it, "data": {"channel": it, "text": TEXT}} for it in joined]
        self.taken += await self._all("publish", joined, contents)
        await self._all("unsubscribe", joined, [{"channel": it} for it in joined])

    async def _all(self, method: str, channels: list[str], requests: list[dict]) -> list[str]:
        """Returns the channels for which the command succeeded."""
        for number, request in enumerate(requests, 1000):
            await self._raw.send({"id": number, method: request})
        done: list[dict] = []
        while len(done) < len(channels):
            response = await self._raw.receive()
            # The client also receives its own publications.
            if "id" in response:
                done.append(response)
        for response in done:
            # A stalled node returns error 100: the outcome of the publication is unknown.
            if response.get("error", {}).get("code") not in (None, UNKNOWN):
                self.refusals.add(response["error"]["code"])
                self.refused = channels[response["id"] - 1000]
        return [channels[response["id"] - 1000] for response in done if "error" not in response]


class MemoryMonitor:
    """Samples the nodes' memory continuously."""

    def __init__(self, nodes: Iterable[Node], bytes_of: Callable[[Node], int] = Node.memory_bytes) -> None:
        self.nodes = list(nodes)
        self.bytes_of = bytes_of
        self.peak = dict.fromkeys((node.name for node in self.nodes), 0)
        self._task: asyncio.Task

    async def __aenter__(self) -> Self:
        self._task = asyncio.create_task(self._sample())
        return self

    async def __aexit__(self, *_: object) -> None:
        self._task.cancel()

    async def _sample(self) -> None:
        while True:
            for node in self.nodes:
                if node.running:
                    self.peak[node.name] = max(self.peak[node.name], self.bytes_of(node))
            await asyncio.sleep(SAMPLE_S)
