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
ANSWER_S = 5


class Line:
    """A connection that speaks the text protocol of NATS."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    @classmethod
    async def dial(cls, port: int) -> "Line":
        line = cls(*await asyncio.open_connection("127.0.0.1", port))
        line.writer.write(b'CONNECT {"verbose":false,"pedantic":false}\r\nPING\r\n')
        await line.reader.readuntil(b"PONG\r\n")
        return line

    async def subscribe(self, subject: str) -> None:
        self.writer.write(f"SUB {subject} 1\r\nPING\r\n".encode())
        await self.reader.readuntil(b"PONG\r\n")

    async def ask(self, subject: str, body: dict[str, Any]) -> dict[str, Any]:
        """Sends one request to JetStream and returns the response."""
        data = json.dumps(body)
        self.writer.write(f"PUB {subject} answer {len(data)}\r\n{data}\r\n".encode())
        async with asyncio.timeout(ANSWER_S):
            # Other lines are pings.
            while not (line := await self.reader.readuntil(b"\r\n")).startswith(b"MSG "):
                pass
            return json.loads(await self.reader.readexactly(int(line.split()[-1])))


async def streaming(port: int, copies: int, storage: str) -> bool:
    """Creates the stream as soon as the cluster is ready."""
    line = await Line.dial(port)
    try:
        await line.subscribe("answer")
        wanted = {"name": STREAM, "subjects": ["room.*"], "num_replicas": copies, "storage": storage}
        answer = await line.ask(f"$JS.API.STREAM.CREATE.{STREAM}", wanted)
        return "config" in answer
    finally:
        line.writer.close()


@contextlib.asynccontextmanager
async def jetstream(
    program: pathlib.Path, nodes: int, copies: int, storage: str, sync: str
) -> AsyncIterator[tuple[list[int], list[int]]]:
    """Starts a cluster with a stream for the subjects `room.*`. Yields its client ports and processes."""
    clients, routes = [free_port() for _ in range(nodes)], [free_port() for _ in range(nodes)]
    with tempfile.TemporaryDirectory(prefix="orbweb-nats-") as name, contextlib.ExitStack() as stack:
        folder = pathlib.Path(name)
        seeds = ", ".join(f'"nats://127.0.0.1:{port}"' for port in routes)
        processes = []
        for number in range(nodes):
            config = folder / f"{number}.conf"
            config.write_text(
                f'ping_interval: "10m"\nserver_name: n{number}\nlisten: "127.0.0.1:{clients[number]}"\n'
                f'jetstream {{ store_dir: "{folder}/{number}", sync_interval: {sync} }}\n'
                f'cluster {{ name: bench, listen: "127.0.0.1:{routes[number]}", routes: [{seeds}] }}\n'
            )
            log = stack.enter_context((folder / f"{number}.log").open("wb"))
            words = [str(program), "--config", str(config)]
            nothing = asyncio.subprocess.DEVNULL
            processes.append(await asyncio.create_subprocess_exec(*words, stdin=nothing, stdout=log, stderr=log))
        try:
            await eventually(lambda: streaming(clients[0], copies, storage), START_S, "a stream of JetStream")
            yield clients, [process.pid for process in processes]
        finally:
            for process in processes:
                with contextlib.suppress(ProcessLookupError):
                    process.kill()
                await process.wait()
