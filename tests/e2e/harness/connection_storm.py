"""A connection storm: thousands of clients, in a separate process, connect to one node at the same time.

Clients that are rejected or time out retry as SDKs do, with increasing backoff and jitter.
"""

import asyncio
import collections
import heapq
import json
import pathlib
import random
import select
import socket
import sys
import time
from typing import Any

from .light_clients import HANDSHAKE
from .node import Node
from .subscriber_pool import lower_priority

# The SDKs' connect timeout.
TIMEOUT_S = 5.0
READ_BYTES = 1 << 14
REFUSED_UNTIL_S = 120.0


class ConnectingClient:
    """One connecting client."""

    def __init__(self, address: tuple[str, int], token: str) -> None:
        self.address, self.token = address, token
        self.tries = 0
        self._read = b""

    def dial(self) -> None:
        """Starts a non-blocking connect. The socket becomes readable or writable when it makes progress."""
        self.tries += 1
        self._read = b""
        self.socket = socket.socket()
        self.socket.setblocking(False)
        self.socket.connect_ex(self.address)

    def send_handshake(self) -> None:
        """Sends the WebSocket upgrade request, once TCP is connected."""
        host = "{}:{}".format(*self.address)
        self.socket.send(HANDSHAKE.format(query="", host=host, headers="Connection: Upgrade\r\n").encode())

    def receive(self) -> str | None:
        """Reads more bytes. Returns "in" once the client is connected, or the status of a rejection."""
        read = self.socket.recv(READ_BYTES)
        self._read += read
        if not read:
            return "closed"
        if self._read.startswith(b"HTTP/1.1 "):
            head, end, rest = self._read.partition(b"\r\n\r\n")
            if not end:
                return None
            if head[9:12] != b"101":
                return head[9:12].decode()
            self._read = rest
            connect = json.dumps({"id": 1, "connect": {"token": self.token}}).encode()
            # The mask is zero, so the payload is unchanged.
            self.socket.send(b"\x81\xfe" + len(connect).to_bytes(2, "big") + bytes(4) + connect)
            return None
        assert not self._read or b'"connect"' in self._read, self._read
        return "in" if self._read else None

    def backoff(self) -> float:
        """The backoff in seconds before the next attempt."""
        return 0.5 + random.uniform(0, min(19.5, 0.5 * 2**self.tries))


def storm(address: tuple[str, int], tokens: list[str]) -> dict[str, Any]:
    """Runs all clients until each is connected. Returns their connect times and the rejections."""
    started = time.monotonic()
    poll = select.epoll()
    refused: collections.Counter[str] = collections.Counter()
    scheduled = [(started, number, ConnectingClient(address, token)) for number, token in enumerate(tokens)]
    deadlines: collections.deque[tuple[float, ConnectingClient, int]] = collections.deque()
    dialled: dict[int, ConnectingClient] = {}
    taken: list[float] = []

    def refuse(client: ConnectingClient, why: str) -> None:
        refused[why] += 1
        del dialled[client.socket.fileno()]
        client.socket.close()
        heapq.heappush(scheduled, (time.monotonic() + client.backoff(), id(client), client))

    def handle_ready(number: int, events: int) -> None:
        client = dialled[number]
        try:
            if events & select.EPOLLOUT:
                client.send_handshake()
                poll.modify(number, select.EPOLLIN)
                return
            status = client.receive()
        except OSError:
            status = "closed"
        if status == "in":
            taken.append(time.monotonic() - started)
            poll.unregister(number)
            del dialled[number]
        elif status:
            refuse(client, status)

    while len(taken) < len(tokens) and time.monotonic() < started + REFUSED_UNTIL_S:
        now = time.monotonic()
        while scheduled and scheduled[0][0] <= now:
            _, _, client = heapq.heappop(scheduled)
            client.dial()
            dialled[client.socket.fileno()] = client
            poll.register(client.socket, select.EPOLLOUT)
            deadlines.append((time.monotonic() + TIMEOUT_S, client, client.tries))
        for number, events in poll.poll(0.01):
            handle_ready(number, events)
        while deadlines and deadlines[0][0] <= now:
            _, client, tries = deadlines.popleft()
            if client.tries == tries and dialled.get(client.socket.fileno()) is client:
                refuse(client, "none")
    return {"taken": taken, "refused": dict(sorted(refused.items()))}


async def run_storm(node: Node, tokens: list[str]) -> dict[str, Any]:
    """Runs `storm` in a separate process and returns its result."""
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        *("-m", "harness.connection_storm", node.host, str(node.port)),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        cwd=pathlib.Path(__file__).parents[1],
    )
    out, _ = await process.communicate(json.dumps(tokens).encode())
    assert process.returncode == 0, "the clients failed"
    return json.loads(out)


def main() -> None:
    host, port = sys.argv[1:]
    lower_priority()
    random.seed(1)
    print(json.dumps(storm((host, int(port)), json.load(sys.stdin))))


if __name__ == "__main__":
    main()
