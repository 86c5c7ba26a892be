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


class CollectionCommands(ValueCommands):
    """Generates commands on hashes, sets, lists and sorted sets. Sets hold integers, because only these have an
    order."""

    def key(self, kind: str = "") -> Arg:
        """Mostly a key of this type. Two of each type are in one slot, and two in one key group."""
        kind = kind if kind and self.random.random() < 0.93 else self.random.choice("hslz")
        return self.random.choice(["{a}1", "{a}2", "rq:1", "rq:2", "b"]) + kind

    def command(self) -> Command:
        kind = self.random.choice([self.hashes, self.sets, self.lists, self.lists, self.sorted_sets, self.sorted_sets])
        command = self.random.choice(self.any_type() if self.random.random() < 0.1 else kind())
        in_script = self.random.random() < 0.15 and not str(command[0]).startswith(("B", "TTL", "EXPIRE"))
        if in_script:
            return ["EVAL", "return redis.pcall(unpack(ARGV))", 0, *command]
        is_too_long = self.random.random() < 0.02 and not str(command[0]).startswith(("B", "HSCAN"))
        return [*command, "0"] if is_too_long else command

    def batch(self) -> list[Command]:
        """Watches nothing: the manual lists two cases in which WATCH differs, and they are frequent here."""
        batch = super().batch()
        return self.batch() if batch[0][0] == "WATCH" else batch

    def pick(self, choices: Sequence[Any]) -> Any:  # noqa: ANN401
        return self.random.choice(choices)

    def some(self, *choices: Sequence[Any]) -> Command:
        return [self.random.choice(it) for _ in range(self.random.randint(1, 3)) for it in choices]

    def any_type(self) -> list[Command]:
        pick, key = self.pick, self.key
        return [
            [pick(["TYPE", "DEL", "GET", "STRLEN", "INCR", "PERSIST", "EXISTS", "GETDEL"]), key()],
            [pick(["RENAME", "RENAMENX", "COPY", "MGET"]), key(), key()],
            ["COPY", key(), key(), "REPLACE"],
            ["EXPIRE", key(), self.time("EX")],
            [pick(["SET", "APPEND", "SETNX", "GETSET"]), key(), "text"],
        ]

    def hashes(self) -> list[Command]:
        pick, key, fields = self.pick, self.key("h"), ["f", "g", "", b"\0\xff", 1]
        return [
            [pick(["HSET", "HSET", "HMSET"]), key, *self.some(fields, VALUES)],
            ["HSETNX", key, pick(fields), pick(VALUES)],
            [pick(["HGET", "HEXISTS", "HSTRLEN"]), key, pick(fields)],
            [pick(["HMGET", "HDEL"]), key, *self.some(fields)],
            [pick(["HGETALL", "HKEYS", "HVALS", "HLEN"]), key],
            ["HINCRBY", key, pick(fields), pick(NUMBERS)],
            ["HINCRBYFLOAT", key, "float", pick([0.5, -0.25, "3e2", "x"])],
            ["HSCAN", key, 0, *pick([[], ["MATCH", "[fg]"], ["COUNT", 2]])],
        ]

    def sets(self) -> list[Command]:
        pick, key, members = self.pick, self.key("s"), [1, 2, 3, 10, -5, 700]
        keys = [self.key("s") for _ in range(self.random.randint(1, 3))]
        return [
            [pick(["SADD", "SADD", "SREM", "SMISMEMBER"]), key, *self.some(members)],
            ["SADD", key, *self.some(members)],
            [pick(["SMEMBERS", "SCARD"]), key],
            ["SISMEMBER", key, pick(members)],
            ["SMOVE", key, self.key("s"), pick(members)],
            [pick(["SUNION", "SINTER", "SDIFF"]) + pick(["", "STORE"]), key, *keys],
            ["SINTERCARD", len(keys), *keys, *pick([[], ["LIMIT", 1], ["LIMIT", -1]])],
        ]

    def lists(self) -> list[Command]:
        pick, key, other = self.pick, self.key("l"), self.key("l")
        elements, indexes, ends = ["a", "b", "", 7], [0, 1, -1, 2, -3, 40, -40], ["LEFT", "right"]
        return [
            [pick(["LPUSH", "RPUSH"]) + pick(["", "", "X"]), key, *self.some(elements)],
            ["RPUSH", key, *self.some(elements)],
            [pick(["LPOP", "RPOP"]), key, *pick([[], [], [0], [2], [-1]])],
            [pick(["LRANGE", "LRANGE", "LTRIM"]), key, pick(indexes), pick(indexes)],
            pick([["LLEN", key], ["LINDEX", key, pick(indexes)]]),
            [pick(["LSET", "LREM"]), key, pick(indexes), pick(elements)],
            ["LINSERT", key, pick(["BEFORE", "after", "x"]), pick(elements), pick(elements)],
            ["LPOS", key, pick(elements), *self.some(["RANK", "COUNT", "MAXLEN"], [1, 2, -1, 3])],
            pick([["RPOPLPUSH", key, other], ["LMOVE", key, other, pick(ends), pick(ends)]]),
            ["LMPOP", 2, key, other, pick(ends), *pick([[], ["COUNT", 2], ["COUNT", 0]])],
            pick([["BLPOP", key, other, 0.001], ["BRPOPLPUSH", key, other, 0.001], ["BRPOP", key, "-1"]]),
        ]

    def sorted_sets(self) -> list[Command]:
        pick, key, names = self.pick, self.key("z"), ["a", "b", "c", "", 1]
        # Debian's Redis prints other digits than 7.2 for a fraction such as 0.1.
        scores, indexes = [1, 2, -3, 0.125, 2.5, 1e20, "inf", "-inf", "x"], [0, 1, -1, -2, 40]
        bounds = pick([*scores, "(1", "-inf", "-inf"]), pick([*scores, "(2", "+inf", "+inf"])
        flags = self.random.sample(["NX", "xx", "GT", "LT", "CH", "INCR"], pick([0, 0, 0, 1, 2]))
        options = pick([[], ["WITHSCORES"], ["LIMIT", pick(indexes), pick(indexes)]])
        inputs = [2, key, self.key(pick("zzs"))]
        weights = pick([[], ["WEIGHTS", 2, pick(scores)], ["AGGREGATE", pick(["min", "MAX", "x"])], ["WITHSCORES"]])
        combine = pick(["ZUNION", "ZINTER", "ZDIFF"])
        return [
            ["ZADD", key, *flags, *self.some(scores, names)],
            ["ZADD", key, *self.some(scores[:-1], names)],
            ["ZINCRBY", key, pick(scores), pick(names)],
            pick([["ZSCORE", key, pick(names)], ["ZCARD", key], ["ZCOUNT", key, *bounds]]),
            [pick(["ZREM", "ZMSCORE"]), key, *self.some(names)],
            [pick(["ZRANGE", "ZREVRANGE"]), key, pick(indexes), pick(indexes), *options],
            [pick(["ZRANGEBYSCORE", "ZREVRANGEBYSCORE"]), key, *pick([bounds, bounds[::-1]]), *options],
            ["ZRANGESTORE", self.key("z"), key, *bounds, "BYSCORE", *pick([options, ["REV"]])],
            pick([["ZREMRANGEBYSCORE", key, *bounds], ["ZREMRANGEBYRANK", key, pick(indexes), pick(indexes)]]),
            pick([["ZPOPMIN", key], ["ZPOPMAX", key, 2], ["BZPOPMIN", key, 0.001], ["ZMPOP", *inputs, "MAX"]]),
            pick([[combine, *inputs, *weights], [f"{combine}STORE", self.key("z"), *inputs, *weights]]),
        ]


