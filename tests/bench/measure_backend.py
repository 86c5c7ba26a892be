"""Measures the nodes' cost of backend integration: server API calls, connections authenticated by a hook, and
webhook events; run by `tests/bench/measure backend`.

Three nodes, replication factor 2. Callers, clients and the backend are written in Python and share this machine's
cores, so all of them limit the rates. CPU is that of the nodes.
"""

import argparse
import asyncio
import itertools
import time
from typing import Any

import aiohttp
from harness import API_KEY, Cluster, Node, Raw, cluster, eventually
from harness.backend import Backend
from harness.benchmark import add_int_options, format_latencies, machine, parser, percentiles, print_results
from harness.latency import measure_cpu
from harness.light_clients import HANDSHAKE

BATCH = 100
# Clients that connect at the same time.
AT_ONCE = 50
CONNECT = b'{"id":1,"connect":{}}'
# Channels per client.
CHANNELS = 100
HOOKS = """
[[hooks]]
name = "connect"
url = "http://127.0.0.1:{port}/connect"
timeout = "5s"

[[hooks]]
name = "news"
url = "http://127.0.0.1:{port}/news"
timeout = "4s"

[events]
hook = "news"
namespaces = ["chat"]
publications = ["short"]
"""
SETTINGS = ("client.connect_hook=connect", "client.ping_interval=10m", "client.pong_timeout=5m")


async def publish(c: Cluster, size: int, seconds: int, **more: bool) -> dict[str, Any]:
    """Makes sequential calls, each with `size` publications."""
    channel = await c.key(c[1], "long:")
    one = {"publish": {"channel": channel, "data": {"text": "Hello"}}}
    body = {"commands": [one] * size, **more} if size > 1 else one["publish"]
    taken: list[float] = []

    async def run() -> None:
        headers = {"X-API-Key": API_KEY}
        url = f"{c[0].http}/api/{'batch' if size > 1 else 'publish'}"
        async with aiohttp.ClientSession(headers=headers) as session:
            until = time.monotonic() + seconds
            while time.monotonic() < until:
                started = time.monotonic()
                async with session.post(url, json=body) as response:
                    text = await response.text()
                taken.append((time.monotonic() - started) * 1e6)
                assert text.count('"offset"') == size, text

    _, cpu = await measure_cpu(c, run())
    return {
        "calls": len(taken),
        "call_us": percentiles(taken, 1, p50=0.5, p99=0.99, max=1.0),
        "cpu_us_a_publication": round(sum(cpu) * 1e6 / len(taken) / size, 1),
    }


async def connect(c: Cluster, count: int) -> dict[str, Any]:
    """Connects clients without tokens, which the backend authenticates. They use raw sockets, because a library
    would be slower than the nodes."""
    turns, writers = asyncio.Semaphore(AT_ONCE), []

    async def one(node: Node) -> None:
        async with turns:
            reader, writer = await asyncio.open_connection(node.host, node.port)
            writers.append(writer)
            host = f"{node.host}:{node.port}"
            writer.write(HANDSHAKE.format(query="", host=host, headers="Connection: Upgrade\r\n").encode())
            assert b" 101 " in await reader.readuntil(b"\r\n\r\n")
            # The mask is zero, so the payload is unchanged.
            writer.write(bytes([0x81, 0x80 | len(CONNECT)]) + bytes(4) + CONNECT)
            response = await reader.read(4096)
            assert b'"connect"' in response, response

    async def connect_all() -> float:
        started = time.monotonic()
        await asyncio.gather(*(one(c[number % len(c)]) for number in range(count)))
        return time.monotonic() - started

    passed, cpu = await measure_cpu(c, connect_all())
    for writer in writers:
        writer.close()
    return {"clients": count, "a_second": round(count / passed), "cpu_us": round(sum(cpu) * 1e6 / count, 1)}


