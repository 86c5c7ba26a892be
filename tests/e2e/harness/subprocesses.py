"""Application processes that a test talks to through their standard input and output."""

import asyncio
import contextlib
import os
import signal
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator, Callable

from .waiting import DEADLINE_S


@contextlib.asynccontextmanager
async def started(*command: object) -> AsyncIterator[Process]:
    """Kills the process and its children on exit."""
    process = await asyncio.create_subprocess_exec(*map(str, command), stdin=PIPE, stdout=PIPE, start_new_session=True)
    try:
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.wait()


async def output(process: Process, line: bytes = b"") -> str:
    """Sends the last input, and waits for the process to succeed."""
    printed, _ = await process.communicate(line)
    assert process.returncode == 0, printed
    return printed.decode()


async def run(*command: object) -> str:
    async with started(*command) as process:
        return await output(process)


async def run_through_fault(fault: Callable[[], object], *commands: list[object]) -> None:
    """Runs scenarios that print `ready` when the fault is due, and then wait for a line that says it has happened."""
    async with contextlib.AsyncExitStack() as stack, asyncio.timeout(3 * DEADLINE_S):
        processes = [await stack.enter_async_context(started(*command)) for command in commands]
        for command, process in zip(commands, processes, strict=True):
            assert process.stdout
            line = await process.stdout.readline()
            assert line == b"ready\n", (command, line)
        fault()
        await asyncio.gather(*(output(process, b"\n") for process in processes))
