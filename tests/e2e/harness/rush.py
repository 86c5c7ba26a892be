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

from .crowd import stand_back
from .guests import HANDSHAKE
from .node import Node

# The SDKs' connect timeout.
PATIENCE_S = 5.0
READ_BYTES = 1 << 14
REFUSED_UNTIL_S = 120.0


class Comer:
    """One connecting client."""

    def __init__(self, place: tuple[str, int], token: str) -> None:
        self.place, self.token = place, token
        self.tries = 0
        self._read = b""

    def dial(self) -> None:
        """Starts a non-blocking connect. The socket becomes readable or writable when it makes progress."""
        self.tries += 1
        self._read = b""
        self.socket = socket.socket()
        self.socket.setblocking(False)
        self.socket.connect_ex(self.place)

    def greet(self) -> None:
        """Sends the WebSocket upgrade request, once TCP is connected."""
        host = "{}:{}".format(*self.place)
        self.socket.send(HANDSHAKE.format(query="", host=host, headers="Connection: Upgrade\r\n").encode())

    def hear(self) -> str | None:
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

    def pause(self) -> float:
        """The backoff in seconds before the next attempt."""
        return 0.5 + random.uniform(0, min(19.5, 0.5 * 2**self.tries))


def rush(place: tuple[str, int], tokens: list[str]) -> dict[str, Any]:
    """Runs all clients until each is connected. Returns their connect times and the rejections."""
    began = time.monotonic()
    poll = select.epoll()
    refused: collections.Counter[str] = collections.Counter()
    coming = [(began, number, Comer(place, token)) for number, token in enumerate(tokens)]
    patience: collections.deque[tuple[float, Comer, int]] = collections.deque()
    dialled: dict[int, Comer] = {}
    taken: list[float] = []

    def refuse(comer: Comer, why: str) -> None:
        refused[why] += 1
        del dialled[comer.socket.fileno()]
        comer.socket.close()
        heapq.heappush(coming, (time.monotonic() + comer.pause(), id(comer), comer))

    def look(number: int, events: int) -> None:
        comer = dialled[number]
        try:
            if events & select.EPOLLOUT:
                comer.greet()
                poll.modify(number, select.EPOLLIN)
                return
            heard = comer.hear()
        except OSError:
            heard = "closed"
        if heard == "in":
            taken.append(time.monotonic() - began)
            poll.unregister(number)
            del dialled[number]
        elif heard:
            refuse(comer, heard)

    while len(taken) < len(tokens) and time.monotonic() < began + REFUSED_UNTIL_S:
        now = time.monotonic()
        while coming and coming[0][0] <= now:
            _, _, comer = heapq.heappop(coming)
            comer.dial()
            dialled[comer.socket.fileno()] = comer
            poll.register(comer.socket, select.EPOLLOUT)
            patience.append((time.monotonic() + PATIENCE_S, comer, comer.tries))
        for number, events in poll.poll(0.01):
            look(number, events)
        while patience and patience[0][0] <= now:
            _, comer, tries = patience.popleft()
            if comer.tries == tries and dialled.get(comer.socket.fileno()) is comer:
                refuse(comer, "none")
    return {"taken": taken, "refused": dict(sorted(refused.items()))}


async def rush_to(node: Node, tokens: list[str]) -> dict[str, Any]:
    """Runs `rush` in a separate process and returns its result."""
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        *("-m", "harness.rush", node.host, str(node.port)),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        cwd=pathlib.Path(__file__).parents[1],
    )
    out, _ = await process.communicate(json.dumps(tokens).encode())
    assert process.returncode == 0, "the clients failed"
    return json.loads(out)


def main() -> None:
    host, port = sys.argv[1:]
    stand_back()
    random.seed(1)
    print(json.dumps(rush((host, int(port)), json.load(sys.stdin))))


if __name__ == "__main__":
    main()
