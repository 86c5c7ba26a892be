"""Measures how a cluster of real processes scales: at startup, when idle, under publish load, when a node is killed
and when one joins; run by `tests/bench/measure scale`. Prints a Markdown table.

All nodes and clients share this machine's cores, so times grow with the total work of all nodes; the CPU usage per
node doesn't. A datagram is one buffer passed to the kernel, which may hold several packets for one peer.
"""

import argparse
import asyncio
import contextlib
import itertools
import pathlib
import statistics
import time

from harness import cluster, eventually
from harness.benchmark import add_int_options, machine, parser, print_results
from harness.cluster import SLOTS
from harness.failover import Plan, Report
from harness.latency import latency, measure_cpu
from harness.listeners import read_all, running, subscribers
from harness.recorder import Recorder
from harness.traffic import Traffic
from harness.waiting import DEADLINE_S

# Seconds within which subscribers must have all publications.
CAUGHT_UP_S = 20.0
CONVERGED_S = 180.0
POLL_S = 0.02
# More nodes than this leave little CPU, so they are polled less often and get longer timeouts.
LARGE = 40
# The column headings, and where each column's value is in the results.
COLUMNS = {
    "nodes": ("nodes",),
    "links a node": ("links",),
    "memory a node, PSS, MB": ("memory_mb", "pss"),
    "start, s": ("start", "seconds"),
    "start, CPU a node, ms": ("start", "cpu_ms"),
    "at rest, CPU a node, ms/s": ("idle", "cpu_ms"),
    "at rest, datagrams a node, 1/s": ("idle", "datagrams"),
    "at rest, bytes a node, 1/s": ("idle", "bytes"),
    "a publication, datagrams": ("publication", "datagrams"),
    "a publication, p99, ms": ("publication", "p99_ms"),
    "a publication to every node, datagrams": ("publication_to_all", "datagrams"),
    **{
        f"{args}, {figure}": (name, key)
        for name, args in (("death", "kill -9"), ("join", "join"))
        for figure, key in (
            ("s", "seconds"),
            ("claims", "claims"),
            ("datagrams", "datagrams"),
            ("CPU a node, ms", "cpu_ms"),
        )
    },
}


def datagrams():
    """UDP datagrams that the processes of this machine have sent."""
    lines = pathlib.Path("/proc/net/snmp").read_text().splitlines()
    names, values = (line.split() for line in lines if line.startswith("Udp: "))
    return int(values[names.index("OutDatagrams")])


def loopback_bytes():
    """Bytes that went over loopback."""
    lines = pathlib.Path("/proc/net/dev").read_text().splitlines()
    (values,) = (line.split()[1:] for line in lines if line.split()[0] == "lo:")
    return int(values[0])


def poll_s(c, least=POLL_S):
    """The poll interval. Each poll is work for all nodes, and large clusters leave little CPU."""
    return least if len(c.running) <= LARGE else 1.0


async def wait_converged(c, observer):
    """Waits until exactly the running nodes have converged: views are equal, and each slot has one owner and is
    fully replicated. It polls only one node, because polling each for all others would cost more than what is
    measured."""
    names = sorted(node.name for node in c.running)

    async def agreed():
        members = await observer.members()
        assert sorted(members) == names, f"members: {sorted(members)}"
        members_list = list(members.values())
        assert len({each["view_hash"] for each in members_list}) == 1, "views differ"
        assert sum(each["slots_owned"] for each in members_list) == SLOTS, "not every slot has one owner"
        for missing in ("slots_claiming", "slots_under_replicated", "slots_astray"):
            assert not any(each[missing] for each in members_list), missing
        return True

    await eventually(agreed, CONVERGED_S, f"{len(names)} nodes are one cluster", poll_s(c))


async def claims_of(nodes):
    """Claims that each node has begun since its start."""
    found = await asyncio.gather(*(node.counter("orbweb_claim_begun_total") for node in nodes))
    return dict(zip(nodes, found, strict=True))


async def change(c, action):
    """The cost of a membership change, until the cluster has converged."""
    observer, there = c[0], c.running
    claims = await claims_of(there)
    cpu = {node: node.cpu_seconds() for node in there}
    sent, started = datagrams(), time.monotonic()
    await action()
    await wait_converged(c, observer)
    seconds, sent = time.monotonic() - started, datagrams() - sent
    stayed = [node for node in there if node.running]
    used_s = statistics.mean(node.cpu_seconds() - cpu[node] for node in stayed)
    begun = (await claims_of(c.running)).items()
    return {
        "seconds": round(seconds, 2),
        "claims": round(sum(number - claims.get(node, 0) for node, number in begun)),
        "datagrams": sent,
        "cpu_ms": round(used_s * 1000, 1),
    }


async def start(c, group):
    """Measures startup from the launch of the first process. `group` nodes start at once, and the next ones after
    convergence."""
    started = time.monotonic()
    for first in range(0, len(c), group):
        nodes = c.nodes[first : first + group]
        for node in nodes:
            node.launch()
        await asyncio.gather(*(node.ready(CONVERGED_S, poll=poll_s(c, 0.2)) for node in nodes))
        await wait_converged(c, c[0])
    seconds = time.monotonic() - started
    cpu = statistics.mean(node.cpu_seconds() for node in c)
    return {"seconds": round(seconds, 2), "cpu_ms": round(cpu * 1000)}


