"""Checks that no acknowledged publication is lost: runs a cluster under traffic and faults, and reports what its
clients recorded."""

import dataclasses
import math
import os
import time

from .benchmark import percentiles, table
from .bulk import Bulk
from .cluster import cluster
from .faults import PROBE_S, ROLES, Faults, schedule
from .recorder import CUT, REFUSED, UNANSWERED, Recorder
from .traffic import Traffic
from .waiting import DEADLINE_S

# Streams must retain everything: `long:` stores 20,000 publications.
CHANNELS_MIN = 12
CHANNEL_PUBLICATIONS_MAX = 12_000
# A client subscribes to half of them, and its limit is 128.
CHANNELS_MAX = 250
# The maximum number of publications that a client recovers per channel, so no outage may span more. An outage lasts
# `OUTAGE_S` longer than the pause that causes it.
RECOVERED_MAX = 300
OUTAGE_S = 3
# An SDK publisher's share of the publications in its channel.
SDK_SHARE = 0.4
# The guarantee when one of three or more nodes fails: seconds until delivery resumes. Each limit applies only from the
# given number of kills: fewer aren't significant, and a single kill may coincide with a machine stall.
RESUMED_S_MAX = {"p50": (10, 0.8), "p99": (50, 1.5), "max": (1, 5.0)}


@dataclasses.dataclass
class Plan:
    """The parameters of a run. Each field can be set by an environment variable, such as `ORBWEB_FAILOVER_SEED`."""

    kills: int = 6
    pauses: int = 0
    # The longest pause in seconds; the shortest is 0.1 s.
    pause_max: int = 3
    # The minimum number of acknowledged publications; more if the faults take longer.
    publications: int = 20_000
    # Publications per second of all lightweight publishers together.
    rate: int = 600
    seed: int = 1
    copies: int = 2
    nodes: int = 4
    # Whether nodes detect failures by gossip alone.
    gossip_only: bool = False
    # Seconds without faults before each fault. A two-node cluster needs 10 to establish its stable membership; without
    # that, the survivor doesn't serve alone.
    idle: int = 0
    # Users with a stored attribute, whose records each failover must move.
    users: int = 0
    sdks: tuple = ("js", "python", "js", "python")

    @classmethod
    def from_environment(cls, **fields):
        for field in ("kills", "pauses", "pause_max", "publications", "rate", "seed"):
            if value := os.environ.get(f"ORBWEB_FAILOVER_{field.upper()}"):
                fields[field] = int(value)
        return cls(**fields)

    @property
    def channel_rate(self):
        """The maximum number of publications per second in one channel."""
        return RECOVERED_MAX / (OUTAGE_S + self.pause_max)

    @property
    def channels(self):
        kept = math.ceil(self.publications / CHANNEL_PUBLICATIONS_MAX)
        recovered = math.ceil(self.rate / (self.channel_rate * (1 - SDK_SHARE)))
        number = max(CHANNELS_MIN, kept, recovered)
        assert number <= CHANNELS_MAX, f"{number} channels: a lower rate or shorter pauses, please"
        return [f"long:{number}" for number in range(number)]


