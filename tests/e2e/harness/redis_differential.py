"""Differential testing: sends the same commands to Redis and to a node, and compares the replies byte by byte. Also
generates random commands from a seed."""

import random
import time
from collections.abc import Callable, Sequence
from typing import Any, Self

from .redis import Arg, RedisClient, RespFrame

Command = list[Arg]
# The two servers run a command at different times, so these replies may differ by a few seconds.
TIME_DEPENDENT = {"TTL": 1, "EXPIRETIME": 1, "PTTL": 1000, "PEXPIRETIME": 1000}
CLOCK_S = 100
# Keys in the same slot, keys in other slots, and edge cases.
KEYS: list[Arg] = ["{a}1", "{a}2", "{a}3", "b", "c", "d", "", b"\xff\r\n"]
VALUES: list[Arg] = ["", "x", "hello world", b"\0\xff\r\n", 0, 7, -3, "007", " 1", 2**63 - 2, -(2**63) + 1]
NUMBERS: list[Arg] = [0, 1, -1, 2, 5, -4, 40, -40, "x", "1.5", "", "+1"]
BAD_TIMES: list[Arg] = [0, -5, "soon", 2**63 - 1]


class ConnectionPair:
    """A connection to Redis and one to a node, which get the same commands."""

    def __init__(self, reference: RedisClient, node: RedisClient) -> None:
        self.reference, self.node = reference, node

    @classmethod
    async def connect(cls, reference: int, node: int, version: int = 2) -> Self:
        return cls(await RedisClient.connect(reference, version), await RedisClient.connect(node, version))

    async def assert_same_replies(self, commands: list[Command]) -> list[RespFrame]:
        """Sends the commands as one pipeline, and returns the replies."""
        self.reference.send(commands)
        self.node.send(commands)
        wanted, got = await self.reference.frames(len(commands)), await self.node.frames(len(commands))
        for at, (command, want, have) in enumerate(zip(commands, wanted, got, strict=True)):
            assert is_same(command, want, have), f"{command}: {have.raw!r}, not {want.raw!r}, after {commands[:at]}"
        return got

    async def assert_same_messages(self) -> int:
        """Compares all unread messages. Ignores their order, because Redis defines none among patterns."""
        self.reference.send([["PING", "end"]])
        wanted = []
        while (frame := (await self.reference.frames(1))[0]).value not in (b"end", [b"pong", b"end"]):
            wanted.append(frame.raw)
        got = [frame.raw for frame in await self.node.frames(len(wanted))]
        assert sorted(got) == sorted(wanted)
        self.node.send([["PING", "end"]])
        assert (await self.node.frames(1))[0].raw == frame.raw
        return len(wanted)


def is_same(command: Command, want: RespFrame, have: RespFrame) -> bool:
    name = str(command[0]).upper()
    if name in TIME_DEPENDENT and all(isinstance(frame.value, int) and frame.value > 0 for frame in (want, have)):
        return abs(want.value - have.value) < CLOCK_S * TIME_DEPENDENT[name]
    if (name == "KEYS" or "CHANNELS" in str(command[1:2])) and isinstance(want.value, list):
        return len(want.raw) == len(have.raw) and sorted(want.value) == sorted(have.value)
    return want.raw == have.raw


