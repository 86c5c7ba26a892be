"""Measures commands of the Redis port beside Redis, in interleaved runs; run by `tests/bench/measure redis`.

GET, SET, PUBLISH and SCRIPT run on many connections, with and without pipelining. SCRIPT is a rate limiter that
increments a key and sets its TTL. INCR runs on one connection. JOB pushes one job at a time, and ends when
one of the blocked workers has it.

One node has replication factor 1, like a single Redis. Two nodes have replication factor 2, like a Redis primary
with a replica and `WAIT 1` after each write or pipeline of writes. `redis-benchmark` can't alternate two commands, so
a client in this file sends those. Clients connect to the primary or the database's owner, and in another run to the
other node. The one subscriber connects to the server that they don't use. CPU is the total of all servers, including
their idle usage. The clients share this machine's cores. The p99 is that of a request or of a whole pipeline.

DISTANCE sends pipelines on one connection, with a round trip of about 2 ms to a single Redis, or between three nodes.
Its client is beside a node that doesn't own the database. This process delays the packets.
"""

import argparse
import asyncio
import contextlib
import csv
import hashlib
import itertools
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
from harness.redis import RedisClient, owner_first, redis_cluster, redis_server, request
from harness.redis_distance import DelayRelay, distant_nodes

# Rounds per client in a calibration run, which shows how many requests fit into the time.
TRIAL_TURNS = 20
COMMANDS = ("GET", "SET", "PUBLISH", "INCR", "SCRIPT", "JOB", "DISTANCE")
WRITES = ("SET", "INCR", "SCRIPT")
SCRIPT = "local n = redis.call('INCR', KEYS[1]) redis.call('EXPIRE', KEYS[1], 3600) return n"
# With several workers, one is always blocked when a job is pushed.
WORKERS = 4
# The key format of `redis-benchmark`.
KEY = "key:{:012}"
ONE_WAY_DELAY_S = 0.001
READ_AND_WRITE = request("GET", "session") + request("EXPIRE", "session", 3600)
# What a pipeline repeats, and the replies.
DISTANT_UNITS = {
    "GET and EXPIRE": (READ_AND_WRITE, b"$1\r\nv\r\n:1\r\n"),
    "MULTI": (
        request("MULTI") + READ_AND_WRITE + request("EXEC"),
        b"+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n$1\r\nv\r\n:1\r\n",
    ),
    "MGET": (request("MGET", "session", "session"), request("v", "v")),
}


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


def arguments_of(command: str, key: str, options: argparse.Namespace) -> list[str]:
    value = "v" * options.size
    return {
        "GET": ["GET", key],
        "SET": ["SET", key, value],
        "PUBLISH": ["PUBLISH", "news", value],
        "INCR": ["INCR", f"count:{key}"],
        "SCRIPT": ["EVALSHA", hashlib.sha1(SCRIPT.encode()).hexdigest(), "1", f"rate:{key}"],
    }[command]


def connections_of(command: str, options: argparse.Namespace) -> int:
    return 1 if command in ("INCR", "JOB") else options.clients


def pipelines_of(command: str, options: argparse.Namespace) -> list[int]:
    return {"INCR": [1, options.incr_pipeline], "JOB": [1], "DISTANCE": []}.get(command, [1, options.pipeline])


def p99_ms(latencies: list[float]) -> float:
    return statistics.quantiles(latencies, n=100, method="inclusive")[-1] * 1000


