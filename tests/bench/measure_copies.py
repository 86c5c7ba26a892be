"""Measures the cost of replication: CPU and latency of an acknowledged publication with replication factors 1, 2
and 3, on four nodes, in interleaved runs; run by `tests/bench/measure copies`.

Publisher, owner and subscriber are on three different nodes. CPU is the total of all four nodes, minus their idle
usage. The clients share this machine's cores.
"""

import asyncio
import statistics

from harness import cluster
from harness.benchmark import add_int_options, format_latencies, machine, parser, print_results
from harness.latency import latency, measure_cpu

NODES = 4
COPIES = (1, 2, 3)


async def publish(copies, rate, seconds, idle_s):
    """One run on a new cluster. The clusters differ only in names and ports."""
    async with cluster(NODES, more=f"copies = {copies}\n") as c:
        publisher, owner, subscriber, _ = c
        channel = await c.key(owner, "long:")
        _, idle = await measure_cpu(c, asyncio.sleep(idle_s))
        found, cpu = await measure_cpu(c, latency(publisher, subscriber, channel, rate, seconds))
    found["idle_percent"] = round(sum(idle) * 100 / idle_s, 2)
    idle_usage = sum(idle) / idle_s * found["sent"] / rate
    found["cpu_us"] = round((sum(cpu) - idle_usage) * 1e6 / found["sent"], 1)
    found["cpu_us_with_idle"] = round(sum(cpu) * 1e6 / found["sent"], 1)
    return found


def median(runs):
    """The median over the runs, for each metric."""
    found = {"cpu_us": statistics.median(run["cpu_us"] for run in runs)}
    found["cpu_us_with_idle"] = statistics.median(run["cpu_us_with_idle"] for run in runs)
    for figure in ("acknowledge_us", "deliver_us"):
        found[figure] = {name: statistics.median(run[figure][name] for run in runs) for name in runs[0][figure]}
    return {**found, "runs": runs}


async def measure(options):
    found = {"machine": machine(), "nodes": NODES, "rate": options.rate}
    runs = {copies: [] for copies in COPIES}
    for _ in range(options.rounds):
        for copies in COPIES:
            run = await publish(copies, options.rate, options.seconds, options.idle)
            runs[copies].append(run)
    return {**found, "copies": {copies: median(each) for copies, each in runs.items()}}


def rows_of(found):
    rows = []
    for copies, part in found["copies"].items():
        cpu = f"{part['cpu_us']} µs ({part['cpu_us_with_idle']} µs with what idles)"
        rows.append((f"copies = {copies}, CPU of all nodes a publication", cpu))
        rows.append((f"copies = {copies}, publish → acknowledge", format_latencies(part["acknowledge_us"])))
        rows.append((f"copies = {copies}, publish → deliver", format_latencies(part["deliver_us"])))
    return rows


def main():
    arguments = add_int_options(
        parser(__doc__, "copies"),
        {
            "rate": (1000, "publications a second, 1000 at most: a connection may send no more"),
            "seconds": (8, "how long each run lasts"),
            "rounds": (3, "runs with each number of copies"),
            "idle": (3, "seconds in which nothing happens, before each run"),
        },
    )
    options = arguments.parse_args()
    found = asyncio.run(measure(options))
    print_results(found, rows_of(found), options.json)


if __name__ == "__main__":
    main()
