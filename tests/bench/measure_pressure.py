"""Measures how much memory clients can make a node use, and another client's latency meanwhile; run by
`tests/bench/measure pressure`.

Each workload has its own node. Memory is resident memory, without file-backed pages such as the binary.
"""

import argparse
import asyncio

from harness import cluster
from harness.backend import ALLOW, Backend
from harness.benchmark import add_int_options, machine, parser, print_results
from harness.bulk import Bulk
from harness.memory_fill import MemoryMonitor
from harness.memory_pressure import (
    SLOW_S,
    WORKLOADS,
    LatencyProbe,
    WorkloadClients,
    check_late_client,
    config,
    fill,
)
from harness.node import Node


async def measure(name: str, mebibytes: int) -> dict:
    backend = Backend()
    backend.responses["connect"] = lambda _: asyncio.sleep(SLOW_S, ALLOW)
    await backend.start()
    limit = f'memory_max = "{mebibytes}MiB"\n'
    found = {"late_client": "in"}
    try:
        async with cluster(1, more=limit + config(backend)) as c, Bulk(c.nodes) as bulk:
            await fill(bulk)
            async with MemoryMonitor(c, Node.anonymous_bytes) as monitor:
                probe = LatencyProbe(c[0])
                try:
                    async with probe, WorkloadClients(c[0], WORKLOADS[name]) as clients:
                        try:
                            await check_late_client(c[0])
                        except (AssertionError, OSError, TimeoutError, asyncio.IncompleteReadError) as error:
                            found["late_client"] = repr(error)[:100]
                        await asyncio.sleep(1)
                except AssertionError as error:
                    found["probe"] = repr(error)[:100]
            peak = monitor.peak[c[0].name] / (1 << 20)
            return found | {"mib": round(peak), "waits_ms": round(1000 * probe.longest), "done": clients.done}
    finally:
        await backend.stop()


async def measure_all(options: argparse.Namespace) -> dict:
    kinds = {}
    for name in WORKLOADS:
        kinds[name] = await measure(name, options.memory_max)
        print(name, kinds[name], flush=True)
    return {"machine": machine(), "memory_max_mib": options.memory_max, "kinds": kinds}


def main() -> None:
    numbers = {"memory_max": (128, "what the node may use, in MiB")}
    options = add_int_options(parser(__doc__, "pressure"), numbers).parse_args()
    found = asyncio.run(measure_all(options))
    rows = [
        (name, f"{part['mib']} MiB at most, another client waits {part['waits_ms']} ms at most")
        for name, part in found["kinds"].items()
    ]
    print_results(found, rows, options.json)


if __name__ == "__main__":
    main()