class ValueCommands:
    """Generates commands on a few keys, with valid and invalid arguments."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        # Any two expiry times differ by more than a test's duration, so both servers order them the same way.
        self.times = iter(self.random.sample(range(1000, 100_000_000, 10 * CLOCK_S), 20_000))
        self.now = int(time.time())

    def key(self) -> Arg:
        return self.random.choice(KEYS)

    def time(self, unit: str) -> Arg:
        if self.random.random() < 0.15:
            # Redis accepts the largest number as a date, but it exceeds a node's limit of a hundred years.
            return self.random.choice(BAD_TIMES[: 3 if unit == "PXAT" else 4])
        return (next(self.times) + (self.now if "AT" in unit else 0)) * (1000 if unit[0] == "P" else 1)

    def options(self, *args: str) -> Command:
        chosen = self.random.choices(args, k=self.random.choice([0, 1, 1, 2, 3]))
        return [part for arg in chosen for part in ([arg, self.time(arg)] if arg[:2] in ("EX", "PX") else [arg])]

    def command(self) -> Command:
        """A command that is also allowed in a transaction."""
        pick: Callable[[Sequence[Any]], Any] = self.random.choice
        key = self.key
        some = range(self.random.randint(1, 4))
        expire, unit = pick([("EXPIRE", "EX"), ("PEXPIRE", "PX"), ("EXPIREAT", "EXAT"), ("PEXPIREAT", "PXAT")])
        makers: list[Callable[[], Command]] = [
            lambda: ["SET", key(), pick(VALUES)],
            lambda: ["set", key(), pick(VALUES), *self.options("NX", "xx", "GET", "KEEPTTL", "EX", unit, "PERSIST")],
            lambda: [pick(["GET", "GET", "STRLEN", "TYPE", "GETDEL", "INCR", "DECR", "PERSIST"]), key()],
            lambda: [pick(["SETNX", "GETSET", "APPEND", "INCRBY", "DECRBY"]), key(), pick(VALUES)],
            lambda: pick([["SETEX", key(), self.time("EX"), "x"], ["PSETEX", key(), self.time("PX"), 1]]),
            lambda: ["GETEX", key(), *self.options("PERSIST", "PX", unit, "NX")],
            lambda: [pick(["MGET", "MGET", "EXISTS", "TOUCH", "DEL", "UNLINK"]), *(key() for _ in some)],
            lambda: [pick(["MSET", "MSETNX"]), *(arg for _ in some for arg in (key(), pick(VALUES)))],
            lambda: [expire, key(), self.time(unit), *self.options("NX", "XX", "gt", "LT", "GT", "lt", "no")],
            lambda: [pick(["GETRANGE", "SUBSTR"]), key(), pick(NUMBERS), pick(NUMBERS)],
            lambda: ["SETRANGE", key(), pick(NUMBERS), pick(VALUES)],
            lambda: [pick(["RENAME", "RENAMENX"]), key(), key()],
            lambda: ["COPY", key(), key(), *pick([[], ["REPLACE"], ["db", 1], ["DB", 16], ["DB"]])],
            lambda: pick([["MOVE", key(), pick([0, 1, -1])], ["SELECT", pick([0, 0, 0, 1, 16, "x"])]]),
            lambda: ["INCRBYFLOAT", pick(["f", "{a}f"]), pick([0.5, -0.25, "3e2", "-7", "x", "inf", "nan", ""])],
            lambda: pick([["PING"], ["ECHO", pick(VALUES)], ["PUBLISH", "nobody", "x"], ["UNWATCH"]]),
        ]
        command = pick(makers)()
        corruption = self.random.random()
        return command[:-1] or command if corruption < 0.02 else [*command, "more"] if corruption < 0.04 else command

    def batch(self) -> list[Command]:
        """Some commands for one pipeline. No transaction is open after it, but keys may be watched."""
        pick: Callable[[Sequence[Any]], Any] = self.random.choice
        kind = self.random.random()
        commands = [self.command() for _ in range(self.random.randint(0, 8))]
        if kind < 0.35:
            unexpected = pick(
                [[]] * 12 + [[["MULTI"]], [["WATCH", "b"]], [["NOTHING", "a"]], [["DBSIZE"], ["GET", "b"]]]
            )
            return [["MULTI"], *commands, *unexpected, pick([["EXEC"]] * 9 + [["DISCARD"]])]
        if kind < 0.55:
            return [["WATCH", *(self.key() for _ in range(pick([1, 1, 3])))]]
        if kind < 0.6:
            patterns = ["*", "{a}*", "?", "[b-c]", "[^b]*", "*[1f]", "\\b", ""]
            return [pick([["KEYS", pick(patterns)]] * 4 + [["DBSIZE"], ["FLUSHDB"], ["EXEC"], ["DISCARD"]])]
        return [*commands, *([pick(list(TIME_DEPENDENT)), self.key()] for _ in range(2))]
