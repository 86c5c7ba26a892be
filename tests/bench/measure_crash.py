"""Repeatedly kills all nodes at once under load and restarts them; run by `tests/bench/measure crash`.

An SDK client must resume each time. Fails if an acknowledged publication is lost; with an interval in `--sync`,
or with `--lose-disk 1`, only if it was acknowledged before the last disk write. With `--copies 1 --lose-disk 1`, one disk is
lost each time, and the run fails unless it detects the loss.
"""

import asyncio
import dataclasses
import json
import sys

from harness import connect
from harness.benchmark import add_int_options, parser
from harness.cluster import Cluster
from harness.cluster_crash import rounds

NUMBERS = {
    "rounds": (50, "how often"),
    "load_ms": (1500, "how long clients publish before each"),
    "copies": (2, "nodes that hold each publication"),
    "lose_disk": (0, "1: a disk is lost each time"),
}


async def client(c: Cluster, of: str) -> object:
    return await connect("js", c[0], token=of)


def main() -> None:
    arguments = add_int_options(parser(__doc__, "crash"), NUMBERS)
    arguments.add_argument("--sync", default="", help="`data_sync` [not set]")
    options = arguments.parse_args()
    loses = bool(options.lose_disk)
    results = asyncio.run(
        rounds(
            options.rounds,
            options.load_ms / 1000,
            options.copies,
            options.sync,
            loses,
            None if loses else client,
            log=lambda text: print(text, file=sys.stderr, flush=True),
        )
    )
    lost = sum(result.lost for result in results)
    figures = {
        "rounds": len(results),
        "acknowledged": max(result.acknowledged for result in results),
        "lost": lost,
        "lost after the last write": sum(result.lost_late for result in results),
        "longest time since the last write in seconds": round(max(result.write_lag_s for result in results), 3),
        "longest start in seconds": round(max(result.restart_s for result in results), 1),
    }
    text = json.dumps({**figures, "each": [dataclasses.asdict(it) for it in results]}, indent=2)
    if options.json:
        options.json.write_text(text + "\n")
    print(json.dumps(figures, indent=2))
    if (lost > 0) != (loses and options.copies == 1):
        sys.exit(f"{lost} publications are lost")


if __name__ == "__main__":
    main()
