"""Measures the memory of stored state; run by `tests/bench/measure memory`.

The state is users with one subscription and one attribute each, and streams with a few publications each, on three
nodes with replication factor 2. It also measures the latency of a single node with as many channels.

Memory is the total growth of all processes, including all replicas and freed memory that the allocator retains.
"""

import asyncio
import time

from harness import cluster, eventually
from harness.benchmark import add_int_options, format_latencies, machine, parser, print_results
from harness.bulk import Bulk
from harness.latency import latency

NODES, COPIES = 3, 2
SAMPLES = 20
# So that nothing expires meanwhile.
LONG = ["--set", "namespaces.long.history_ttl=1h"]
# 100 bytes as JSON, the size of a short chat message.
TEXT = "x" * 91
RATE = 1000


def memory(nodes):
    """Each node's RSS and PSS, in megabytes."""
    return {
        "rss_mb": [round(node.memory_bytes() / 1e6, 1) for node in nodes],
        "pss_mb": [round(node.pss_bytes() / 1e6, 1) for node in nodes],
    }


def grown(before, after, number):
    """The memory growth for `number` items."""
    more = {key: sum(after[key]) - sum(before[key]) for key in before}
    return {
        "number": number,
        "copies": COPIES,
        "before": before,
        "after": after,
        "bytes_each": {key[:3]: round(value * 1e6 / number) for key, value in more.items()},
    }


async def wait_for_streams(c, number):
    """Waits until the nodes report `number` streams; inboxes may add a few."""

    async def all_stored():
        return sum([await node.counter("orbweb_stream_held") for node in c]) >= number

    await eventually(all_stored, 10, f"{number} streams are held")


async def users(number):
    """Every user has a subscription made by the server API, and an attribute."""
    async with cluster(NODES, more=f"copies = {COPIES}\n") as c, Bulk(c) as bulk:
        before, started = memory(c), time.monotonic()
        names = [f"user-{n}" for n in range(number)]
        await bulk.commands(
            command
            for name in names
            for command in (
                {"subscribe": {"user": name, "channel": "room"}},
                {"session_set": {"user": name, "key": "theme", "value": "dark"}},
            )
        )
        seconds = time.monotonic() - started
        await c.wait_healthy()
        found = grown(before, memory(c), number)
        for name in names[:: max(1, number // SAMPLES)]:
            kept = await bulk.call("session_get", user=name)
            assert kept["result"]["attributes"] == {"theme": "dark"}, (name, kept)
    return {**found, "made_in_s": round(seconds, 1)}


async def streams(number, publications, latency_s):
    """Every stream has `publications` publications."""
    async with cluster(NODES, more=f"copies = {COPIES}\n", args=LONG) as c, Bulk(c) as bulk:
        before, started = memory(c), time.monotonic()
        channels = [f"long:{n}" for n in range(number)]
        for n in range(publications):
            await bulk.broadcast(channels, data={"n": n, "t": TEXT})
        seconds = time.monotonic() - started
        await c.wait_healthy()
        await wait_for_streams(c, COPIES * number)
        found = grown(before, memory(c), number)
        channel = await c.key(c[1], "long:")
        found["then"] = await latency(c[0], c[2], channel, RATE, latency_s)
    return {**found, "publications_each": publications, "made_in_s": round(seconds, 1)}


async def alone(number, latency_s):
    """The latencies of a single node: when empty, and with `number` channels."""
    async with cluster(1, args=LONG) as c, Bulk(c) as bulk:
        node = c[0]
        empty = await latency(node, node, "long:0", RATE, latency_s)
        before = memory(c)
        await bulk.broadcast([f"long:{n}" for n in range(number)], data={"n": 0, "t": TEXT})
        await wait_for_streams(c, number)
        full = await latency(node, node, "long:1", RATE, latency_s)
        return {"number": number, "before": before, "after": memory(c), "empty": empty, "full": full}


async def measure(options):
    return {
        "machine": machine(),
        "users": await users(options.users),
        "streams": await streams(options.streams, options.publications, options.seconds),
        "alone": await alone(options.streams, options.seconds),
    }


def rows_of(found):
    rows = []
    for name in ("users", "streams"):
        part = found[name]
        for kind in ("rss", "pss"):
            each = part["bytes_each"][kind]
            all_ = " + ".join(map(str, part["after"][f"{kind}_mb"]))
            was = " + ".join(map(str, part["before"][f"{kind}_mb"]))
            text = f"{all_} MB (empty {was}), {each} bytes each with {part['copies']} copies"
            rows.append((f"{part['number']} {name}, {kind.upper()}", text))
    text = f"publish → deliver, {NODES} nodes with {found['streams']['number']} streams"
    rows.append((text, format_latencies(found["streams"]["then"]["deliver_us"])))
    part = found["alone"]
    for name, text in (("empty", "no"), ("full", part["number"])):
        rows.append((f"publish → deliver, a node with {text} channels", format_latencies(part[name]["deliver_us"])))
    return rows


def main():
    arguments = add_int_options(
        parser(__doc__, "memory"),
        {
            "users": (100_000, "users with kept state"),
            "streams": (100_000, "streams, and channels of the node alone"),
            "publications": (10, "publications of each stream"),
            "seconds": (10, "how long each latency run lasts"),
        },
    )
    options = arguments.parse_args()
    found = asyncio.run(measure(options))
    print_results(found, rows_of(found), options.json)


if __name__ == "__main__":
    main()