async def events(c: Cluster, backend: Backend, count: int) -> dict[str, Any]:
    """Each client is the first subscriber of its own channels. Measures the time until the backend has all events."""
    clients = [await Raw.dial(c[number % len(c)].ws) for number in range(count)]
    for client in clients:
        await client.connect()
    wanted = count * CHANNELS

    def received() -> int:
        reported = (event for body in backend.received("news") for event in body["events"])
        return len({event["channel"] for event in reported if event["type"] == "occupied"})

    async def run() -> float:
        started = time.monotonic()
        for number, client in enumerate(clients):
            names = (f"chat:{number}-{index}" for index in range(CHANNELS))
            await client.send(*({"id": id, "subscribe": {"channel": it}} for id, it in enumerate(names, 10)))
        await eventually(lambda: received() == wanted, 300, "all events", poll=0.2)
        return time.monotonic() - started

    passed, cpu = await measure_cpu(c, run())
    requests = len(backend.received("news"))
    return {
        "events": wanted,
        "a_second": round(wanted / passed),
        "requests": requests,
        "cpu_us": round(sum(cpu) * 1e6 / wanted, 1),
    }


async def published(c: Cluster, backend: Backend, count: int) -> dict[str, Any]:
    """Each publication causes an event. Measures the time until the backend has all events."""
    channels = [f"short:{number}" for number in range(CHANNELS)]

    def received() -> int:
        reported = (event for body in backend.received("news") for event in body["events"])
        return len({(it["channel"], it["offset"]) for it in reported if it["type"] == "published"})

    async def run() -> float:
        started = time.monotonic()
        for number in range(count):
            await c[number % len(c)].call("broadcast", channels=channels, data={"text": "Hello"})
        await eventually(lambda: received() == count * CHANNELS, 300, "all events", poll=0.2)
        return time.monotonic() - started

    passed, cpu = await measure_cpu(c, run())
    events = count * CHANNELS
    return {
        "events": events,
        "a_second": round(events / passed),
        "cpu_us": round(sum(cpu) * 1e6 / events, 1),
    }


async def measure(options: argparse.Namespace) -> dict[str, Any]:
    found: dict[str, Any] = {"machine": machine()}
    backend = Backend()
    users = itertools.count()
    backend.responses["connect"] = lambda _: {"result": {"user": f"u{next(users)}"}}
    await backend.start()
    settings = [arg for setting in SETTINGS for arg in ("--set", setting)]
    try:
        async with cluster(3, args=settings, more=HOOKS.format(port=backend.port)) as c:
            found["alone"] = await publish(c, 1, options.seconds)
            found["batch"] = await publish(c, BATCH, options.seconds)
            found["parallel"] = await publish(c, BATCH, options.seconds, parallel=True)
            found["connect"] = await connect(c, options.clients)
            found["events"] = await events(c, backend, options.watchers)
            found["published"] = await published(c, backend, options.watchers)
    finally:
        await backend.stop()
    return found


def rows_of(found: dict[str, Any]) -> list[tuple[str, str]]:
    rows = []
    for name, label in (
        ("alone", "a publication alone"),
        ("batch", f"{BATCH} publications in a call"),
        ("parallel", f"{BATCH} with `parallel`"),
    ):
        part = found[name]
        rows.append((f"{label}: a call", f"{format_latencies(part['call_us'])} ({part['calls']} calls)"))
        rows.append((f"{label}: CPU of all nodes for each", f"{part['cpu_us_a_publication']} µs"))
    part = found["connect"]
    rows.append(("clients that a hook lets in", f"{part['a_second']} a second of {part['clients']}"))
    rows.append(("CPU of all nodes for each", f"{part['cpu_us']} µs"))
    part = found["events"]
    reported = f"{part['a_second']} a second of {part['events']}, in {part['requests']} requests"
    rows.append(("events, with the subscriptions that make them", reported))
    rows.append(("CPU of all nodes for both", f"{part['cpu_us']} µs"))
    part = found["published"]
    rows.append(("events of publications, with these", f"{part['a_second']} a second of {part['events']}"))
    rows.append(("CPU of all nodes for an event and its publication", f"{part['cpu_us']} µs"))
    return rows


def main() -> None:
    arguments = add_int_options(
        parser(__doc__, "backend"),
        {
            "seconds": (10, "how long each kind of call is made"),
            "clients": (2000, "clients that connect"),
            "watchers": (
                100,
                f"clients that subscribe to {CHANNELS} channels each, and publications to {CHANNELS} channels",
            ),
        },
    )
    options = arguments.parse_args()
    found = asyncio.run(measure(options))
    print_results(found, rows_of(found), options.json)


if __name__ == "__main__":
    main()
