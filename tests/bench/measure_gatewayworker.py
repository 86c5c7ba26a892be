"""Measures the servers of a GatewayWorker application: their total CPU per message, and the memory per idle
connection; run by `tests/bench/measure gatewayworker`.

Idle CPU usage is reported separately, and isn't included in the cost of a message. "One address" is Orbweb in
single-address mode: each node has a local worker that reaches only this node, which forwards to the others.

With `--original`, GatewayWorker's own Register and Gateways are measured in the same run, with the same clients and
the same worker. The option names a directory in which `composer require workerman/gateway-worker` was run.
"""

import argparse
import asyncio
import contextlib
import functools
import json
import os
import pathlib
import signal
import statistics
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator, Callable
from typing import Any

from harness import ProcessExited, eventually
from harness.benchmark import add_int_options, machine, parser, print_results
from harness.gatewayworker import (
    BIND_UID,
    JOIN_GROUP,
    SECRET,
    SEND_TO_GROUP,
    SEND_TO_UID,
    Browser,
    Worker,
    gateways,
)
from harness.node import free_port
from harness.php import PHP

ORIGINAL = PHP / "original.php"
GROUP = json.dumps({"group": ["room"], "exclude": None})
IDLE = "a second at rest"
ONE_ADDRESS = "one address"
AT_ONCE = 50
TIMEOUT_S = 60


class Servers:
    """The processes that act as Register and Gateways."""

    def __init__(
        self, register: int, clients: list[int], pids: list[int], local_ports: list[int] | None = None
    ) -> None:
        self.register, self.clients, self.pids = register, clients, pids
        # In single-address mode: the ports at which workers reach their local nodes.
        self.local_ports = local_ports

    def cpu_seconds(self) -> float:
        return sum(map(cpu_seconds, self.pids))

    def memory_bytes(self) -> int:
        pages = [int(pathlib.Path(f"/proc/{pid}/statm").read_text().split()[1]) for pid in self.pids]
        return sum(pages) * os.sysconf("SC_PAGE_SIZE")


def cpu_seconds(pid: int) -> float:
    fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


@contextlib.asynccontextmanager
async def orbweb(
    size: int, one_address: bool = False, linger: str = "0s", only_quic: bool = False, resume: str = "off"
) -> AsyncIterator[Servers]:
    async with gateways(size, one_address, linger, only_quic=only_quic, resume=resume) as c:
        if size > 1:
            # Until then, nodes are still transferring snapshots.
            await c.wait_healthy()
        local_ports = [node.php_workers for node in c] if one_address else None
        yield Servers(c[0].php_workers, [node.php_clients for node in c], [node.pid for node in c], local_ports)
        assert await c[0].counter("orbweb_shortcut_up") == (size - 1 if one_address and not only_quic else 0)


def launch(wanted: dict[str, Any], output: pathlib.Path) -> subprocess.Popen:
    with output.open("wb") as out:
        return subprocess.Popen(
            ["php", str(ORIGINAL), "start"],
            stdin=subprocess.DEVNULL,
            stdout=out,
            stderr=subprocess.STDOUT,
            env={**os.environ, "ORIGINAL": json.dumps(wanted)},
            start_new_session=True,
        )


@contextlib.asynccontextmanager
async def original(installed: pathlib.Path, size: int) -> AsyncIterator[Servers]:
    """Starts GatewayWorker's own Register and `size` Gateways."""
    register, clients = free_port(), [free_port() for _ in range(size)]
    with tempfile.TemporaryDirectory() as files:
        wanted = {
            "installed": str(installed.resolve()),
            "files": files,
            "register": register,
            "clients": clients,
            "workers": [free_port() for _ in range(size)],
            "secret": SECRET,
        }
        output = pathlib.Path(files, "output")
        process = launch(wanted, output)

        def children() -> list[int]:
            if process.poll() is not None:
                raise ProcessExited(output.read_text(errors="replace"))
            of = pathlib.Path(f"/proc/{process.pid}/task/{process.pid}/children")
            found = [int(pid) for pid in of.read_text().split()]
            return found if len(found) == size + 1 else []

        try:
            pids = await eventually(children, TIMEOUT_S, "the processes of GatewayWorker")
            yield Servers(register, clients, [process.pid, *pids])
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


class Receivers:
    """Clients that count the messages that they receive."""

    def __init__(self, browsers: list[Browser]) -> None:
        self.browsers = browsers
        self.got = 0
        self.wanted = 0
        self.done = asyncio.Event()

    async def read(self, browser: Browser) -> None:
        while True:
            await browser.next()
            self.got += 1
            if self.got == self.wanted:
                self.done.set()

    async def get(self, messages: int, rate: int, send: Callable[[int], None], each: int = 1) -> None:
        """Sends `messages` messages at a constant rate, and waits until each has reached `each` clients."""
        self.got, self.wanted = 0, messages * each
        self.done.clear()
        loop = asyncio.get_running_loop()
        started = loop.time()
        for number in range(messages):
            await asyncio.sleep(max(0, started + number / rate - loop.time()))
            send(number)
        async with asyncio.timeout(TIMEOUT_S):
            await self.done.wait()


@contextlib.asynccontextmanager
async def connected(servers: Servers, number: int) -> AsyncIterator[list[Browser]]:
    """Clients, spread evenly over the servers."""
    browsers: list[Browser] = []
    turns = iter(range(number))

    async def work() -> None:
        for turn in turns:
            browsers.append(await Browser.dial(servers.clients[turn % len(servers.clients)]))

    try:
        async with asyncio.TaskGroup() as group:
            for _ in range(AT_ONCE):
                group.create_task(work())
        yield browsers
    finally:
        for browser in browsers:
            browser.close()


