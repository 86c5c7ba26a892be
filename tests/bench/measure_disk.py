"""Measures the cost of persistence; run by `tests/bench/measure disk`.

It reports the CPU, the bytes written, and the times until the delivery and the acknowledgement of a publication with
history: without a disk, by default, and with a `data_sync` of 100 ms and 0 s. Then it measures the startup time of a
cluster with many publications on disk.

With `--nats`, JetStream runs the same workload, interleaved with Orbweb. The option names a nats-server binary;
`tests/bench/peers/setup` installs one. Its streams are stored in memory, in files that are synced on every write, and
in files that are synced every 100 ms. Its subscriber is a plain one, which waits for no replica.

Three nodes. Clients publish through the first, each to its own channel, and one client receives all of that from the
third. For both systems, the clients are written in Python without an SDK, and share this machine's cores.
"""

import argparse
import asyncio
import contextlib
import dataclasses
import json
import os
import pathlib
import re
import signal
import statistics
import time
from collections.abc import AsyncIterator, Callable
from typing import Any

import aiohttp
from harness import API_KEY, Cluster, cluster, token
from harness.benchmark import add_int_options, format_latencies, machine, parser, percentiles, print_results
from harness.jetstream import NatsConnection, jetstream
from harness.light_clients import HANDSHAKE, masked

NODES = 3
DATA_BYTES = 128
# Finds a payload, and its number.
PAYLOAD = re.compile(rb'"(\d{8})x')
# Half of what a connection may send.
RATE_OF_PUBLISHER = 500
# The setting of Orbweb, and JetStream's storage type and sync interval if it has such a mode.
MODES = {
    "none": (None, ("memory", "100ms")),
    "default": ("", ("file", "always")),
    "100ms": ("data_sync=100ms", ("file", "100ms")),
    "0s": ("data_sync=0s", None),
}
# The publisher isn't subscribed, and the clients don't respond to pings.
SETTINGS = ("client.ping_interval=10m", "namespaces.long.allow_publish_for_client=true")
# The number of channels for the startup measurement, and of concurrent calls that fill them.
CHANNELS = 50
AT_ONCE = 4
TIMEOUT_S = 60
READY_S = 300


Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


@dataclasses.dataclass
class System:
    """A running system under test, and its clients."""

    pids: list[int]
    publishers: list[Connection]
    # Encodes the command with which a publisher sends the publication with a number.
    publication: Callable[[int, int], bytes]
    # Finds an acknowledgement, and the number of its publication.
    acknowledged: re.Pattern[bytes]
    receiver: asyncio.StreamReader


def payload(number: int) -> str:
    """A JSON string that starts with the number."""
    return f'"{number:08}'.ljust(DATA_BYTES - 1, "x") + '"'


async def dial(c: Cluster, number: int, channels: list[str]) -> Connection:
    """A client of Orbweb that is subscribed to the channels."""
    node = c[number]
    reader, writer = await asyncio.open_connection(node.host, node.port)
    head = HANDSHAKE.format(query="", host=f"{node.host}:{node.port}", headers="Connection: Upgrade\r\n")
    writer.write(head.encode())
    await reader.readuntil(b"\r\n\r\n")
    writer.write(masked(json.dumps({"id": 1, "connect": {"token": token(f"user-{number}")}})))
    await reader.readuntil(b'"connect":{')
    for channel in channels:
        writer.write(masked(json.dumps({"id": 2, "subscribe": {"channel": channel}})))
        await reader.readuntil(b'"subscribe":{')
    return reader, writer


@contextlib.asynccontextmanager
async def nodes(copies: int, setting: str | None) -> AsyncIterator[Cluster]:
    """A cluster of Orbweb. With `None`, its nodes have no disks."""
    async with cluster(NODES, start=False, peers=True, disk=setting is not None, more=f"copies = {copies}\n") as c:
        for node in c:
            for each in filter(None, [*SETTINGS, setting]):
                node.args += ["--set", each]
            node.launch()
        await c.wait_healthy()
        yield c


@contextlib.asynccontextmanager
async def orbweb(copies: int, publishers: int, setting: str | None) -> AsyncIterator[System]:
    async with nodes(copies, setting) as c:
        # A single channel belongs to the node that has no client.
        channels = [await c.key(c[1], "long:"), *(f"long:other-{number}" for number in range(1, publishers))]
        connections = [await dial(c, 0, []) for _ in channels]
        receiver, other = await dial(c, 2, channels)

        def publication(publisher: int, number: int) -> bytes:
            command = f'{{"channel":"{channels[publisher]}","data":{payload(number)}}}'
            return masked(f'{{"id":1{number:08},"publish":{command}}}')

        response = re.compile(rb'"id":1(\d{8}),"publish":')
        yield System([node.pid for node in c], connections, publication, response, receiver)
        for _, writer in [*connections, (receiver, other)]:
            writer.close()


