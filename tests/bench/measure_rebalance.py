"""Measures the planned rebalancing of a large state under load; run by `tests/bench/measure rebalance`.

A node joins three that store the state, then one of the three drains. It reports failed, lost and duplicated
publications, and publish latencies. Fails if there are any such publications, or if a slot was parked for longer
than is guaranteed.

A publish waits while its slot is handed over. So the maximum latency is the time for which a slot is parked, plus
delays of the busy machine. The client's own event loop lag is reported too, and subtracted before the check.
"""

import asyncio
import contextlib
import dataclasses
import sys
import time

from harness import cluster
from harness.benchmark import add_int_options, machine, parser, percentiles, print_results
from harness.bulk import Bulk
from harness.recorder import REFUSED, UNANSWERED, Recorder
from harness.traffic import Traffic

NODES, COPIES = 3, 2
RECOVERING_CLIENTS = 6
# Below the size limit of a publication, with space for the envelope.
PAYLOAD_BYTES = 64_000
PUBLICATIONS_EACH = 4
# Two `RecoveringClient`s per node share them, and a connection may have 128.
CHANNELS = [f"long:live-{number}" for number in range(200)]
ARGS = ["--set", "namespaces.long.history_ttl=1h", "--set", "drain_timeout=10m"]
MOVED_S = 300.0
CAUGHT_UP_S = 30.0
LAG_S = 0.005
# The phases with planned slot handovers.
MOVES = ("join", "drain")
SHARES = {"p50": 0.5, "p99": 0.99, "max": 1.0}


@dataclasses.dataclass
class Phase:
    """A phase of the run, and the maximum lag of the client's event loop during it."""

    name: str
    started: float
    ended: float = 0.0
    lag_s: float = 0.0


class Phases:
    """A sequence of timed phases."""

    def __init__(self):
        self.all = []
        self._task = None

    async def __aenter__(self):
        self._task = asyncio.ensure_future(self._watch())
        return self

    async def __aexit__(self, *_):
        self._task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self._task

    @contextlib.contextmanager
    def phase(self, name):
        self.all.append(Phase(name, time.monotonic()))
        print(f"{name} …", file=sys.stderr, flush=True)
        yield
        self.all[-1].ended = time.monotonic()

    async def _watch(self):
        while True:
            due = time.monotonic() + LAG_S
            await asyncio.sleep(LAG_S)
            if self.all:
                self.all[-1].lag_s = max(self.all[-1].lag_s, time.monotonic() - due)


