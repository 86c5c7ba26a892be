"""A client without an SDK. It can send what an SDK never would, and exposes raw close codes."""

import asyncio
import json

import websockets
from websockets.asyncio.client import connect as dial

from .waiting import DEADLINE_S


class Raw:
    """One WebSocket that speaks the client protocol directly."""

    def __init__(self, socket):
        self.socket = socket
        self._lines = []
        self._id = 0

    @classmethod
    async def dial(cls, url, **options):
        options.setdefault("proxy", None)
        options.setdefault("open_timeout", DEADLINE_S)
        options.setdefault("compression", None)
        options.setdefault("ping_interval", None)
        options.setdefault("max_size", 8 * 1024 * 1024)
        return cls(await dial(url, **options))

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        self.socket.transport.abort()

    async def send(self, *commands):
        """Sends these commands in one frame."""
        await self.socket.send("\n".join(json.dumps(command) for command in commands))

    async def receive(self, within=DEADLINE_S):
        """The next JSON object; several may share a frame. Responds to pings."""
        async with asyncio.timeout(within):
            while True:
                while not self._lines:
                    self._lines = (await self.socket.recv()).split("\n")
                line = self._lines.pop(0)
                if not line:
                    continue
                response = json.loads(line)
                if response:
                    return response
                await self.socket.send("{}")

    async def messages(self):
        """All JSON objects, including pings (empty objects), until the server closes the connection."""
        while True:
            for line in self._lines:
                if line:
                    yield json.loads(line)
            try:
                self._lines = (await self.socket.recv()).split("\n")
            except websockets.ConnectionClosed:
                return

    async def call(self, within=DEADLINE_S, **command):
        """Sends one command and returns its reply; pushes in between are dropped."""
        self._id += 1
        await self.send({"id": self._id, **command})
        while (response := await self.receive(within)).get("id") != self._id:
            pass
        return response

    async def connect(self, **request):
        reply = await self.call(connect=request)
        assert "error" not in reply, reply
        return reply["connect"]

    async def close_code(self, within=DEADLINE_S):
        """Reads until the server closes the connection, and returns the close code."""
        try:
            async with asyncio.timeout(within):
                while True:
                    await self.socket.recv()
        except websockets.ConnectionClosed as closed:
            return closed.rcvd.code if closed.rcvd else None
