"""Counts the work of one message from user to user; run by `tests/bench/measure message`.

Three nodes run under callgrind. The publisher, the owner of the inbox and the subscriber are each on another one. Each
message is sent when the previous one has arrived, so the nodes batch nothing. Their idle work is subtracted. The binary
needs its symbols.
"""

import argparse
import asyncio
import itertools
import pathlib
import re
import statistics
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

from harness import Cluster, cluster
from harness.advice import setting
from harness.benchmark import add_int_options, machine, parser, print_results
from harness.node import Node
from harness.raw import Raw
from harness.settings import RARE_PINGS, token

ROLES = ("publisher", "owner", "subscriber")
COUNTS = ("instructions", "cache-misses", "allocations", "task-polls")
# The events of callgrind, and the functions whose calls are counted.
EVENTS = {"instructions": "Ir", "cache-misses": "I1mr"}
CALLS = {
    "allocations": re.compile(r"mi_(malloc|zalloc|realloc)_aligned"),
    "task-polls": re.compile(r"tokio::runtime::task::raw::poll"),
}
# The caches have fixed sizes, so that the counts don't depend on the CPU. Nodes start without instrumentation, which
# is ten times faster.
CALLGRIND = (
    *("valgrind", "--quiet", "--tool=callgrind", "--instr-atstart=no", "--compress-strings=no"),
    *("--cache-sim=yes", "--I1=32768,8,64", "--D1=32768,8,64", "--LL=8388608,16,64"),
)
# These functions have most of the idle work. They aren't counted, because a busy machine calls them less often.
PERIODIC = (
    "orbweb_slots::owner::Ownership::tick",
    "orbweb_membership::gossip::GossipTask::run*",
    "chitchat::server::spawn_chitchat*",
)
NOT_COUNTED = (*(f"--toggle-collect={function}" for function in PERIODIC), "--collect-atstart=yes")
# Callgrind stops a node while it writes a profile, and that must not look like a failure. Few slots start quickly.
SETTINGS = (*RARE_PINGS, *setting("gossip_interval=1s", "slots=256", "inbox.allow_publish=true"))
NO_HISTORY = tuple(setting("inbox.history_size=0", "inbox.history_ttl=0s", "inbox.recovery=false"))
PAYLOAD = "x" * 126
# Longer than QUIC's ACK delay, so no ACK shares a packet with the next message. Under callgrind, replication takes about
# as long as that delay. So the machine's speed decides whether the owner's ACK shares a packet with its reply.
PAUSE_S = 0.015
# Enough to fill a history, so that each later message evicts one.
WARM_UP_MESSAGES = 150
# Periodic work repeats after this time. Each count lasts a multiple of it, so the idle work can be subtracted exactly.
PERIOD_S = 5
IDLE_ROUNDS = 3
TIMEOUT_S = 180

Counts = dict[str, float]


def read_profile(path: pathlib.Path) -> Counter[str]:
    counts: Counter[str] = Counter()
    names: list[str] = []
    caller = callee = ""
    for line in path.read_text(errors="replace").splitlines():
        if line.startswith("events:"):
            names = line.split()[1:]
        elif line.startswith("totals:"):
            totals = dict(zip(names, map(int, line.split()[1:]), strict=False))
            counts.update({name: totals.get(event, 0) for name, event in EVENTS.items()})
        elif line.startswith("fn="):
            caller = line.removeprefix("fn=")
        elif line.startswith("cfn="):
            callee = line.removeprefix("cfn=")
        elif line.startswith("calls="):
            for name, function in CALLS.items():
                if function.match(callee) and not function.match(caller):
                    counts[name] += int(line.removeprefix("calls=").split()[0])

    missing = [name for name in COUNTS if not counts[name]]
    assert not missing, f"{path} has no {', '.join(missing)}: does the binary have symbols?"
    return counts


