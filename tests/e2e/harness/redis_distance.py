"""Nodes and a Redis at a distance: relays on loopback delay their traffic."""

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator

from .cluster import cluster
from .node import Node, free_port
from .redis import open_redis, owner_first, start_all

HOST = "127.0.0.1"
READ_BYTES = 1 << 16


class DelayRelay:
    """Forwards the datagrams and the TCP connections of `port` to a target, with a delay in each direction."""

    def __init__(self, target: int, delay_s: float) -> None:
        self.port, self._target, self._delay_s = free_port(), target, delay_s
        # How often the datagrams have changed their direction: twice for each round trip.
        self.turns = 0
        self._is_outbound = False
        self._upstreams: dict[tuple[str, int], socket.socket] = {}
        self._loop = asyncio.get_running_loop()

    async def start(self, stack: contextlib.AsyncExitStack) -> None:
        self._sockets = stack.enter_context(contextlib.ExitStack())
        self._listener = self._bind(self.port)
        self._loop.add_reader(self._listener, self._forward)
        stack.callback((await asyncio.start_server(self._connect, HOST, self.port)).close)

    def _bind(self, port: int) -> socket.socket:
        bound = self._sockets.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
        bound.bind((HOST, port))
        self._sockets.callback(self._loop.remove_reader, bound)
        return bound

    def _forward(self) -> None:
        data, peer = self._listener.recvfrom(READ_BYTES)
        if peer not in self._upstreams:
            upstream = self._upstreams[peer] = self._bind(0)
            self._loop.add_reader(upstream, lambda: self._send(self._listener, upstream.recv(READ_BYTES), peer))
        self._send(self._upstreams[peer], data, (HOST, self._target))

    def _send(self, sender: socket.socket, data: bytes, address: tuple[str, int]) -> None:
        def send() -> None:
            with contextlib.suppress(OSError):
                sender.sendto(data, address)

        is_outbound = sender is self._listener
        self.turns += is_outbound != self._is_outbound
        self._is_outbound = is_outbound
        self._loop.call_later(self._delay_s, send)

    async def _connect(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.CancelledError):
            from_target, to_target = await asyncio.open_connection(HOST, self._target)
            await asyncio.gather(self._copy(reader, to_target), self._copy(from_target, writer))

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            while data := await reader.read(READ_BYTES):
                self._loop.call_later(self._delay_s, writer.write, data)


@contextlib.asynccontextmanager
async def distant_nodes(
    size: int, delay_s: float, **options: object
) -> AsyncIterator[tuple[list[Node], list[DelayRelay]]]:
    """Nodes that reach each other only through relays. The owner of database 0 is the first."""
    async with contextlib.AsyncExitStack() as stack, cluster(size, start=False, **options) as nodes:
        relays = [DelayRelay(node.mesh_port, delay_s) for node in nodes]
        for node, relay in zip(nodes, relays, strict=True):
            await relay.start(stack)
            open_redis(node).args += ["--mesh-advertise", f"{HOST}:{relay.port}"]
            node.join = [f"{HOST}:{relays[0].port}"] if node.join else []
        await start_all(nodes)
        yield await owner_first(nodes), relays
