"""Measures isolation from noisy neighbors; run by `tests/bench/measure isolation`.

It reports the latencies of a quiet channel: alone, and next to a hot channel, a channel with very many subscribers,
slow or stalled consumers, and a node with a slow link.

Three nodes in their own network namespace. The quiet channel's publisher, subscriber, owner and follower are on the
first two; the first also owns the other channels. The nodes and the quiet channel's clients preempt the load
generators, as if those ran on other machines. The loaded nodes still share this machine's cores with the quiet
channel. As a control for that, each load is also applied to a separate three-node cluster on this machine. A run
with too much CPU steal time is repeated.
"""

import asyncio
import contextlib
import functools
import itertools
import json
import os
import re
import statistics
import subprocess

from harness import cluster
from harness.benchmark import add_int_options, machine, parser, print_results, steal_seconds
from harness.bulk import Bulk
from harness.latency import latency
from harness.listeners import read_all, running, subscribers
from harness.raw import Raw
from harness.settings import token

NODES = 3
QUIET_RATE = 200
# The hot channel: publications per second, and the batch size.
HOT_RATE, HOT_BATCH = 3000, 60
# The large channel: its number of subscribers, and the rate and size of its publications.
ROOM, ROOM_RATE, ROOM_BYTES = 1000, 30, 100
# The busy channel: the rate and size of publications to stalled consumers, and over the slow link.
BUSY_RATE, BUSY_BYTES = 100, 32_768
CLIENTS = 5
# The bandwidth of the slow link: a third of the offered load. The rest is dropped.
LINK_KBYTES = 1000
# Frames that a slow consumer reads per second.
READS_RATE = 10
FIGURES = ("p50", "p99", "p999")
# The maximum share of CPU steal time during a run.
STEAL_MAX = 0.005
# A real-time process preempts a normal one immediately. Otherwise it may wait until the end of a scheduler tick, even
# if only a low-priority thread runs on that core.
REALTIME_PRIORITY = ("chrt", "--rr", "1")


@contextlib.asynccontextmanager
async def paced(rate, act, found, name, each=1):
    """Calls `act` up to `rate` times per second while the block runs. Records the achieved rate, multiplied by
    `each`."""
    loop = asyncio.get_running_loop()
    started, done = loop.time(), 0

    async def act_on():
        nonlocal done
        for done in itertools.count(1):
            await act()
            await asyncio.sleep(max(0, started + done / rate - loop.time()))

    async with running(act_on()):
        yield
        found[name] = round(done * each / (loop.time() - started))


async def read_slowly(clients):
    """Reads frames much more slowly than they arrive."""

    async def read(client):
        async for _ in client.messages():
            await asyncio.sleep(1 / READS_RATE)

    await asyncio.gather(*map(read, clients))
    # The node may disconnect them.
    await asyncio.Event().wait()


@contextlib.asynccontextmanager
async def busy(node, channel, found):
    """Publishes to a channel at a high data rate."""
    async with await Raw.dial(node.ws) as publisher:
        await publisher.connect(token=token("busy"))
        await publisher.call(subscribe={"channel": channel})
        frame = json.dumps({"id": 9, "publish": {"channel": channel, "data": "x" * BUSY_BYTES}})
        kbytes = BUSY_BYTES / 1000
        send = paced(BUSY_RATE, lambda: publisher.socket.send(frame), found, "kbytes_a_second", kbytes)
        async with running(read_all([publisher])), send:
            yield


@contextlib.asynccontextmanager
async def alone(_):
    """The baseline: no other load."""
    yield {}


@contextlib.asynccontextmanager
async def hot_channel(c):
    async with Bulk(c.nodes[:2]) as bulk, contextlib.AsyncExitStack() as stack:
        hot, found = await c.key(c[0], "hot-"), {}
        batch = [{"publish": {"channel": hot, "data": {"n": n}}} for n in range(HOT_BATCH)]
        for node in c.nodes[1:]:
            clients = await stack.enter_async_context(subscribers(node, hot, 2, "hot"))
            await stack.enter_async_context(running(read_all(clients)))
        publish = paced(HOT_RATE / HOT_BATCH, lambda: bulk.commands(batch), found, "publications_a_second", HOT_BATCH)
        await stack.enter_async_context(publish)
        yield found


@contextlib.asynccontextmanager
async def large_room(c):
    """All subscribers are on the same node as the quiet channel's subscriber. Their data fits into their socket
    buffers, so they spend no CPU on reading it."""
    room, found = await c.key(c[0], "room-"), {"subscribers": ROOM}
    async with Bulk(c.nodes[:1]) as bulk, subscribers(c[1], room, ROOM, "guest") as clients:
        for client in clients:
            client.socket.transport.pause_reading()
        data = "x" * ROOM_BYTES
        publish = functools.partial(bulk.call, "publish", channel=room, data=data)
        async with paced(ROOM_RATE, publish, found, "publications_a_second"):
            yield found
        here = await c[1].counter("orbweb_gateway_connections")
        assert here >= ROOM, f"of {ROOM} in the room {here} are left"


@contextlib.asynccontextmanager
async def slow_consumers(c):
    found = {"stuck": CLIENTS, "slow": CLIENTS}
    before, channel = await closed(c), await c.key(c[0], "busy-")
    async with (
        subscribers(c[1], channel, CLIENTS, "stuck"),
        subscribers(c[1], channel, CLIENTS, "slow") as slow,
    ):
        async with running(read_slowly(slow)), busy(c[0], channel, found):
            yield found
        found["closed_slow"] = int(await closed(c) - before)
        assert found["closed_slow"] >= CLIENTS, "who doesn't read is parted with"


