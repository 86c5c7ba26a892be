"""Measures how long a request waits while its node restarts in place; run by `tests/bench/measure restart`.

phpredis keeps one connection to the node. Fails if one of its requests fails.
"""

import asyncio
import sys

from harness.benchmark import add_int_options, machine, parser, percentiles, print_results
from harness.redis import redis_cluster
from harness.restarts import long_lived_client, restart_in_place

OPTIONS = {"restarts": (9, "of one node after the other"), "nodes": (3, "size of the cluster")}


async def measure(nodes: int, restarts: int, on_disk: bool) -> list[float]:
    """Returns the longest wait of each restart, in milliseconds."""
    waits = []
    settings = ["--set", "partition=majority"] if nodes > 2 else []
    async with redis_cluster(nodes, on_disk, peers=True, args=settings) as cluster:
        for number in range(restarts):
            node = cluster[number % nodes]
            async with long_lived_client("127.0.0.1", node.redis_port, f"counter:{number}") as outcome:
                await restart_in_place(node)
            if outcome.errors:
                sys.exit(f"requests have failed: {outcome.errors}")
            waits.append(outcome.longest_ms)
    return waits


def main() -> None:
    options = add_int_options(parser(__doc__, "restart"), OPTIONS).parse_args()
    found, rows = {"machine": machine()}, []
    for name, on_disk in [("in memory", False), ("with data_dir", True)]:
        waits = asyncio.run(measure(options.nodes, options.restarts, on_disk))
        found[name] = figures = percentiles(waits, 0, p50=0.5, max=1)
        rows.append((f"longest wait, {name}", f"p50 {figures['p50']:.0f} ms, max {figures['max']:.0f} ms"))
    print_results(found, rows, options.json)


if __name__ == "__main__":
    main()
