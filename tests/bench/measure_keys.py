"""Measures a four-node cluster with many keys; run by `tests/bench/measure keys`.

All keys are in one database, and so in one slot unless it is sharded. The nodes have a `data_dir`.

Bytes for a key: the growth of the nodes' anonymous resident memory, divided by the number of replicas, beside that of
one Redis with the same keys. Longest write: clients of three nodes keep writing pipelines of random keys, and retry
failed requests. Meanwhile the cluster is backed up; then the fourth node, which owns the database, drains, joins again
without its data, is killed, returns with its data, and fails silently. Start: the time from starting four killed nodes
until all are ready and a sample of the keys has been read.
"""

import argparse
import asyncio
import contextlib
import random
import shutil
import sys
import time
from collections.abc import Awaitable, Callable
from typing import Any

from harness import Cluster, backup, eventually
from harness.advice import setting
from harness.benchmark import add_int_options, machine, parser, print_results
from harness.redis import RedisClient, owner_first, redis_cluster, redis_server, request
from measure_redis import KEY

COPIES = 2
# Seconds that a step may take.
STEP_TIMEOUT_S = 300
FILL_CONNECTIONS = 6
FILL_KEYS = 500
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
    starts = iter(range(0, len(keys), FILL_KEYS))

    async def fill_through(port: int) -> None:
        with contextlib.closing(await RedisClient.connect(port)) as client:
            for start in starts:
                pairs = [part for key in keys[start : start + FILL_KEYS] for part in (KEY.format(key), value)]
                while (reply := await client("MSET", *pairs)) != "OK":
                    assert "OOM" not in str(reply), "the nodes are full"
                    await asyncio.sleep(PROBE_PAUSE_S)

    await asyncio.gather(*(fill_through(ports[n % len(ports)]) for n in range(FILL_CONNECTIONS)))


async def longest_write_ms(ports: list[int], keys: int, value: bytes, event: Callable[[], Awaitable[object]]) -> int:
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
            probes.create_task(probe(ports[number % len(ports)]))
        await eventually(lambda: bool(waits), STEP_TIMEOUT_S, "the first write")
        await event()
        is_over = True
    return round(max(waits) * 1000)


async def longest_writes_ms(nodes: Cluster, keys: int, value: bytes, idle: int) -> dict[str, int]:
    """Each change of the members lasts until all slots have all their replicas again."""
    owner, *others = await owner_first(nodes)

    async def drain() -> None:
        nodes.nodes.remove(owner)
        owner.terminate()
        assert await owner.exit_code(STEP_TIMEOUT_S) == 0
        await nodes.wait_healthy(STEP_TIMEOUT_S)

    async def join() -> None:
        nodes.nodes.append(await owner.start(STEP_TIMEOUT_S))
        await nodes.wait_healthy(STEP_TIMEOUT_S)

    async def kill() -> None:
        # The kernel takes a while to free the memory of a large process, and the clients must write meanwhile.
        await asyncio.to_thread(nodes.nodes.pop().kill)
        await nodes.wait_healthy(STEP_TIMEOUT_S)

    async def fail() -> None:
        """As when its machine loses power, nothing closes the node's connections."""
        nodes.nodes.pop().pause()
        await nodes.wait_healthy(STEP_TIMEOUT_S)

    events: dict[str, Callable[[], Awaitable[object]]] = {
        "at rest": lambda: asyncio.sleep(idle),
        "in a backup": lambda: backup.run("backup", nodes.directory / "backup", others[0]),
        "in a drain": drain,
        "in a join": join,
        "in a kill": kill,
        "in a return": join,
        "in a failure": fail,
    }
    found = {}
    for name, event in events.items():
        found[name] = await longest_write_ms([node.redis_port for node in others], keys, value, event)
        print(f"{keys:,} keys, {name}: {found[name]} ms", file=sys.stderr)
        if event is drain:
            shutil.rmtree(nodes.directory / owner.name)
        await asyncio.sleep(idle)
    owner.kill()
    await expect_keys(nodes, keys, value)
    await join()
    return found


async def expect_keys(nodes: Cluster, keys: int, value: bytes) -> None:
    sample = [KEY.format(key) for key in random.sample(range(keys), min(keys, SAMPLE_KEYS))]

    async def has_sample() -> bool:
        with contextlib.closing(await RedisClient.connect(nodes[0].redis_port)) as client:
            return await client("MGET", *sample) == [value] * len(sample)

    await eventually(has_sample, STEP_TIMEOUT_S, "a sample of the keys")


async def start_seconds(nodes: Cluster, keys: int, value: bytes) -> float:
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


async def measure(keys: int, options: argparse.Namespace) -> dict[str, Any]:
    value, settings = b"v" * options.size, setting('values.sharded=["*"]') if options.sharded else []
    # A large slot has a spare replica.
    replicas = COPIES + (not options.sharded)
    async with redis_cluster(4, on_disk=True, one_thread=False, peers=True, args=settings) as nodes:

        async def bytes_for_a_key(pids: list[int], ports: list[int]) -> float:
            before = sum(map(anonymous_bytes, pids))
            await fill(ports, range(keys), value)
            # Nodes acknowledge a write before they have flushed it.
            await asyncio.sleep(max(options.idle, 2))
            return (sum(map(anonymous_bytes, pids)) - before) / keys

        async with redis_server() as redis:
            in_redis = await bytes_for_a_key([redis.pid], [redis.port])
        in_nodes = await bytes_for_a_key([node.pid for node in nodes], [node.redis_port for node in nodes])
        await nodes.wait_healthy(STEP_TIMEOUT_S)
        return {
            "bytes_for_a_key": {"orbweb": round(in_nodes / replicas), "redis": round(in_redis)},
            "longest_write_ms": await longest_writes_ms(nodes, keys, value, options.idle),
            "start_seconds": await start_seconds(nodes, keys, value),
        }


def main() -> None:
    numbers = {"size": (200, "bytes of a value"), "idle": (5, "seconds of rest before each measurement")}
    arguments = add_int_options(parser(__doc__, "keys"), numbers)
    arguments.add_argument(
        "--sizes",
        type=lambda text: [int(size) for size in text.split(",")],
        default=[500_000, 5_000_000],
        help="numbers of keys, each in a new cluster [500000,5000000]",
    )
    arguments.add_argument("--sharded", action="store_true", help="spread the keys over all slots")
    options = arguments.parse_args()
    found, rows = {"machine": machine(), "value_bytes": options.size}, []
    for keys in options.sizes:
        found[keys] = it = asyncio.run(measure(keys, options))
        memory = "{orbweb} for each replica, Redis {redis}".format(**it["bytes_for_a_key"])
        rows.append((f"{keys:,} keys: bytes for a key", memory))
        rows += [(f"{keys:,} keys: longest write {when}", f"{ms} ms") for when, ms in it["longest_write_ms"].items()]
        rows.append((f"{keys:,} keys: start from data_dir", f"{it['start_seconds']} s"))
    print_results(found, rows, options.json)


if __name__ == "__main__":
    main()
