"""Measures small keys in one node and in one Redis; run by `tests/bench/measure small_keys`.

Bytes for a key: the growth of the anonymous resident memory. Start: the CPU time until a new process serves the keys
from `data_dir`, or from Redis' append-only file.
"""

import asyncio
import contextlib
import tempfile
from collections.abc import Callable

from harness import eventually
from harness.benchmark import add_int_options, machine, parser, print_results
from harness.redis import RedisClient, redis_cluster, redis_server
from measure_idle import cpu_ns
from measure_keys import STEP_TIMEOUT_S, anonymous_bytes

Command = Callable[[int], list[object]]

FIELDS = ["name", "alice", "age", 30, "city", "Berlin", "plan", "free", "seen", 1_700_000_000]
COMMANDS: dict[str, Command] = {
    "a counter with a TTL": lambda number: ["SET", f"rate:{number}", 1, "EX", 3600],
    "a hash of five fields": lambda number: ["HSET", f"user:{number}", *FIELDS],
}
PIPELINE = 500


async def bytes_for_a_key(pid: int, port: int, command: Command, keys: int) -> int:
    """Counts only the second half of the keys, so that buffers of a fixed size don't count."""
    with contextlib.closing(await RedisClient.connect(port)) as client:
        sizes = []
        for half in (range(keys // 2), range(keys // 2, keys)):
            for first in range(0, len(half), PIPELINE):
                await client.pipeline([command(number) for number in half[first : first + PIPELINE]])
            sizes.append(anonymous_bytes(pid))
        assert await client("DBSIZE") == keys
    return round((sizes[1] - sizes[0]) / (keys / 2))


async def start_cpu_s(pid: int, port: int, keys: int) -> float:
    async def has_all_keys() -> bool:
        with contextlib.closing(await RedisClient.connect(port)) as client:
            return await client("DBSIZE") == keys

    await eventually(has_all_keys, STEP_TIMEOUT_S, "all keys")
    return round(cpu_ns(pid) / 1e9, 2)


async def measure_node(command: Command, keys: int) -> dict[str, float]:
    async with redis_cluster(1, on_disk=True, one_thread=False) as (node,):
        size = await bytes_for_a_key(node.pid, node.redis_port, command, keys)

        node.terminate()
        assert await node.exit_code(STEP_TIMEOUT_S) == 0
        await node.start(STEP_TIMEOUT_S)
        return {"bytes": size, "start_cpu_s": await start_cpu_s(node.pid, node.redis_port, keys)}


async def measure_redis(command: Command, keys: int) -> dict[str, float]:
    with tempfile.TemporaryDirectory(prefix="orbweb-aof-") as directory:
        options = ["--dir", directory, "--appendonly", "yes", "--appendfsync", "always"]
        async with redis_server(*options) as redis:
            size = await bytes_for_a_key(redis.pid, redis.port, command, keys)

        async with redis_server(*options) as redis:
            return {"bytes": size, "start_cpu_s": await start_cpu_s(redis.pid, redis.port, keys)}


def main() -> None:
    options = add_int_options(parser(__doc__, "small_keys"), {"keys": (1_000_000, "keys of each kind")}).parse_args()
    found = {
        f"{name}, {system}": asyncio.run(measure(command, options.keys))
        for name, command in COMMANDS.items()
        for system, measure in (("Orbweb", measure_node), ("Redis", measure_redis))
    }
    rows = [(name, "{bytes} bytes, a start takes {start_cpu_s} s of CPU".format(**it)) for name, it in found.items()]
    print_results({"machine": machine(), **found}, rows, options.json)


if __name__ == "__main__":
    main()
