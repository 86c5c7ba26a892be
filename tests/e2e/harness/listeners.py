"""Background subscribers that read while a test checks something else."""

import asyncio
import contextlib

from .raw import Raw
from .settings import token

# The number of concurrent connects. Sequentially, a thousand would take three times as long.
DIALLED_AT_ONCE = 16


@contextlib.asynccontextmanager
async def running(awaitable):
    """Runs `awaitable` in the background until the block exits. If it fails, so does the block."""
    task = asyncio.ensure_future(awaitable)
    try:
        yield
        assert not task.done(), task.exception()
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


@contextlib.asynccontextmanager
async def subscribers(node, channel, number, prefix):
    """Clients that are subscribed to a channel and haven't received anything yet."""
    async with contextlib.AsyncExitStack() as stack:
        permits = asyncio.Semaphore(DIALLED_AT_ONCE)

        async def subscriber(n):
            async with permits:
                client = await stack.enter_async_context(await Raw.dial(node.ws))
                await client.connect(token=token(f"{prefix}-{n}"))
                await client.call(subscribe={"channel": channel})
                return client

        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(subscriber(n)) for n in range(number)]
        yield [task.result() for task in tasks]


async def read_all(clients):
    """Reads all incoming messages. Fails if a connection is closed."""

    async def read(client):
        async for message in client.messages():
            assert "error" not in message, message
            if not message:
                await client.socket.send("{}")
        raise AssertionError("a connection that is read was closed")

    await asyncio.gather(*map(read, clients))
