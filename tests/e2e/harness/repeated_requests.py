"""One client that repeats a request as fast as its node allows."""

import asyncio
import contextlib
import json
from collections import Counter
from collections.abc import AsyncIterator

from .listeners import running
from .node import Node
from .raw import Raw
from .settings import token

# Below the connection's rate limit per second; otherwise the node would close it.
RATE = 950
AT_ONCE = 10
# Below the limit of 256 pending requests. Without this bound, a client that falls behind schedule on a busy machine
# would exceed the limit while it catches up.
WAITING_MAX = 250


@contextlib.asynccontextmanager
async def repeat_request(node: Node, method: str, channel: str, **more: object) -> AsyncIterator[Counter[str]]:
    """Repeats a request about a channel while the block runs. Counts the responses, and the errors by code."""
    command = {method: {"channel": channel, **more}}
    found: Counter[str] = Counter()
    loop = asyncio.get_running_loop()
    async with await Raw.dial(node.ws) as client:
        await client.connect(token=token("insistent"))
        # Clients may read only channels to which they are subscribed.
        await client.call(subscribe={"channel": channel})
        started = loop.time()
        permits = asyncio.Semaphore(WAITING_MAX)

        async def send() -> None:
            for number in range(10, 1 << 31, AT_ONCE):
                for _ in range(AT_ONCE):
                    await permits.acquire()
                commands = ({"id": number + n, **command} for n in range(AT_ONCE))
                await client.socket.send("\n".join(map(json.dumps, commands)))
                found["asked"] += AT_ONCE
                await asyncio.sleep(max(0, started + found["asked"] / RATE - loop.time()))

        async def count() -> None:
            async for response in client.messages():
                if not response:
                    await client.socket.send("{}")
                    continue
                permits.release()
                if "error" in response:
                    found[f"error {response['error']['code']}"] += 1
                else:
                    found["answered"] += 1
            raise AssertionError("the client was parted with")

        async with running(send()), running(count()):
            yield found
