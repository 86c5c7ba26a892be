"""PHP processes that act as GatewayWorker's workers and GatewayClients, and browser clients."""

import asyncio
import contextlib
import json
import os
import pathlib
from collections.abc import AsyncIterator
from typing import Any

import websockets
from websockets.typing import Origin

from .cluster import Cluster
from .gatewayworker import SECRET
from .waiting import DEADLINE_S

PHP = pathlib.Path(__file__).parent.parent / "php"
Socket = websockets.ClientConnection
Json = Any
# A process whose input and output are pipes.
Process = Any
# A node created by `gateways`.
Gateway = Any


class Php:
    """A PHP process that communicates in JSON lines."""

    def __init__(self, process: Process) -> None:
        self.process = process

    async def next(self) -> Json:
        """The next line, or `None` at EOF."""
        async with asyncio.timeout(DEADLINE_S):
            line = await self.process.stdout.readline()
        return json.loads(line) if line else None

    async def events(self, *names: str) -> list[Json]:
        """The next client events, which must have these names. Gateways may connect and disconnect meanwhile."""
        seen: list[Json] = []
        while len(seen) < len(names):
            event = await self.next()
            if event[0] not in ("gateways", "lost"):
                seen.append(event)
        assert [event[0] for event in seen] == list(names), seen
        return seen

    async def call(self, method: str, *arguments: Json) -> Json:
        """The result of a call by a GatewayClient."""
        self.process.stdin.write(json.dumps([method, *arguments]).encode() + b"\n")
        return await self.next()


@contextlib.asynccontextmanager
async def php(script: str, node: Gateway, *arguments: str, secret: str = SECRET) -> AsyncIterator[Php]:
    """Runs a script with a node as its Register. In single-address mode, the script reaches this node at that
    address."""
    pipe = asyncio.subprocess.PIPE
    own = f"127.0.0.1:{node.php_workers}"
    process = await asyncio.create_subprocess_exec(
        *("php", str(PHP / script), *arguments, node.php_address, secret),
        env={**os.environ, "LOCAL_NODE": "" if node.php_address == own else own},
        stdin=pipe,
        stdout=pipe,
        limit=1 << 24,
    )
    try:
        yield Php(process)
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()


@contextlib.asynccontextmanager
async def worker(c: Cluster, name: str = "App:0", at: int = 0) -> AsyncIterator[Php]:
    """A worker that is connected to all addresses. One of the running nodes is its Register."""
    async with php("worker.php", c.running[at], name) as process:
        await wait_for_addresses(process, c)
        yield process


async def wait_for_addresses(process: Php, c: Cluster) -> None:
    """Waits until the worker's Register lists exactly the addresses of the running nodes."""
    wanted = sorted({node.php_address for node in c.running})
    while (event := await process.next())[0] != "gateways" or sorted(event[1]) != wanted:
        assert event[0] in ("gateways", "lost"), event


def browser(node: Gateway, query: str = "", origin: str | None = None) -> websockets.connect:
    url = f"ws://127.0.0.1:{node.php_clients}/{query}"
    page = Origin(origin) if origin else None
    return websockets.connect(url, max_size=1 << 24, origin=page, open_timeout=DEADLINE_S)


async def receive(socket: Socket) -> Json:
    async with asyncio.timeout(DEADLINE_S):
        return await socket.recv()


async def call_in_callback(socket: Socket, *calls: list[Json]) -> list[Json]:
    """The results of calls made in the callback of one message. Skips other messages that arrive first."""
    await socket.send(json.dumps(calls))
    while True:
        response = await receive(socket)
        if response.startswith('{"results"'):
            return json.loads(response)["results"]
