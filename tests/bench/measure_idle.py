"""Measures what an idle node costs; run by `tests/bench/measure idle`.

Two nodes store keys of a sharded database, or users with an attribute and streams with a publication. Each node has a
replica of everything. The longest pause is the most CPU time that a node's main thread has used between two samples,
which are about a millisecond apart.
"""

import argparse
import asyncio
import pathlib
import time
from typing import Any

from harness import Cluster
from harness.advice import setting
from harness.benchmark import add_int_options, machine, parser, print_results
from harness.bulk import Bulk
from harness.redis import redis_cluster
from measure_keys import fill
from measure_memory import LONG, TEXT

SAMPLE_INTERVAL_S = 0.001


def cpu_ns(pid: int, thread: str = "*") -> int:
    return sum(int(it.read_text().split()[0]) for it in pathlib.Path(f"/proc/{pid}/task").glob(f"{thread}/schedstat"))


def idle_cost(pids: list[int], seconds: int) -> dict[str, float]:
    before, started = sum(map(cpu_ns, pids)), time.monotonic()
    last, longest = [cpu_ns(pid, str(pid)) for pid in pids], 0
    while time.monotonic() - started < seconds:
        time.sleep(SAMPLE_INTERVAL_S)
        previous, last = last, [cpu_ns(pid, str(pid)) for pid in pids]
        longest = max(longest, *(new - old for new, old in zip(last, previous, strict=True)))
    node_seconds = len(pids) * (time.monotonic() - started)
    return {
        "cpu_ms_per_second": round((sum(map(cpu_ns, pids)) - before) / node_seconds / 1e6, 1),
        "longest_pause_ms": round(longest / 1e6, 2),
    }


async def add_users_and_streams(nodes: Cluster, number: int) -> None:
    async with Bulk(nodes) as bulk:
        await bulk.commands({"session_set": {"user": f"user-{n}", "key": "a", "value": "b"}} for n in range(number))
        await bulk.broadcast([f"long:{n}" for n in range(number)], data=TEXT)


async def measure(keys: int, users: int, options: argparse.Namespace) -> dict[str, float]:
    async with redis_cluster(2, one_thread=False, args=[*LONG, *setting('values.sharded=["*"]')]) as nodes:
        await fill([node.redis_port for node in nodes], range(keys), TEXT.encode())
        await add_users_and_streams(nodes, users)
        await nodes.wait_healthy()
        await asyncio.sleep(options.rest)
        return await asyncio.to_thread(idle_cost, [node.pid for node in nodes], options.seconds)


def main() -> None:
    numbers = {
        "keys": (35_000, "keys; another run has ten times as many"),
        "users": (100_000, "users, and as many streams"),
        "rest": (20, "seconds between the last write and the measurement"),
        "seconds": (10, "duration of each measurement"),
    }
    options = add_int_options(parser(__doc__, "idle"), numbers).parse_args()
    cases = {
        "empty": (0, 0),
        f"{options.keys:,} keys": (options.keys, 0),
        f"{10 * options.keys:,} keys": (10 * options.keys, 0),
        f"{options.users:,} users and streams": (0, options.users),
    }
    found: dict[str, Any] = {"machine": machine()}
    found |= {name: asyncio.run(measure(keys, users, options)) for name, (keys, users) in cases.items()}
    text = "{cpu_ms_per_second} ms of CPU a second, longest pause {longest_pause_ms} ms"
    print_results(found, [(name, text.format(**found[name])) for name in cases], options.json)


if __name__ == "__main__":
    main()
