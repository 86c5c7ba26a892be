"""Nodes with ports for Workerman's Channel and GlobalData, and PHP processes that use them.

With `WORKERMAN_ORIGINALS=DIR`, the processes use Workerman and its own clients, installed there by Composer.
"""

import asyncio
import contextlib
import json
import os
import pathlib
import re
import signal
import struct
from collections.abc import AsyncIterator
from typing import Any

from .node import Node
from .waiting import DEADLINE_S

SCRIPT = pathlib.Path(__file__).parent.parent / "php" / "shared.php"
PORTS = ("--set", "workerman.channel_listen=0", "--set", "workerman.global_data_listen=0")
Json = Any


class PhpError(Exception):
    """An exception in PHP."""


async def address(node: Node, protocol: str) -> str:
    """Where the node listens for a protocol."""
    prefix = f"port.listening protocol={protocol} address="
    await node.wait_for_log(prefix)
    return re.findall(prefix + r"(\S+)", node.log)[0].replace("unix:", "unix://")


class App:
    """A PHP process that runs the code that it is given."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self.process = process
        self.results: asyncio.Queue[list[Json]] = asyncio.Queue()
        # Everything that its code has passed to `emit`.
        self.emitted: list[Json] = []
        self.reader = asyncio.create_task(self._read())

    async def _read(self) -> None:
        assert self.process.stdout
        other = b""
        async for line in self.process.stdout:
            if not line.startswith(b"@"):
                other += line.strip()
            elif (message := json.loads(line[1:]))[0] == "emitted":
                self.emitted.append(message[1])
            else:
                self.results.put_nowait(message)
        self.results.put_nowait(["ended", other[-2000:]])

    async def result(self) -> Json:
        async with asyncio.timeout(DEADLINE_S):
            kind, value = await self.results.get()
        if kind == "thrown":
            raise PhpError(value)
        assert kind == "result", value
        return value

    async def run(self, code: str) -> Json:
        """Runs the code and returns its result."""
        assert self.process.stdin
        self.process.stdin.write(json.dumps(code).encode() + b"\n")
        return await self.result()

    def kill(self) -> None:
        # Workerman forks a second process in the same process group.
        if self.process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)


@contextlib.asynccontextmanager
async def apps(*nodes: Node, is_script: bool = False) -> AsyncIterator[list[App]]:
    """One connected PHP process for each of these nodes."""
    started_apps: list[App] = []
    try:
        for node in nodes:
            channel = await address(node, "channel")
            host, port = (channel, "0") if channel.startswith("unix:") else channel.split(":")
            wanted = {"host": host, "port": int(port), "global_data": await address(node, "global_data")}
            wanted |= {"is_script": is_script, "directory": str(node.directory)}
            process = await asyncio.create_subprocess_exec(
                *("php", str(SCRIPT), "start"),
                env={**os.environ, "SHARED": json.dumps(wanted)},
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.STDOUT,
                limit=1 << 24,
                start_new_session=True,
            )
            started_apps.append(App(process))
        for app in started_apps:
            assert await app.result() == "connected"
        yield started_apps
    finally:
        for app in started_apps:
            app.kill()
            await app.process.wait()
            await app.reader


def serialized(value: Json) -> bytes:
    """Encodes strings, integers, lists and maps in PHP's serialization format. Bytes are passed through."""
    if isinstance(value, bytes):
        return value
    if isinstance(value, int):
        return b"i:%d;" % value
    if isinstance(value, str):
        return b's:%d:"%s";' % (len(value.encode()), value.encode())
    entries = value.items() if isinstance(value, dict) else enumerate(value)
    return b"a:%d:{%s}" % (len(value), b"".join(serialized(key) + serialized(it) for key, it in entries))


class Frames:
    """A connection that sends and reads raw frames."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    def send(self, *bodies: Json) -> None:
        """Sends all frames in one write."""
        texts = map(serialized, bodies)
        self.writer.write(b"".join(struct.pack(">I", len(text) + 4) + text for text in texts))

    async def next(self) -> bytes | None:
        """The next body, or `None` when the connection closes."""
        try:
            async with asyncio.timeout(DEADLINE_S):
                (length,) = struct.unpack(">I", await self.reader.readexactly(4))
                return await self.reader.readexactly(length - 4)
        except (asyncio.IncompleteReadError, ConnectionResetError):
            return None


@contextlib.asynccontextmanager
async def frames(node: Node, protocol: str) -> AsyncIterator[Frames]:
    host, port = (await address(node, protocol)).split(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    try:
        yield Frames(reader, writer)
    finally:
        writer.close()


def php_frame(**fields: bytes | list[bytes]) -> bytes:
    """A frame of Workerman's protocols: an array of strings and lists of strings."""

    def serialize(value: bytes | list[bytes]) -> bytes:
        if isinstance(value, bytes):
            return b's:%d:"%s";' % (len(value), value)
        return b"a:%d:{%s}" % (len(value), b"".join(b"i:%d;%s" % (n, serialize(it)) for n, it in enumerate(value)))

    entries = b"".join(serialize(name.encode()) + serialize(value) for name, value in fields.items())
    body = b"a:%d:{%s}" % (len(fields), entries)
    return (len(body) + 4).to_bytes(4) + body
