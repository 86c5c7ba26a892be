"""Checks that nodes level off under ever new users and channels; run by `tests/bench/measure soak`.

Three nodes with disks get pairs of a user and a room, which are used once and then expire. The load pauses after each
period, for a sample of the idle nodes. The last third of the samples may exceed the middle one by a fifth.
"""

import argparse
import asyncio
import itertools
import pathlib
import statistics
import sys
import time
from collections.abc import Iterator

from harness import Cluster, token
from harness.advice import setting
from harness.benchmark import add_int_options, machine, parser, print_results
from harness.node import Node
from harness.raw import Raw
from harness.redis import redis_cluster
from measure_idle import cpu_ns

TTLS = setting("session.ttl=20s", "inbox.history_ttl=20s", "namespaces.chat.history_ttl=20s")
PERIODS = 12
IDLE_S = 10
GROWTH_MAX = 1.2
# The log grows by whole files before it is compacted.
SLACK = {"memory_mb": 0.0, "disk_mb": 17.0, "idle_cpu_percent": 0.2}


async def visit(node: Node, number: int) -> None:
    room = f"chat:{number}"
    async with await Raw.dial(node.ws) as page:
        await page.connect(token=token(f"user-{number}"))
        for command in ({"subscribe": {"channel": room}}, {"publish": {"channel": room, "data": "hello"}}):
            reply = await page.call(**command)
            assert "error" not in reply, reply


async def load(nodes: Cluster, numbers: Iterator[int], rate: int, seconds: float) -> None:
    until = time.monotonic() + seconds
    while time.monotonic() < until:
        visits = (visit(nodes[number % 3], number) for number in itertools.islice(numbers, rate))
        await asyncio.gather(asyncio.sleep(1), *visits)


async def sample(nodes: Cluster) -> dict[str, float]:
    """The mean of the nodes."""
    before = sum(cpu_ns(node.pid) for node in nodes)
    await asyncio.sleep(IDLE_S)
    totals = {
        "idle_cpu_percent": (sum(cpu_ns(node.pid) for node in nodes) - before) / IDLE_S / 1e7,
        "memory_mb": sum(node.anonymous_bytes() for node in nodes) / 1e6,
        "disk_mb": sum(file.stat().st_size for file in pathlib.Path(nodes.directory).glob("*/*")) / 1e6,
    }
    return {name: round(total / 3, 2) for name, total in totals.items()}


async def measure(options: argparse.Namespace) -> list[dict[str, float]]:
    numbers = itertools.count()
    async with redis_cluster(3, on_disk=True, one_thread=False, args=TTLS) as nodes:
        samples = [await sample(nodes)]
        for _ in range(PERIODS):
            await load(nodes, numbers, options.rate, 60 * options.minutes / PERIODS - IDLE_S)
            samples.append(await sample(nodes))
            print(samples[-1], file=sys.stderr)
        return samples


def still_grows(values: list[float], slack: float) -> bool:
    third = PERIODS // 3
    return statistics.mean(values[-third:]) > GROWTH_MAX * statistics.mean(values[-2 * third : -third]) + slack


def main() -> None:
    numbers = {"minutes": (60, "duration"), "rate": (20, "new users and rooms per second")}
    options = add_int_options(parser(__doc__, "soak"), numbers).parse_args()
    samples = asyncio.run(measure(options))

    series = {name: [sample[name] for sample in samples] for name in SLACK}
    print_results({"machine": machine(), **series}, [(name, str(series[name])) for name in series], options.json)
    if growing := [name for name, slack in SLACK.items() if still_grows(series[name], slack)]:
        sys.exit(f"still growing: {', '.join(growing)}")


if __name__ == "__main__":
    main()