@contextlib.asynccontextmanager
async def slow_link(c):
    found, channel = {"link_kbytes_a_second": LINK_KBYTES}, await c.key(c[0], "busy-")
    async with subscribers(c[2], channel, CLIENTS, "far") as clients, running(read_all(clients)):
        limit(c[2].mesh_port)
        try:
            async with busy(c[0], channel, found):
                yield found
            found["packets_dropped"] = dropped()
            assert found["packets_dropped"] > 0, "the link was too slow for nothing"
        finally:
            nft("delete table inet slow")


LOADS = {
    "a hot channel": hot_channel,
    "a large room": large_room,
    "clients that read slowly or not": slow_consumers,
    "a node with a slow link": slow_link,
}


def kinds(c, other, names):
    """The measurements by name: each load on the control cluster and on the measured cluster."""
    found = {"alone": lambda: alone(c)}
    for name in names:
        load = LOADS[name]
        for where, nodes in ((" in another cluster", other), ("", c)):
            found[f"beside {name}{where}"] = functools.partial(load, nodes)
    return found


def limit(port):
    """Limits the bandwidth of UDP from and to this port."""
    nft("add table inet slow")
    nft("add chain inet slow input { type filter hook input priority 0 ; }")
    for side in ("sport", "dport"):
        over = f"limit rate over {LINK_KBYTES} kbytes/second counter drop"
        nft(f"add rule inet slow input udp {side} {port} {over}")


def dropped():
    """The number of packets that the limit has dropped so far."""
    return sum(map(int, re.findall(r"counter packets (\d+)", nft("list table inet slow"))))


def nft(args):
    done = subprocess.run(["nft", args], capture_output=True, text=True)
    assert done.returncode == 0, f"nft {args}: {done.stderr}"
    return done.stdout


async def closed(c):
    return sum([await node.counter("orbweb_gateway_closed_slow_total") for node in c])


async def undisturbed(once, tries):
    """Returns the first run with little CPU steal time, or the best of `tries` runs."""
    runs = []
    for _ in range(tries):
        runs.append(await once())
        if runs[-1]["stolen_share"] <= STEAL_MAX:
            break
    return min(runs, key=lambda run: run["stolen_share"])


async def quiet_channel(c):
    """A channel with history whose owner is the first node and whose follower is the second."""
    wanted = [c[0].name, c[1].name]
    for n in range(2000):
        if (await c[0].placement(f"long:{n}"))[:2] == wanted:
            return f"long:{n}"
    raise AssertionError(f"{wanted} hold none of 2000 channels")


async def measure(options):
    runs = {}
    found = {"machine": machine(), "rate": QUIET_RATE, "seconds": options.seconds}
    # No pings during the run: the large channel's subscribers read nothing, so they wouldn't respond.
    more = 'copies = 2\nclient.ping_interval = "10m"\n'
    # The nodes inherit it.
    os.sched_setscheduler(0, os.SCHED_RR, os.sched_param(1))
    async with cluster(NODES, more=more) as c, cluster(NODES, more=more) as other:
        channel = await quiet_channel(c)
        os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))

        async def once(load):
            async with load() as what:
                before = steal_seconds()
                run = await latency(c[0], c[1], channel, QUIET_RATE, options.seconds, by=REALTIME_PRIORITY)
                share = (steal_seconds() - before) / (os.cpu_count() * options.seconds)
            await c.wait_healthy()
            await other.wait_healthy()
            return {**run, "stolen_share": round(share, 4), "load": what}

        for _ in range(options.rounds):
            for name, load in kinds(c, other, options.load or LOADS).items():
                run = await undisturbed(functools.partial(once, load), options.tries)
                runs.setdefault(name, []).append(run)
    return {**found, "runs": runs}


def rows_of(found):
    rows = []
    for name, runs in found["runs"].items():
        for figure, label in (("acknowledge_us", "acknowledge"), ("deliver_us", "deliver")):
            middle = {f: statistics.median(run[figure][f] for run in runs) / 1000 for f in FIGURES}
            value = "p50 {p50:.2f} ms, p99 {p99:.2f} ms, p99.9 {p999:.2f} ms".format(**middle)
            rows.append((f"publish → {label}, {name}", value))
        reported = [f"{key} {value}" for key, value in runs[-1]["load"].items()]
        if reported:
            rows.append((f"  of these: {name}", ", ".join(reported)))
    peak = max(run["stolen_share"] for runs in found["runs"].values() for run in runs)
    rows.append(("taken by other machines", f"{100 * peak:.1f} % of the cores in a run at most"))
    return rows


def main():
    arguments = add_int_options(
        parser(__doc__, "isolation"),
        {
            "seconds": (10, "how long each run lasts"),
            "rounds": (3, "runs of each kind, in turns"),
            "tries": (4, "how often a run is made, at most, that other machines held up"),
        },
    )
    arguments.add_argument("--load", action="append", choices=list(LOADS), help="only this one; may be given again")
    options = arguments.parse_args()
    found = asyncio.run(measure(options))
    print_results(found, rows_of(found), options.json)


if __name__ == "__main__":
    main()
