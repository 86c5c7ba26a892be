"""Many subscribers of one channel, in a separate process, that all send the same request at the same time.

They count bytes and parse almost nothing: thousands of clients that each parse a large response would be the load
themselves. Only one subscriber's response is read in full.
"""

import asyncio
import contextlib
import json
import os
import pathlib
import select
import socket
import sys
import time
import urllib.parse
from collections.abc import AsyncIterator, Sequence
from typing import Any

from .node import Node
from .settings import token

READ_BYTES = 1 << 18
# The length of a response's prefix, which identifies its type.
KEPT_BYTES = 200
RESPONSE_TIMEOUT_S = 30.0
# The size limit of the one response that is reported in full.
LINE_BYTES = 64 << 20


class Member:
    """A minimal WebSocket client that is subscribed to the channel."""

    def __init__(self, url: str, channel: str, user: str) -> None:
        address = urllib.parse.urlsplit(url)
        self.socket = socket.create_connection((address.hostname, address.port), timeout=RESPONSE_TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.message = bytearray()
        self.kept_bytes = KEPT_BYTES
        self.bytes = 0
        self._header = bytearray()
        self._left = 0
        self._upgrade(address)
        self._call({"id": 1, "connect": {"token": token(user)}})
        self._call({"id": 2, "subscribe": {"channel": channel}})
        self.socket.setblocking(False)

    def send(self, command: dict[str, Any]) -> None:
        """Sends a text frame of less than 64 KiB. The mask is zero, so the payload is unchanged."""
        text = json.dumps(command).encode()
        short = len(text) < 126
        length = bytes([0x80 | len(text)]) if short else b"\xfe" + len(text).to_bytes(2, "big")
        self.socket.sendall(b"\x81" + length + bytes(4) + text)

    def feed(self, read: memoryview) -> bool:
        """Consumes received bytes. Returns whether they complete a message, whose prefix is in `message`."""
        assert read, f"parted with behind {bytes(self.message)!r}"
        self.bytes += len(read)
        ended = False
        while read:
            if self._left == 0:
                self._header.append(read[0])
                read = read[1:]
                self._begin()
                continue
            part = read[: self._left]
            self.message += part[: max(0, self.kept_bytes - len(self.message))]
            self._left -= len(part)
            read = read[len(part) :]
            if self._left == 0:
                # The FIN bit marks the last frame of a message.
                ended = self._header[0] & 0x80 != 0
                self._header.clear()
        return ended

    def _begin(self) -> None:
        """Parses a frame header if it is complete. Frames are never empty here."""
        header = self._header
        more = {126: 2, 127: 8}.get(header[1], 0) if len(header) > 1 else 8
        if len(header) == 2 + more:
            self._left = int.from_bytes(header[2:], "big") if more else header[1]
            if header[0] & 0x0F:
                self.message.clear()

    def _upgrade(self, address: urllib.parse.SplitResult) -> None:
        lines = (
            f"GET {address.path} HTTP/1.1",
            f"Host: {address.netloc}",
            "Connection: Upgrade",
            "Upgrade: websocket",
            "Sec-WebSocket-Version: 13",
            "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==",
        )
        self.socket.sendall("\r\n".join([*lines, "", ""]).encode())
        response = b""
        while not response.endswith(b"\r\n\r\n"):
            response += self.socket.recv(1)
        assert response.startswith(b"HTTP/1.1 101"), response

    def _call(self, command: dict[str, Any]) -> None:
        self.send(command)
        while not self.feed(memoryview(self.socket.recv(READ_BYTES))):
            pass
        assert b'"error"' not in self.message, bytes(self.message)


def request_all(members: list[Member], command: dict[str, Any]) -> dict[str, Any]:
    """Sends the command from all subscribers at once, and reads until each has its response."""
    sample = members[0]
    sample.kept_bytes = 1 << 30
    before = sum(member.bytes for member in members)
    started = time.monotonic()
    poll, buffer = select.epoll(), memoryview(bytearray(READ_BYTES))
    waiting, errors = {}, []
    for member in members:
        try:
            member.send({"id": 3, **command})
        except OSError as error:
            errors.append(str(error))
            continue
        waiting[member.socket.fileno()] = member
        poll.register(member.socket, select.EPOLLIN)
    while waiting and time.monotonic() < started + RESPONSE_TIMEOUT_S:
        for number, _ in poll.poll(1.0):
            member = waiting[number]
            try:
                ended = member.feed(buffer[: member.socket.recv_into(buffer)])
            except (OSError, AssertionError) as error:
                ended = True
                errors.append(str(error))
            else:
                if ended and not member.message.startswith(b'{"id":3,"' + next(iter(command)).encode()):
                    errors.append(member.message.decode(errors="replace"))
            if ended:
                poll.unregister(number)
                del waiting[number]
    poll.close()
    return {
        "asked": len(members),
        "failed": len(errors) + len(waiting),
        "errors": errors[:3],
        "megabytes": round((sum(member.bytes for member in members) - before) / 1e6, 1),
        "seconds": round(time.monotonic() - started, 3),
        "sample": json.loads(sample.message) if not waiting and not errors else None,
    }


class SubscriberPool:
    """A handle to the subscribers' process."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process

    async def request_all(self, command: dict[str, Any]) -> dict[str, Any]:
        """The result of `request_all` in the subscribers' process."""
        assert self._process.stdin and self._process.stdout
        self._process.stdin.write(json.dumps(command).encode() + b"\n")
        line = await self._process.stdout.readline()
        assert line, "the subscribers' process has exited"
        return json.loads(line)


@contextlib.asynccontextmanager
async def subscriber_pool(nodes: Sequence[Node], channel: str, members: int) -> AsyncIterator[SubscriberPool]:
    """Subscribers of one channel, spread over the nodes."""
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        *("-m", "harness.subscriber_pool", channel, str(members), *(node.ws for node in nodes)),
        cwd=pathlib.Path(__file__).parents[1],
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        limit=LINE_BYTES,
    )
    try:
        assert process.stdout and await process.stdout.readline() == b"ready\n", "not all got in"
        yield SubscriberPool(process)
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


def lower_priority() -> None:
    """Lowers this process's CPU priority. In production, clients don't compete with the nodes for CPU."""
    os.nice(19)
    # If Linux has this file (autogroup scheduling), it divides CPU time among sessions first.
    os.setsid()
    with contextlib.suppress(OSError):
        pathlib.Path("/proc/self/autogroup").write_text("19")


def main() -> None:
    channel, number, *urls = sys.argv[1:]
    lower_priority()
    members = [Member(urls[n % len(urls)], channel, f"member-{n}") for n in range(int(number))]
    print("ready", flush=True)
    for line in sys.stdin:
        print(json.dumps(request_all(members, json.loads(line))), flush=True)


if __name__ == "__main__":
    main()
