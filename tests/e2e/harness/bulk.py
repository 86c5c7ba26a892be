"""Makes many server API calls, in concurrent batches."""

import asyncio
import itertools
import json

import aiohttp

from .settings import API_KEY

# The maximum number of commands per batch and of channels per broadcast; fewer if they are large.
BATCH_MAX = 1000
BODY_BYTES_MAX = 900_000
AT_ONCE = 4
CALL_S = 60


class Bulk:
    """Calls the nodes round-robin."""

    def __init__(self, nodes):
        self._nodes = itertools.cycle(nodes)
        self._session = None

    async def __aenter__(self):
        headers = {"X-API-Key": API_KEY, "Content-Type": "application/json"}
        timeout = aiohttp.ClientTimeout(total=CALL_S)
        self._session = aiohttp.ClientSession(headers=headers, timeout=timeout)
        return self

    async def __aexit__(self, *_):
        await self._session.close()

    async def call(self, method, **body):
        """Returns a node's response to one call. Fails if the call is rejected."""
        url = f"{next(self._nodes).http}/api/{method}"
        async with self._session.post(url, data=json.dumps(body)) as response:
            assert response.status == 200, f"{url}: {response.status} {await response.text()}"
            return await response.json()

    async def commands(self, commands):
        """Executes commands, each an object with one field, in any order. Fails on any error."""
        await self._all(self._batch(batch) for batch in batches(commands))

    async def broadcast(self, channels, **content):
        """Publishes to all of these channels. Fails on any error."""
        starts = range(0, len(channels), BATCH_MAX)
        await self._all(self._broadcast(channels[start : start + BATCH_MAX], content) for start in starts)

    async def _batch(self, batch):
        done = await self.call("batch", commands=batch, parallel=True)
        check(done["replies"], len(batch))

    async def _broadcast(self, channels, content):
        done = await self.call("broadcast", channels=channels, **content)
        check(done["result"]["responses"], len(channels))

    @staticmethod
    async def _all(calls):
        """Awaits all calls, `AT_ONCE` at a time."""
        turns = iter(calls)

        async def work():
            for call in turns:
                await call

        async with asyncio.TaskGroup() as group:
            for _ in range(AT_ONCE):
                group.create_task(work())


def batches(commands):
    """Splits commands into lists that each fit into one call."""
    batch, size = [], 0
    for command in commands:
        more = len(json.dumps(command))
        if batch and (len(batch) == BATCH_MAX or size + more > BODY_BYTES_MAX):
            yield batch
            batch, size = [], 0
        batch.append(command)
        size += more
    if batch:
        yield batch


def check(responses, number):
    failed = [response for response in responses if "error" in response]
    assert not failed, f"{len(failed)} of {len(responses)} calls failed: {failed[:3]}"
    assert len(responses) == number, f"{len(responses)} answers to {number} calls"
