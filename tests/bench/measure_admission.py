"""Measures a node's admission control with the usual soft limit of 1,024 open files: how many clients it accepts,
and how health checks perform meanwhile; run by `tests/bench/measure admission`.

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
from harness.benchmark import add_int_options, machine, parser, percentiles, print_results
from harness.connection_storm import run_storm
from harness.light_clients import LightClients, Response

SOFT_LIMIT = 1024
# Most load balancers treat a slower health check as failed.
HEALTH_S = 2.0
# No pings during the run.
NO_PINGS = 'client.ping_interval = "10m"\nclient.pong_timeout = "5m"\n'


class Health:
    """Checks a node's liveness every 50 ms, each time over a new connection."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.taken: list[float] = []
        self.failed = 0

    async def __aenter__(self) -> Self:
        self._task = asyncio.create_task(self._request())
        return self

    async def __aexit__(self, *_: object) -> None:
        self._task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self._task

    async def _request(self) -> None:
        while True:
            started = time.monotonic()
            try:
                async with asyncio.timeout(HEALTH_S):
                    assert await self._node.get_status_code("/healthz") == 200
                self.taken.append(time.monotonic() - started)
            except (OSError, TimeoutError, AssertionError, aiohttp.ClientError):
                self.failed += 1
            await asyncio.sleep(0.05)

    def figures(self) -> dict:
        taken = [each * 1000 for each in self.taken] or [float("inf")]
        found = percentiles(taken, 1, p50=0.5, p99=0.99, max=1.0)
        return {"answered": len(self.taken), "failed": self.failed, "ms": found}


def statuses(responses: list[Response | None]) -> dict[str, int]:
    """Counts the responses by status; "none" counts the timeouts."""
    found = collections.Counter(str(response.status) if response else "none" for response in responses)
    return dict(sorted(found.items()))


async def full(c: Cluster, tokens: list[str], seconds: int) -> dict:
    """Connects more clients than the node has file descriptors, while further clients keep trying for a while."""
    node = c[0]
    async with LightClients() as clients, Health(node) as health:
        responses = await clients.connect_many(node, tokens, within=3.0)
        reached = len(clients.connected)
        lines, started = node.log.count("\n"), time.monotonic()
        while time.monotonic() - started < seconds:
            responses += await clients.connect_many(node, tokens[:50], within=3.0)
        passed = time.monotonic() - started
        return {
            "reached": reached,
            "answers": statuses(responses),
            "retry_after": sum("retry-after" in response.headers for response in responses if response),
            "log_lines_a_second": round((node.log.count("\n") - lines) / passed, 2),
            "health": health.figures(),
        }


async def storm(tokens: list[str], files: int) -> dict:
    """All clients connect at once to a node that has just started. Rejected clients retry."""
    async with cluster(1, more=NO_PINGS, prefix=["prlimit", f"--nofile={files}"]) as c:
        cpu = c[0].cpu_seconds()
        async with Health(c[0]) as health:
            found = await run_storm(c[0], tokens)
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
        async with cluster(1, more=NO_PINGS, prefix=prefix) as c:
            await eventually(lambda c=c: c[0].get_status_code("/healthz"))
            found[name] = await full(c, tokens, options.seconds)
    found["storm"] = await storm([token(f"u{number}") for number in range(options.storm)], hard)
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
    for name, label in (("raised", "hard limit high"), ("held", f"hard limit {SOFT_LIMIT}")):
        part = found[name]
        rows += [
            (f"{label}: clients reached", str(part["reached"])),
            (f"{label}: answers", f"{part['answers']}, {part['retry_after']} with Retry-After"),
            (f"{label}: /healthz", health_of(part)),
            (f"{label}: log lines a second", str(part["log_lines_a_second"])),
        ]
    part = found["storm"]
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
    arguments = add_int_options(
        parser(__doc__, "admission"),
        {
            "clients": (2000, "clients that come to a full node"),
            "storm": (10_000, "clients that come to a node that has just started"),
            "seconds": (5, "how long more clients try at a full node"),
        },
    )
    options = arguments.parse_args()
    found = asyncio.run(measure(options))
    print_results(found, rows_of(found), options.json)


if __name__ == "__main__":
    main()