class StreamCommands(ValueCommands):
    """Generates commands on streams and bit fields. No id comes from a clock, and no trim is approximate."""

    def command(self) -> Command:
        pick: Callable[[Sequence[Any]], Any] = self.random.choice

        def stream() -> Arg:
            return pick(["one"] * 6 + ["other"] * 3 + ["bits"])

        def entry_id() -> str:
            ms = self.random.randrange(12)
            return pick([f"{ms}-{self.random.randrange(3)}"] * 8 + [str(ms)] * 3 + ["1-x"])

        def bounds() -> Command:
            return [pick([end, end, entry_id(), f"({entry_id()}"]) for end in "-+"]

        def trim() -> Command:
            return pick([["MAXLEN", pick([-1, 0, 2, 5, 9])], ["MAXLEN", "=", 4], ["MINID", entry_id()], ["MAXLEN", 1, "LIMIT", 1]])

        def count() -> Command:
            return pick([[], [], ["COUNT", pick([-1, 0, 1, 3])]])

        def bit_action() -> Command:
            field = [pick(["u1", "u4", "u16", "u63", "i1", "i5", "i64"] * 4 + ["u64"]), pick([0, 3, 60, "#1"])]
            number = pick([0, 1, -1, 7, 200, -200, 2**40, -(2**40)])
            return pick([["GET", *field], ["SET", *field, number], ["INCRBY", *field, number], ["OVERFLOW", pick(["WRAP", "SAT", "FAIL"])]])

        makers: list[Callable[[], Command]] = [
            *[lambda: ["XADD", stream(), f"{pick([0, 3, 6, 11, 11, 11])}-*", "field", pick(VALUES)]] * 4,
            lambda: ["XADD", stream(), *pick([[], ["NOMKSTREAM"]]), *trim(), pick([entry_id(), "11-*"]), "a", 1, "", ""],
            lambda: ["XADD", stream(), entry_id(), "a", 1, *pick([[], [], ["odd"]])],
            lambda: ["XTRIM", stream(), *trim()],
            lambda: ["XDEL", stream(), *(f"{pick([0, 3, 11])}-{pick([0, 1, 2])}" for _ in range(2))],
            lambda: ["XRANGE", stream(), *bounds(), *count()],
            lambda: ["XREVRANGE", stream(), *bounds()[::-1], *count()],
            lambda: ["XREAD", *count(), "STREAMS", "one", "other", entry_id(), pick(["$", 0])],
            lambda: ["EVAL", "return redis.call('XREAD', 'STREAMS', KEYS[1], 0)", 1, "one"],
            lambda: [pick(["XLEN", "XLEN", "TYPE", "DEL", "GET"]), stream()],
            lambda: ["COPY", "one", "other", "REPLACE"],
            *[lambda: [pick(["BITFIELD"] * 5 + ["BITFIELD_RO"]), "bits", *bit_action(), *bit_action()]] * 3,
        ]
        return pick(makers)()


class MixedPipelines:
    """Generates long pipelines in which commands of all types, transactions and scripts alternate."""

    # The texts of errors in scripts differ between versions of Redis.
    SCRIPT = "local reply = redis.pcall(unpack(ARGV)) return type(reply) == 'table' and reply.err and 'failed' or reply"

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.sources = [ValueCommands(seed), CollectionCommands(seed), StreamCommands(seed)]

    def command(self) -> Command:
        if self.random.random() < 0.9:
            return self.random.choice(self.sources).command()
        key = self.random.choice(KEYS)
        return ["EVAL", self.SCRIPT, 1, key, self.random.choice(["INCR", "GET", "DEL"]), key]

    def pipeline(self) -> list[Command]:
        commands: list[Command] = []
        for _ in range(self.random.choice([2, 5, 20, 100])):
            some = [self.command() for _ in range(self.random.randint(1, 3))]
            commands += [["MULTI"], *some, ["EXEC"]] if self.random.random() < 0.2 else some
        return commands
