"""Many members of a presence channel that join in sequence, and count the join and leave events that they receive.
They parse nothing, so they use little CPU."""

import hashlib
import hmac
import json
import re
import select
import socket
import time

from .node import Node
from .pusher import APP
from .settings import token

READ_BYTES = 1 << 18
ANSWER_S = 30.0
ROOM = "presence-room"
HANDSHAKE = (
    "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)


class Visitor:
    """One member. The subclasses differ only in their protocol messages."""

    path = ""
    came = left = b""

    def __init__(self, node: Node, user: str) -> None:
        self.socket = socket.create_connection((node.host, node.port), timeout=ANSWER_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.heard = {self.came: 0, self.left: 0}
        self._end = self._unread = b""
        self.socket.sendall(HANDSHAKE.format(path=self.path).encode())
        self._until(b"\r\n\r\n")
        self.enter(user)
        self._count(self._unread)
        self.socket.setblocking(False)

    def enter(self, user: str) -> None:
        raise NotImplementedError

    def say(self, message: object, until: bytes) -> bytes:
        """Sends a short text frame with a zero mask, and returns the response."""
        text = json.dumps(message).encode()
        length = bytes([0x80 | len(text)]) if len(text) < 126 else b"\xfe" + len(text).to_bytes(2, "big")
        self.socket.sendall(b"\x81" + length + bytes(4) + text)
        return self._until(until)

    def _until(self, end: bytes) -> bytes:
        heard = self._unread
        while end not in heard:
            read = self.socket.recv(READ_BYTES)
            assert read, f"parted with behind {heard[-200:]!r}"
            heard += read
        answer, self._unread = heard.split(end, 1)
        return answer

    def _count(self, read: bytes) -> None:
        """Counts the complete event markers. The buffer may end in the middle of one."""
        read = self._end + read
        for word in self.heard:
            self.heard[word] += read.count(word)
        keep = max(map(len, self.heard)) - 1
        # A marker at the very end of the buffer must not count twice.
        self._end = b"" if any(read.endswith(word) for word in self.heard) else read[-keep:]

    def read(self) -> None:
        read = self.socket.recv(READ_BYTES)
        assert read, "the node has closed the connection"
        self._count(read)


class PusherVisitor(Visitor):
    """A Laravel Echo or pusher-js client."""

    path = f"/app/{APP['key']}?protocol=7&client=js"
    came, left = b"internal:member_added", b"internal:member_removed"

    def enter(self, user: str) -> None:
        greeting = self.say({"event": "pusher:ping", "data": {}}, b"pusher:pong")
        found = re.search(rb'socket_id\\":\\"([\d.]+)', greeting)
        assert found, greeting
        member = json.dumps({"user_id": user, "user_info": {"name": user}})
        text = f"{found[1].decode()}:{ROOM}:{member}"
        signature = hmac.new(APP["secret"].encode(), text.encode(), hashlib.sha256).hexdigest()
        data = {"channel": ROOM, "auth": f"{APP['key']}:{signature}", "channel_data": member}
        self.say({"event": "pusher:subscribe", "data": data}, b"subscription_succeeded")


class CentrifugeVisitor(Visitor):
    """A Centrifuge SDK client, which also requests the presence list."""

    path = "/connection/websocket"
    came, left = b'"join":{', b'"leave":{'

    def enter(self, user: str) -> None:
        channel = f"shop:{ROOM}"
        self.say({"id": 1, "connect": {"token": token(user, info={"name": user})}}, b'"connect":{')
        self.say({"id": 2, "subscribe": {"channel": channel}}, b'"subscribe":{')
        self.say({"id": 3, "presence": {"channel": channel}}, b'"presence":{')


class Visitors:
    """All members, and a poller for their readable sockets."""

    def __init__(self) -> None:
        self.all: list[Visitor] = []
        self._poll = select.epoll()
        self._by_socket: dict[int, Visitor] = {}

    def add(self, visitor: Visitor) -> None:
        self.all.append(visitor)
        self._by_socket[visitor.socket.fileno()] = visitor
        self._poll.register(visitor.socket, select.EPOLLIN)

    def read(self, wait: float = 0.0) -> None:
        for number, _ in self._poll.poll(wait):
            self._by_socket[number].read()

    def part(self) -> None:
        """Disconnects all members except the first."""
        for visitor in self.all[1:]:
            self._poll.unregister(visitor.socket)
            visitor.socket.close()

    def until_first_heard(self, word: bytes, times: int) -> None:
        until = time.monotonic() + ANSWER_S
        while self.all[0].heard[word] < times:
            assert time.monotonic() < until, f"{self.all[0].heard} of {times}"
            self.read(0.1)

    def close(self) -> None:
        for visitor in self.all:
            visitor.socket.close()
        self._poll.close()
