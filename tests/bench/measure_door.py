"""Measures a node's admission control with the usual soft limit of 1,024 open files: how many clients it accepts,
and how health checks perform meanwhile; run by `tests/bench/measure door`.

Clients connect faster than the node can accept them: first to a node at its connection limit, then all at once to a
node that has just started. They share this machine's cores.
"""

import argparse
import asyncio
import collections
import contextlib
import resource
import statistics
import time
from typing import Self

import aiohttp
from harness import Cluster, Node, cluster, eventually, token
from harness.figures import add_numbers, machine, parser, percentiles, tell
from harness.guests import Answer, Guests
from harness.rush import rush_to

SOFT_LIMIT = 1024
# Most load balancers treat a slower health check as failed.
HEALTH_S = 2.0
# No pings during the run.
QUIET = 'client.ping_interval = "10m"\nclient.pong_timeout = "5m"\n'


class Health:
    """Checks a node's liveness every 50 ms, each time over a new connection."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.taken: list[float] = []
        self.failed = 0

    async def __aenter__(self) -> Self:
        self._task = asyncio.create_task(self._ask())
        return self

    async def __aexit__(self, *_: object) -> None:
        self._task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self._task

    async def _ask(self) -> None:
        while True:
            began = time.monotonic()
            try:
                async with asyncio.timeout(HEALTH_S):
                    assert await self._node.get_status_code("/healthz") == 200
                self.taken.append(time.monotonic() - began)
            except (OSError, TimeoutError, AssertionError, aiohttp.ClientError):
                self.failed += 1
            await asyncio.sleep(0.05)

    def figures(self) -> dict:
        taken = [each * 1000 for each in self.taken] or [float("inf")]
        found = percentiles(taken, 1, p50=0.5, p99=0.99, max=1.0)
        return {"answered": len(self.taken), "failed": self.failed, "ms": found}


def statuses(answers: list[Answer | None]) -> dict[str, int]:
    """Counts the responses by status; "none" counts the timeouts."""
    found = collections.Counter(str(answer.status) if answer else "none" for answer in answers)
    return dict(sorted(found.items()))


async def full(c: Cluster, tokens: list[str], seconds: int) -> dict:
    """Connects more clients than the node has file descriptors, while further clients keep trying for a while."""
    node = c[0]
    async with Guests() as guests, Health(node) as health:
        answers = await guests.flock(node, tokens, within=3.0)
        reached = len(guests.present)
        lines, began = node.log.count("\n"), time.monotonic()
        while time.monotonic() - began < seconds:
            answers += await guests.flock(node, tokens[:50], within=3.0)
        passed = time.monotonic() - began
        return {
            "reached": reached,
            "answers": statuses(answers),
            "retry_after": sum("retry-after" in answer.headers for answer in answers if answer),
            "log_lines_a_second": round((node.log.count("\n") - lines) / passed, 2),
            "health": health.figures(),
        }


async def rush(tokens: list[str], files: int) -> dict:
    """All clients connect at once to a node that has just started. Rejected clients retry."""
    async with cluster(1, more=QUIET, prefix=["prlimit", f"--nofile={files}"]) as c:
        cpu = c[0].cpu_seconds()
        async with Health(c[0]) as health:
            found = await rush_to(c[0], tokens)
        taken = found["taken"]
        return {
            "clients": len(taken),
            "refused": found["refused"],
            "in_s": {"median": round(statistics.median(taken), 2), "all": round(max(taken), 2)},
            "cpu_ms_a_client": round((c[0].cpu_seconds() - cpu) * 1000 / len(taken), 3),
            "health": health.figures(),
        }


async def measure(options: argparse.Namespace) -> dict:
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    tokens = [token(f"u{number}") for number in range(options.clients)]
    found = {"machine": machine()}
    for name, limit in (("raised", hard), ("held", SOFT_LIMIT)):
        prefix = ["prlimit", f"--nofile={SOFT_LIMIT}:{limit}"]
        async with cluster(1, more=QUIET, prefix=prefix) as c:
            await eventually(lambda c=c: c[0].get_status_code("/healthz"))
            found[name] = await full(c, tokens, options.seconds)
    found["rush"] = await rush([token(f"u{number}") for number in range(options.rush)], hard)
    return found


def health_of(part: dict) -> str:
    health = part["health"]
    ms = health["ms"]
    return (
        f"p50 {ms['p50']} ms, p99 {ms['p99']} ms, max {ms['max']} ms, "
        f"{health['failed']} of {health['failed'] + health['answered']} failed"
    )


def rows_of(found: dict) -> list[tuple[str, str]]:
    rows = []
    for name, words in (("raised", "hard limit high"), ("held", f"hard limit {SOFT_LIMIT}")):
        part = found[name]
        rows += [
            (f"{words}: clients reached", str(part["reached"])),
            (f"{words}: answers", f"{part['answers']}, {part['retry_after']} with Retry-After"),
            (f"{words}: /healthz", health_of(part)),
            (f"{words}: log lines a second", str(part["log_lines_a_second"])),
        ]
    part = found["rush"]
    taken = part["in_s"]
    rows += [
        (
            f"{part['clients']} clients at once",
            f"half in {taken['median']} s, all in {taken['all']} s, refused {part['refused']}",
        ),
        ("CPU of the node a client", f"{part['cpu_ms_a_client']} ms"),
        ("/healthz meanwhile", health_of(part)),
    ]
    return rows


def main() -> None:
    words = add_numbers(
        parser(__doc__, "door"),
        {
            "clients": (2000, "clients that come to a full node"),
            "rush": (10_000, "clients that come to a node that has just started"),
            "seconds": (5, "how long more clients try at a full node"),
        },
    )
    options = words.parse_args()
    found = asyncio.run(measure(options))
    tell(found, rows_of(found), options.json)


if __name__ == "__main__":
    main()
