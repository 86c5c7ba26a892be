"""Measures how much memory clients can make nodes hold; run by `tests/bench/measure memory_limit`.

In one workload, a client fills new channels of a three-node cluster with publications of nearly 64 KiB. In the
other, connections request history from a single node and never read the responses.

Memory is each process's resident memory. A run stops when the nodes together use `--megabytes-max`, so that it
can't take the machine down.
"""

import argparse
import asyncio
import pathlib
import tempfile
import time
from collections.abc import Coroutine, Iterable

from harness import Node, Raw, cluster, token
from harness.benchmark import add_int_options, machine, parser, print_results
from harness.bulk import Bulk
from harness.memory_fill import Filler
from harness.node import orbweb

# The number of publications, each nearly 64 KiB, in the requested channel.
RESPONSE_PUBLICATIONS = 10
# Requests per connection; the responses total 29 MB. Binaries without a node-wide limit close a connection whose
# backlog reaches 32 MiB.
REQUESTS = 60


def limit(mebibytes: int) -> str:
    """The setting as a configuration line; empty for a binary that doesn't support it."""
    line = f'memory_max = "{mebibytes}MiB"\n'
    with tempfile.TemporaryDirectory() as directory:
        path = pathlib.Path(directory, "orbweb.toml")
        path.write_text(line)
        known = orbweb("config", "check", str(path), check=False).returncode == 0
    return line if known else ""


class MemoryTimeline:
    """The nodes' memory over time, in megabytes, until their total exceeds the limit."""

    def __init__(self, nodes: Iterable[Node], megabytes_max: int) -> None:
        self.nodes, self.megabytes_max = list(nodes), megabytes_max
        self.started = time.monotonic()
        self.points: list[list[float]] = []

    def sample(self) -> bool:
        """Records each node's memory, or 0 if it has exited. Returns whether the total is low enough to continue."""
        each = [round(n.memory_bytes() / 1e6) if n.running else 0 for n in self.nodes]
        self.points.append([round(time.monotonic() - self.started, 1), *each])
        return sum(each) < self.megabytes_max and all(each)

    async def follow(self, seconds: float, work: Coroutine) -> dict:
        """Samples memory while `work` runs, for at most `seconds`."""
        task = asyncio.create_task(work)
        while self.sample() and time.monotonic() - self.started < seconds and not task.done():
            await asyncio.sleep(0.25)
        task.cancel()
        ended = await asyncio.gather(task, return_exceptions=True)
        return {
            "megabytes_over_time": self.points,
            "peak": [max(column) for column in list(zip(*self.points, strict=True))[1:]],
            "nodes_left": sum(node.running for node in self.nodes),
            "ended": repr(ended[0]),
        }


async def fill(options: argparse.Namespace) -> dict:
    """One client publishes to a new channel each time, for as long as the node accepts that."""
    async with cluster(3, more=limit(options.memory_max)) as c, Filler(c[0]) as filler:
        timeline = MemoryTimeline(c, options.megabytes_max)
        found = await timeline.follow(options.seconds, filler.fill(until_refused=False))
        return {**found, "taken": len(filler.taken), "refusals": sorted(filler.refusals)}


async def unread(options: argparse.Namespace) -> dict:
    """Connections request large responses and read none."""
    async with cluster(1, more=limit(options.memory_max)) as c, Bulk(c) as bulk:
        for _ in range(RESPONSE_PUBLICATIONS):
            await bulk.call("publish", channel="chat:long", data="x" * 60_000)
        sockets = []
        history = {"channel": "chat:long", "limit": RESPONSE_PUBLICATIONS}
        requests = [{"id": request, "history": history} for request in range(10, 10 + REQUESTS)]

        async def send_requests() -> None:
            for number in range(options.connections):
                raw = await Raw.dial(c[0].ws, max_queue=1)
                sockets.append(raw)
                await raw.connect(token=token(f"user-{number}"))
                joined = await raw.call(subscribe={"channel": "chat:long"})
                assert "error" not in joined, joined
                raw.socket.transport.pause_reading()
            await asyncio.gather(*(raw.send(*requests) for raw in sockets))
            await asyncio.sleep(options.seconds)

        found = await MemoryTimeline(c, options.megabytes_max).follow(options.seconds, send_requests())
        for raw in sockets:
            raw.socket.transport.abort()
        return {**found, "connections": len(sockets)}


async def measure(options: argparse.Namespace) -> dict:
    found = {"machine": machine(), "memory_max_mib": options.memory_max}
    return {**found, "fill": await fill(options), "unread": await unread(options)}


def rows_of(found: dict) -> list[tuple[str, str]]:
    def describe(part: dict) -> str:
        return f"{' + '.join(map(str, part['peak']))} MB at most, {part['nodes_left']} left"

    filled, unread_ = found["fill"], found["unread"]
    refused = f"refused with {filled['refusals']}" if filled["refusals"] else "none refused"
    return [
        ("a client fills channels, three nodes", describe(filled)),
        ("publications of nearly 64 KiB taken", f"{filled['taken']}, {refused}"),
        (f"{unread_['connections']} connections read no answers, one node", describe(unread_)),
    ]


def main() -> None:
    arguments = add_int_options(
        parser(__doc__, "memory_limit"),
        {
            "memory_max": (
                256,
                "what each node may use, in MiB; binaries that don't know that have no bound",
            ),
            "seconds": (20, "how long each part lasts at most"),
            "connections": (33, "connections that read nothing"),
            "megabytes_max": (2000, "megabytes of all nodes together at which a part ends"),
        },
    )
    options = arguments.parse_args()
    found = asyncio.run(measure(options))
    print_results(found, rows_of(found), options.json)


if __name__ == "__main__":
    main()
