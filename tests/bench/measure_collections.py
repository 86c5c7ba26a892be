"""Measures the CPU of a change in collections of several sizes, and the memory of a member, on two nodes and on a Redis
with a replica; run by `tests/bench/measure collections`.

Clients send pipelines to the first server, and for Redis a `WAIT 1` after each. CPU is the total of both servers. Memory
is the growth of their anonymous memory while the largest collection is filled, for each replica of a member.
"""

import argparse
import asyncio
import contextlib
import pathlib
import random
import re
from collections.abc import Callable
from typing import Any

from harness.benchmark import add_int_options, machine, parser, print_results
from harness.redis import Arg, RedisClient, RedisError
from measure_redis import RedisSystem, start_systems

Command = list[Arg]
CLIENTS, PIPELINE, FILL_STEP = 10, 16, 1000
VALUE = "v" * 16


def member(number: int) -> str:
    return f"member:{number:09}"


# For each case: the command that fills a key, its arguments for one member, and the commands for a random member. These
# leave the size as it is.
CASES: dict[str, tuple[str, Callable[[int], Command], Callable[[str, int], list[Command]]]] = {
    "HSET": ("HSET", lambda n: [member(n), VALUE], lambda key, n: [["HSET", key, member(n), f"{random.random():.14f}"]]),
    "SREM, SADD": ("SADD", lambda n: [member(n)], lambda key, n: [[it, key, member(n)] for it in ("SREM", "SADD")]),
    "LPUSH, BRPOP": ("LPUSH", lambda n: [member(n)], lambda key, n: [["LPUSH", key, member(n)], ["BRPOP", key, 0]]),
    "ZADD": ("ZADD", lambda n: [n, member(n)], lambda key, n: [["ZADD", key, random.randrange(1 << 20), member(n)]]),
}


def anonymous_bytes(system: RedisSystem) -> int:
    texts = (pathlib.Path(f"/proc/{pid}/status").read_text() for pid in system.pids)
    return sum(int(kib) for text in texts for kib in re.findall(r"RssAnon:\s+(\d+)", text)) << 10


async def send(system: RedisSystem, batches: list[list[Command]]) -> None:
    with contextlib.closing(await RedisClient.connect(system.ports[0])) as client:
        for batch in batches:
            replies = await client.pipeline(batch + [["WAIT", 1, 0]] * system.needs_wait)
            assert not any(isinstance(reply, RedisError) for reply in replies), replies


async def run_case(system: RedisSystem, case: str, size: int, options: argparse.Namespace) -> dict[str, float]:
    (fill, arguments, change), key = CASES[case], f"{case}:{size}"
    before = anonymous_bytes(system)
    for first in range(0, size, FILL_STEP):
        members = range(first, min(size, first + FILL_STEP))
        await send(system, [[[fill, key, *(arg for n in members for arg in arguments(n))]]])
    member_bytes = (anonymous_bytes(system) - before) / len(system.pids) / size
    commands = [command for _ in range(options.changes) for command in change(key, random.randrange(size))]
    batches = [commands[at : at + PIPELINE] for at in range(0, len(commands), PIPELINE)]
    before_s = system.cpu_seconds()
    await asyncio.gather(*(send(system, batches[client::CLIENTS]) for client in range(CLIENTS)))
    return {"cpu_us": (system.cpu_seconds() - before_s) * 1e6 / len(commands), "member_bytes": member_bytes}


async def measure(options: argparse.Namespace) -> dict[str, Any]:
    found: dict[str, Any] = {"machine": machine(), "cases": {}}
    async with contextlib.AsyncExitStack() as stack:
        systems = [system for system in await start_systems(stack) if len(system.pids) == 2]
        for case in CASES:
            for system in systems:
                sizes = (options.small, options.large)
                found["cases"][f"{case}, {system.name}"] = [await run_case(system, case, it, options) for it in sizes]
    return found


def main() -> None:
    numbers = {
        "small": (1000, "members of the small collections"),
        "large": (1_000_000, "members of the large collections"),
        "changes": (40_000, "changes in each collection"),
    }
    options = add_int_options(parser(__doc__, "collections"), numbers).parse_args()
    found = asyncio.run(measure(options))
    rows = [
        (case, f"{small['cpu_us']:.1f} µs small, {large['cpu_us']:.1f} µs large, {large['member_bytes']:.0f} bytes")
        for case, (small, large) in found["cases"].items()
    ]
    print_results(found, rows, options.json)


if __name__ == "__main__":
    main()
