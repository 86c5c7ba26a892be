"""Injects node faults, generated from a seed. Each fault begins when the cluster is healthy again."""

import asyncio
import contextlib
import dataclasses
import random

from .recorder import Resumption
from .recovering_client import RecoveringClient
from .waiting import DEADLINE_S

ROLES = ("owner", "follower", "gateway")
PROBE_S = 0.02
PAUSE_S_MIN = 0.1
# The share of killed nodes that restart before any node can have detected the failure.
AT_ONCE = 0.25


@dataclasses.dataclass
class Fault:
    """A fault of the node that has the given role, at that time, for the channel or client with index `pick`."""

    kind: str
    role: str
    pick: int
    seconds: float = 0.0
    at_once: bool = False
    victim: str = ""
    channel: str = ""
    # Seconds from the kill to the next delivery, at the slowest subscriber.
    resumed_s: float | None = None

    def __str__(self):
        how = f"{self.seconds:.1f} s" if self.kind == "pause" else ""
        how = "started at once" if self.at_once else how
        resumed = "" if self.resumed_s is None else f"resumed after {self.resumed_s:.2f} s"
        parts = [self.kind, self.role, self.victim, self.channel, how, resumed]
        return " ".join(filter(None, parts))


def schedule(seed, kills, pauses, pause_s_max):
    """Generates the faults for a seed: roles rotate, and pauses are mixed in with the kills."""
    rng = random.Random(seed)
    lengths = pause_lengths(rng, pauses, pause_s_max)
    kinds = ["kill"] * kills + ["pause"] * pauses
    rng.shuffle(kinds)
    turns = {"kill": 0, "pause": 0}
    faults = []
    for kind in kinds:
        role = ROLES[turns[kind] % len(ROLES)]
        turns[kind] += 1
        fault = Fault(kind, role, rng.randrange(1 << 16))
        if kind == "pause":
            fault.seconds = lengths.pop()
        else:
            fault.at_once = rng.random() < AT_ONCE
        faults.append(fault)
    return faults


def pause_lengths(rng, number, most_s):
    """Returns `number` pause durations in seconds: the longest, the shortest, and a log-uniform spread between them."""
    drawn = [PAUSE_S_MIN * (most_s / PAUSE_S_MIN) ** rng.random() for _ in range(number)]
    lengths = [round(length, 2) for length in [most_s, PAUSE_S_MIN, *drawn][:number]]
    rng.shuffle(lengths)
    return lengths


class Probe:
    """Publishes to a channel every 20 ms on one surviving node, and subscribes on all surviving nodes."""

    def __init__(self, recorder, channel, nodes):
        self._recorder, self.channel, self._nodes = recorder, channel, nodes
        self._stack = contextlib.AsyncExitStack()
        self.listeners = []

    async def __aenter__(self):
        """Waits until every subscriber has received a publication of the probe."""
        await self._stack.__aenter__()
        for node in self._nodes:
            subscriber_log = self._recorder.late_subscriber_log(f"probe-{node.name}", "probe", [self.channel])
            client = RecoveringClient(subscriber_log.name, [node], subscriber_log)
            self.listeners.append(subscriber_log)
            await self._stack.enter_async_context(client)
            self._publisher = client
        publisher_log = self._recorder.publisher_log(self.channel, "probe")
        resumption = Resumption(self.listeners, [self.channel])
        task = asyncio.ensure_future(self._publish(publisher_log))
        self._stack.push_async_callback(self._stop, task)
        await resumption.worst(DEADLINE_S)
        return self

    async def __aexit__(self, *_):
        await self._stack.aclose()

    async def _publish(self, publisher_log):
        while True:
            await self._publisher.publish([publisher_log])
            await asyncio.sleep(PROBE_S)

    async def _stop(self, task):
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task
        await self._publisher.wait_for_responses(DEADLINE_S)


class Faults:
    """Executes a fault schedule on a cluster under traffic."""

    def __init__(self, c, traffic, log=print, idle_s=0):
        self._cluster, self._traffic, self._log, self._idle_s = c, traffic, log, idle_s

    async def execute(self, faults):
        for number, fault in enumerate(faults, 1):
            await self._cluster.wait_healthy()
            await asyncio.sleep(self._idle_s)
            await getattr(self, f"_{fault.kind}")(fault)
            self._log(f"{number}/{len(faults)} {fault}")
        await self._cluster.wait_healthy()

    async def _kill(self, fault):
        victim = await self._victim(fault)
        survivors = [node for node in self._cluster if node is not victim]
        channels = {fault.channel}
        if fault.role == "gateway":
            channels.update(await self._channels_not_owned_by(victim))
        async with Probe(self._traffic.recorder, fault.channel, survivors) as probe:
            cut_off = self._subscriber_logs_on(victim, channels)
            listeners = cut_off if fault.role == "gateway" else probe.listeners
            resumption = Resumption(listeners, channels)
            victim.kill()
            if fault.at_once:
                victim.launch()
            fault.resumed_s = await resumption.worst(DEADLINE_S)
        if not fault.at_once:
            victim.launch()

    def _subscriber_logs_on(self, node, channels):
        """The logs of the clients that are connected to this node and subscribed to any of these channels."""
        subscriber_logs = [client.subscriber_log for client in self._traffic.clients if client.node is node]
        return [subscriber_log for subscriber_log in subscriber_logs if subscriber_log.channels & channels]

    async def _pause(self, fault):
        victim = await self._victim(fault)
        victim.pause()
        try:
            await asyncio.sleep(fault.seconds)
        finally:
            victim.resume()

    async def _victim(self, fault):
        """Returns the node that currently has the role. Records it and a channel in the fault."""
        if fault.role == "gateway":
            victim = await self._gateway(fault)
        else:
            channels = self._traffic.channels
            fault.channel = channels[fault.pick % len(channels)]
            names = await self._placement(fault.channel)
            victim = self._cluster.named(names[ROLES.index(fault.role)])
        fault.victim = victim.name
        return victim

    async def _gateway(self, fault):
        """Returns a client's gateway. Records one of the client's channels that this node doesn't own, if there is
        one, so that the fault affects only the client's connection."""
        clients = [client for client in self._traffic.clients if client.node is not None]
        client = clients[fault.pick % len(clients)]
        own = sorted(client.subscriber_log.channels)
        others = [name for name in await self._channels_not_owned_by(client.node) if name in own]
        fault.channel = (others or own)[fault.pick % len(others or own)]
        return client.node

    async def _channels_not_owned_by(self, node):
        channels = self._traffic.channels
        placed = await asyncio.gather(*(self._placement(channel) for channel in channels))
        return [name for name, at in zip(channels, placed, strict=True) if at[0] != node.name]

    async def _placement(self, channel):
        return await self._cluster.running[0].placement(channel)