async def fill(c, megabytes):
    """Fills streams across the slots with large publications. Returns the total payload size in bytes."""
    number = max(1, megabytes * 1_000_000 // (PAYLOAD_BYTES * PUBLICATIONS_EACH))
    async with Bulk(c) as bulk:
        await bulk.commands(
            {"publish": {"channel": f"long:{n}", "data": f"{n} {turn} ".ljust(PAYLOAD_BYTES, "x")}}
            for turn in range(PUBLICATIONS_EACH)
            for n in range(number)
        )
    return number * PAYLOAD_BYTES * PUBLICATIONS_EACH


async def measure(options):
    found = {"machine": machine(), "rate": options.rate, "channels": len(CHANNELS)}
    recorder = Recorder()
    async with cluster(NODES, peers=True, more=f"copies = {COPIES}\n", args=ARGS) as c:
        async with Phases() as phases:
            with phases.phase("fill"):
                found["payload_bytes"] = await fill(c, options.megabytes)
                await c.wait_healthy()
            found["resident_mb"] = [round(node.memory_bytes() / 1e6) for node in c]
            traffic = Traffic(c, recorder, CHANNELS, options.rate, RECOVERING_CLIENTS, sdks=("js", "python"))
            async with traffic:
                steady = options.rate * options.seconds
                with phases.phase("before"):
                    await recorder.reaches(recorder.acknowledged + steady, MOVED_S)
                with phases.phase("join"):
                    joined = await c.node("n4").start(MOVED_S)
                    found["up_after_s"] = round(time.monotonic() - phases.all[-1].started, 2)
                    await c.wait_healthy(MOVED_S)
                found["moved_slots"] = {"join": (await c.slots())[joined.name]}
                with phases.phase("between"):
                    await recorder.reaches(recorder.acknowledged + steady, MOVED_S)
                drained = c[2]
                found["moved_slots"]["drain"] = (await c.slots())[drained.name]
                with phases.phase("drain"):
                    drained.terminate()
                    assert await drained.exit_code(MOVED_S) == 0
                    c.nodes.remove(drained)
                    await c.wait_healthy(MOVED_S)
                assert "drain.timed_out" not in drained.log, drained.log
                with phases.phase("after"):
                    await recorder.reaches(recorder.acknowledged + steady, MOVED_S)
                await traffic.stop()
                missing = await traffic.arrived(CAUGHT_UP_S)
    found["phases"] = {phase.name: waits(recorder, phase) for phase in phases.all[1:]}
    found["filled_in_s"] = round(phases.all[0].ended - phases.all[0].started, 1)
    return {**found, **outcome(recorder, missing), "failures": traffic.failures[:5]}


def format_pairs(figures):
    return ", ".join(f"{name} {value}" for name, value in figures.items())


def waits(recorder, phase):
    """The publish latencies of a phase, in milliseconds."""
    found = recorder.latencies(phase.started, phase.ended)
    _, slowest = max(found)
    return {
        "seconds": round(phase.ended - phase.started, 2),
        "acknowledged": len(found),
        "waited_ms": percentiles((wait * 1000 for wait, _ in found), digits=1, **SHARES),
        "slowest": recorder.name(slowest),
        "client_late_ms": round(phase.lag_s * 1000, 1),
    }


def parked(found, most_ms):
    """For each move that parked a slot for longer than `most_ms`: the duration, minus the client's own lag."""
    waited = {
        name: round(part["waited_ms"]["max"] - part["client_late_ms"], 1)
        for name, part in found["phases"].items()
        if name in MOVES
    }
    return {f"{name} parked ms": wait for name, wait in waited.items() if wait > most_ms}


def outcome(recorder, missing):
    return {
        "acknowledged": recorder.acknowledged,
        "failed": recorder.count(REFUSED) + recorder.count(UNANSWERED),
        "cut": len(recorder.cuts),
        "untold": len(recorder.accepted_without_response()),
        "lost": len(set().union(*missing.values())),
        "duplicates": sum(len(subscriber_log.duplicates) for subscriber_log in recorder.subscriber_logs),
        "out_of_order": sum(len(subscriber_log.out_of_order()) for subscriber_log in recorder.subscriber_logs),
        "positions_lost": sum(len(subscriber_log.gaps) for subscriber_log in recorder.subscriber_logs),
    }


def rows_of(found):
    rows = [
        ("payload, each copy", f"{found['payload_bytes'] / 1e6:.0f} MB in {found['filled_in_s']} s"),
        ("resident before", " + ".join(map(str, found["resident_mb"])) + " MB"),
        ("joined: up after", f"{found['up_after_s']} s"),
        ("slots that moved", format_pairs(found["moved_slots"])),
    ]
    for name, part in found["phases"].items():
        late = f"client late by {part['client_late_ms']} ms at most"
        text = f"{format_pairs(part['waited_ms'])} ms of {part['acknowledged']} in {part['seconds']} s ({late})"
        rows.append((f"publish → acknowledge, {name}", text))
    names = ("acknowledged", "failed", "cut", "untold", "lost", "duplicates", "out_of_order")
    return [*rows, *((name.replace("_", " "), found[name]) for name in names)]


def main():
    arguments = add_int_options(
        parser(__doc__, "rebalance"),
        {
            "megabytes": (1074, "payload to be moved, of each copy"),
            "rate": (600, "publications a second meanwhile"),
            "seconds": (10, "how long before, between and after the moves"),
            "parked_max": (100, "milliseconds for which a slot may be parked"),
        },
    )
    options = arguments.parse_args()
    found = asyncio.run(measure(options))
    print_results(found, rows_of(found), options.json)
    names = ("failed", "untold", "lost", "duplicates", "out_of_order", "positions_lost")
    wrong = {name: found[name] for name in names if found[name]}
    if wrong := wrong | parked(found, options.parked_max):
        sys.exit(f"must not be: {wrong} {found['failures']}")


if __name__ == "__main__":
    main()
