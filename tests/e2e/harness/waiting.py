"""Waits for another process. Its state can only be asked for, so this asks often."""

import asyncio
import inspect
import time

import aiohttp

POLL_S = 0.05
# The deadline of every wait for something that must happen. It only ends a test that would hang, so it is far
# longer than a busy machine needs. Limits on speed are in `timing.py`.
DEADLINE_S = 60.0
# The timeout of an SDK for one command. The SDK may reconnect and try again within the deadline.
SDK_TIMEOUT_S = DEADLINE_S / 2


class Ended(Exception):
    """Says that a process is gone, so that it is useless to wait. Ends the waiting at once."""


async def eventually(check, within=DEADLINE_S, what=None, poll=POLL_S):
    """Calls `check` until it returns something true, and returns that. Errors of a node that isn't there yet
    count as "not yet". If time runs out, the last one is shown."""
    deadline = time.monotonic() + within
    last = None
    while True:
        try:
            answer = check()
            if inspect.isawaitable(answer):
                answer = await answer
            if answer:
                return answer
            last = answer
        except (OSError, aiohttp.ClientError, AssertionError, LookupError) as error:
            last = error
        if time.monotonic() >= deadline:
            name = what or getattr(check, "__name__", "the condition")
            raise AssertionError(f"{name}: not within {within} s; last: {last!r}")
        await asyncio.sleep(poll)
