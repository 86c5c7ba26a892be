"""Measures a three-node cluster with many keys; run by `tests/bench/measure keys`.

Bytes for a key: the growth of the nodes' anonymous resident memory, divided by the number of replicas, beside that of
one Redis with the same keys. Longest write: clients of two nodes keep writing pipelines of random keys, and retry
failed requests, while a fourth node joins, while it drains, and while the third one is killed. Start: the time from
starting three killed nodes until all are ready and a sample of the keys has been read.
"""

import argparse
import asyncio
import contextlib
import random
import time
from collections.abc import Awaitable, Callable
from typing import Any

from harness import Cluster, eventually
from harness.benchmark import add_int_options, machine, parser, print_results
from harness.redis import RedisClient, open_redis, redis_cluster, redis_server, request
from measure_redis import KEY

COPIES = 2
# Seconds that a step may take.
STEP_TIMEOUT_S = 300
FILL_CONNECTIONS = 6
FILL_PIPELINE = 500
PROBE_CONNECTIONS = 4
PROBE_PIPELINE = 16
PROBE_PAUSE_S = 0.005
SAMPLE_KEYS = 2000


async def write(client: RedisClient, keys: list[int], value: bytes) -> None:
    """Sets keys, and retries those that fail. Each reply is one line, so it needs no parser."""
    async with asyncio.timeout(STEP_TIMEOUT_S):
        while True:
            client.writer.write(b"".join(request("SET", KEY.format(key), value) for key in keys))
            replies = [await client.reader.readuntil(b"\r\n") for _ in keys]
            assert not any(reply.startswith(b"-OOM") for reply in replies), "the nodes are full"
            keys = [key for key, reply in zip(keys, replies, strict=True) if reply != b"+OK\r\n"]
            if not keys:
                return
            await asyncio.sleep(PROBE_PAUSE_S)


async def fill(ports: list[int], keys: range, value: bytes) -> None:
    starts = iter(range(0, len(keys), FILL_PIPELINE))

    async def fill_through(port: int) -> None:
        with contextlib.closing(await RedisClient.connect(port)) as client:
            for start in starts:
                await write(client, list(keys[start : start + FILL_PIPELINE]), value)

    await asyncio.gather(*(fill_through(ports[n % len(ports)]) for n in range(FILL_CONNECTIONS)))


async def longest_write_ms(nodes: Cluster, keys: int, value: bytes, event: Callable[[], Awaitable[object]]) -> int:
    waits: list[float] = []
    is_over = False

    async def probe(port: int) -> None:
        with contextlib.closing(await RedisClient.connect(port)) as client:
            while not (is_over and waits):
                started = time.monotonic()
                await write(client, [random.randrange(keys) for _ in range(PROBE_PIPELINE)], value)
                waits.append(time.monotonic() - started)
                await asyncio.sleep(PROBE_PAUSE_S)

    async with asyncio.TaskGroup() as probes:
        for number in range(PROBE_CONNECTIONS):
            probes.create_task(probe(nodes[number % 2].redis_port))
        await eventually(lambda: bool(waits), STEP_TIMEOUT_S, "the first write")
        await event()
        is_over = True
    return round(max(waits) * 1000)


async def membership_changes(nodes: Cluster, keys: int, value: bytes, idle: int) -> dict[str, int]:
    """Each change lasts until all slots have all their replicas again."""

    async def join() -> None:
        await open_redis(nodes.node()).start(STEP_TIMEOUT_S)
        await nodes.wait_healthy(STEP_TIMEOUT_S)

    async def drain() -> None:
        nodes[-1].terminate()
        await nodes.nodes.pop().exit_code(STEP_TIMEOUT_S)
        await nodes.wait_healthy(STEP_TIMEOUT_S)

    async def kill() -> None:
        nodes.nodes.pop().kill()
        await nodes.wait_healthy(STEP_TIMEOUT_S)

    events = {"at rest": lambda: asyncio.sleep(idle), "in a join": join, "in a drain": drain, "in a kill": kill}
    found = {}
    for name, event in events.items():
        found[name] = await longest_write_ms(nodes, keys, value, event)
        await asyncio.sleep(idle)
    await expect_keys(nodes, keys, value)
    return found


