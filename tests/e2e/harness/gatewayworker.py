"""Nodes that serve GatewayWorker applications, and lightweight clients and workers that use less CPU than the
servers."""

import asyncio
import contextlib
import json
import os
import socket
import struct
from collections.abc import AsyncIterator
from typing import Self

from .cluster import Cluster, cluster
from .node import free_port
from .waiting import DEADLINE_S

SECRET = "s3cret-of-the-workers"

# Commands and events.
SEND_TO_ONE, SEND_TO_UID, SEND_TO_GROUP = 5, 14, 22
BIND_UID, JOIN_GROUP, COUNT = 12, 20, 24
ON_CONNECT, ON_MESSAGE = 1, 3
WORKER, CALLER = 200, 202

HEAD = struct.Struct("!IBIHIHIBHI")
HANDSHAKE = (
    "GET / HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
)


@contextlib.asynccontextmanager
async def gateways(
    size: int,
    one_address: bool = False,
    linger: str = "0s",
    proxies: str = "",
    file: str = "",
    only_quic: bool = False,
    peers: bool = False,
    **more: str,
) -> AsyncIterator[Cluster]:
    """Nodes that serve GatewayWorker clients and workers.

    `more` are settings of `gatewayworker`. In single-address mode, a worker reaches only its local node, as if each
    node had its own machine. `proxies` are trusted proxies. `file` is a configuration fragment.
    With `only_quic`, the nodes' TCP ports for peers are taken, so they have no direct links.
    With `peers`, the first node has seeds, too.
    """
    async with cluster(size, start=False, peers=peers, more=file) as c, contextlib.AsyncExitStack() as taken:
        common = f"127.0.0.1:{free_port()}"
        for node in c:
            node.php_clients, node.php_workers = free_port(), free_port()
            node.php_address = common if one_address else f"127.0.0.1:{node.php_workers}"
            settings = {
                "workers_advertise": node.php_address,
                "listen": f"127.0.0.1:{node.php_clients}",
                "workers_listen": f"127.0.0.1:{node.php_workers}",
                "secret": SECRET,
                **more,
            }
            node.args += [f"--set=gatewayworker.{key}={value}" for key, value in settings.items()]
            node.args.append(f"--set=linger={linger}")
            if proxies:
                node.args.append(f"--set=client.trusted_proxies=[{json.dumps(proxies)}]")
            # The log then shows what nodes know about each other's clients.
            node.args.append("--log-level=info,orbweb::gatewayworker=debug")
            if only_quic:
                taken.enter_context(socket.socket()).bind((node.host, node.mesh_port))
            node.launch()
        await asyncio.gather(*(node.ready() for node in c))
        if size > 1:
            await c.settled()
        yield c


def frame(command: int, client: int = 0, ext: str = "", body: str = "") -> bytes:
    """Encodes a worker's frame with an unserialized body."""
    rest = ext.encode() + body.encode()
    length = HEAD.size + len(rest)
    return HEAD.pack(length, command, 0, 0, 0, 0, client, 1, 0, len(ext.encode())) + rest


