"""Requests of several kinds for an open-loop load: a caller starts one whether or not the earlier ones have ended."""

import asyncio
import contextlib
import itertools
import json
import re
import socket
import struct
import time
from collections.abc import Callable, Iterator
from typing import Protocol

from .light_clients import HANDSHAKE, masked
from .settings import token

# A caller gives up after this time, like Centrifuge's SDKs.
TIMEOUT_S = 5.0
# Closing with this option leaves no port in TIME_WAIT.
NO_LINGER = struct.pack("ii", 1, 0)
UPGRADE = HANDSHAKE.format(query="", host="127.0.0.1", headers="Connection: Upgrade\r\n").encode()
# Captures the id of a reply, and the first character of its next JSON key. That is "e" only for "error".
REPLY = re.compile(rb'\{"id":(\d+),"(.)')

# Takes the start of a request, and whether it has succeeded.
Report = Callable[[float, bool], None]
# One step of a login: the request, the expected text in each reply, and the number of replies.
Step = tuple[bytes, bytes, int]


class Workload(Protocol):
    async def open(self) -> None:
        """Prepares the connections that outlive a request."""

    def start(self) -> None:
        """Starts a request. Its end is reported, unless no reply comes."""

    def close(self) -> None: ...


def command(number: int, name: str, **fields: object) -> bytes:
    return masked(json.dumps({"id": number, name: fields}))


async def converse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, steps: list[Step]) -> bool:
    """Returns whether each step has got its replies, and none was refused."""
    for sent, awaited, count in steps:
        writer.write(sent)
        received = b""
        while received.count(awaited) < count:
            more = await reader.read(1 << 16)
            received += more
            if not more or b'"error"' in received or b"HTTP/1.1 503" in received:
                return False
    return True


def orbweb_login(user: int, rooms: list[str]) -> list[Step]:
    subscriptions = b"".join(command(2 + index, "subscribe", channel=room) for index, room in enumerate(rooms))
    connect = command(1, "connect", token=token(f"user-{user}"))
    return [(UPGRADE, b"HTTP/1.1 101", 1), (connect, b'"connect":', 1), (subscriptions, b'"subscribe":', len(rooms))]


def nats_login(_user: int, rooms: list[str]) -> list[Step]:
    subscriptions = "".join(f"SUB {room} {index}\r\n" for index, room in enumerate(rooms))
    connect = b'CONNECT {"verbose":false}\r\nPING\r\n'
    return [(b"", b"INFO", 1), (connect, b"PONG", 1), (f"{subscriptions}PING\r\n".encode(), b"PONG", 1)]


class Logins:
    """Each request is a client that connects, logs in, joins its rooms, and leaves."""

    def __init__(self, ports: list[int], logins: list[list[Step]], report: Report) -> None:
        self._next = zip(itertools.cycle(ports), itertools.cycle(logins), strict=False)
        self._report = report
        self._tasks: set[asyncio.Task[None]] = set()

    async def open(self) -> None:
        pass

    def start(self) -> None:
        task = asyncio.create_task(self._log_in(*next(self._next), time.monotonic()))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _log_in(self, port: int, steps: list[Step], started: float) -> None:
        has_succeeded = False
        with contextlib.suppress(OSError):
            async with asyncio.timeout(TIMEOUT_S):
                reader, writer = await asyncio.open_connection("127.0.0.1", port)
                with contextlib.closing(writer):
                    writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, NO_LINGER)
                    has_succeeded = await converse(reader, writer, steps)
        self._report(started, has_succeeded)

    def close(self) -> None:
        for task in self._tasks:
            task.cancel()


