"""Measures the cost of persistence; run by `tests/bench/measure disk`.

It reports CPU, latency and bytes written per acknowledged publication: without `data_dir`, and with a `data_sync`
of 100 ms and 0 s. Then it measures the startup time of a cluster with many publications on disk.

With `--nats`, JetStream runs the same workload, interleaved with Orbweb. The option names a nats-server binary;
`tests/bench/peers/setup` installs one. Its streams are stored in memory, in files that are synced every 100 ms, and
in files that are synced on every write.

Three nodes. One client publishes through the first, and another receives from the third. For both systems, the
clients are written in Python without an SDK, and share this machine's cores.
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
from harness.light_clients import HANDSHAKE

NODES = 3
# The payload of each publication: a JSON string.
DATA = json.dumps("x" * 126)
# Orbweb's settings, and JetStream's storage type and sync interval.
MODES = {
    "in memory": ([], ("memory", "100ms")),
    "synced every 100 ms": (["data_sync=100ms"], ("file", "100ms")),
    "acknowledged when synced": (["data_sync=0s"], ("file", "always")),
}
# The publisher isn't subscribed, and the clients don't respond to pings.
SETTINGS = ("client.ping_interval=10m", "namespaces.long.allow_publish_for_client=true")
# The number of channels for the startup measurement, and of concurrent calls that fill them.
CHANNELS = 50
AT_ONCE = 4
TIMEOUT_S = 60
READY_S = 300


@dataclasses.dataclass
class System:
    """A running system under test, and its two clients."""

    pids: list[int]
    writer: asyncio.StreamWriter
    reader: asyncio.StreamReader
    # The encoded publish command, and the pattern of an acknowledgement. Both contain a sequence number.
    publication: Callable[[int], bytes]
    acknowledged: re.Pattern[bytes]
    receiver: asyncio.StreamReader


def masked(text: str) -> bytes:
    """Encodes a WebSocket client frame. The mask is zero, so the payload is unchanged."""
    data = text.encode()
    size = bytes([0x80 | len(data)]) if len(data) < 126 else b"\xfe" + len(data).to_bytes(2)
    return b"\x81" + size + bytes(4) + data


async def dial(c: Cluster, number: int, channel: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """A client of Orbweb that is subscribed to the channel."""
    node = c[number]
    reader, writer = await asyncio.open_connection(node.host, node.port)
    head = HANDSHAKE.format(query="", host=f"{node.host}:{node.port}", headers="Connection: Upgrade\r\n")
    writer.write(head.encode())
    await reader.readuntil(b"\r\n\r\n")
    writer.write(masked(json.dumps({"id": 1, "connect": {"token": token(f"user-{number}")}})))
    await reader.readuntil(b'"connect":{')
    if channel:
        writer.write(masked(json.dumps({"id": 2, "subscribe": {"channel": channel}})))
        await reader.readuntil(b'"subscribe":{')
    return reader, writer


@contextlib.asynccontextmanager
async def nodes(copies: int, settings: list[str]) -> AsyncIterator[Cluster]:
    """A cluster of Orbweb, with a disk for each node if there are settings for it."""
    async with cluster(NODES, start=False, peers=True, disk=bool(settings), more=f"copies = {copies}\n") as c:
        for node in c:
            for setting in [*SETTINGS, *settings]:
                node.args += ["--set", setting]
            node.launch()
        await c.wait_healthy()
        yield c


@contextlib.asynccontextmanager
async def orbweb(copies: int, settings: list[str]) -> AsyncIterator[System]:
    async with nodes(copies, settings) as c:
        channel = await c.key(c[1], "long:")
        reader, writer = await dial(c, 0, "")
        receiver, other = await dial(c, 2, channel)

        def publication(number: int) -> bytes:
            return masked(f'{{"id":{number + 10},"publish":{{"channel":"{channel}","data":{DATA}}}}}')

        response = re.compile(rb'"id":\d+,"publish":')
        yield System([node.pid for node in c], writer, reader, publication, response, receiver)
        writer.close()
        other.close()


@contextlib.asynccontextmanager
async def nats(program: pathlib.Path, copies: int, storage: str, sync: str) -> AsyncIterator[System]:
    async with jetstream(program, NODES, copies, storage, sync) as (ports, pids):
        publisher, receiver = await NatsConnection.dial(ports[0]), await NatsConnection.dial(ports[2])
        await publisher.subscribe("done.*")
        await receiver.subscribe("room.*")

        def publication(number: int) -> bytes:
            return f"PUB room.1 done.{number} {len(DATA)}\r\n{DATA}\r\n".encode()

        response = re.compile(rb'"seq":\s*\d+')
        yield System(pids, publisher.writer, publisher.reader, publication, response, receiver.reader)
        publisher.writer.close()
        receiver.writer.close()


async def count(
    reader: asyncio.StreamReader, what: re.Pattern[bytes], wanted: int, on_match: Callable[[], Any]
) -> None:
    """Calls `on_match` for each match, until there have been `wanted` matches."""
    rest = b""
    while wanted:
        part = await reader.read(65536)
        assert part, "the server has closed the connection"
        rest += part
        end = 0
        for match in what.finditer(rest):
            end = match.end()
            wanted -= 1
            on_match()
        # The buffer may end with the beginning of another match.
        rest = rest[max(end, len(rest) - 64) :]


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
    taken: list[float] = []

    async def send() -> None:
        started = time.monotonic()
        for number in range(rate * seconds):
            if (early := started + number / rate - time.monotonic()) > 0:
                await asyncio.sleep(early)
            sent.append(time.monotonic())
            system.writer.write(system.publication(number))

    def answered() -> None:
        taken.append((time.monotonic() - sent[len(taken)]) * 1e6)

    before, written, started = cpu_seconds(system.pids), written_bytes(system.pids), time.monotonic()
    total = rate * seconds
    async with asyncio.timeout(seconds + TIMEOUT_S):
        await asyncio.gather(
            send(),
            count(system.reader, system.acknowledged, total, answered),
            count(system.receiver, re.compile(re.escape(DATA).encode()), total, lambda: None),
        )
    used = cpu_seconds(system.pids) - before - idle * (time.monotonic() - started)
    return {
        "acknowledge_us": percentiles(taken, 1, p50=0.5, p99=0.99, max=1.0),
        "cpu_us": round(used * 1e6 / total, 1),
        "written": round((written_bytes(system.pids) - written) / total / len(DATA), 1),
    }


def median(runs: list[dict[str, Any]]) -> dict[str, Any]:
    """The median of each metric."""
    latencies = [run["acknowledge_us"] for run in runs]
    return {
        "acknowledge_us": {name: statistics.median(it[name] for it in latencies) for name in latencies[0]},
        **{name: statistics.median(run[name] for run in runs) for name in ("cpu_us", "written")},
        "runs": runs,
    }


async def fill(c: Cluster, publications: int) -> int:
    """Fills `long:` channels with at least `publications` publications, the same number in each. Returns the total."""
    channels = [f"long:{number}" for number in range(CHANNELS)]
    command = {"broadcast": {"channels": channels, "data": json.loads(DATA)}}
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
    async with nodes(copies, ["data_sync=100ms"]) as c:
        count = await fill(c, publications)
        found: dict[str, Any] = {"publications": count}
        for mode, how in (("stopped", signal.SIGTERM), ("killed", signal.SIGKILL)):
            # Nodes sync the last publications within this time.
            await asyncio.sleep(1)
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
    for _ in range(options.rounds):
        for mode, (settings, stored) in MODES.items():
            systems = {"Orbweb": orbweb(options.copies, settings)}
            if options.nats:
                systems["JetStream"] = nats(options.nats, options.copies, *stored)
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
    for mode in MODES:
        for name, modes in found["systems"].items():
            part = modes[mode]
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
            "rate": (1000, "publications a second, 1000 at most: a connection may send no more"),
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
    arguments.add_argument("--nats", type=pathlib.Path, help="also measure JetStream, of this nats-server")
    options = arguments.parse_args()
    found = asyncio.run(measure(options))
    print_results(found, rows_of(found), options.json)


if __name__ == "__main__":
    main()
