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
RESPONSE_TIMEOUT_S = 30.0
ROOM = "presence-room"
HANDSHAKE = (
    "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)


class Member:
    """One member. The subclasses differ only in their protocol messages."""

    path = ""
    join_marker = leave_marker = b""

    def __init__(self, node: Node, user: str) -> None:
        self.socket = socket.create_connection((node.host, node.port), timeout=RESPONSE_TIMEOUT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.counts = {self.join_marker: 0, self.leave_marker: 0}
        self._end = self._unread = b""
        self.socket.sendall(HANDSHAKE.format(path=self.path).encode())
        self._until(b"\r\n\r\n")
        self.join(user)
        self._count(self._unread)
        self.socket.setblocking(False)

    def join(self, user: str) -> None:
        raise NotImplementedError

    def request(self, message: object, until: bytes) -> bytes:
        """Sends a short text frame with a zero mask, and returns the response."""
        text = json.dumps(message).encode()
        length = bytes([0x80 | len(text)]) if len(text) < 126 else b"\xfe" + len(text).to_bytes(2, "big")
        self.socket.sendall(b"\x81" + length + bytes(4) + text)
        return self._until(until)

    def _until(self, end: bytes) -> bytes:
        received = self._unread
        while end not in received:
            read = self.socket.recv(READ_BYTES)
            assert read, f"parted with behind {received[-200:]!r}"
            received += read
        response, self._unread = received.split(end, 1)
        return response

    def _count(self, read: bytes) -> None:
        """Counts the complete event markers. The buffer may end in the middle of one."""
        read = self._end + read
        for marker in self.counts:
            self.counts[marker] += read.count(marker)
        keep = max(map(len, self.counts)) - 1
        # A marker at the very end of the buffer must not count twice.
        self._end = b"" if any(read.endswith(marker) for marker in self.counts) else read[-keep:]

    def read(self) -> None:
        read = self.socket.recv(READ_BYTES)
        assert read, "the node has closed the connection"
        self._count(read)


class PusherMember(Member):
    """A Laravel Echo or pusher-js client."""

    path = f"/app/{APP['key']}?protocol=7&client=js"
    join_marker, leave_marker = b"internal:member_added", b"internal:member_removed"

    def join(self, user: str) -> None:
        greeting = self.request({"event": "pusher:ping", "data": {}}, b"pusher:pong")
        found = re.search(rb'socket_id\\":\\"([\d.]+)', greeting)
        assert found, greeting
        member = json.dumps({"user_id": user, "user_info": {"name": user}})
        text = f"{found[1].decode()}:{ROOM}:{member}"
        signature = hmac.new(APP["secret"].encode(), text.encode(), hashlib.sha256).hexdigest()
        data = {"channel": ROOM, "auth": f"{APP['key']}:{signature}", "channel_data": member}
        self.request({"event": "pusher:subscribe", "data": data}, b"subscription_succeeded")


class CentrifugeMember(Member):
    """A Centrifuge SDK client, which also requests the presence list."""

    path = "/connection/websocket"
    join_marker, leave_marker = b'"join":{', b'"leave":{'

    def join(self, user: str) -> None:
        channel = f"shop:{ROOM}"
        self.request({"id": 1, "connect": {"token": token(user, info={"name": user})}}, b'"connect":{')
        self.request({"id": 2, "subscribe": {"channel": channel}}, b'"subscribe":{')
        self.request({"id": 3, "presence": {"channel": channel}}, b'"presence":{')


class Members:
    """All members, and a poller for their readable sockets."""

    def __init__(self) -> None:
        self.all: list[Member] = []
        self._poll = select.epoll()
        self._by_socket: dict[int, Member] = {}

    def add(self, member: Member) -> None:
        self.all.append(member)
        self._by_socket[member.socket.fileno()] = member
        self._poll.register(member.socket, select.EPOLLIN)

    def read(self, wait: float = 0.0) -> None:
        for number, _ in self._poll.poll(wait):
            self._by_socket[number].read()

    def disconnect_others(self) -> None:
        """Disconnects all members except the first."""
        for member in self.all[1:]:
            self._poll.unregister(member.socket)
            member.socket.close()

    def wait_until_first_receives(self, marker: bytes, times: int) -> None:
        until = time.monotonic() + RESPONSE_TIMEOUT_S
        while self.all[0].counts[marker] < times:
            assert time.monotonic() < until, f"{self.all[0].counts} of {times}"
            self.read(0.1)

    def close(self) -> None:
        for member in self.all:
            member.socket.close()
        self._poll.close()