async def cpu_of(servers: Servers, worker: Worker, options: argparse.Namespace) -> dict[str, float]:
    """The total CPU of all servers in microseconds, per message of each kind and per idle second."""
    members = options.members
    async with connected(servers, members) as browsers, asyncio.TaskGroup() as readers:
        for member in range(members):
            gateway, client = await worker.clients.get()
            worker.send_command(gateway, BIND_UID, client, f"u{member}")
            worker.send_command(gateway, JOIN_GROUP, client, "room")
        await worker.wait_for_group_size("room", members)
        receivers = Receivers(browsers)
        reading = [readers.create_task(receivers.read(browser)) for browser in browsers]

        def to_uid(number: int) -> None:
            worker.send(SEND_TO_UID, json.dumps([f"u{number % members}"]), "a message")

        def to_group(_: int) -> None:
            worker.send(SEND_TO_GROUP, GROUP, "a message")

        def echo(number: int) -> None:
            browsers[number % members].send("a message")

        before = servers.cpu_seconds()
        await asyncio.sleep(options.idle)
        idle = (servers.cpu_seconds() - before) / options.idle
        found = {IDLE: idle * 1e6}
        kinds = {
            "sendToUid": (to_uid, 1),
            f"sendToGroup, {members} members": (to_group, members),
            "onMessage and its answer": (echo, 1),
        }
        for name, (send, each) in kinds.items():
            await receivers.get(options.rate // 10 + 1, options.rate, send, each)
            before, messages = servers.cpu_seconds(), options.rate * options.seconds
            started = time.monotonic()
            await receivers.get(messages, options.rate, send, each)
            used = servers.cpu_seconds() - before - idle * (time.monotonic() - started)
            found[name] = used * 1e6 / messages
        for task in reading:
            task.cancel()
        return found


async def memory_of(servers: Servers, worker: Worker, number: int) -> float:
    """The servers' memory per idle connection, in bytes."""
    # Warm-up: the first connections allocate memory that the others share.
    async with connected(servers, number // 4):
        for _ in range(number // 4):
            await worker.clients.get()
        before = servers.memory_bytes()
        async with connected(servers, number):
            for _ in range(number):
                await worker.clients.get()
            return (servers.memory_bytes() - before) / number


async def measure(options: argparse.Namespace) -> dict[str, Any]:
    systems = {"Orbweb": orbweb, ONE_ADDRESS: lambda size: orbweb(size, one_address=True)}
    if options.quic:
        systems[f"{ONE_ADDRESS} over QUIC"] = lambda size: orbweb(size, one_address=True, only_quic=True)
    if options.linger:
        linger = options.linger
        systems[f"{ONE_ADDRESS} and linger"] = lambda size: orbweb(size, one_address=True, linger=linger)
    for resume in options.resume:
        systems[f"{ONE_ADDRESS} and {resume}"] = functools.partial(orbweb, one_address=True, resume=resume)
    if options.original:
        systems["GatewayWorker"] = lambda size: original(options.original, size)
    cpu: dict[str, dict[str, list[float]]] = {}
    memory: dict[str, list[float]] = {}
    found = {"machine": machine(), "rate": options.rate, "seconds": options.seconds}
    for _ in range(options.rounds):
        for size in options.sizes:
            for name, start in systems.items():
                async with (
                    start(size) as servers,
                    Worker.connect(servers.register, size, servers.local_ports) as worker,
                ):
                    for kind, micros in (await cpu_of(servers, worker, options)).items():
                        cpu.setdefault(f"{kind}, {size} nodes", {}).setdefault(name, []).append(micros)
                    if size == options.sizes[0]:
                        each = await memory_of(servers, worker, options.connections)
                        memory.setdefault(name, []).append(each)
    return {**found, "cpu_us": cpu, "connection_bytes": memory}


def rows_of(found: dict[str, Any]) -> list[tuple[str, str]]:
    def compare(runs: dict[str, list[float]], unit: str, digits: int) -> str:
        middle = {name: statistics.median(each) for name, each in runs.items()}
        return ", ".join(f"{name} {value:.{digits}f} {unit}" for name, value in middle.items())

    rows = [(f"CPU, {kind}", compare(runs, "µs", 1)) for kind, runs in found["cpu_us"].items()]
    return [*rows, ("an idle connection", compare(found["connection_bytes"], "bytes", 0))]


def sizes(text: str) -> list[int]:
    return [int(size) for size in text.split(",")]


def main() -> None:
    numbers = {
        "members": (20, "clients that send and get messages"),
        "rate": (500, "messages a second"),
        "seconds": (10, "how long each kind of message is sent"),
        "idle": (5, "seconds in which nothing happens"),
        "rounds": (3, "runs of each system, in turns"),
        "connections": (4000, "idle connections, and a quarter more before"),
    }
    arguments = add_int_options(parser(__doc__, "gatewayworker"), numbers)
    arguments.add_argument("--sizes", type=sizes, default=[2, 4], help="numbers of nodes [2,4]")
    arguments.add_argument("--quic", action="store_true", help="also measure one address without direct links")
    arguments.add_argument("--linger", help="also measure one address with this setting, such as 5ms")
    arguments.add_argument("--resume", nargs="+", default=[], help="also measure one address with these values")
    arguments.add_argument("--original", type=pathlib.Path, help="also measure the GatewayWorker of this folder")
    options = arguments.parse_args()
    if options.original and not (options.original / "vendor" / "autoload.php").exists():
        arguments.error(f"{options.original} has no vendor/autoload.php: install GatewayWorker there with Composer")
    found = asyncio.run(measure(options))
    print_results(found, rows_of(found), options.json)


if __name__ == "__main__":
    main()
