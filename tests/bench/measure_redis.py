"""Measures GET, SET and PUBLISH with `redis-benchmark`, with and without pipelining, on four systems in interleaved
runs; run by `tests/bench/measure redis`.

One node has replication factor 1, like a single Redis. Two nodes have replication factor 2, like a Redis primary
with a replica and `WAIT 1` after each SET or pipeline of SETs. `redis-benchmark` can't alternate two commands, so a
client in this file sends those. Clients connect to the first server; the one subscriber connects to the last. CPU
is the total of all servers, including their idle usage. The clients share this machine's cores.
The p99 is that of a request or of a whole pipeline.
"""

import argparse
import asyncio
import contextlib
import csv
import pathlib
import random
import select
import socket
import statistics
import subprocess
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from harness import eventually
from harness.benchmark import add_int_options, machine, parser, print_results
from harness.node import BINARY
from harness.programs import program
from harness.redis import RedisClient, redis_cluster, redis_server, request

# Rounds per client in a calibration run, which shows how many requests fit into the time.
TRIAL_TURNS = 20
COMMANDS = ("GET", "SET", "PUBLISH")
# The key format of `redis-benchmark`.
KEY = "key:{:012}"


@dataclass
class Timing:
    seconds: float
    p99_ms: float


@dataclass
class RedisSystem:
    name: str
    ports: list[int]
    pids: list[int]
    # Whether a client must send `WAIT` for the replica.
    needs_wait: bool = False

    def cpu_seconds(self) -> float:
        threads = (thread for pid in self.pids for thread in pathlib.Path(f"/proc/{pid}/task").iterdir())
        return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads) / 1e9


