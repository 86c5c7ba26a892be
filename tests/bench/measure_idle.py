"""Measures the memory of an idle connection for each transport; run by `tests/bench/measure idle`.

Each transport has its own node. Memory is the growth of the process, without kernel buffers. Each client is
subscribed only to its inbox.
"""

import argparse
import asyncio
import contextlib
import json
from typing import Any

from harness import Node, cluster, token
from harness.benchmark import add_int_options, machine, parser, print_results
from harness.light_clients import LightClients

# The baseline for the other transports.
WEBSOCKET = "websocket"
FEEDS = ("http_stream", "sse", "uni_sse")
AT_ONCE = 50
# No pings during the run.
NO_PINGS = ["--set", "client.ping_interval=10m"]


async def open_feed(node: Node, kind: str, user: str) -> asyncio.StreamWriter:
    """Opens a stream, and returns its socket after the first message."""
    connect = {"token": token(user)}
    request = json.dumps(connect if kind.startswith("uni") else {"id": 1, "connect": connect})
    reader, writer = await asyncio.open_connection(node.host, node.port)
    head = f"POST /connection/{kind} HTTP/1.1\r\nHost: {node.host}\r\nContent-Length: {len(request)}\r\n\r\n"
    writer.write((head + request).encode())
    response = await reader.readuntil(b"\r\n\r\n")
    assert response.startswith(b"HTTP/1.1 200 "), response
    reply = await reader.readuntil(b"\n")
    assert b'"connect"' in reply, reply
    return writer


def close(writer: asyncio.StreamWriter) -> None:
    """Closes a connection. The caller must keep the writer until then, or its socket closes early."""
    writer.transport.abort()


async def feeds(node: Node, kind: str, users: list[str], stack: contextlib.AsyncExitStack) -> None:
    turns = iter(users)

    async def work() -> None:
        for user in turns:
            stack.callback(close, await open_feed(node, kind, user))

    async with asyncio.TaskGroup() as group:
        for _ in range(AT_ONCE):
            group.create_task(work())


async def measure(kind: str, number: int) -> dict[str, Any]:
    """Measures the memory of `number` connections of one transport."""
    async with cluster(1, args=NO_PINGS) as c, contextlib.AsyncExitStack() as stack:
        clients = await stack.enter_async_context(LightClients())
        found = [c[0].memory_bytes()]
        # Warm-up: the first connections allocate memory that the others share.
        for part, users in (("first", number // 4), ("others", number)):
            names = [f"{part}-{n}" for n in range(users)]
            if kind == WEBSOCKET:
                responses = await clients.connect_many(c[0], [token(name) for name in names], AT_ONCE)
                assert all(it and it.status == 101 for it in responses), responses
            else:
                await feeds(c[0], kind, names, stack)
            found.append(c[0].memory_bytes())
        there = await c[0].counter("orbweb_gateway_connections")
        assert there == number + number // 4, there
    return {"memory": found, "bytes_each": round((found[2] - found[1]) / number)}


async def measure_all(options: argparse.Namespace) -> dict[str, Any]:
    kinds = {kind: await measure(kind, options.connections) for kind in (WEBSOCKET, *FEEDS)}
    return {"machine": machine(), "connections": options.connections, "kinds": kinds}


def main() -> None:
    numbers = {"connections": (10_000, "connections of each kind, and a quarter more before")}
    options = add_int_options(parser(__doc__, "idle"), numbers).parse_args()
    found = asyncio.run(measure_all(options))
    # A few connections may need no new memory.
    least = found["kinds"][WEBSOCKET]["bytes_each"] or 1
    rows = []
    for kind, part in found["kinds"].items():
        each = part["bytes_each"]
        rows.append((f"an idle connection, {kind}", f"{each} bytes, {each / least:.2f} of a WebSocket one"))
    print_results(found, rows, options.json)


if __name__ == "__main__":
    main()
