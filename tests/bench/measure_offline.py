"""Kills nodes in sequence while users connect and disconnect, and checks the `offline` events; run by
`tests/bench/measure offline`. Prints progress on standard error.

At each kill, every second user of that node stays offline until the backend has received the event. The others
reconnect to another node immediately. Fails if an `offline` event is missing, or is sent for a user who is online.
"""

import argparse
import asyncio
import sys
import time
from typing import Any

from harness import Cluster, Node, Raw, cluster, eventually, token
from harness.backend import Backend
from harness.benchmark import add_int_options, machine, parser, percentiles, print_results

AWAY_S = 2
HOOK = """
[[hooks]]
name = "news"
url = "http://127.0.0.1:{port}/news"
timeout = "2s"
"""
SETTINGS = (
    "events.hook=news",
    f"session.offline_after={AWAY_S}s",
    "client.ping_interval=10m",
    "client.pong_timeout=5m",
)


class Users:
    """The users. Each is connected to a node, or deliberately offline."""

    def __init__(self, backend: Backend, count: int) -> None:
        self.backend = backend
        self.names = [f"u{number}" for number in range(count)]
        self.at: dict[str, tuple[Node, Raw]] = {}
        self.away: dict[str, float] = {}
        self.latencies: list[float] = []
        self.problems: list[str] = []
        self.events: dict[str, dict[str, Any]] = {}
        backend.responses["news"] = self.on_events

    async def connect(self, name: str, node: Node) -> None:
        async def dial() -> Raw:
            client = await Raw.dial(node.ws)
            await client.connect(token=token(name))
            return client

        self.at[name] = (node, await eventually(dial, 15, f"{name} connects to {node.name}"))

    def on_events(self, body: dict[str, Any]) -> dict[str, Any]:
        """Records the events that the backend receives. Offline users reconnect only after their event has arrived."""
        for event in body["events"]:
            # In some node versions, event ids are unique only per user.
            key = f"{event['id']} {event.get('user')}"
            if self.events.setdefault(key, event) is event and event["type"] == "offline":
                if event["user"] in self.away:
                    self.latencies.append(time.monotonic() - self.away.pop(event["user"]))
                else:
                    self.problems.append(f"{event} was told, and the user is there")
        return {}

    def last(self, name: str) -> str | None:
        """The type of the latest event that the backend received for a user."""
        events = [event for event in self.events.values() if event.get("user") == name]
        return max(events, key=lambda event: event["id"])["type"] if events else None

    async def on_node_killed(self, node: Node, others: list[Node]) -> None:
        """Handles the users of a node that was killed."""
        lost = [name for name, (at, _) in self.at.items() if at is node]
        for name in lost[::2]:
            del self.at[name]
            self.away[name] = time.monotonic()
        await asyncio.gather(*(self.connect(name, others[n % len(others)]) for n, name in enumerate(lost[1::2])))


async def kill_one(c: Cluster, node: Node, users: Users) -> None:
    others = [other for other in c if other is not node]
    node.kill()
    await users.on_node_killed(node, others)
    gone = list(users.away)
    await eventually(lambda: not users.away, 60, "each `offline` is told")
    await node.start()
    await c.wait_healthy()
    # The users are spread over the nodes again.
    await asyncio.gather(*(users.connect(name, node) for name in gone))
    await eventually(lambda: {users.last(name) for name in users.names} == {"online"}, 30, "all are online")


async def measure(options: argparse.Namespace) -> dict[str, Any]:
    backend = Backend()
    await backend.start()
    users = Users(backend, options.users)
    settings = [arg for setting in SETTINGS for arg in ("--set", setting)]
    try:
        async with cluster(3, peers=True, args=settings, more=HOOK.format(port=backend.port)) as c:
            await c.wait_healthy()
            await asyncio.gather(*(users.connect(name, c[n % 3]) for n, name in enumerate(users.names)))
            await eventually(lambda: {users.last(name) for name in users.names} == {"online"}, 30, "all are online")
            for number in range(options.kills):
                await kill_one(c, c[number % 3], users)
                output = f"{len(users.latencies)} offline, {len(users.problems)} untrue"
                print(f"{number + 1}/{options.kills} {output}", file=sys.stderr, flush=True)
    finally:
        await backend.stop()
    waits = percentiles(users.latencies, 2, p50=0.5, p99=0.99, max=1.0)
    found = {"kills": options.kills, "offline": len(users.latencies), "after_s": waits, "problems": users.problems}
    return {"machine": machine(), **found}


def rows_of(found: dict[str, Any]) -> list[tuple[str, str]]:
    after = found["after_s"]
    waits = f"p50 {after['p50']} s, p99 {after['p99']} s, max {after['max']} s"
    return [
        (f"{found['kills']} kills: users who stayed away and were told offline", str(found["offline"])),
        ("told offline while connected", str(len(found["problems"]))),
        ("from the kill until the backend knew", waits),
    ]


def main() -> None:
    arguments = add_int_options(
        parser(__doc__, "offline"),
        {"kills": (100, "kill -9 of each node in turn"), "users": (60, "users, each with one connection")},
    )
    options = arguments.parse_args()
    found = asyncio.run(measure(options))
    print_results(found, rows_of(found), options.json)
    if found["problems"]:
        sys.exit("\n".join(found["problems"]))


if __name__ == "__main__":
    main()
