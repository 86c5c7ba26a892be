"""Runs `orbweb backup` and `orbweb restore`."""

import asyncio
import pathlib
from asyncio.subprocess import PIPE, STDOUT, Process

from .node import BINARY, Node, clean_environment
from .settings import API_KEY


async def start(command: str, file: pathlib.Path, node: Node, *flags: str, key: str = API_KEY) -> Process:
    args = [command, str(file), "--node", node.http, "--api-key", key, *flags]
    return await asyncio.create_subprocess_exec(
        BINARY, *args, stdout=PIPE, stderr=STDOUT, env=clean_environment()
    )


async def finish(process: Process, code: int = 0) -> str:
    """Waits for a command to exit with this code, and returns the rest of its output."""
    output, _ = await process.communicate()
    assert process.returncode == code, output.decode()
    return output.decode()


async def run(
    command: str, file: pathlib.Path, node: Node, *flags: str, code: int = 0, key: str = API_KEY
) -> str:
    return await finish(await start(command, file, node, *flags, key=key), code)
