"""Measures a cluster that is offered more work than it can do; run by `tests/bench/measure overload`, as root.

Three nodes share a small part of one core, so that the clients can offer ten times their best rate. That rate is
measured first, with callers that wait for their replies. The callers then start requests at a multiple of it, whatever
the replies. A request is useful if it succeeds within 5 s. The useful rate is that of the second half of the overload.

After each overload, the callers offer half of the best rate. The cluster is back to normal once 95 % of their requests
succeed within 1 s.

A client of `storm` logs in and joins 20 rooms. `--nats` names a nats-server binary, which then gets that workload, too.
Its clients use plain TCP and no tokens, and it confirms a subscription without telling another node first.
"""

import argparse
import asyncio
import contextlib
import dataclasses
import gc
import pathlib
import resource
import time
from collections.abc import AsyncIterator, Callable

from harness import RARE_PINGS, Cluster
from harness.benchmark import add_int_options, machine, parser, print_results
from harness.cpu_quota import cpu_quota
from harness.jetstream import jetstream
from harness.offered_load import (
    TIMEOUT_S,
    Logins,
    Publications,
    RedisCommands,
    Report,
    Step,
    Subscriptions,
    Workload,
    nats_login,
    orbweb_login,
)
from harness.redis import redis_cluster

KINDS = ("logins", "storm", "subscriptions", "publications", "redis")
NODES = 3
USERS = 4_000
STORM_ROOMS = 20
# The callers that measure the best rate.
CALLERS = {"logins": 64, "storm": 16, "subscriptions": 512, "publications": 1_024, "redis": 1_024}
# The nodes' share of one core, in percent. A new connection costs the callers more than a command does.
CPU_PERCENT = {"logins": 15, "storm": 30, "subscriptions": 40, "publications": 40, "redis": 40}
BEST_S = 6
TICK_S = 0.01
NORMAL_SHARE, NORMAL_LATENCY_S, NORMAL_WINDOW_S = 0.95, 1.0, 0.5
RECOVERY_MAX_S = 40


@dataclasses.dataclass
class Outcomes:
    """The requests that have succeeded, as (start, end), and the number of all that have ended."""

    successes: list[tuple[float, float]] = dataclasses.field(default_factory=list)
    ended: int = 0

    def report(self, started: float, has_succeeded: bool) -> None:
        self.ended += 1
        if has_succeeded:
            self.successes.append((started, time.monotonic()))

    def useful_rate(self, since: float, until: float) -> float:
        useful = sum(since <= end < until and end - start <= TIMEOUT_S for start, end in self.successes)
        return useful / (until - since)

    def count_quick(self, since: float, until: float) -> int:
        return sum(since <= start < until and end - start <= NORMAL_LATENCY_S for start, end in self.successes)


async def offer(workload: Workload, seconds: float, due: Callable[[float], float]) -> int:
    """Starts requests until as many as are `due` at the elapsed time have been started. Returns their number."""
    start, count = time.monotonic(), 0
    while (elapsed := time.monotonic() - start) < seconds:
        for _ in range(int(due(elapsed)) - count):
            workload.start()
            count += 1
        await asyncio.sleep(TICK_S)
    return count


async def best_rate(workload: Workload, outcomes: Outcomes, callers: int) -> float:
    await offer(workload, BEST_S, lambda _: outcomes.ended + callers)
    now = time.monotonic()
    return outcomes.useful_rate(now - BEST_S * 2 / 3, now)


async def time_until_normal(workload: Workload, outcomes: Outcomes, rate: float) -> float | None:
    """Offers this rate until two windows in a row are normal, and returns the time before the first."""
    start = time.monotonic()
    windows: list[tuple[float, float, int]] = []
    outcomes.successes.clear()

    def is_normal(since: float, until: float, count: int) -> bool:
        return outcomes.count_quick(since, until) >= NORMAL_SHARE * count

    while (since := time.monotonic()) - start < RECOVERY_MAX_S:
        count = await offer(workload, NORMAL_WINDOW_S, lambda elapsed: rate * elapsed)
        windows.append((since, time.monotonic(), count))

        judged = [window for window in windows if window[1] + NORMAL_LATENCY_S <= time.monotonic()][-2:]
        if len(judged) == 2 and all(is_normal(*window) for window in judged):
            return round(judged[0][0] - start, 1)
    return None


