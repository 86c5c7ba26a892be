"""A cluster of real processes: `async with cluster(3) as c:`."""

import asyncio
import contextlib
import itertools
import pathlib
import tempfile
import time

from .node import Node, orbweb
from .waiting import DEADLINE_S, POLL_S, eventually

SLOTS = 16384
# The minimum time in seconds in which nodes detect a failure by missing heartbeats alone.
FAILURE_DETECTION_S = 0.4


class Cluster:
    """The nodes of one cluster. `c[0]` is the seed of the others."""

    def __init__(self, directory, **options):
        self.directory = pathlib.Path(directory)
        self.options = options
        self.nodes = []
        self.secret = self.new_secret("secret")

    def __getitem__(self, number):
        return self.nodes[number]

    def __iter__(self):
        return iter(self.nodes)

    def __len__(self):
        return len(self.nodes)

    def new_secret(self, name):
        """Creates a file with a new secret."""
        path = self.directory / name
        path.write_text(orbweb("secret").stdout)
        path.chmod(0o600)
        return path

    def node(self, name=None, join=None, **options):
        """Creates a node without starting it. By default it joins through the first node. Every second node is
        single-threaded."""
        name = name or f"n{len(self.nodes) + 1}"
        options.setdefault("one_thread", len(self.nodes) % 2 == 1)
        join = self.nodes[:1] if join is None else join
        options = {"secret": self.secret, **self.options, **options}
        node = Node(name, self.directory, join=join, **options)
        self.nodes.append(node)
        return node

    def seed_with_all_peers(self):
        """Gives every node all others as seeds, for its next start."""
        for node in self.nodes:
            node.join = [other for other in self.nodes if other is not node]

    async def add(self, name=None, **options):
        """Starts a new node and waits until it is ready."""
        return await self.node(name, **options).start()

    @property
    def running(self):
        return [node for node in self.nodes if node.running]

    def named(self, name):
        return next(node for node in self.nodes if node.name == name and node.running)

    async def settled(self, within=DEADLINE_S):
        """Waits until every running node's view has exactly the running nodes, the views are equal, and each slot
        has one owner."""
        names = sorted(node.name for node in self.running)

        async def agreed():
            views = await asyncio.gather(*(node.members() for node in self.running))
            for node, view in zip(self.running, views, strict=True):
                assert sorted(view) == names, f"{node.name} sees {sorted(view)}, not {names}"
                owned = {name: member["slots_owned"] for name, member in view.items()}
                assert sum(owned.values()) == SLOTS, f"{node.name} says of slots: {owned}"
                # A node that isn't in the views yet owns nothing.
                assert all(owned.values()), f"{node.name} says of slots: {owned}"
                claiming = {name: member["slots_claiming"] for name, member in view.items()}
                assert not any(claiming.values()), f"{node.name} says of claims: {claiming}"
                hashes = {name: member["view_hash"] for name, member in view.items()}
                assert len(set(hashes.values())) == 1, f"{node.name} says of views: {hashes}"
            return True

        await eventually(agreed, within, "the cluster settled")
        return self

    async def wait_healthy(self, within=2 * DEADLINE_S):
        """Waits until the cluster is healthy: all nodes are running and ready, agree on ownership, and have all
        their slots fully replicated.

        A node that was paused repeatedly gets its slots back after a delay; `within` allows for the longest delay.
        """
        assert self.running == self.nodes, f"only {self.running} run"
        await asyncio.gather(*(node.ready(within) for node in self.nodes))
        await self.settled(within)
        await eventually(self._full, within, "every node serves with all copies")
        return self

    async def _full(self):
        members = await self.running[0].members()
        serving = {name: member["serving"] for name, member in members.items()}
        assert set(serving.values()) == {"full"}, serving
        for output in ("slots_under_replicated", "slots_astray"):
            slots = {name: member[output] for name, member in members.items()}
            assert not any(slots.values()), f"{output}: {slots}"
        return True

    async def slots(self):
        """Node name → number of slots owned, as the first running node reports it."""
        members = await self.running[0].members()
        return {name: member["slots_owned"] for name, member in members.items()}

    async def key(self, owner, prefix="chat:", avoid=()):
        """A key with this prefix that `owner` owns."""
        for number in itertools.count():
            key = f"{prefix}{number}"
            if key not in avoid and await self.running[0].owner(key) == owner.name:
                return key
            assert number < 2000, f"{owner} owns none of 2000 keys"

    async def wait_for_liveness_connections(self):
        """Waits until every pair of running nodes has a liveness connection."""

        async def all_connected():
            up = [await node.counter("orbweb_lifeline_up") for node in self.running]
            assert up == [len(up) - 1] * len(up), f"lifelines: {up}"
            return True

        await eventually(all_connected, what="lifelines between all")

    async def gone(self, node, key, within=DEADLINE_S, poll=POLL_S):
        """Waits until no other running node has `node` in its view, so that none considers it the owner of a key.
        Returns the seconds that this took. (`/api/status` would query the dead node.)"""
        started = time.monotonic()

        async def unanimous():
            others = [other for other in self.running if other is not node]
            owners = await asyncio.gather(*(other.owner(key) for other in others))
            return node.name not in owners

        await eventually(unanimous, within, f"{node.name} gone from every view", poll)
        return time.monotonic() - started

    def panics(self):
        """The log lines of all nodes that report a panic."""
        logs = self.directory.glob("*.log")
        return [
            f"{log.name}: {line}"
            for log in logs
            for line in log.read_text(errors="replace").splitlines()
            if "panicked at" in line
        ]

    def tails(self, lines=25):
        """The last lines of all logs, for a failed test."""
        return "\n".join(
            f"--- {log.name}\n" + "\n".join(log.read_text(errors="replace").splitlines()[-lines:])
            for log in sorted(self.directory.glob("*.log"))
        )


@contextlib.asynccontextmanager
async def cluster(size, start=True, peers=False, **options):
    """Starts `size` nodes in sequence, with the first as the seed, and waits until they converge. Kills them on
    exit.

    With `peers`, each node has all others as seeds, so any node can be restarted. A panic in any node fails the
    test.
    """
    with tempfile.TemporaryDirectory(prefix="orbweb-e2e-") as directory:
        web = Cluster(directory, **options)
        try:
            for _ in range(size):
                web.node()
            if peers:
                web.seed_with_all_peers()
            if start:
                for node in web.nodes:
                    node.launch()
                await asyncio.gather(*(node.ready() for node in web.nodes))
                if size > 1:
                    await web.settled()
            yield web
        except BaseException:
            print(web.tails())
            raise
        finally:
            for node in web.running:
                node.kill()
        panics = web.panics()
        assert not panics, "\n".join(panics)