class Browser:
    """A client that reads short messages."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    @classmethod
    async def dial(cls, port: int) -> Self:
        browser = cls(*await asyncio.open_connection("127.0.0.1", port, limit=4096))
        browser.writer.write(HANDSHAKE.encode())
        response = await browser.reader.readuntil(b"\r\n\r\n")
        assert response.startswith(b"HTTP/1.1 101 "), response
        return browser

    def send(self, text: str) -> None:
        payload = text.encode()
        assert len(payload) < 126
        mask = os.urandom(4)
        masked = bytes(byte ^ mask[at % 4] for at, byte in enumerate(payload))
        self.writer.write(bytes([0x81, 0x80 | len(payload)]) + mask + masked)

    async def next(self) -> str:
        kind, length = await self.reader.readexactly(2)
        while (kind, length) == (0x89, 0):
            self.writer.write(b"\x8a\x80" + os.urandom(4))  # the pong for that ping
            kind, length = await self.reader.readexactly(2)
        assert kind == 0x81 and length < 126, (kind, length)
        return (await self.reader.readexactly(length)).decode()

    def close(self) -> None:
        self.writer.transport.abort()


class Worker:
    """A worker with a persistent connection to each gateway; in single-address mode, one worker per node. It echoes
    each client message."""

    def __init__(self, one_address: bool) -> None:
        self.one_address = one_address
        self.gateways: list[asyncio.StreamWriter] = []
        self.clients: asyncio.Queue[tuple[int, int]] = asyncio.Queue()
        self.readers: list[asyncio.Task] = []

    @classmethod
    @contextlib.asynccontextmanager
    async def connect(cls, register: int, gateways: int, local_ports: list[int] | None = None) -> AsyncIterator[Self]:
        """Connects to all gateways once the Register lists `gateways` of them. `local_ports`: in single-address mode,
        each node's port for its local worker."""
        worker = cls(bool(local_ports))
        reader, writer = await asyncio.open_connection("127.0.0.1", register)
        hello = {"event": "worker_connect", "secret_key": SECRET}
        writer.write(json.dumps(hello).encode() + b"\n")
        try:
            async with asyncio.timeout(DEADLINE_S):
                addresses: list[str] = []
                while len(addresses) < (1 if local_ports else gateways):
                    addresses = json.loads(await reader.readline())["addresses"]
            if local_ports:
                addresses = [f"127.0.0.1:{port}" for port in local_ports]
            for number, address in enumerate(sorted(addresses)):
                await worker.connect_gateway(number, address)
            yield worker
        finally:
            for task in worker.readers:
                task.cancel()
            for each in (writer, *worker.gateways):
                each.transport.abort()

    async def connect_gateway(self, number: int, address: str) -> None:
        host, port = address.split(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        hello = {"worker_key": "Measure:0", "secret_key": SECRET}
        # A gateway that responds has read the earlier frames, so it and the others at its address know this worker.
        writer.write(frame(WORKER, body=json.dumps(hello)) + frame(COUNT))
        response = int.from_bytes(await reader.readexactly(4))
        await reader.readexactly(response)
        self.gateways.append(writer)
        self.readers.append(asyncio.create_task(self.read(number, reader)))

    async def read(self, number: int, reader: asyncio.StreamReader) -> None:
        while True:
            head = HEAD.unpack(await reader.readexactly(HEAD.size))
            length, command, client, ext = head[0], head[1], head[6], head[9]
            rest = await reader.readexactly(length - HEAD.size)
            if command == ON_CONNECT:
                self.clients.put_nowait((number, client))
            elif command == ON_MESSAGE:
                self.gateways[number].write(frame(SEND_TO_ONE, client, body=rest[ext:].decode()))

    async def wait_for_group_size(self, group: str, members: int) -> None:
        """In single-address mode: waits until the other nodes have reported a group's client count to the first
        node."""
        if not self.one_address:
            return
        reader, writer = await asyncio.open_connection(*self.gateways[0].get_extra_info("peername"))
        writer.write(frame(CALLER, body=json.dumps({"secret_key": SECRET})))
        response = b""
        async with asyncio.timeout(DEADLINE_S):
            while response != b"i:%d;" % members:
                writer.write(frame(COUNT, ext=group))
                response = await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
        writer.transport.abort()

    def send_command(self, number: int, command: int, client: int, ext: str) -> None:
        """Sends a command about a client to its gateway."""
        self.gateways[number].write(frame(command, client, ext))

    def send(self, command: int, ext: str, body: str) -> None:
        """Sends a message to all gateways that a process knows, as PHP does."""
        message = frame(command, ext=ext, body=body)
        for gateway in self.gateways[:1] if self.one_address else self.gateways:
            gateway.write(message)