async def overload(workload: Workload, outcomes: Outcomes, best: float, factor: int, seconds: int) -> dict:
    start = time.monotonic()
    count = await offer(workload, seconds, lambda elapsed: factor * best * elapsed)
    end = time.monotonic()
    return {
        "offered": round(count / (end - start) / best, 1),
        "useful_percent": round(100 * outcomes.useful_rate((start + end) / 2, end) / best),
        "normal_after_s": await time_until_normal(workload, outcomes, best / 2),
    }


def logins(encode: Callable[[int, list[str]], list[Step]], rooms: int) -> list[list[Step]]:
    return [encode(user, [f"short:{(user + 97 * n) % USERS}" for n in range(rooms)]) for user in range(USERS)]


@dataclasses.dataclass
class System:
    """A running cluster, and the workload for it."""

    workload: Workload
    pids: list[int]
    # How often a node has given up its slots.
    count_standby: Callable[[], int] = lambda: 0


def workload_for(kind: str, c: Cluster, report: Report) -> Workload:
    ports = [node.port for node in c]
    match kind:
        case "logins" | "storm":
            return Logins(ports, logins(orbweb_login, STORM_ROOMS * (kind == "storm")), report)
        case "subscriptions":
            return Subscriptions(ports, report)
        case "publications":
            return Publications(ports, report)
        case _:
            return RedisCommands([node.redis_port for node in c], report)


@contextlib.asynccontextmanager
async def orbweb(kind: str, report: Report) -> AsyncIterator[System]:
    async with redis_cluster(NODES, args=RARE_PINGS, peers=True) as c:

        def count_standby() -> int:
            return sum(node.log.count("member.standby") for node in c)

        yield System(workload_for(kind, c, report), [node.pid for node in c], count_standby)


@contextlib.asynccontextmanager
async def nats(program: pathlib.Path, report: Report) -> AsyncIterator[System]:
    async with jetstream(program, NODES, 2, "memory", "2m") as (ports, pids):
        yield System(Logins(ports, logins(nats_login, STORM_ROOMS), report), pids)


async def run(kind: str, is_nats: bool, options: argparse.Namespace) -> dict:
    outcomes = Outcomes()
    async with nats(options.nats, outcomes.report) if is_nats else orbweb(kind, outcomes.report) as system:
        with contextlib.closing(system.workload) as workload:
            await workload.open()
            with cpu_quota(system.pids, CPU_PERCENT[kind]):
                best = await best_rate(workload, outcomes, CALLERS[kind])
                await time_until_normal(workload, outcomes, best / 2)
                loads = [await overload(workload, outcomes, best, it, options.seconds) for it in options.factors]
        return {"best_per_second": round(best), "loads": loads, "standby": system.count_standby()}


async def measure(options: argparse.Namespace) -> dict:
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    gc.freeze()

    found: dict = {"machine": machine(), "kinds": {}}
    for kind in options.kinds:
        found["kinds"][kind] = await run(kind, False, options)
    if options.nats:
        found["kinds"]["storm, NATS"] = await run("storm", True, options)
    return found


def describe(load: dict) -> str:
    after = load["normal_after_s"]
    normal = f"not normal after {RECOVERY_MAX_S} s" if after is None else f"normal after {after} s"
    return f"{load['useful_percent']} % of the best rate, {normal}"


def rows_of(found: dict) -> list[tuple[str, str]]:
    rows = []
    for kind, result in found["kinds"].items():
        rows.append((f"{kind}: best rate", f"{result['best_per_second']} per second"))
        rows += [(f"  offered {load['offered']} times that", describe(load)) for load in result["loads"]]
        rows.append(("  nodes put on standby", str(result["standby"])))
    return rows


def main() -> None:
    arguments = add_int_options(parser(__doc__, "overload"), {"seconds": (12, "the length of an overload")})
    arguments.add_argument("--kinds", nargs="*", choices=KINDS, default=KINDS, help="the kinds of requests [all]")
    arguments.add_argument("--factors", nargs="+", type=int, default=[1, 3, 10], help="multiples of the best rate")
    arguments.add_argument("--nats", type=pathlib.Path, help="a nats-server binary")
    options = arguments.parse_args()
    found = asyncio.run(measure(options))
    print_results(found, rows_of(found), options.json)


if __name__ == "__main__":
    main()