async def expect_keys(nodes: Cluster, keys: int, value: bytes) -> None:
    sample = [KEY.format(key) for key in random.sample(range(keys), min(keys, SAMPLE_KEYS))]

    async def has_sample() -> bool:
        with contextlib.closing(await RedisClient.connect(nodes[0].redis_port)) as client:
            return await client("MGET", *sample) == [value] * len(sample)

    await eventually(has_sample, STEP_TIMEOUT_S, "a sample of the keys")


async def start_seconds(keys: int, value: bytes, idle: int) -> float:
    async with redis_cluster(3, on_disk=True, one_thread=False, peers=True) as nodes:
        await fill([node.redis_port for node in nodes], range(keys), value)
        # Nodes acknowledge a write before they have flushed it.
        await asyncio.sleep(max(idle, 2))
        for node in nodes:
            node.pause()
        for node in nodes:
            node.kill()
        started = time.monotonic()
        await asyncio.gather(*(node.start(STEP_TIMEOUT_S) for node in nodes))
        await expect_keys(nodes, keys, value)
        return round(time.monotonic() - started, 1)


def anonymous_bytes(pid: int) -> int:
    with open(f"/proc/{pid}/status") as status:
        return next(int(line.split()[1]) for line in status if line.startswith("RssAnon:")) * 1024


async def measure(options: argparse.Namespace) -> dict[str, Any]:
    found: dict[str, Any] = {"machine": machine(), "value_bytes": options.size, "bytes_for_a_key": {}}
    value, filled = b"v" * options.size, 0
    settings = ("--set", f"copies={COPIES}")
    async with redis_cluster(3, one_thread=False, peers=True, args=settings) as nodes, redis_server() as redis:

        async def memory() -> tuple[int, int]:
            await asyncio.sleep(options.idle)
            return sum(anonymous_bytes(node.pid) for node in nodes), anonymous_bytes(redis.pid)

        nodes_before, redis_before = await memory()
        for keys in options.sizes:
            await fill([node.redis_port for node in nodes], range(filled, keys), value)
            await fill([redis.port], range(filled, keys), value)
            filled, (nodes_after, redis_after) = keys, await memory()
            found["bytes_for_a_key"][keys] = {
                "orbweb": round((nodes_after - nodes_before) / keys / COPIES),
                "redis": round((redis_after - redis_before) / keys),
            }
        found["longest_write_ms"] = await membership_changes(nodes, filled, value, options.idle)
    found["start_seconds"] = await start_seconds(filled, value, options.idle)
    return found


def main() -> None:
    numbers = {"size": (100, "bytes of a value"), "idle": (5, "seconds of rest before each measurement")}
    arguments = add_int_options(parser(__doc__, "keys"), numbers)
    arguments.add_argument(
        "--sizes",
        type=lambda text: sorted(int(size) for size in text.split(",")),
        default=[100_000, 1_000_000],
        help="numbers of keys; the times are measured with the largest [100000,1000000]",
    )
    options = arguments.parse_args()
    found, most = asyncio.run(measure(options)), f"{options.sizes[-1]:,} keys"
    rows = [
        (f"{keys:,} keys: bytes for a key", f"{it['orbweb']} for each replica, Redis {it['redis']}")
        for keys, it in found["bytes_for_a_key"].items()
    ]
    rows += [(f"{most}: longest write {when}", f"{ms} ms") for when, ms in found["longest_write_ms"].items()]
    rows.append((f"{most}: start from data_dir", f"{found['start_seconds']} s"))
    print_results(found, rows, options.json)


if __name__ == "__main__":
    main()