@dataclasses.dataclass
class Report:
    """The results of a run's publications."""

    plan: Plan
    seconds: float
    faults: list
    recorder: Recorder
    # Subscriber's `SubscriberLog` → acknowledged publications that it never received.
    missing: dict

    @property
    def lost(self):
        """Publications that some subscriber is missing."""
        return set().union(*self.missing.values())

    @property
    def gaps(self):
        return [(x.name, *gap) for x in self.recorder.subscriber_logs for gap in x.gaps]

    @property
    def never_sent(self):
        return [(x.name, *item) for x in self.recorder.subscriber_logs for item in x.never_sent]

    @property
    def out_of_order(self):
        return self._named(lambda subscriber_log: subscriber_log.out_of_order())

    def duplicates(self, kind=None):
        return self._named(
            lambda subscriber_log: subscriber_log.duplicates if kind in (None, subscriber_log.kind) else []
        )

    @property
    def refused(self):
        """Publishes that got an error or timed out on an open connection."""
        return self.recorder.count(REFUSED) + self.recorder.count(UNANSWERED)

    @property
    def cut(self):
        """Publishes whose connection closed before the response."""
        return self.recorder.count(CUT)

    def problems(self):
        """Descriptions of all violated guarantees."""
        return self.violations() + self.slow_failovers()

    def violations(self):
        """The problems that don't depend on timing. Pauses can cause reordering and duplicates."""
        promised = {
            "acknowledged and lost": sorted(map(self.recorder.name, self.lost)),
            "positions lost": self.gaps,
            "never sent, yet received": self.never_sent,
        }
        if self.plan.pauses == 0:
            promised["out of order"] = self.out_of_order
            promised["received twice"] = self.duplicates()
        return [f"{len(found)} {what}: {found[:5]}" for what, found in promised.items() if found]

    def slow_failovers(self):
        """Descriptions of the failovers that exceeded their time limits, by role."""
        if self.plan.nodes < 3:
            return []
        return [
            f"{share} of {found['n']} failovers, {role} killed: {found[share]} s"
            for role, found in by_role(self._kills, spread).items()
            for share, (enough, most_s) in RESUMED_S_MAX.items()
            if found["n"] >= enough and found[share] >= most_s
        ]

    @property
    def _kills(self):
        return [fault for fault in self.faults if fault.kind == "kill"]

    def figures(self):
        """The report as numbers, for JSON."""
        kills = self._kills
        kinds = sorted({subscriber_log.kind for subscriber_log in self.recorder.subscriber_logs})
        return {
            **dataclasses.asdict(self.plan),
            "seconds": round(self.seconds, 1),
            "acknowledged": self.recorder.acknowledged,
            "lost": len(self.lost),
            "positions_lost": len(self.gaps),
            "never_sent": len(self.never_sent),
            "out_of_order": len(self.out_of_order),
            "duplicates": {kind: len(self.duplicates(kind)) for kind in kinds},
            "unknown": {"refused": self.refused, "cut": self.cut},
            "kills_by_role": by_role(kills, len),
            "pauses_by_role": by_role([x for x in self.faults if x.kind == "pause"], len),
            "failover_pause_s": by_role(kills, spread),
            "faults": [dataclasses.asdict(fault) for fault in self.faults],
        }

    def table(self):
        found = self.figures()
        rows = [
            ("acknowledged", f"{found['acknowledged']} in {found['seconds']} s"),
            ("lost", found["lost"]),
            ("positions lost", found["positions_lost"]),
            ("never sent, yet received", found["never_sent"]),
            ("out of order", found["out_of_order"]),
            ("duplicates", format_pairs(found["duplicates"])),
            ("unknown", format_pairs(found["unknown"])),
            ("kills", format_pairs(found["kills_by_role"])),
            ("pauses of a process", format_pairs(found["pauses_by_role"])),
        ]
        for role, pause in found["failover_pause_s"].items():
            rows.append((f"failover pause, {role} killed", f"{format_pairs(pause)} s"))
        return table(rows)

    def _named(self, found):
        name = self.recorder.name
        return [(x.name, name(item)) for x in self.recorder.subscriber_logs for item in found(x)]


def by_role(faults, figure):
    return {role: figure(mine) for role in ROLES if (mine := [x for x in faults if x.role == role])}


def spread(kills):
    """Percentiles of the failover time, and the number of kills."""
    pauses = percentiles((kill.resumed_s for kill in kills), p50=0.5, p99=0.99, max=1.0)
    return {"n": len(kills), **pauses}


def format_pairs(figures):
    return ", ".join(f"{name} {value}" for name, value in figures.items()) or "none"


async def failover(plan, log=print):
    """Executes a plan and returns its report."""
    log(f"failover, replayed by {plan}")
    started = time.monotonic()
    recorder = Recorder()
    faults = schedule(plan.seed, plan.kills, plan.pauses, plan.pause_max)
    options = {"more": f"copies = {plan.copies}\n", "lifelines": not plan.gossip_only}
    # The probe of a kill publishes on top of the channel's rate.
    recovery_max = RECOVERED_MAX + round((OUTAGE_S + plan.pause_max) / PROBE_S)
    settings = ["--set", "session.ttl=1d", "--set", f"client.recovery_max={recovery_max}"]
    async with cluster(plan.nodes, peers=True, args=settings, **options) as c:
        async with Bulk(c) as bulk:
            await bulk.commands({"session_set": {"user": f"u{n}", "key": "a", "value": 1}} for n in range(plan.users))

        if plan.gossip_only:
            lifelines = [await node.counter("orbweb_lifeline_up") for node in c]
            assert not any(lifelines), f"lifelines: {lifelines}"
        traffic = Traffic(
            c,
            recorder,
            plan.channels,
            plan.rate,
            sdks=plan.sdks,
            seed=plan.seed,
            sdk_pause_s=1 / (plan.channel_rate * SDK_SHARE),
        )
        async with traffic:
            await Faults(c, traffic, log, plan.idle).execute(faults)
            await recorder.reaches(plan.publications, DEADLINE_S + plan.publications / plan.rate * 10)
            await traffic.resumed()
            await traffic.stop()
            missing = await traffic.arrived()
    seconds = time.monotonic() - started
    report = Report(plan, seconds, faults, recorder, missing)
    log(report.table())
    return report