class Commands:
    """Each request is a command of one of many connected clients. A client that is disconnected stays away."""

    CLIENTS = 300

    def __init__(self, ports: list[int], report: Report) -> None:
        self._ports, self._report = ports, report
        self._writers: list[asyncio.StreamWriter] = []
        self._readers: list[asyncio.Task[None]] = []
        self._started: dict[int, float] = {}
        self._numbers = itertools.count(100)

    async def open(self) -> None:
        for user in range(self.CLIENTS):
            reader, writer = await asyncio.open_connection("127.0.0.1", self._ports[user % len(self._ports)])
            assert await converse(reader, writer, orbweb_login(user, [f"short:own-{user}"]))
            self._writers.append(writer)
            self._readers.append(asyncio.create_task(self._read(reader, user)))

    def start(self) -> None:
        number = next(self._numbers)
        self._started[number] = time.monotonic()
        self.send(number % self.CLIENTS, self.request(number))

    def send(self, user: int, frame: bytes) -> None:
        if not self._writers[user].is_closing():
            self._writers[user].write(frame)

    def request(self, number: int) -> bytes:
        raise NotImplementedError

    def follow_up(self, user: int, number: int) -> None:
        """Called after the request with this number has succeeded."""

    async def _read(self, reader: asyncio.StreamReader, user: int) -> None:
        # A reply may span two reads. Finding it twice does no harm.
        tail = b""
        with contextlib.suppress(OSError):
            while more := await reader.read(1 << 16):
                for number, initial in REPLY.findall(tail + more):
                    self._complete(user, int(number), has_succeeded=initial != b"e")
                tail = more[-24:]

    def _complete(self, user: int, number: int, has_succeeded: bool) -> None:
        if (started := self._started.pop(number, None)) is not None:
            self._report(started, has_succeeded)
            if has_succeeded:
                self.follow_up(user, number)

    def close(self) -> None:
        for writer, reader in zip(self._writers, self._readers, strict=True):
            reader.cancel()
            writer.transport.abort()


class Publications(Commands):
    """Publications to a channel with history, to which their publisher subscribes."""

    def request(self, number: int) -> bytes:
        return masked(f'{{"id":{number},"publish":{{"channel":"short:own-{number % self.CLIENTS}","data":"{"x" * 128}"}}}}')


class Subscriptions(Commands):
    """Subscriptions to channels with history. Each ends as soon as it has succeeded."""

    ROOMS = 30_011

    def request(self, number: int) -> bytes:
        return masked(f'{{"id":{number},"subscribe":{{"channel":"short:room-{number % self.ROOMS}"}}}}')

    def follow_up(self, user: int, number: int) -> None:
        self.send(user, masked(f'{{"id":1,"unsubscribe":{{"channel":"short:room-{number % self.ROOMS}"}}}}'))


class RedisCommands:
    """Each request is a `SET` on an idle connection of a pool. It fails if none is idle."""

    CONNECTIONS = 3_000

    def __init__(self, ports: list[int], report: Report) -> None:
        self._ports, self._report = ports, report
        self._idle: list[RedisConnection] = []
        self._all: list[RedisConnection] = []
        self._keys: Iterator[int] = itertools.cycle(range(10_000))

    async def open(self) -> None:
        for number in range(self.CONNECTIONS):
            _, connection = await asyncio.get_running_loop().create_connection(
                lambda: RedisConnection(self._idle, self._report), "127.0.0.1", self._ports[number % len(self._ports)]
            )
            self._all.append(connection)
        self._idle += self._all

    def start(self) -> None:
        if self._idle:
            self._idle.pop().send(b"*3\r\n$3\r\nSET\r\n$5\r\n%05d\r\n$100\r\n%s\r\n" % (next(self._keys), b"x" * 100))
        else:
            self._report(time.monotonic(), False)

    def close(self) -> None:
        for connection in self._all:
            connection.transport.abort()


class RedisConnection(asyncio.Protocol):
    """A connection with at most one command in flight. It returns to `idle` with the reply."""

    def __init__(self, idle: list["RedisConnection"], report: Report) -> None:
        self._idle, self._report, self._started = idle, report, 0.0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self.transport = transport

    def send(self, request: bytes) -> None:
        self._started = time.monotonic()
        self.transport.write(request)

    def data_received(self, data: bytes) -> None:
        self._idle.append(self)
        self._report(self._started, data == b"+OK\r\n")