@contextlib.asynccontextmanager
async def nats(program: pathlib.Path, copies: int, publishers: int, storage: str, sync: str) -> AsyncIterator[System]:
    async with jetstream(program, NODES, copies, storage, sync) as (ports, pids):
        connections = [await NatsConnection.dial(ports[0]) for _ in range(publishers)]
        for publisher, connection in enumerate(connections):
            await connection.subscribe(f"done.{publisher}.*")
        receiver = await NatsConnection.dial(ports[2])
        await receiver.subscribe("room.*")

        def publication(publisher: int, number: int) -> bytes:
            return f"PUB room.{publisher} done.{publisher}.{number:08} {DATA_BYTES}\r\n{payload(number)}\r\n".encode()

        response = re.compile(rb'\.(\d{8}) 1 \d+\r\n\{"stream"')
        yield System(pids, [(it.reader, it.writer) for it in connections], publication, response, receiver.reader)
        for connection in [*connections, receiver]:
            connection.writer.close()


async def latencies(reader: asyncio.StreamReader, what: re.Pattern[bytes], wanted: int, sent: list[float]) -> list[float]:
    """Reads this many matches. Returns for each the microseconds since its publication was sent."""
    found: list[float] = []
    rest = b""
    while len(found) < wanted:
        part = await reader.read(1 << 18)
        assert part, "the server has closed the connection"
        now = time.monotonic()
        rest += part
        end = 0
        for match in what.finditer(rest):
            end = match.end()
            found.append((now - sent[int(match[1])]) * 1e6)
        # The buffer may end with the beginning of another match.
        rest = rest[max(end, len(rest) - 64) :]
    return found


def cpu_seconds(pids: list[int]) -> float:
    ticks = 0
    for pid in pids:
        fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
        ticks += int(fields[11]) + int(fields[12])
    return ticks / os.sysconf("SC_CLK_TCK")


def written_bytes(pids: list[int]) -> int:
    """Bytes that processes have caused to be written to disks."""
    lines = (line for pid in pids for line in pathlib.Path(f"/proc/{pid}/io").read_text().splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith("write_bytes:"))


async def publish(system: System, rate: int, seconds: int, idle_s: int) -> dict[str, Any]:
    """Publishes at a constant rate, and waits for all acknowledgements and deliveries."""
    before = cpu_seconds(system.pids)
    await asyncio.sleep(idle_s)
    idle = (cpu_seconds(system.pids) - before) / idle_s
    sent: list[float] = []
    total, publishers = rate * seconds, len(system.publishers)

    async def send() -> None:
        started = time.monotonic()
        for number in range(total):
            if (early := started + number / rate - time.monotonic()) > 0 or number % publishers == 0:
                await asyncio.sleep(early)
            sent.append(time.monotonic())
            _, writer = system.publishers[number % publishers]
            writer.write(system.publication(number % publishers, number))

    before, written, started = cpu_seconds(system.pids), written_bytes(system.pids), time.monotonic()
    async with asyncio.timeout(seconds + TIMEOUT_S), asyncio.TaskGroup() as tasks:
        tasks.create_task(send())
        delivered = tasks.create_task(latencies(system.receiver, PAYLOAD, total, sent))
        acknowledged = [
            tasks.create_task(latencies(reader, system.acknowledged, len(range(first, total, publishers)), sent))
            for first, (reader, _) in enumerate(system.publishers)
        ]

    used = cpu_seconds(system.pids) - before - idle * (time.monotonic() - started)
    shares = {"p50": 0.5, "p99": 0.99, "max": 1.0}
    return {
        "deliver_us": percentiles(delivered.result(), 1, **shares),
        "acknowledge_us": percentiles([it for task in acknowledged for it in task.result()], 1, **shares),
        "cpu_us": round(used * 1e6 / total, 1),
        "written": round((written_bytes(system.pids) - written) / total / DATA_BYTES, 1),
    }


def median(runs: list[dict[str, Any]]) -> dict[str, Any]:
    """The median of each metric."""
    return {
        **{
            name: {share: statistics.median(run[name][share] for run in runs) for share in runs[0][name]}
            for name in ("deliver_us", "acknowledge_us")
        },
        **{name: statistics.median(run[name] for run in runs) for name in ("cpu_us", "written")},
        "runs": runs,
    }


