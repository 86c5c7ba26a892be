"""A TCP relay between clients and nodes, which a test can disconnect, restore and redirect.

It simulates the network and a load balancer without sticky sessions, so unmodified SDKs lose their connections as
they would in production.
"""

import asyncio
import contextlib

from .node import free_port


class TcpRelay:
    """Relays each new connection to the first of its nodes that accepts it, round-robin."""

    def __init__(self, *nodes):
        self._nodes = list(nodes)
        # The node of the newest connection.
        self.node = None
        self._turn = 0
        self._server = None
        # Not an ephemeral port: another connection could take that while the relay isn't listening.
        self._port = free_port()
        self._writers = set()

    async def __aenter__(self):
        await self.restore()
        return self

    async def __aexit__(self, *_):
        await self.cut()

    @property
    def ws(self):
        return f"ws://127.0.0.1:{self._port}/connection/websocket"

    def to(self, *nodes):
        """Routes new connections to these nodes."""
        self._nodes, self._turn = list(nodes), 0

    async def cut(self):
        """Resets all connections and accepts no new ones."""
        if self._server is not None:
            self._server.close()
            self._server = None
        self.drop()

    async def restore(self):
        """Accepts connections again, on the same port."""
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", self._port)

    def drop(self):
        """Resets the open connections, but keeps accepting new ones."""
        for writer in list(self._writers):
            writer.transport.abort()

    async def _serve(self, reader, writer):
        self._writers.add(writer)
        try:
            node_reader, node_writer = await self._dial()
        except OSError:
            writer.transport.abort()
            self._writers.discard(writer)
            return
        self._writers.add(node_writer)
        try:
            await asyncio.gather(self._relay(reader, node_writer), self._relay(node_reader, writer))
        finally:
            for end in (writer, node_writer):
                self._writers.discard(end)
                end.close()

    async def _dial(self):
        for _ in self._nodes:
            node = self._nodes[self._turn % len(self._nodes)]
            self._turn += 1
            with contextlib.suppress(OSError):
                ends = await asyncio.open_connection(node.host, node.port)
                self.node = node
                return ends
        raise ConnectionRefusedError("no node accepts connections")

    @staticmethod
    async def _relay(reader, writer):
        try:
            while chunk := await reader.read(65536):
                writer.write(chunk)
                await writer.drain()
            if writer.can_write_eof():
                writer.write_eof()
        except OSError:
            writer.transport.abort()
