"""Kills nodes many times under load, and measures losses and failover times; run by `tests/bench/measure failover`.

Prints progress and a table on standard error, and JSON on standard output. Fails if an acknowledged publication was
lost, or if delivery paused for longer than is guaranteed for one failure among three nodes.
"""

import asyncio
import dataclasses
import json
import sys

from harness.benchmark import add_int_options, parser
from harness.failover import Plan, failover

HELPS = {
    "kills": "kill -9 of the owner, follower and gateway in turn",
    "pauses": "SIGSTOP among the kills, from 0.1 s on",
    "pause_max": "seconds of the longest pause",
    "publications": "acknowledged ones, at least",
    "rate": "publications a second",
    "seed": "draws the schedule",
    "copies": "nodes that hold each publication",
    "nodes": "size of the cluster",
    "users": "users with a stored attribute",
    "idle": "seconds before each fault; below 5, two count as overlapping; a cluster of two needs 11",
}


def arguments():
    plan = Plan.from_environment(kills=150, pauses=0, publications=500_000, rate=2000, idle=5)
    numbers = {name: (getattr(plan, name), text) for name, text in HELPS.items()}
    cli = add_int_options(parser(__doc__, "failover"), numbers)
    text = "no TCP between nodes: deaths are noticed by gossip alone"
    cli.add_argument("--gossip-only", action="store_true", help=text)
    return cli.parse_args(), plan


def main():
    options, plan = arguments()
    given = vars(options)
    out = given.pop("json")
    plan = dataclasses.replace(plan, **given)
    report = asyncio.run(failover(plan, log=lambda text: print(text, file=sys.stderr, flush=True)))
    text = json.dumps({**report.figures(), "problems": report.problems()}, indent=2)
    if out:
        out.write_text(text + "\n")
    print(text)
    if problems := report.problems():
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    main()
