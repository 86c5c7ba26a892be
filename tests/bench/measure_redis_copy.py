"""Measures how long `orbweb redis-copy` takes for strings and for small hashes, from a Redis to two nodes; run by
`tests/bench/measure redis_copy`."""

import asyncio
import contextlib
import time
from collections.abc import Callable
from typing import Any

from harness.benchmark import add_int_options, machine, parser, print_results
from harness.node import orbweb
from harness.redis import Arg, RedisClient, redis_cluster, redis_server

BATCH = 1_000
TIMEOUT_S = 3_600
KINDS: dict[str, Callable[[int], list[Arg]]] = {
    "strings": lambda n: ["SET", f"session:{n}", f"user={n};name=alice;plan=free"],
    "hashes of three fields": lambda n: ["HSET", f"session:{n}", "user", n, "name", "alice", "plan", "free"],
}


async def measure(keys: int, write: Callable[[int], list[Arg]]) -> float:
    async with redis_cluster(2, one_thread=False) as nodes, redis_server() as server:
        with contextlib.closing(await RedisClient.connect(server.port)) as client:
            for first in range(0, keys, BATCH):
                await client.pipeline([write(n) for n in range(first, min(first + BATCH, keys))])
        source, target = (f"redis://127.0.0.1:{port}" for port in (server.port, nodes[0].redis_port))
        started = time.monotonic()
        done = orbweb("redis-copy", "--from", source, "--to", target, within=TIMEOUT_S)
        assert done.stdout == f"Copied {keys} keys.\n", done.stdout
        return time.monotonic() - started


def main() -> None:
    options = add_int_options(parser(__doc__, "redis_copy"), {"keys": (100_000, "keys of each kind")}).parse_args()
    found: dict[str, Any] = {"machine": machine()}
    found["seconds"] = {kind: asyncio.run(measure(options.keys, write)) for kind, write in KINDS.items()}
    rows = [(f"{options.keys:,} {kind}", f"{seconds:.1f} s") for kind, seconds in found["seconds"].items()]
    print_results(found, rows, options.json)


if __name__ == "__main__":
    main()
