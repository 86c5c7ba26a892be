"""Measures the CPU per SET and the failover time of values in a three-node cluster, compared with another binary;
run by `tests/bench/measure values`.

The clusters' runs are interleaved. Failover is the time from killing a node until a client of another node has
written 300 keys, of which the dead node owned a third. The client retries failed requests.
"""

import argparse
import asyncio
import contextlib
import pathlib
import statistics
import time
from typing import Any

from harness import Cluster
from harness.benchmark import add_int_options, machine, parser, print_results
from harness.node import BINARY
from harness.redis import RedisClient, redis_cluster
from measure_redis import KEY, RedisSystem, run

WRITTEN = 300


async def write(port: int, keys: range, size: int) -> None:
    with contextlib.closing(await RedisClient.connect(port)) as client:
        left = list(keys)
        while left:
            responses = await client.pipeline([["SET", KEY.format(n), "v" * size] for n in left])
            left = [n for n, response in zip(left, responses, strict=True) if response != "OK"]


async def failover_ms(nodes: Cluster, options: argparse.Namespace) -> float:
    started = time.monotonic()
    nodes[2].kill()
    await write(nodes[0].redis_port, range(WRITTEN), options.size)
    took = (time.monotonic() - started) * 1000
    await nodes[2].start()
    await nodes.wait_healthy()
    await asyncio.sleep(options.idle)
    return took


async def measure(options: argparse.Namespace) -> dict[str, Any]:
    binaries = {"this": BINARY} | ({"other": options.baseline} if options.baseline else {})
    found: dict[str, Any] = {"machine": machine(), "cases": {}}
    async with contextlib.AsyncExitStack() as stack:
        clusters = {}
        for name, binary in binaries.items():
            settings = ("--set", f"partition={options.partition}")
            nodes = await stack.enter_async_context(
                redis_cluster(3, one_thread=False, peers=True, binary=binary, args=settings)
            )
            await write(nodes[0].redis_port, range(options.keys), options.size)
            clusters[name] = nodes

        def note(case: str, name: str, figure: float) -> None:
            found["cases"].setdefault(case, {}).setdefault(name, []).append(figure)

        for _ in range(options.rounds):
            for name, nodes in clusters.items():
                system = RedisSystem(name, [nodes[0].redis_port], [node.pid for node in nodes])
                for pipeline in (1, options.pipeline):
                    note(
                        f"µs of CPU for a SET, {pipeline} at once",
                        name,
                        run(system, "SET", pipeline, options)["cpu_us"],
                    )
        for _ in range(options.rounds):
            for name, nodes in clusters.items():
                note("ms of failover", name, await failover_ms(nodes, options))
    return found


def compared(runs: dict[str, list[float]]) -> str:
    this, *other = (statistics.median(figures) for figures in runs.values())
    return f"{this:.1f}" + "".join(f" beside {it:.1f}: {this / it:.2f} times" for it in other)


def main() -> None:
    numbers = {
        "seconds": (1, "about how long each run of SETs lasts"),
        "rounds": (7, "runs of each case; the median counts"),
        "idle": (6, "seconds of rest after a node is back"),
        "clients": (50, "connections"),
        "pipeline": (16, "requests that a connection sends at once, in the case with pipelining"),
        "size": (100, "bytes of a value"),
        "keys": (10_000, "different keys"),
    }
    arguments = add_int_options(parser(__doc__, "values"), numbers)
    arguments.add_argument("--baseline", type=pathlib.Path, help="another binary, such as that of the last release")
    arguments.add_argument(
        "--partition", choices=("serve", "majority"), default="serve", help="the setting of all nodes"
    )
    options = arguments.parse_args()
    found = asyncio.run(measure(options))
    print_results(found, [(case, compared(runs)) for case, runs in found["cases"].items()], options.json)


if __name__ == "__main__":
    main()