def benchmark(port: int, command: str, requests: int, pipeline: int, options: argparse.Namespace) -> Timing:
    """The benchmark stops at the first error."""
    args = [program("redis-benchmark"), "-p", port, "-c", connections_of(command, options), "-P", pipeline]
    args += ["-n", requests, "-r", options.keys, "--csv", *arguments_of(command, "key:__rand_int__", options)]
    done = subprocess.run([str(arg) for arg in args], capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0 and "rror" not in done.stderr, done.stderr
    row = next(csv.DictReader(done.stdout.splitlines()[-2:]))
    # It counts whole milliseconds, so the rate of a shorter run is infinite.
    return Timing(max(requests / float(row["rps"]), 0.001), float(row["p99_latency_ms"]))


def connect(port: int) -> socket.socket:
    client = socket.create_connection(("127.0.0.1", port))
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return client


def write_and_wait(port: int, command: str, requests: int, pipeline: int, options: argparse.Namespace) -> Timing:
    """Like `benchmark`, for writes with a WAIT after each pipeline. The requests are encoded in advance."""
    writes = [request(*arguments_of(command, KEY.format(n), options)) for n in range(options.keys)]
    batches = [b"".join(random.choices(writes, k=pipeline)) + request("WAIT", 1, 0) for _ in range(options.keys)]
    unsent, open_batches = requests // pipeline, 0
    with contextlib.ExitStack() as stack:
        poll, clients, received = stack.enter_context(select.epoll()), {}, {}
        for _ in range(connections_of(command, options)):
            client = stack.enter_context(connect(port))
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
                received[file] += clients[file].recv(65536) or b"-closed"
                assert b"-" not in received[file], received[file]
                # Each reply is one line.
                if received[file].count(b"\n") > pipeline:
                    free.append(file)
                    latencies.append(time.monotonic() - sent_at[file])
                    open_batches -= 1
        return Timing(time.monotonic() - started, p99_ms(latencies))


def receive(client: socket.socket, expected: bytes) -> None:
    received = client.recv(len(expected), socket.MSG_WAITALL)
    assert received == expected, received


def pass_jobs(system: RedisSystem, jobs: int, options: argparse.Namespace) -> Timing:
    """A job is done when its push and its pop are both acknowledged."""
    wait, replicated = (request("WAIT", 1, 0), b":1\r\n") if system.needs_wait else (b"", b"")
    name, job = f"jobs:{random.random()}", "v" * options.size
    push, pop, popped = request("LPUSH", name, job) + wait, request("BRPOP", name, 0) + wait, request(name, job)
    with contextlib.ExitStack() as stack:
        producer, *workers = (stack.enter_context(connect(system.ports[0])) for _ in range(1 + WORKERS))
        for worker in workers:
            worker.sendall(pop)
        started, latencies = time.monotonic(), []
        for _ in range(jobs):
            sent_at = time.monotonic()
            producer.sendall(push)
            served = select.select(workers, [], [], 30)[0]
            assert served, "no worker got the job"
            receive(served[0], popped + replicated)
            receive(producer, b":1\r\n" + replicated)
            latencies.append(time.monotonic() - sent_at)
            served[0].sendall(pop)
        return Timing(time.monotonic() - started, p99_ms(latencies))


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
        if command == "JOB":
            return pass_jobs(system, requests, options)
        if system.needs_wait and command in WRITES:
            return write_and_wait(system.ports[0], command, requests, pipeline, options)
        return benchmark(system.ports[0], command, requests, pipeline, options)

    with subscribed(system) if command == "PUBLISH" else contextlib.nullcontext():
        trial = TRIAL_TURNS * options.clients
        requests = max(int(trial / send(trial * pipeline).seconds * options.seconds), trial) * pipeline
        before = system.cpu_seconds()
        timing = send(requests)
        cpu = system.cpu_seconds() - before
    return {"per_second": requests / timing.seconds, "cpu_us": cpu * 1e6 / requests, "p99_ms": timing.p99_ms}


async def start_systems(
    stack: contextlib.AsyncExitStack, baselines: Sequence[pathlib.Path] = (), both_nodes: bool = False
) -> list[RedisSystem]:
    """With `both_nodes`, a cluster of two is listed again for clients of the node that isn't the owner."""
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
        ports, pids = [vars(node)["redis_port"] for node in await owner_first(nodes)], [node.pid for node in nodes]
        systems.append(RedisSystem(name, ports, pids))
        if size > 1 and both_nodes:
            systems.append(RedisSystem(f"{name}, not at the owner", ports[::-1], pids))
    return systems


async def measure_distance(options: argparse.Namespace) -> dict[str, float]:
    """The median time of each pipeline at each system, in milliseconds."""
    times: dict[str, list[float]] = {}
    async with contextlib.AsyncExitStack() as stack:
        relay = DelayRelay((await stack.enter_async_context(redis_server())).port, ONE_WAY_DELAY_S)
        await relay.start(stack)
        ports = {"one Redis": relay.port}
        others = [(f"three nodes of {binary}", binary.resolve()) for binary in options.baseline]
        for name, binary in [("three nodes", BINARY), *others]:
            nodes, _ = await stack.enter_async_context(distant_nodes(3, ONE_WAY_DELAY_S, binary=binary))
            ports[name] = nodes[-1].redis_port

        count = options.distant_pipeline
        for _, unit, system in itertools.product(range(options.rounds), DISTANT_UNITS, ports):
            requests, replies = (part * count for part in DISTANT_UNITS[unit])
            with contextlib.closing(await RedisClient.connect(ports[system])) as client:
                assert await client("SET", "session", "v") == "OK"
                started = time.monotonic()
                client.writer.write(requests)
                assert await asyncio.wait_for(client.reader.readexactly(len(replies)), 120) == replies
                times.setdefault(f"{count} {unit} at a distance, {system}", []).append(time.monotonic() - started)
    return {case: statistics.median(seconds) * 1000 for case, seconds in times.items()}


async def measure(options: argparse.Namespace) -> dict[str, Any]:
    found: dict[str, Any] = {"machine": machine(), "clients": options.clients, "bytes": options.size, "cases": {}}
    found["distance_ms"] = await measure_distance(options) if "DISTANCE" in options.commands else {}
    async with contextlib.AsyncExitStack() as stack:
        systems = await start_systems(stack, options.baseline, both_nodes=True)
        for system in systems:
            with contextlib.closing(await RedisClient.connect(system.ports[0])) as client:
                sets = [["SET", KEY.format(n), "v" * options.size] for n in range(options.keys)]
                assert set(await client.pipeline(sets)) == {"OK"}
                assert isinstance(await client("SCRIPT", "LOAD", SCRIPT), bytes)
        for command in options.commands:
            for pipeline in pipelines_of(command, options):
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
        "incr_pipeline": (100, "the same for INCR"),
        "distant_pipeline": (500, "the same for DISTANCE"),
        "size": (100, "bytes of a value, a message and a job"),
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
    rows += [(case, f"{ms:.1f} ms") for case, ms in found["distance_ms"].items()]
    print_results(found, rows, options.json)


if __name__ == "__main__":
    main()
