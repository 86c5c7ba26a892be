"""Measures very large atomic writes on two nodes, and on a Redis with a replica; run by `tests/bench/measure atomic`.

Each write reads one sorted set with random scores. Its time ends when the replica has it. The pause is the longest
time that a `GET` in another database has waited on either server meanwhile.
"""

import argparse
import asyncio
import contextlib
import random
import time
from typing import Any

from harness.benchmark import add_int_options, machine, parser, print_results
from harness.redis import RedisClient
from measure_collections import FILL_STEP, Command, member, send
from measure_redis import RedisSystem, start_systems

READ_PAUSE_S = 0.005
MOVE_DUE_JOBS = """
local due = redis.call('ZRANGE', KEYS[1], 0, -1)
redis.call('ZREMRANGEBYRANK', KEYS[1], 0, #due - 1)
for first = 1, #due, 100 do redis.call('RPUSH', KEYS[2], unpack(due, first, math.min(first + 99, #due))) end
return due
"""
WRITES: dict[str, Command] = {
    "ZUNIONSTORE": ["ZUNIONSTORE", "union", 1, "delayed"],
    "a script moves due jobs": ["EVAL", MOVE_DUE_JOBS, 2, "delayed", "queue"],
}


async def time_write(system: RedisSystem, command: Command) -> dict[str, int]:
    async def write() -> float:
        started = time.monotonic()
        await send(system, [[command]])
        return time.monotonic() - started

    async def longest_read(port: int) -> float:
        longest = 0.0
        with contextlib.closing(await RedisClient.connect(port)) as client:
            await client("SELECT", 1)
            while not written.done():
                started = time.monotonic()
                await client("GET", "key")
                longest = max(longest, time.monotonic() - started)
                await asyncio.sleep(READ_PAUSE_S)
        return longest

    written = asyncio.create_task(write())
    pauses = await asyncio.gather(*map(longest_read, system.ports))
    return {"time_ms": round(await written * 1000), "pause_ms": round(max(pauses) * 1000)}


async def measure(options: argparse.Namespace) -> dict[str, Any]:
    found: dict[str, Any] = {"machine": machine(), "members": options.members, "cases": {}}
    async with contextlib.AsyncExitStack() as stack:
        for system in [it for it in await start_systems(stack) if len(it.pids) == 2]:
            for first in range(0, options.members, FILL_STEP):
                numbers = range(options.members)[first : first + FILL_STEP]
                pairs = ((str(random.random()), member(n).ljust(options.bytes)) for n in numbers)
                await send(system, [[["ZADD", "delayed", *(arg for pair in pairs for arg in pair)]]])
            for name, command in WRITES.items():
                found["cases"][f"{name}, {system.name}"] = await time_write(system, command)
            await send(system, [[["DEL", "union", "queue"]]])
    return found


def main() -> None:
    sizes = {"members": (100_000, "members in each write"), "bytes": (1, "the least size of a member")}
    options = add_int_options(parser(__doc__, "atomic"), sizes).parse_args()
    found = asyncio.run(measure(options))
    rows = [(case, "{time_ms} ms, pause {pause_ms} ms".format(**it)) for case, it in found["cases"].items()]
    print_results(found, rows, options.json)


if __name__ == "__main__":
    main()