class Profiler:
    """Controls the callgrind of each node."""

    def __init__(self, nodes: list[Node], directory: pathlib.Path) -> None:
        self.nodes = nodes
        self.directory = directory
        self.dumps = 0

    async def command(self, *words: str) -> None:
        async def send(node: Node) -> None:
            vgdb = await asyncio.create_subprocess_exec(
                "vgdb", f"--pid={node.pid}", *words, stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.PIPE
            )
            _, errors = await vgdb.communicate()
            assert vgdb.returncode == 0, errors.decode()

        await asyncio.gather(*map(send, self.nodes))

    async def count(self, work: Callable[[], Awaitable[None]]) -> tuple[list[Counter[str]], float]:
        """Returns each node's counts during the work and the rest of its last period, and that time in seconds."""
        await self.command("zero")
        started = time.monotonic()
        await work()
        await asyncio.sleep((started - time.monotonic()) % PERIOD_S)
        seconds = time.monotonic() - started

        await self.command("dump")
        self.dumps += 1
        return [read_profile(self.directory / f"{node.pid}.{self.dumps}") for node in self.nodes], seconds


async def find_user(nodes: Cluster, owner: Node, follower: Node) -> str:
    for number in itertools.count():
        if (await nodes[0].placement(f"#u{number}"))[:2] == [owner.name, follower.name]:
            break
        assert number < 1000, "no user has this placement"
    return f"u{number}"


async def send_messages(sender: Raw, recipient: Raw, user: str, number: int) -> None:
    for _ in range(number):
        reply = await sender.call(TIMEOUT_S, publish={"channel": f"#{user}", "data": PAYLOAD})
        assert "error" not in reply, reply
        push = await recipient.receive(TIMEOUT_S)
        assert push["push"]["pub"]["data"] == PAYLOAD, push
        await asyncio.sleep(PAUSE_S)


async def count_rounds(
    profiler: Profiler, send: Callable[[], Awaitable[None]], options: argparse.Namespace
) -> dict[str, Counts]:
    """Returns each role's counts for one message: the medians of all rounds."""
    idle = [await profiler.count(lambda: asyncio.sleep(PERIOD_S / 2)) for _ in range(IDLE_ROUNDS)]
    rounds = [await profiler.count(send) for _ in range(options.rounds)]

    def median(node: int, name: str) -> float:
        idle_rate = statistics.median(counts[node][name] / seconds for counts, seconds in idle)
        own = [counts[node][name] - idle_rate * seconds for counts, seconds in rounds]
        return statistics.median(own) / options.messages

    return {role: {name: median(node, name) for name in COUNTS} for node, role in enumerate(ROLES)}


async def measure(settings: tuple[str, ...], directory: pathlib.Path, options: argparse.Namespace) -> dict[str, Counts]:
    directory.mkdir(parents=True)
    prefix = (*CALLGRIND, *NOT_COUNTED, f"--callgrind-out-file={directory}/%p")
    async with cluster(3, start=False, prefix=prefix, args=[*SETTINGS, *settings], one_thread=True) as nodes:
        for node in nodes:
            await node.start(TIMEOUT_S)
        publisher, owner, subscriber = nodes
        user = await find_user(nodes, owner, follower=subscriber)

        async with await Raw.dial(publisher.ws) as sender, await Raw.dial(subscriber.ws) as recipient:
            await sender.connect(token=token("sender"))
            await recipient.connect(token=token(user))
            profiler = Profiler(list(nodes), directory)
            await profiler.command("instrumentation", "on")
            await send_messages(sender, recipient, user, WARM_UP_MESSAGES)
            found = await count_rounds(
                profiler, lambda: send_messages(sender, recipient, user, options.messages), options
            )

    return found | {"all": {name: sum(found[role][name] for role in ROLES) for name in COUNTS}}


def main() -> None:
    numbers = {"messages": (200, "messages in each round"), "rounds": (5, "rounds")}
    arguments = add_int_options(parser(__doc__, "message"), numbers)
    arguments.add_argument("--profiles", type=pathlib.Path, help="a new directory for callgrind's profiles")
    options = arguments.parse_args()

    with tempfile.TemporaryDirectory(prefix="orbweb-profiles-") as temporary:
        directory = (options.profiles or pathlib.Path(temporary)).resolve()
        cases = {"direct": NO_HISTORY, "history": ()}
        counts = {name: asyncio.run(measure(settings, directory / name, options)) for name, settings in cases.items()}

    found: dict[str, Any] = {"machine": machine(), **counts}
    text = "{instructions:,.0f} instructions, {cache-misses:,.0f} cache misses, {allocations:.1f} allocations, {task-polls:.1f} task polls"
    rows = [(f"{case}, {role}", text.format(**own)) for case, roles in counts.items() for role, own in roles.items()]
    print_results(found, rows, options.json)


if __name__ == "__main__":
    main()
