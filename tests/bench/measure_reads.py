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
from harness.cluster import Cluster
from harness.crowd import Crowd, crowd
from harness.figures import add_numbers, machine, millis, parser, tell
from harness.heavy_reads import CONFIG, Found, fill, watched
from harness.insist import insist
from harness.latency import latency
from harness.node import Node
from harness.raw import Raw
from harness.settings import token

NODES = 3
RATE = 500
# Seconds in which the latency client warms up before it measures.
WARM_UP_S = 1.5
# Seconds for which one client repeats its request.
INSISTS_S = 3.0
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


async def page_through(c: Cluster, channel: str, publications: int) -> Found:
    """How long one client takes to read a whole history, and the first and the last tenth of it."""
    async with await Raw.dial(c[1].ws) as client:
        await client.connect(token=token("reader"))
        await client.call(subscribe={"channel": channel})
        began, since, passed = time.monotonic(), None, [0.0]
        for page in range(publications // PAGE):
            # Stays below the connection's rate limit.
            await asyncio.sleep(began + page / PAGES_A_SECOND - time.monotonic())
            asked = time.monotonic()
            found = (await client.call(history={"channel": channel, "limit": PAGE, "since": since}))["history"]
            assert len(found["publications"]) == PAGE, f"{len(found['publications'])} on a page"
            since = {"epoch": found["epoch"], "offset": found["publications"][-1]["offset"]}
            passed.append(passed[-1] + time.monotonic() - asked)
    tenth = len(passed) // 10
    parts = {"all": passed[-1], "first_tenth": passed[tenth], "last_tenth": passed[-1] - passed[-1 - tenth]}
    return {name: round(seconds, 3) for name, seconds in parts.items()}


def troubles(
    c: Cluster, room: str, deep: str, before_last: Found, members: Crowd
) -> dict[str, Callable[[], Awaitable[Found]]]:
    """The loads next to the quiet channel, by name. Each reports its requests and responses."""

    async def nothing() -> Found:
        return {}

    async def everybody_asks() -> Found:
        await asyncio.sleep(WARM_UP_S)
        told = await members.ask({"presence": {"channel": room}})
        sample = told.pop("sample")
        return {**told, "shown": len(sample["presence"]["presence"]) if sample else 0}

    async def one_insists(method: str, channel: str, **more: object) -> Found:
        async with insist(c[1], method, channel, **more) as found:
            await asyncio.sleep(WARM_UP_S + INSISTS_S)
        return dict(found)

    async def api_searches() -> Found:
        calls, end = 0, time.monotonic() + WARM_UP_S + INSISTS_S
        while time.monotonic() < end:
            found = await c[1].call("channels", pattern=PATTERN)
            assert found["channels"] == {}, found
            calls += 1
        return {"calls": calls}

    return {
        "alone": nothing,
        "all members ask for presence at once": everybody_asks,
        "one asks for presence_stats": lambda: one_insists("presence_stats", room),
        "one reads the last publication": lambda: one_insists("history", deep, limit=1, since=before_last),
        "the API searches all channels": api_searches,
    }


async def measure(options: argparse.Namespace) -> Found:
    found: Found = {"machine": machine(), "members": options.members, "runs": {}}
    async with cluster(NODES, more=CONFIG.format(publications=options.publications)) as c:
        quiet, room, deep = [await c.key(c[0], name) for name in ("quiet-", "crowd:", "deep:")]
        before_last = await fill(c, deep, options.publications)
        async with crowd(c.nodes, room, options.members) as members, many_channels(c[1], options.channels):
            for name, trouble in troubles(c, room, deep, before_last, members).items():
                run: Found = {}
                async with watched(c, run):
                    beside = asyncio.ensure_future(trouble())
                    # The client fails when a publication is refused or lost.
                    with contextlib.suppress(AssertionError):
                        run |= await latency(c[1], c[2], quiet, RATE, options.seconds)
                    run["beside"] = await beside
                found["runs"][name] = run
                await c.whole()
        found["paging_s"] = await page_through(c, deep, options.publications)
    return found


def rows_of(found: Found) -> list[tuple[str, str]]:
    rows = []
    for name, run in found["runs"].items():
        delivered = millis(run["deliver_us"]) if "deliver_us" in run else "publications failed"
        rows.append((f"publish → deliver, {name}", delivered))
        told = {**run["beside"], **{key: run[key] for key in ("grown_megabytes", "views_changed")}}
        rows.append((f"  meanwhile: {name}", ", ".join(f"{key} {value}" for key, value in told.items())))
    paging = (f"{part.replace('_', ' ')} {seconds} s" for part, seconds in found["paging_s"].items())
    return [*rows, ("the long history, page by page", ", ".join(paging))]


def main() -> None:
    words = add_numbers(
        parser(__doc__, "reads"),
        {
            "members": (3000, "members of the room"),
            "publications": (100_000, "length of the long history"),
            "channels": (100_000, "channels of the clients of one node"),
            "seconds": (4, "how long each run lasts"),
        },
    )
    options = words.parse_args()
    found = asyncio.run(measure(options))
    tell(found, rows_of(found), options.json)


if __name__ == "__main__":
    main()
