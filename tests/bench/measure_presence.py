"""Measures the cost of very many members joining and leaving a presence channel, with Pusher clients and with
Centrifuge clients; run by `tests/bench/measure presence`.

Three nodes. The members join in sequence, and each receives the joins of all later ones. Then all but one leave at
once.
"""

import asyncio
import statistics
import time
from typing import Any

from harness import Cluster, cluster
from harness.benchmark import add_int_options, machine, parser, print_results
from harness.presence_members import CentrifugeMember, Member, Members, PusherMember
from harness.pusher import CONFIG

NODES = 3
KINDS: dict[str, type[Member]] = {"Pusher": PusherMember, "Centrifuge SDK": CentrifugeMember}
SETTINGS = CONFIG.replace("presence = true", "presence = true\nallow_subscribe = true\nallow_presence = true")


def resource_usage(c: Cluster) -> tuple[float, float]:
    """CPU seconds and bytes of all nodes."""
    return sum(node.cpu_seconds() for node in c), sum(node.anonymous_bytes() for node in c)


def join_and_leave(c: Cluster, kind: type[Member], members: int) -> dict[str, float]:
    presence_members, before, started = Members(), resource_usage(c), time.monotonic()
    try:
        for number in range(members):
            presence_members.add(kind(c[number % NODES], f"user-{number}"))
            presence_members.read()
        presence_members.wait_until_first_receives(kind.join_marker, members - 1)
        here, join_s = resource_usage(c), time.monotonic() - started
        presence_members.disconnect_others()
        left_at = time.monotonic()
        presence_members.wait_until_first_receives(kind.leave_marker, members - 1)
        after = resource_usage(c)
        return {
            "come_s": join_s,
            "go_s": time.monotonic() - left_at,
            "cpu_ms": (after[0] - before[0]) * 1000 / members,
            "memory_kb": (here[1] - before[1]) / 1000 / members,
        }
    finally:
        presence_members.close()


async def measure_all(members: int, rounds: int) -> dict[str, Any]:
    runs: dict[str, list[dict[str, float]]] = {kind: [] for kind in KINDS}
    for _ in range(rounds):
        for name, kind in KINDS.items():
            async with cluster(NODES, more=SETTINGS) as c:
                runs[name].append(await asyncio.to_thread(join_and_leave, c, kind, members))
    kinds = {
        name: {key: round(statistics.median(run[key] for run in found), 3) for key in found[0]}
        for name, found in runs.items()
    }
    return {"machine": machine(), "members": members, "kinds": kinds}


def main() -> None:
    numbers = {"members": (1000, "members of the channel"), "rounds": (3, "runs of each kind, in turns")}
    options = add_int_options(parser(__doc__, "presence"), numbers).parse_args()
    found = asyncio.run(measure_all(options.members, options.rounds))
    rows = []
    for figure, unit in (("come_s", "s"), ("go_s", "s"), ("cpu_ms", "ms a member"), ("memory_kb", "KB a member")):
        ours, others = (found["kinds"][name][figure] for name in KINDS)
        ratio = f"{ours / others:.2f} of it" if others > 0 else "-"
        rows.append((f"{figure.split('_')[0]}, Pusher", f"{ours} {unit}, {ratio}"))
        rows.append((f"{figure.split('_')[0]}, Centrifuge SDK", f"{others} {unit}"))
    print_results(found, rows, options.json)


if __name__ == "__main__":
    main()
