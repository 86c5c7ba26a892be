"""Polls one node's server API, so often that reads hit every phase of a failover. Records the time and the response
of each request."""

import asyncio
import contextlib
import dataclasses
import time

import aiohttp

from .settings import API_KEY
from .waiting import DEADLINE_S

PAUSE_S = 0.02


@dataclasses.dataclass
class Read:
    """One request. `result` stays `None` if it was rejected or got no response."""

    method: str
    sent_at: float
    result: dict | None = None


class Reads:
    """Requests a channel's history and presence from a node at a constant rate, without waiting for responses."""

    def __init__(self, node, channel):
        self.all = []
        self._node, self._channel = node, channel
        self._pending = set()
        self._session = self._task = None

    async def __aenter__(self):
        self._session = aiohttp.ClientSession(
            headers={"X-API-Key": API_KEY},
            connector=aiohttp.TCPConnector(limit=0),
            timeout=aiohttp.ClientTimeout(total=DEADLINE_S),
        )
        self._task = asyncio.ensure_future(self._run())
        return self

    async def __aexit__(self, *_):
        for task in [self._task, *self._pending]:
            task.cancel()
        await asyncio.gather(self._task, *self._pending, return_exceptions=True)
        await self._session.close()

    async def more(self, number=20, within=DEADLINE_S):
        """Waits until `number` more requests have been sent."""
        goal = len(self.all) + number
        async with asyncio.timeout(within):
            while len(self.all) < goal:
                await asyncio.sleep(PAUSE_S)

    async def stop(self):
        """Stops polling, and waits for the pending requests to finish."""
        self._task.cancel()
        await asyncio.gather(*self._pending)

    def responses(self, method, since=0.0, until=float("inf")):
        """The successful responses to the requests of this period."""
        return [
            read.result
            for read in self.all
            if read.method == method and since <= read.sent_at <= until and read.result is not None
        ]

    def histories(self, since=0.0, until=float("inf")):
        """The data of the publications in each response."""
        responses = self.responses("history", since, until)
        return [[pub["data"] for pub in response["publications"]] for response in responses]

    def users(self, since=0.0, until=float("inf")):
        """The users that each response lists."""
        responses = self.responses("presence", since, until)
        return [{info["user"] for info in response["presence"].values()} for response in responses]

    async def _run(self):
        while True:
            for method, more in (("history", {"limit": 100}), ("presence", {})):
                read = Read(method, time.monotonic())
                self.all.append(read)
                task = asyncio.ensure_future(self._request(read, {"channel": self._channel, **more}))
                self._pending.add(task)
                task.add_done_callback(self._pending.discard)
            await asyncio.sleep(PAUSE_S)

    async def _request(self, read, body):
        url = f"{self._node.http}/api/{read.method}"
        with contextlib.suppress(aiohttp.ClientError, OSError, TimeoutError):
            async with self._session.post(url, json=body) as response:
                read.result = (await response.json()).get("result")
