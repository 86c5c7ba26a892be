"""Waits for the state of another process by polling."""

import asyncio
import inspect
import time

import aiohttp

POLL_S = 0.05
# The deadline of every wait for something that must happen. It only stops a test that would hang, so it is far longer
# than a busy machine needs. Timing assertions are in `timing.py`.
DEADLINE_S = 60.0
# An SDK's timeout for one command. The SDK may reconnect and retry within the deadline.
SDK_TIMEOUT_S = DEADLINE_S / 2


class ProcessExited(Exception):
    """Raised when a process has exited. It aborts the wait immediately."""


async def eventually(check, within=DEADLINE_S, what=None, poll=POLL_S):
    """Polls `check` until it returns a truthy value, and returns that. Errors from a node that isn't up yet are
    retried. On a timeout, the last error is shown."""
    deadline = time.monotonic() + within
    last = None
    while True:
        try:
            response = check()
            if inspect.isawaitable(response):
                response = await response
            if response:
                return response
            last = response
        except (OSError, aiohttp.ClientError, AssertionError, LookupError) as error:
            last = error
        if time.monotonic() >= deadline:
            name = what or getattr(check, "__name__", "the condition")
            raise AssertionError(f"{name}: not within {within} s; last: {last!r}")
        await asyncio.sleep(poll)
