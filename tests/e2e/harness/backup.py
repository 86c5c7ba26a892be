"""Runs `orbweb backup` and `orbweb restore`."""

import asyncio
import os
import pathlib
from asyncio.subprocess import DEVNULL, PIPE, STDOUT, Process

from .node import BINARY, Node, clean_environment
from .settings import API_KEY


async def start(
    command: str,
    file: pathlib.Path | str,
    node: Node,
    *flags: str,
    key: str = API_KEY,
    stdin: int = DEVNULL,
    stdout: int | None = None,
) -> Process:
    """All output goes to the process' `stdout`, unless `stdout` names another descriptor for the backup."""
    args = [command, str(file), "--node", node.http, "--api-key", key, *flags]
    output, errors = (PIPE, STDOUT) if stdout is None else (stdout, PIPE)
    return await asyncio.create_subprocess_exec(
        BINARY, *args, stdin=stdin, stdout=output, stderr=errors, env=clean_environment()
    )


async def finish(process: Process, code: int = 0) -> str:
    """Waits for a command to exit with this code, and returns the rest of its output."""
    output = b"".join(part or b"" for part in await process.communicate())
    assert process.returncode == code, output.decode()
    return output.decode()


async def run(
    command: str, file: pathlib.Path, node: Node, *flags: str, code: int = 0, key: str = API_KEY
) -> str:
    return await finish(await start(command, file, node, *flags, key=key), code)


async def pipe(source: Node, target: Node) -> str:
    """Runs `backup - | restore -`, and returns the output of both."""
    read_end, write_end = os.pipe()
    try:
        processes = [await start("backup", "-", source, stdout=write_end)]
        processes.append(await start("restore", "-", target, stdin=read_end))
    finally:
        os.close(read_end)
        os.close(write_end)
    return "".join(await asyncio.gather(*map(finish, processes)))