async def idle_cost(c, seconds):
    """The cost of an idle node per second."""
    sent, carried = datagrams(), loopback_bytes()
    _, cpu = await measure_cpu(c, asyncio.sleep(seconds))
    node_seconds = len(c) * seconds
    return {
        "cpu_ms": round(sum(cpu) * 1000 / node_seconds, 2),
        "datagrams": round((datagrams() - sent) / node_seconds, 1),
        "bytes": round((loopback_bytes() - carried) / node_seconds),
    }


async def settled(c):
    """Waits until the gossip about the startup is over: the bytes per second stop falling."""
    before = await idle_cost(c, 1)
    while (now := await idle_cost(c, 1))["bytes"] < 0.9 * before["bytes"]:
        before = now


async def publish(c, channel, idle, rate, seconds):
    """The cost of a publication with its publisher, owner and subscriber on three nodes."""
    publisher, _, subscriber = c.nodes[:3]
    sent, started = datagrams(), time.monotonic()
    found = await latency(publisher, subscriber, channel, rate, seconds)
    idle_usage = idle["datagrams"] * len(c) * (time.monotonic() - started)
    return {
        "datagrams": round((datagrams() - sent - idle_usage) / found["sent"], 1),
        "p99_ms": round(found["deliver_us"]["p99"] / 1000, 2),
    }


@contextlib.asynccontextmanager
async def subscribed_on_every_node(c, channel):
    """Each node has a subscriber of the channel."""
    async with contextlib.AsyncExitStack() as stack:
        clients = []
        for node in c:
            clients += await stack.enter_async_context(subscribers(node, channel, 1, node.name))
        await stack.enter_async_context(running(read_all(clients)))
        yield


async def survive(c, kills, rate):
    """Kills owners of busy channels in sequence. Fails if an acknowledged publication is lost."""
    plan, recorder = Plan(nodes=len(c), rate=rate), Recorder()
    async with Traffic(c, recorder, plan.channels, rate, sdks=()) as traffic:
        for channel in itertools.islice(itertools.cycle(plan.channels), kills):
            victim = c.named(await c.running[0].owner(channel))
            victim.kill()
            await c.gone(victim, channel, within=30, poll=poll_s(c))
            await wait_converged(c, c.running[0])
        await traffic.stop()
        report = Report(plan, 0, [], recorder, await traffic.arrived(CAUGHT_UP_S))
    assert not report.problems(), report.problems()
    print(f"{kills} kills; {recorder.acknowledged} publications acknowledged, none lost", flush=True)
    return {"kills": kills, "acknowledged": recorder.acknowledged}


async def measure_size(size, options):
    """The results for one cluster size."""
    more = f'gossip_interval = "{options.gossip}ms"\n'
    async with cluster(size, start=False, one_thread=False, more=more) as c:
        found = {"nodes": size, "start": await start(c, options.group or size)}
        await c.wait_for_liveness_connections()
        await settled(c)
        found["idle"] = await idle_cost(c, options.idle)
        found["links"] = max([await node.counter("orbweb_link_up") for node in c])
        pss = statistics.mean(node.pss_bytes() for node in c)
        found["memory_mb"] = {"pss": round(pss / 1e6, 1)}
        channel = await c.key(c[1], "long:")
        load = (channel, found["idle"], options.rate, options.seconds)
        found["publication"] = await publish(c, *load)
        async with subscribed_on_every_node(c, channel):
            found["publication_to_all"] = await publish(c, *load)
        victim = c[-1]
        key = await c.key(victim)

        async def death():
            victim.kill()
            # Until then, requests would also go to the dead node.
            await c.gone(victim, key, within=10 if size <= LARGE else 30, poll=poll_s(c))

        async def joins():
            node = c.node("joining")
            node.launch()
            await node.ready(DEADLINE_S if size <= LARGE else CONVERGED_S, poll_s(c))

        found["death"] = await change(c, death)
        found["join"] = await change(c, joins)
        if options.kills:
            found["survived"] = await survive(c, options.kills, options.rate)
    return found


async def measure(options):
    print(f"| {' | '.join(COLUMNS)} |\n|{' --- |' * len(COLUMNS)}", flush=True)
    found = {"machine": machine(), "sizes": []}
    for size in options.sizes:
        one = await measure_size(size, options)
        found["sizes"].append(one)
        print(f"| {' | '.join(f'{figure(one, column):,}' for column in COLUMNS)} |", flush=True)
    return found


def figure(found, column):
    """One metric for one cluster size."""
    for key in COLUMNS[column]:
        found = found[key]
    return found


def sizes_of(text):
    """Parses the cluster sizes. The publish measurement needs at least three nodes."""
    sizes = [int(size) for size in text.split(",")]
    if min(sizes) < 3:
        raise argparse.ArgumentTypeError("publisher, owner and subscriber are three nodes")
    return sizes


def main():
    arguments = add_int_options(
        parser(__doc__, "scale"),
        {
            "gossip": (100, "`gossip_interval` of the nodes, in milliseconds"),
            "group": (0, "nodes that start at once; 0 = all"),
            "kills": (0, "nodes that are killed at the end while clients publish"),
            "idle": (10, "seconds in which nothing happens"),
            "rate": (200, "publications a second"),
            "seconds": (5, "how long they are published"),
        },
    )
    text = "numbers of nodes [3,10,20]"
    arguments.add_argument("--sizes", type=sizes_of, default=[3, 10, 20], help=text)
    options = arguments.parse_args()
    found = asyncio.run(measure(options))
    print_results(found, [], options.json)


if __name__ == "__main__":
    main()
