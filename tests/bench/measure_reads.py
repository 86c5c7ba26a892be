"""Measures how heavy reads affect the latencies of a quiet channel; run by `tests/bench/measure reads`.

The channel is measured alone, and under each of these loads: all members of a large channel request presence at
once; one client polls the presence count; one client repeatedly reads the last publication of a long history; the
server API repeatedly searches very many channels. Finally, one client reads the whole history, page by page.

Three nodes. The first owns the large channel, the long history and the quiet channel, whose publisher and
subscriber are on the other two. All clients share this machine's cores with the nodes.
"""

import argparse
import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Awaitable, Callable

from harness import cluster
from harness.benchmark import add_int_options, format_latencies, machine, parser, print_results
from harness.cluster import Cluster
from harness.heavy_reads import CONFIG, Results, fill, watched
from harness.latency import latency
from harness.node import Node
from harness.raw import Raw
from harness.repeated_requests import repeat_request
from harness.settings import token
from harness.subscriber_pool import SubscriberPool, subscriber_pool

NODES = 3
RATE = 500
# Seconds in which the latency client warms up before it measures.
WARM_UP_S = 1.5
# Seconds for which one client repeats its request.
REPEAT_S = 3.0
# The page size, and the requests per second, when a client reads a whole history.
PAGE = 100
PAGES_A_SECOND = 500
# Channels per client, all listed in one token. A connection may have 128.
CHANNELS_EACH = 120
# Matches none of the channel names, and no comparison can exit early.
PATTERN = "*a" * 20 + "b"


@contextlib.asynccontextmanager
async def many_channels(node: Node, channels: int) -> AsyncIterator[None]:
    """Keeps a node's clients subscribed to `channels` channels while the block runs."""
    async with contextlib.AsyncExitStack() as stack:
        for first in range(0, channels, CHANNELS_EACH):
            names = [f"{'a' * 20}{n}" for n in range(first, min(channels, first + CHANNELS_EACH))]
            client = await stack.enter_async_context(await Raw.dial(node.ws))
            await client.connect(token=token(f"user-{first}", channels=names))
        yield


async def page_through(c: Cluster, channel: str, publications: int) -> Results:
    """How long one client takes to read a whole history, and the first and the last tenth of it."""
    async with await Raw.dial(c[1].ws) as client:
        await client.connect(token=token("reader"))
        await client.call(subscribe={"channel": channel})
        started, since, passed = time.monotonic(), None, [0.0]
        for page in range(publications // PAGE):
            # Stays below the connection's rate limit.
            await asyncio.sleep(started + page / PAGES_A_SECOND - time.monotonic())
            request = time.monotonic()
            found = (await client.call(history={"channel": channel, "limit": PAGE, "since": since}))["history"]
            assert len(found["publications"]) == PAGE, f"{len(found['publications'])} on a page"
            since = {"epoch": found["epoch"], "offset": found["publications"][-1]["offset"]}
            passed.append(passed[-1] + time.monotonic() - request)
    tenth = len(passed) // 10
    parts = {"all": passed[-1], "first_tenth": passed[tenth], "last_tenth": passed[-1] - passed[-1 - tenth]}
    return {name: round(seconds, 3) for name, seconds in parts.items()}


def loads(
    c: Cluster, room: str, deep: str, before_last: Results, members: SubscriberPool
) -> dict[str, Callable[[], Awaitable[Results]]]:
    """The loads next to the quiet channel, by name. Each reports its requests and responses."""

    async def nothing() -> Results:
        return {}

    async def request_from_all() -> Results:
        await asyncio.sleep(WARM_UP_S)
        reported = await members.request_all({"presence": {"channel": room}})
        sample = reported.pop("sample")
        return {**reported, "shown": len(sample["presence"]["presence"]) if sample else 0}

    async def repeat(method: str, channel: str, **more: object) -> Results:
        async with repeat_request(c[1], method, channel, **more) as found:
            await asyncio.sleep(WARM_UP_S + REPEAT_S)
        return dict(found)

    async def api_searches() -> Results:
        calls, end = 0, time.monotonic() + WARM_UP_S + REPEAT_S
        while time.monotonic() < end:
            found = await c[1].call("channels", pattern=PATTERN)
            assert found["channels"] == {}, found
            calls += 1
        return {"calls": calls}

    return {
        "alone": nothing,
        "all members ask for presence at once": request_from_all,
        "one asks for presence_stats": lambda: repeat("presence_stats", room),
        "one reads the last publication": lambda: repeat("history", deep, limit=1, since=before_last),
        "the API searches all channels": api_searches,
    }


async def measure(options: argparse.Namespace) -> Results:
    found: Results = {"machine": machine(), "members": options.members, "runs": {}}
    async with cluster(NODES, more=CONFIG.format(publications=options.publications)) as c:
        quiet, room, deep = [await c.key(c[0], name) for name in ("quiet-", "crowd:", "deep:")]
        before_last = await fill(c, deep, options.publications)
        async with subscriber_pool(c.nodes, room, options.members) as members, many_channels(c[1], options.channels):
            for name, load in loads(c, room, deep, before_last, members).items():
                run: Results = {}
                async with watched(c, run):
                    background = asyncio.ensure_future(load())
                    # The client fails when a publication is refused or lost.
                    with contextlib.suppress(AssertionError):
                        run |= await latency(c[1], c[2], quiet, RATE, options.seconds)
                    run["background"] = await background
                found["runs"][name] = run
                await c.wait_healthy()
        found["paging_s"] = await page_through(c, deep, options.publications)
    return found


def rows_of(found: Results) -> list[tuple[str, str]]:
    rows = []
    for name, run in found["runs"].items():
        delivered = format_latencies(run["deliver_us"]) if "deliver_us" in run else "publications failed"
        rows.append((f"publish → deliver, {name}", delivered))
        reported = {**run["background"], **{key: run[key] for key in ("grown_megabytes", "views_changed")}}
        rows.append((f"  meanwhile: {name}", ", ".join(f"{key} {value}" for key, value in reported.items())))
    paging = (f"{part.replace('_', ' ')} {seconds} s" for part, seconds in found["paging_s"].items())
    return [*rows, ("the long history, page by page", ", ".join(paging))]


def main() -> None:
    arguments = add_int_options(
        parser(__doc__, "reads"),
        {
            "members": (3000, "members of the room"),
            "publications": (100_000, "length of the long history"),
            "channels": (100_000, "channels of the clients of one node"),
            "seconds": (4, "how long each run lasts"),
        },
    )
    options = arguments.parse_args()
    found = asyncio.run(measure(options))
    print_results(found, rows_of(found), options.json)


if __name__ == "__main__":
    main()
