"""Measures how much memory clients can make a node use, and another client's latency meanwhile; run by
`tests/bench/measure hoards`.

Each workload has its own node. Memory is resident memory, without file-backed pages such as the binary.
"""

import argparse
import asyncio

from harness import cluster
from harness.backend import ALLOW, Backend
from harness.bulk import Bulk
from harness.figures import add_numbers, machine, parser, tell
from harness.full import Gauge
from harness.hoards import KINDS, SLOW_S, Crowd, Witness, config, fill, late_guest
from harness.node import Node


async def measure(name: str, mebibytes: int) -> dict:
    backend = Backend()
    backend.answers["connect"] = lambda _: asyncio.sleep(SLOW_S, ALLOW)
    await backend.start()
    limit = f'memory_max = "{mebibytes}MiB"\n'
    found = {"late_guest": "in"}
    try:
        async with cluster(1, more=limit + config(backend)) as c, Bulk(c.nodes) as bulk:
            await fill(bulk)
            async with Gauge(c, Node.own_bytes) as gauge:
                witness = Witness(c[0])
                try:
                    async with witness, Crowd(c[0], KINDS[name]) as crowd:
                        try:
                            await late_guest(c[0])
                        except (AssertionError, OSError, TimeoutError, asyncio.IncompleteReadError) as error:
                            found["late_guest"] = repr(error)[:100]
                        await asyncio.sleep(1)
                except AssertionError as error:
                    found["witness"] = repr(error)[:100]
            most = gauge.most[c[0].name] / (1 << 20)
            return found | {"mib": round(most), "waits_ms": round(1000 * witness.longest), "done": crowd.done}
    finally:
        await backend.stop()


async def measure_all(options: argparse.Namespace) -> dict:
    kinds = {}
    for name in KINDS:
        kinds[name] = await measure(name, options.memory_max)
        print(name, kinds[name], flush=True)
    return {"machine": machine(), "memory_max_mib": options.memory_max, "kinds": kinds}


def main() -> None:
    numbers = {"memory_max": (128, "what the node may use, in MiB")}
    options = add_numbers(parser(__doc__, "hoards"), numbers).parse_args()
    found = asyncio.run(measure_all(options))
    rows = [
        (name, f"{part['mib']} MiB at most, another client waits {part['waits_ms']} ms at most")
        for name, part in found["kinds"].items()
    ]
    tell(found, rows, options.json)


if __name__ == "__main__":
    main()
