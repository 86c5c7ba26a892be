"""Full-cluster crash: kills all nodes at once under load, and restarts them from their disks."""

import asyncio
import contextlib
import dataclasses
import itertools
import math
import os
import re
import shutil
import signal
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import aiohttp
import cent
from cent import HistoryRequest, PublishRequest

from .cluster import Cluster, cluster
from .feed import Feed, resumed
from .node import Node, orbweb
from .server_api import api
from .settings import token
from .waiting import eventually

CHANNELS = [f"long:{number}" for number in range(20)]
# The maximum age of each disk's last write when all nodes are killed: `data_sync`, plus the duration of a write on a
# busy machine.
WRITE_LAG_S_MAX = 1.0
# The minimum number of acknowledged publications per round, however long that takes.
ACKNOWLEDGED_MIN = 50
CONNECTION_ERRORS = (cent.CentError, aiohttp.ClientError, TimeoutError)


@dataclasses.dataclass
class CrashResult:
    """The result of one round."""

    acknowledged: int = 0
    # Acknowledged publications that were lost: those that had to be durable, and those newer than the last write.
    lost: int = 0
    lost_late: int = 0
    # The largest age of any disk's last write.
    write_lag_s: float = 0.0
    restart_s: float = 0.0


class Load:
    """Publishes to all channels through all nodes until the nodes are killed."""

    def __init__(self) -> None:
        self._numbers = itertools.count()
        self.acknowledged: list[tuple[float, str, int]] = []

    async def publish(self, node: Node) -> None:
        async with api(node) as server:
            with contextlib.suppress(*CONNECTION_ERRORS):
                while True:
                    data = next(self._numbers)
                    channel = CHANNELS[data % len(CHANNELS)]
                    await server.publish(PublishRequest(channel=channel, data=data))
                    self.acknowledged.append((time.monotonic(), channel, data))


async def stored(node: Node) -> dict[str, set[int]]:
    """All publications that the cluster stores, by channel."""
    found: dict[str, set[int]] = {}
    async with api(node) as server:
        for channel in CHANNELS:
            found[channel] = set()
            since: Any = None
            while True:
                part = await server.history(HistoryRequest(channel=channel, limit=300, since=since))
                if not part.publications:
                    break
                found[channel].update(it.data for it in part.publications)
                since = {"epoch": part.epoch, "offset": part.publications[-1].offset}
    return found


async def cluster_start_time(node: Node) -> float:
    """The cluster's start time on our clock, computed from the age that a node reports. The true time may be
    slightly later."""
    request = time.monotonic()
    [report] = [it for it in (await node.status())["nodes"] if it["name"] == node.name]
    return request - float(report["lived_ms"]) / 1000


def age_at_last_write(c: Cluster, node: Node) -> float:
    """The cluster's age in seconds at the last write to a node's disk."""
    lines = orbweb("data", "inspect", str(c.directory / node.name)).stdout.splitlines()
    [lived] = [line.split()[1:] for line in lines if line.startswith("lived ")]
    units = {"ms": 0.001, "s": 1, "m": 60, "h": 3600}
    parts = [re.fullmatch(r"(\d+)([a-z]+)", part) for part in lived]
    return sum(int(part[1]) * units[part[2]] for part in parts if part)


async def kill_all(c: Cluster, load: Load, loaded_s: float) -> tuple[float, float]:
    """Kills all nodes under load. Returns the time of the kill, and the earliest of the disks' last write times."""
    publishing = [asyncio.ensure_future(load.publish(node)) for node in c for _ in range(3)]
    goal = len(load.acknowledged) + ACKNOWLEDGED_MIN
    await eventually(lambda: len(load.acknowledged) > goal, what="the load flows")
    await asyncio.sleep(loaded_s)
    start_times = [await cluster_start_time(node) for node in c]
    killed_at = time.monotonic()
    for node in c:
        os.kill(node.pid, signal.SIGKILL)
    for node in c:
        node.kill()
    await asyncio.gather(*publishing)
    return killed_at, min(
        start_time + age_at_last_write(c, node) for start_time, node in zip(start_times, c, strict=True)
    )


async def restart_all(c: Cluster, load: Load, durable_before: float) -> CrashResult:
    """Restarts all nodes and counts the lost publications. Those acknowledged before `durable_before` must survive."""
    started = time.monotonic()
    for node in c:
        node.launch()
    await asyncio.gather(*(node.ready() for node in c))
    result = CrashResult(acknowledged=len(load.acknowledged), restart_s=time.monotonic() - started)
    found = await stored(c[0])
    for at, channel, data in load.acknowledged:
        if data not in found[channel]:
            result.lost += at < durable_before
            result.lost_late += at >= durable_before
    # Later rounds don't count it again.
    load.acknowledged = [it for it in load.acknowledged if it[2] in found[it[1]]]
    return result


@contextlib.asynccontextmanager
async def with_disks(nodes: int, *args: str) -> AsyncIterator[Cluster]:
    """A cluster in which each node has a disk."""
    async with cluster(nodes, start=False, peers=True) as c:
        for node in c:
            node.args += ["--set", f"data_dir={c.directory}/{node.name}", *args]
            node.launch()
        await asyncio.gather(*(node.ready() for node in c))
        yield c


async def rounds(
    number: int,
    loaded_s: float,
    copies: int = 2,
    sync: str = "",
    lose_disk: bool = False,
    client: Callable[[Cluster, str], Awaitable[Any]] | None = None,
    log: Callable[[str], Any] = print,
    write_lag_s_max: float = WRITE_LAG_S_MAX,
) -> list[CrashResult]:
    """Runs several full-cluster crashes in sequence.

    `client(c, token)` connects an SDK client, which must resume each time. `sync` is the setting `data_sync`.
    By default and with "0s", every acknowledged publication must survive. With an interval, or by default if a disk is
    lost, those older than the last write or than `write_lag_s_max` must survive.
    """
    results = []
    args = ("--set", f"copies={copies}", *(("--set", f"data_sync={sync}") if sync else ()))
    is_lossless = sync == "0s" or not (sync or lose_disk)
    async with with_disks(3, *args) as c, contextlib.AsyncExitStack() as stack:
        load = Load()
        if client:
            alice = await stack.enter_async_context(await client(c, token("alice")))
            server = await stack.enter_async_context(api(c[1]))
            feed = Feed(server, "#alice")
            await alice.events.next("subscribed", channel="#alice")
        for at in range(number):
            if client:
                await feed.publish()
                await feed.reached(alice)
            killed_at, durable_before = await kill_all(c, load, loaded_s)
            durable_before = math.inf if is_lossless else durable_before
            if lose_disk:
                shutil.rmtree(c.directory / c[at % len(c)].name)
            results.append(await restart_all(c, load, max(durable_before, killed_at - write_lag_s_max)))
            results[-1].write_lag_s = max(killed_at - durable_before, 0.0)
            if client:
                await resumed(alice, "#alice")
            log(f"round {at + 1}: {results[-1]}")
        if client:
            await feed.publish(1)
            await feed.reached(alice)
    return results
