"""Measures the cost of monitoring a cluster with many channels: response times, and the CPU that nodes use for an
open admin page; run by `tests/bench/measure admin`.

Three nodes. Every channel has one subscriber and one publication in its history.
"""

import argparse
import asyncio
import contextlib
import statistics
import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import aiohttp
from harness import API_KEY, Raw, cluster, token
from harness.benchmark import add_int_options, machine, parser, print_results
from harness.cluster import Cluster

# Channels per client, in addition to its inbox, and per broadcast.
EACH = 999
# No pings during the run: the clients read nothing.
OPTIONS = ["--set", "client.ping_interval=10m", "--set", "client.channels_max=1000"]
# A viewer: it polls over one connection.
Viewer = Callable[[aiohttp.ClientSession], Coroutine[Any, Any, None]]


async def fill(c: Cluster, channels: int, stack: contextlib.AsyncExitStack) -> None:
    """Subscribes a client to each channel, and publishes to it."""
    for first in range(0, channels, EACH):
        names = [f"short:room-{n}" for n in range(first, min(first + EACH, channels))]
        node = c[first // EACH % len(c)]
        client = await stack.enter_async_context(await Raw.dial(node.ws))
        await client.connect(token=token(f"user-{first}", channels=names))
        await node.call("broadcast", channels=names, data={"text": "hello"})


async def cpu(c: Cluster, seconds: float) -> float:
    """The total CPU usage of all nodes, in percent of a core."""
    before = sum(node.cpu_seconds() for node in c)
    await asyncio.sleep(seconds)
    return 100 * (sum(node.cpu_seconds() for node in c) - before) / seconds


async def took_ms(call: Callable[[], Awaitable[Any]]) -> float:
    started = time.monotonic()
    await call()
    return round((time.monotonic() - started) * 1000, 1)


async def call(session: aiohttp.ClientSession, method: str, **body: object) -> dict[str, Any]:
    async with session.post(f"/api/{method}", json=body) as response:
        return (await response.json())["result"]


async def top_view(session: aiohttp.ClientSession) -> None:
    """The admin page's Top view."""
    while True:
        await call(session, "top")
        await asyncio.sleep(2.5)


async def cluster_view(session: aiohttp.ClientSession) -> None:
    """The admin page's Cluster view."""
    seen: dict[str, object] = {}
    while True:
        seen = {"mark": (await call(session, "overview", **seen))["mark"]}
        await asyncio.sleep(1)


async def script(session: aiohttp.ClientSession) -> None:
    """A script that repeats a request every second, without long polling."""
    while True:
        await call(session, "status")
        await call(session, "cluster_events")
        await asyncio.sleep(1)


VIEWERS: dict[str, Viewer] = {
    "the page shows Top": top_view,
    "the page shows Cluster": cluster_view,
    "a script calls `status` and `cluster_events` each second": script,
}
# Concurrent viewers. The cost of a single one is below the noise of the nodes' background work.
VIEWER_COUNT = 10


async def later(seconds: float, viewer: Coroutine[Any, Any, None]) -> None:
    """Staggers the viewers. For simultaneous requests, nodes would do much of the work only once."""
    await asyncio.sleep(seconds)
    await viewer


async def measure(options: argparse.Namespace) -> dict[str, Any]:
    found: dict[str, Any] = {"machine": machine(), "channels": options.channels}
    async with cluster(3, args=OPTIONS) as c, contextlib.AsyncExitStack() as stack:
        await fill(c, options.channels, stack)
        await asyncio.sleep(5)
        found["top_first_ms"] = await took_ms(lambda: c[0].call("top"))
        found["find_ms"] = await took_ms(lambda: c[0].call("find", name="short:room-77"))
        found["search_ms"] = await took_ms(lambda: c[0].call("find", name="oom-7777"))
        alone: list[float] = []
        more: dict[str, list[float]] = {name: [] for name in VIEWERS}
        session = aiohttp.ClientSession(c[0].http, headers={"X-API-Key": API_KEY})
        await stack.enter_async_context(session)
        # The runs are interleaved, because the nodes' background work varies.
        for _ in range(options.rounds):
            for name, viewer in VIEWERS.items():
                before = await cpu(c, options.seconds)
                tasks = [asyncio.create_task(later(n / VIEWER_COUNT, viewer(session))) for n in range(VIEWER_COUNT)]
                more[name].append((await cpu(c, options.seconds) - before) / VIEWER_COUNT)
                for each in tasks:
                    each.cancel()
                alone.append(before)
        found["cpu_alone"] = round(statistics.median(alone), 1)
        found["cpu_more"] = {name: round(statistics.mean(each), 2) for name, each in more.items()}
        found["top_ms"] = await took_ms(lambda: c[0].call("top"))
    return found


def main() -> None:
    numbers = {
        "channels": (100_000, "channels"),
        "seconds": (10, "seconds for each figure of CPU"),
        "rounds": (5, "how often each page is opened"),
    }
    options = add_int_options(parser(__doc__, "admin"), numbers).parse_args()
    found = asyncio.run(measure(options))
    rows = [
        ("first list of the greatest", f"{found['top_first_ms']} ms"),
        ("a later one", f"{found['top_ms']} ms"),
        ("find a channel", f"{found['find_ms']} ms"),
        ("search for a part of a name", f"{found['search_ms']} ms"),
        ("CPU of all nodes while nobody looks", f"{found['cpu_alone']} % of a core"),
        *(
            (f"more for each of {VIEWER_COUNT} people while {name}", f"{more} %")
            for name, more in found["cpu_more"].items()
        ),
    ]
    print_results(found, rows, options.json)


if __name__ == "__main__":
    main()