def benchmark(port: int, command: str, requests: int, pipeline: int, options: argparse.Namespace) -> Timing:
    """The benchmark stops at the first error."""
    value = "v" * options.size
    arguments = {"GET": ["key:__rand_int__"], "SET": ["key:__rand_int__", value], "PUBLISH": ["news", value]}
    args = [program("redis-benchmark"), "-p", port, "-c", options.clients, "-P", pipeline, "-n", requests]
    args += ["-r", options.keys, "--csv", command, *arguments[command]]
    done = subprocess.run([str(arg) for arg in args], capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0 and "rror" not in done.stderr, done.stderr
    row = next(csv.DictReader(done.stdout.splitlines()[-2:]))
    # It counts whole milliseconds, so the rate of a shorter run is infinite.
    return Timing(max(requests / float(row["rps"]), 0.001), float(row["p99_latency_ms"]))


def set_and_wait(port: int, requests: int, pipeline: int, options: argparse.Namespace) -> Timing:
    """Like `benchmark`, for SETs with a WAIT after each pipeline. The requests are encoded in advance."""
    keys = [KEY.format(random.randrange(options.keys)) for _ in range(options.keys)]
    sets = [request("SET", key, "v" * options.size) for key in keys]
    batches = [b"".join(random.choices(sets, k=pipeline)) + request("WAIT", 1, 0) for _ in range(options.keys)]
    response, unsent, open_batches = b"+OK\r\n" * pipeline + b":1\r\n", requests // pipeline, 0
    with contextlib.ExitStack() as stack:
        poll, clients, received = stack.enter_context(select.epoll()), {}, {}
        for _ in range(options.clients):
            client = stack.enter_context(socket.create_connection(("127.0.0.1", port)))
            clients[client.fileno()] = client
            poll.register(client, select.EPOLLIN)
        started, free, sent_at, latencies = time.monotonic(), list(clients), {}, []
        while unsent or open_batches:
            for file in free[:unsent]:
                unsent, open_batches, received[file] = unsent - 1, open_batches + 1, b""
                sent_at[file] = time.monotonic()
                clients[file].sendall(batches[unsent % len(batches)])
            free, events = [], poll.poll(30)
            assert events, "no answer"
            for file, _ in events:
                received[file] += clients[file].recv(65536) or b"closed"
                assert response.startswith(received[file]), received[file]
                if received[file] == response:
                    free.append(file)
                    latencies.append(time.monotonic() - sent_at[file])
                    open_batches -= 1
        return Timing(time.monotonic() - started, statistics.quantiles(latencies, n=100)[-1] * 1000)


@contextlib.contextmanager
def subscribed(system: RedisSystem) -> Iterator[None]:
    """A subscriber in a separate process, which discards its messages."""
    with socket.create_connection(("127.0.0.1", system.ports[-1])) as subscriber:
        subscriber.sendall(request("SUBSCRIBE", "news"))
        assert subscriber.recv(100).endswith(b":1\r\n")
        with subprocess.Popen(["cat"], stdin=subscriber.fileno(), stdout=subprocess.DEVNULL) as reader:
            try:
                yield
                assert reader.poll() is None, f"{system.name}: the subscriber's connection was closed"
            finally:
                reader.kill()


def run(system: RedisSystem, command: str, pipeline: int, options: argparse.Namespace) -> dict[str, float]:
    def send(requests: int) -> Timing:
        if system.needs_wait and command == "SET":
            return set_and_wait(system.ports[0], requests, pipeline, options)
        return benchmark(system.ports[0], command, requests, pipeline, options)

    with subscribed(system) if command == "PUBLISH" else contextlib.nullcontext():
        trial = TRIAL_TURNS * options.clients
        requests = max(int(trial / send(trial * pipeline).seconds * options.seconds), trial) * pipeline
        before = system.cpu_seconds()
        timing = send(requests)
        cpu = system.cpu_seconds() - before
    return {"per_second": requests / timing.seconds, "cpu_us": cpu * 1e6 / requests, "p99_ms": timing.p99_ms}


async def start_systems(stack: contextlib.AsyncExitStack, baselines: Sequence[pathlib.Path] = ()) -> list[RedisSystem]:
    # With large messages, Redis accepts data faster than it writes to the subscriber, and would disconnect it at 32 MB.
    unlimited_buffer = ("--client-output-buffer-limit", "pubsub 0 0 0")
    one = await stack.enter_async_context(redis_server(*unlimited_buffer))
    primary = await stack.enter_async_context(redis_server("--repl-diskless-sync-delay", 0))
    replica = await stack.enter_async_context(redis_server("--replicaof", "127.0.0.1", primary.port, *unlimited_buffer))
    with contextlib.closing(await RedisClient.connect(primary.port)) as client:

        async def replicates() -> bool:
            return await client.pipeline([["SET", "first", 1], ["WAIT", 1, 100]]) == ["OK", 1]

        await eventually(replicates, 20)
    systems = [RedisSystem("one Redis", [one.port], [one.pid])]
    systems.append(RedisSystem("Redis and replica", [primary.port, replica.port], [primary.pid, replica.pid], True))
    others = [(2, f"two nodes of {binary}", binary.resolve()) for binary in baselines]
    for size, name, binary in [(1, "one node", BINARY), (2, "two nodes", BINARY), *others]:
        nodes = await stack.enter_async_context(redis_cluster(size, one_thread=False, binary=binary))
        systems.append(RedisSystem(name, [node.redis_port for node in nodes], [node.pid for node in nodes]))
    return systems


async def measure(options: argparse.Namespace) -> dict[str, Any]:
    found: dict[str, Any] = {"machine": machine(), "clients": options.clients, "bytes": options.size, "cases": {}}
    async with contextlib.AsyncExitStack() as stack:
        systems = await start_systems(stack, options.baseline)
        for system in systems:
            with contextlib.closing(await RedisClient.connect(system.ports[0])) as client:
                sets = [["SET", KEY.format(n), "v" * options.size] for n in range(options.keys)]
                assert set(await client.pipeline(sets)) == {"OK"}
        for command in options.commands:
            for pipeline in (1, options.pipeline):
                rounds = [[run(it, command, pipeline, options) for it in systems] for _ in range(options.rounds)]
                for system, runs in zip(systems, zip(*rounds, strict=True), strict=True):
                    medians = {figure: statistics.median(each[figure] for each in runs) for figure in runs[0]}
                    found["cases"][f"{command}, {pipeline} at once, {system.name}"] = {**medians, "runs": runs}
    return found


def main() -> None:
    numbers = {
        "seconds": (1, "about how long each run lasts"),
        "rounds": (3, "runs of each case at each system; the median counts"),
        "clients": (50, "connections"),
        "pipeline": (16, "requests that a connection sends at once, in the cases with pipelining"),
        "size": (100, "bytes of a value and of a message"),
        "keys": (10_000, "different keys"),
    }
    arguments = add_int_options(parser(__doc__, "redis"), numbers)
    arguments.add_argument("--commands", nargs="+", choices=COMMANDS, default=COMMANDS, help="the commands to measure")
    arguments.add_argument("--baseline", nargs="+", type=pathlib.Path, default=[], help="other binaries to compare with")
    options = arguments.parse_args()
    found = asyncio.run(measure(options))
    rows = [
        (case, f"{it['per_second']:>9,.0f} a second, {it['cpu_us']:6.2f} µs of CPU for each, p99 {it['p99_ms']:.2f} ms")
        for case, it in found["cases"].items()
    ]
    print_results(found, rows, options.json)


if __name__ == "__main__":
    main()
