"""Measures what an idle node costs; run by `tests/bench/measure idle`.

Two nodes store keys of a sharded database, or users with an attribute and streams with a publication, or have idle
clients. Each node has a replica of everything. The longest pause is the most CPU time that a node's main thread has
used between two samples, which are about a millisecond apart.
"""

import argparse
import asyncio
import pathlib
import resource
import time
from typing import Any

from harness import Cluster
from harness.advice import setting
from harness.benchmark import add_int_options, machine, parser, print_results
from harness.bulk import Bulk
from harness.light_clients import LightClients
from harness.redis import redis_cluster
from harness.settings import RARE_PINGS, token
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


async def connect(clients: LightClients, nodes: Cluster, number: int) -> None:
    for index, node in enumerate(nodes):
        await clients.connect_many(node, [token(f"client-{n}") for n in range(index, number, len(nodes))])
    assert len(clients.connected) == number, f"only {len(clients.connected)} clients have connected: see `ulimit -Hn`"


async def measure(options: argparse.Namespace, keys: int = 0, users: int = 0, connections: int = 0) -> dict[str, float]:
    args = [*LONG, *RARE_PINGS, *setting('values.sharded=["*"]')]
    async with redis_cluster(2, one_thread=False, args=args) as nodes, LightClients() as clients:
        await fill([node.redis_port for node in nodes], range(keys), TEXT.encode())
        await add_users_and_streams(nodes, users)
        await connect(clients, nodes, connections)
        await nodes.wait_healthy()
        await asyncio.sleep(options.rest)
        return await asyncio.to_thread(idle_cost, [node.pid for node in nodes], options.seconds)


def main() -> None:
    numbers = {
        "keys": (35_000, "keys; another run has ten times as many"),
        "users": (100_000, "users, and as many streams"),
        "connections": (200, "connections; another run has a hundred times as many"),
        "rest": (20, "seconds between the last write and the measurement"),
        "seconds": (10, "duration of each measurement"),
    }
    options = add_int_options(parser(__doc__, "idle"), numbers).parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    cases: dict[str, dict[str, int]] = {
        "empty": {},
        f"{options.keys:,} keys": {"keys": options.keys},
        f"{10 * options.keys:,} keys": {"keys": 10 * options.keys},
        f"{options.users:,} users and streams": {"users": options.users},
        f"{options.connections:,} connections": {"connections": options.connections},
        f"{100 * options.connections:,} connections": {"connections": 100 * options.connections},
    }
    found: dict[str, Any] = {"machine": machine()}
    found |= {name: asyncio.run(measure(options, **sizes)) for name, sizes in cases.items()}
    text = "{cpu_ms_per_second} ms of CPU a second, longest pause {longest_pause_ms} ms"
    print_results(found, [(name, text.format(**found[name])) for name in cases], options.json)


if __name__ == "__main__":
    main()