async def fill(c: Cluster, publications: int) -> int:
    """Fills `long:` channels with at least `publications` publications, the same number in each. Returns the total."""
    channels = [f"long:{number}" for number in range(CHANNELS)]
    command = {"broadcast": {"channels": channels, "data": json.loads(payload(0))}}
    left = rounds = -(-publications // CHANNELS)

    async def caller(session: aiohttp.ClientSession) -> None:
        nonlocal left
        while left:
            size = min(20, left)
            left -= size
            body = {"commands": [command] * size}
            async with session.post(f"{c[0].http}/api/batch", json=body) as response:
                text = await response.text()
            assert text.count('"offset"') == size * CHANNELS, text[:1000]

    async with aiohttp.ClientSession(headers={"X-API-Key": API_KEY}) as session:
        await asyncio.gather(*(caller(session) for _ in range(AT_ONCE)))
    return rounds * CHANNELS


async def stored(c: Cluster) -> int:
    """How many publications the channels have, by their last positions."""
    total = 0
    for number in range(CHANNELS):
        response = await c[0].call("history", channel=f"long:{number}", limit=0)
        total += response["offset"]
    return total


async def start(copies: int, publications: int) -> dict[str, Any]:
    """The time from starting all processes until all are ready, after a graceful shutdown and after a full-cluster
    crash."""
    async with nodes(copies, "") as c:
        count = await fill(c, publications)
        found: dict[str, Any] = {"publications": count}
        for mode, how in (("stopped", signal.SIGTERM), ("killed", signal.SIGKILL)):
            ending = [node.process for node in c]
            for process in ending:
                process.send_signal(how)
            await asyncio.gather(*(asyncio.to_thread(process.wait) for process in ending))
            files = (path.stat().st_size for node in c for path in node.data_dir.rglob("*"))
            megabytes = round(sum(files) / 1e6)
            started = time.monotonic()
            for node in c:
                node.launch()
            await asyncio.gather(*(node.ready(READY_S) for node in c))
            found[mode] = {"ready_s": round(time.monotonic() - started, 2), "megabytes": megabytes}
            there = await stored(c)
            assert there == count, f"{there} of {count} publications after nodes were {mode}"
        return found


async def measure(options: argparse.Namespace) -> dict[str, Any]:
    found: dict[str, Any] = {"machine": machine(), "rate": options.rate, "copies": options.copies}
    runs: dict[str, dict[str, list]] = {}
    publishers = -(-options.rate // RATE_OF_PUBLISHER)
    for _ in range(options.rounds):
        for mode in options.modes:
            setting, stored = MODES[mode]
            systems = {"Orbweb": orbweb(options.copies, publishers, setting)}
            if options.nats and stored:
                systems["JetStream"] = nats(options.nats, options.copies, publishers, *stored)
            for name, system in systems.items():
                async with system as running:
                    run = await publish(running, options.rate, options.seconds, options.idle)
                runs.setdefault(name, {}).setdefault(mode, []).append(run)
    found["systems"] = {name: {mode: median(each) for mode, each in modes.items()} for name, modes in runs.items()}
    if options.publications:
        found["start"] = await start(options.copies, options.publications)
    return found


def rows_of(found: dict[str, Any]) -> list[tuple[str, str]]:
    rows = []
    for name, modes in found["systems"].items():
        for mode, part in modes.items():
            rows.append((f"{name}, {mode}: publish → deliver", format_latencies(part["deliver_us"])))
            rows.append((f"{name}, {mode}: publish → acknowledge", format_latencies(part["acknowledge_us"])))
            rows.append((f"{name}, {mode}: CPU of all nodes", f"{part['cpu_us']} µs"))
            rows.append((f"{name}, {mode}: bytes written for each published", f"{part['written']}"))
    if start := found.get("start"):
        for mode in ("stopped", "killed"):
            text = f"{start[mode]['ready_s']} s, from {start[mode]['megabytes']} MB on all disks"
            rows.append((f"start with {start['publications']} publications after nodes were {mode}", text))
    return rows


def main() -> None:
    arguments = add_int_options(
        parser(__doc__, "disk"),
        {
            "rate": (1000, "publications a second"),
            "seconds": (8, "how long each run lasts"),
            "rounds": (3, "runs of each kind"),
            "idle": (3, "seconds in which nothing happens, before each run"),
            "copies": (2, "nodes that hold each publication"),
            "publications": (
                1_000_000,
                "publications on disks when the cluster starts; 0: no start is measured",
            ),
        },
    )
    arguments.add_argument("--modes", nargs="+", choices=MODES, default=list(MODES), help="the disk modes [all]")
    arguments.add_argument("--nats", type=pathlib.Path, help="also measure JetStream, of this nats-server")
    options = arguments.parse_args()
    found = asyncio.run(measure(options))
    print_results(found, rows_of(found), options.json)


if __name__ == "__main__":
    main()
