"""Configuration, data and monitoring for the test and the benchmark of heavy reads."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

from .bulk import Bulk
from .cluster import Cluster
from .listeners import running

MEGABYTE = 1_000_000
# No pings during the run: idle members read nothing.
CONFIG = """
client.ping_interval = "10m"
[namespaces.crowd]
presence = true
allow_subscribe = true
allow_presence = true
[namespaces.deep]
history_size = {publications}
history_ttl = "1h"
allow_subscribe = true
allow_history = true
"""

Results = dict[str, Any]


def views_changed(c: Cluster) -> int:
    """How often a node entered or left any node's view since the cluster started."""
    return sum(node.log.count("view.changed") for node in c)


@contextlib.asynccontextmanager
async def watched(c: Cluster, found: Results) -> AsyncIterator[None]:
    """Records the peak memory growth of any node while the block ran, and whether views changed."""
    before, views = [node.memory_bytes() for node in c], views_changed(c)
    grown = 0

    async def watch() -> None:
        nonlocal grown
        while True:
            now = [node.memory_bytes() for node in c]
            grown = max(grown, *(size - start for size, start in zip(now, before, strict=True)))
            await asyncio.sleep(0.02)

    async with running(watch()):
        yield
    found["grown_megabytes"] = round(grown / MEGABYTE, 1)
    found["views_changed"] = views_changed(c) - views


async def fill(c: Cluster, channel: str, publications: int) -> Results:
    """Publishes `publications` short messages to one channel. Returns the position of the second to last."""
    commands = [{"publish": {"channel": channel, "data": {"n": n}}} for n in range(publications)]
    async with Bulk(c.nodes[:1]) as bulk:
        await bulk.commands(commands)
        top = (await bulk.call("history", channel=channel, limit=0))["result"]
    return {"epoch": top["epoch"], "offset": top["offset"] - 1}
