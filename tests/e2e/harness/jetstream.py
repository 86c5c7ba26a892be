"""A nats-server cluster with file storage, as a benchmark baseline for Orbweb."""

import asyncio
import contextlib
import json
import pathlib
import tempfile
from collections.abc import AsyncIterator
from typing import Any

from .node import free_port
from .waiting import eventually

STREAM = "bench"
START_S = 60
RESPONSE_TIMEOUT_S = 5


class NatsConnection:
    """A connection that speaks the text protocol of NATS."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    @classmethod
    async def dial(cls, port: int) -> "NatsConnection":
        connection = cls(*await asyncio.open_connection("127.0.0.1", port))
        connection.writer.write(b'CONNECT {"verbose":false,"pedantic":false}\r\nPING\r\n')
        await connection.reader.readuntil(b"PONG\r\n")
        return connection

    async def subscribe(self, subject: str) -> None:
        self.writer.write(f"SUB {subject} 1\r\nPING\r\n".encode())
        await self.reader.readuntil(b"PONG\r\n")

    async def request(self, subject: str, body: dict[str, Any]) -> dict[str, Any]:
        """Sends one request to JetStream and returns the response."""
        data = json.dumps(body)
        self.writer.write(f"PUB {subject} answer {len(data)}\r\n{data}\r\n".encode())
        async with asyncio.timeout(RESPONSE_TIMEOUT_S):
            # Other lines are pings.
            while not (line := await self.reader.readuntil(b"\r\n")).startswith(b"MSG "):
                pass
            return json.loads(await self.reader.readexactly(int(line.split()[-1])))


async def create_stream(port: int, copies: int, storage: str) -> bool:
    """Creates the stream as soon as the cluster is ready."""
    connection = await NatsConnection.dial(port)
    try:
        await connection.subscribe("answer")
        wanted = {"name": STREAM, "subjects": ["room.*"], "num_replicas": copies, "storage": storage}
        response = await connection.request(f"$JS.API.STREAM.CREATE.{STREAM}", wanted)
        return "config" in response
    finally:
        connection.writer.close()


@contextlib.asynccontextmanager
async def jetstream(
    program: pathlib.Path, nodes: int, copies: int, storage: str, sync: str
) -> AsyncIterator[tuple[list[int], list[int]]]:
    """Starts a cluster with a stream for the subjects `room.*`. Yields its client ports and processes."""
    clients, routes = [free_port() for _ in range(nodes)], [free_port() for _ in range(nodes)]
    with tempfile.TemporaryDirectory(prefix="orbweb-nats-") as name, contextlib.ExitStack() as stack:
        directory = pathlib.Path(name)
        seeds = ", ".join(f'"nats://127.0.0.1:{port}"' for port in routes)
        processes = []
        for number in range(nodes):
            config = directory / f"{number}.conf"
            config.write_text(
                f'ping_interval: "10m"\nserver_name: n{number}\nlisten: "127.0.0.1:{clients[number]}"\n'
                f'jetstream {{ store_dir: "{directory}/{number}", sync_interval: {sync} }}\n'
                f'cluster {{ name: bench, listen: "127.0.0.1:{routes[number]}", routes: [{seeds}] }}\n'
            )
            log = stack.enter_context((directory / f"{number}.log").open("wb"))
            args = [str(program), "--config", str(config)]
            nothing = asyncio.subprocess.DEVNULL
            processes.append(await asyncio.create_subprocess_exec(*args, stdin=nothing, stdout=log, stderr=log))
        try:
            await eventually(lambda: create_stream(clients[0], copies, storage), START_S, "a stream of JetStream")
            yield clients, [process.pid for process in processes]
        finally:
            for process in processes:
                with contextlib.suppress(ProcessLookupError):
                    process.kill()
                await process.wait()
