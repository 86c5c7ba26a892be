"""Restarts that keep a node's sockets, and a PHP process that uses one of them meanwhile."""

import asyncio
import contextlib
import json
import os
import pathlib
import signal
from collections.abc import AsyncIterator
from dataclasses import dataclass, field

from .node import Node
from .waiting import DEADLINE_S, eventually

SCRIPT = pathlib.Path(__file__).parent.parent / "php" / "long_lived.php"


async def restart_in_place(node: Node) -> None:
    """Sends SIGUSR2, and waits until the new process is ready."""
    starts = node.log.count("node.listening")
    os.kill(node.pid, signal.SIGUSR2)
    await eventually(lambda: node.log.count("node.listening") > starts, what=f"{node.name} starts again")
    await node.ready()


@dataclass
class Outcome:
    """The results of a PHP process, known when it has ended."""

    requests: int = 0
    errors: list[str] = field(default_factory=list)
    longest_ms: float = 0


@contextlib.asynccontextmanager
async def long_lived_client(host: str, port: int, key: str) -> AsyncIterator[Outcome]:
    """Increments `key` through one connection of phpredis, and checks each reply. `host` may be a Unix socket."""
    pipe, outcome = asyncio.subprocess.PIPE, Outcome()
    process = await asyncio.create_subprocess_exec("php", str(SCRIPT), host, str(port), key, stdin=pipe, stdout=pipe)
    assert process.stdout
    try:
        assert await asyncio.wait_for(process.stdout.readline(), DEADLINE_S) == b"begun\n"
        yield outcome
        output, _ = await asyncio.wait_for(process.communicate(b""), DEADLINE_S)
        vars(outcome).update(json.loads(output))
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
