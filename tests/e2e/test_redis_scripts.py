"""Lua scripts: the same replies as from Redis, and atomic execution across nodes."""

import asyncio
import contextlib
import hashlib
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from harness import DEADLINE_S, eventually, settings
from harness.layouts import in_both_layouts
from harness.redis import RedisClient, redis_cluster, redis_server

# The scripts run in order, each with the keys {t}a and {t}b and the arguments "10" and "x".
SCRIPTS = r"""
return {1, -2.9, 'a\0\255', true, false, {ok = 'fine'}, {err = 'NO way'}, {{}}, 2^53, nil, 'behind a hole'}
return nil
return {KEYS, ARGV, #KEYS, _VERSION}
return {ok = 'two\r\nlines'}
return {redis.status_reply('S'), redis.error_reply('word'), redis.error_reply('MY words'), redis.error_reply('-X y')}
return redis.sha1hex(ARGV[2])
return {redis.call('get', KEYS[1]) == false, redis.call('set', KEYS[1], 7).ok, redis.call('incrby', KEYS[1], ARGV[1])}
return {redis.call('set', KEYS[1], 'no', 'NX'), redis.call('mget', KEYS[1], KEYS[2], 'not declared')}
redis.call('set', KEYS[2], 1.5, 'PX', 1e8) return {redis.call('get', KEYS[2]), redis.call('ttl', KEYS[2]) > 99000}
redis.call('append', KEYS[2], 2^40) return redis.call('getrange', KEYS[2], 0, -1)
return {redis.call('ttl', KEYS[2]) > 99000, redis.call('persist', KEYS[2]), redis.call('pttl', KEYS[2])}
redis.call('set', 'found:' .. redis.call('get', KEYS[1]), 'late') return redis.call('getdel', 'found:17')
redis.call('mset', 'one slot', 1, 'another slot', 2) return redis.call('exists', 'one slot', 'another slot', 'none')
redis.call('incr', KEYS[1]) redis.call('set', KEYS[2], 'x') return redis.call('incr', KEYS[2])
return redis.call('get', KEYS[1])
redis.call('del', KEYS[1]) redis.call('incr', KEYS[1]) return {redis.call('get', KEYS[1]), redis.call('ttl', KEYS[1])}
return {redis.call('pexpire', KEYS[1], 0), redis.call('exists', KEYS[1]), redis.call('type', KEYS[1])}
return redis.pcall('incr', KEYS[2])
return {pcall(redis.call, 'incr', KEYS[2])}
return {pcall(error, {err = 'MY own'})}
return {xpcall(function() error('in', 0) end, function(text) return text .. '!' end)}
return redis.call('no such command')
return redis.call('get')
return redis.call()
return redis.call('get', {})
return redis.call('subscribe', 'c')
return redis.call('set', KEYS[1], 'v', 'EX', 0)
return {redis.call('ping'), redis.call('echo', 'e'), #redis.call('time'), redis.call('publish', 'nobody', 'm')}
redis.log(redis.LOG_DEBUG, 'x') return redis.replicate_commands()
error('boom')
error({err = 'MY own'})
local a = nil return a.b
return missing
new = 1
return os.time()
return (
return {cjson.encode({1, 2.5, 1e20, 'a/"\n\1\127\255', {}, {k = {true, cjson.null}}}), cjson.encode({[1] = 1, [3] = 3})}
local t = cjson.decode('{"a": [1, 2.5, null, "\\u00e4\\ud83d\\ude00"], "b": {}}') return {t.a[1], t.a[3] == cjson.null, t.a[4]}
local t = cjson.decode('[NaN, -Infinity, 0x1f, +1, 01, "a\tb\214\208\\/\\n"]') return {t[1] ~= t[1], t[2] < 0, t[3], t[4], t[5], t[6]}
local t = {} for n, text in ipairs({'[1,]', '{"a" 1}', '"\\x"', '"\\ud83d"', '1 2', '', '.5', '[1 2]'}) do t[n] = (pcall(cjson.decode, text)) end return t
return {{map = {a = 'b'}}, {double = 1.5}, {double = 2}, {set = {c = true}}}
return {(pcall(cjson.decode, '{')), (pcall(cjson.encode, {[100] = 1})), (pcall(cjson.encode, type))}
local t = {3, 1, 2} table.sort(t) table.insert(t, 1, 0) table.insert(t, 9) return {table.remove(t, 2), t, unpack(t, 2)}
return {('a:1'):match('(%a):(%d)'), string.format('%5.2f', math.sqrt(2)), ('ab'):rep(2), math.floor(7 / 2), 7 % 3}
return {bit.tobit(2^32 + 5), bit.tobit(2^31), bit.tobit(-1.5), bit.bnot(0), bit.bswap(0x12345678), bit.band(7, '14', 12)}
return {bit.bor(1, 2, 2^31), bit.bxor(5, 3), bit.lshift(1, 33), bit.rshift(-1, 28), bit.arshift(-256, 4), bit.rol(-2, 1), bit.ror(1, 1)}
return {bit.tohex(255), bit.tohex(-1, -4), bit.tohex(0x1234, 2), bit.tohex(1, 20), bit.tohex(1, 0)}
return bit.band(1, {})
return bit.lshift(1)
return cmsgpack.pack(0, -0, 127, 128, 65536, 2^32, 2^53, 2^63, -1, -33, -129, -2^31 - 1, 1.5, 0.1, 1/0, true, nil, type)
return cmsgpack.pack('', ('a'):rep(32), ('b'):rep(256), {}, {1, {2}}, {k = 'v'}, {[2] = 1}, {('c'):rep(16):byte(1, -1)})
local t = {} t[1] = t return cmsgpack.pack(t)
return {cmsgpack.unpack(cmsgpack.pack(1, -200, 2^40, -2^40, 7.5, ('x'):rep(300), {1, {2}}, true))}
return {cmsgpack.unpack('\129\161k\161v').k, {cmsgpack.unpack_one('\1\2\3', 1)}, {cmsgpack.unpack_limit('\1\2\3', 2, 1)}}
return cmsgpack.unpack('\146\1')
return cmsgpack.unpack('\196\1a')
return cmsgpack.unpack_one('\1', 2)
return cmsgpack.pack()
return {struct.pack('>bBhHi3I<lLT', -1, 255, -2, 258, -3, 4, -5, 6, 7), struct.pack('fd>d xsc2c0', 1.5, 0.1, 2, 's', 'abc', 'all')}
return {struct.pack('!4bib!d', 1, 2, 3, 4), struct.size('!bhbdc3'), struct.size('bi')}
return {struct.unpack('>bBhi3<Ixsc2', '\255\255\255\254\255\255\253\1\2\3\4\0s\0ab')}
return {{struct.unpack('Bc0d', struct.pack('Bc0d', 3, 'abc', 9))}, {struct.unpack('f', 'x' .. struct.pack('f', 8), 2)}}
return struct.unpack('i', 'abc')
return struct.unpack('s', 'abc')
return (pcall(struct.pack, 'c5', 'abc'))
return struct.pack('z')
return struct.pack('!3i', 1)
return struct.size('s')
redis.call('select', 5) redis.call('set', KEYS[1], 'five') redis.call('select', 0) return redis.call('get', KEYS[1])
return {redis.call('select', 5), redis.call('getdel', KEYS[1]), redis.pcall('select', 16), redis.pcall('select', 'x')}
local t = {} for n = 1, 7900 do t[n] = '{t}' .. n end redis.call('mset', unpack(t)) return redis.call('del', unpack(t))
local t = {} for n = 1, 3900 do t[n] = 'v' .. n end return select('#', cmsgpack.unpack(cmsgpack.pack(unpack(t))))
""".strip().splitlines()
SHEBANGS = [
    "#!lua",
    "#!lua flags=",
    "#!lua flags=no-writes",
    "#!lua flags=allow-oom,allow-stale,no-cluster,allow-cross-slot-keys",
    "#!lua flags=fast",
    "#!lua name=library",
    "#!python",
]
# A script may use 48 MiB on such a node.
SMALL_NODE = 'memory_max = "256MiB"'
ONE = "return 1"
HASH = hashlib.sha1(ONE.encode()).hexdigest()
COMMANDS = [
    *(["EVAL", script, 2, "{t}a", "{t}b", 10, "x"] for script in SCRIPTS),
    ["EVAL", "local a = 1\n\nredis.call('incr', KEYS[1])", 1, "{t}b"],
    *(
        [command, f"{shebang}\nreturn redis.call('{call}', KEYS[1])", 1, "{t}a"]
        for shebang in SHEBANGS
        for command in ("EVAL", "EVAL_RO")
        for call in ("get", "del")
    ),
    ["EVAL", "#!lua", 0],
    ["EVAL", "return redis.call('exists', unpack(KEYS))", 5000, *(f"{{t}}{n}" for n in range(5000))],
    ["EVAL", "redis.call('select', 5) for _, key in ipairs(KEYS) do redis.call('get', key) end", 50, *range(50)],
    *(["EVAL", ONE, count] for count in (-1, 1, "x")),
    ["EVAL_RO", "return redis.call('get', KEYS[1])", 1, "{t}b"],
    ["EVAL_RO", "return redis.call('del', KEYS[1])", 1, "{t}b"],
    ["EVALSHA", HASH, 0],
    ["SCRIPT", "LOAD", ONE],
    ["SCRIPT", "LOAD", "return ("],
    ["EVALSHA_RO", HASH.upper(), 0],
    ["SCRIPT", "EXISTS", HASH, "short"],
    ["SCRIPT", "FLUSH", "NOW"],
    ["SCRIPT", "FLUSH", "ASYNC"],
    ["EVALSHA", HASH, 0],
    ["SCRIPT", "KILL"],
    ["SELECT", 3],
    ["EVAL", "return redis.call('incr', KEYS[1])", 1, "{t}b"],
    ["MULTI"],
    ["INCR", "{t}b"],
    ["EVAL", "return redis.call('incr', KEYS[1])", 1, "{t}b"],
    ["GET", "{t}b"],
    ["EXEC"],
    # A transaction's own write to a watched key doesn't abort it.
    *(
        command
        for first in (["WATCH", "{t}b", "elsewhere"], ["UNWATCH"])
        for command in (
            first,
            ["MULTI"],
            ["SET", "elsewhere", 1],
            ["SCRIPT", "LOAD", ONE],
            ["EVALSHA", HASH, 0],
            ["EVAL", "redis.call('incr', 'elsewhere') return redis.call('incr', KEYS[1])", 1, "{t}b"],
            ["EVALSHA", "0" * 40, 0],
            ["PING"],
            ["SELECT", 4],
            ["EVAL", "return redis.call('get', KEYS[1])", 1, "{t}b"],
            ["SELECT", 3],
            ["MGET", "elsewhere", "{t}b"],
            ["EXEC"],
        )
    ),
    ["WATCH", "elsewhere"],
    ["MULTI"],
    ["FLUSHDB"],
    ["INCR", "elsewhere"],
    ["EXEC"],
]


async def replies(port: int, protocol: int) -> list[bytes]:
    """Returns the raw reply to each command."""
    with contextlib.closing(await RedisClient.connect(port, protocol)) as client:
        await client.pipeline([["DEL", "{t}a", "{t}b"], ["SCRIPT", "FLUSH"]])
        client.send(COMMANDS)
        return [frame.raw for frame in await client.frames(len(COMMANDS))]


@in_both_layouts
async def test_scripts_get_the_same_replies_as_from_redis(layout: str) -> None:
    async with redis_cluster(1, more=layout) as c, redis_server() as reference:
        for protocol in (2, 3):
            both = zip(
                COMMANDS, await replies(c[0].redis_port, protocol), await replies(reference.port, protocol), strict=True
            )
            assert [each for each in both if each[1] != each[2]] == []


async def test_all_nodes_know_a_script_until_one_flushes_it() -> None:
    sources = ["return 'loaded'", "return 'evaluated'"]
    hashes = [hashlib.sha1(source.encode()).hexdigest() for source in sources]
    async with redis_cluster(3) as c, contextlib.AsyncExitStack() as stack:
        a, b, other = [stack.enter_context(contextlib.closing(await RedisClient.connect(n.redis_port))) for n in c]
        for _ in range(2):
            await a.pipeline([["SCRIPT", "LOAD", sources[0]], ["EVAL", sources[1], 0]])
            assert await other("SCRIPT", "EXISTS", *hashes, HASH) == [1, 1, 0]
            assert await b.pipeline([["EVALSHA", it, 0] for it in hashes]) == [b"loaded", b"evaluated"]
            assert await other("SCRIPT", "FLUSH") == "OK"
            for client in (a, b, other):
                assert (await client("EVALSHA", hashes[0], 0)).text.startswith("NOSCRIPT")
                assert await client("SCRIPT", "EXISTS", *hashes) == [0, 0]

        # The cluster keeps 4 MiB of sources. These evict the oldest ones, and a failed node loses none.
        large = await a.pipeline([["SCRIPT", "LOAD", f"return {n} --" + "x" * 60_000] for n in range(75)])
        c[0].kill()

        async def has_the_newest() -> bool:
            return await b("SCRIPT", "EXISTS", *large) == [0] * 6 + [1] * 69

        await eventually(has_the_newest)
        assert await b("EVALSHA", large[-1], 0) == 74


async def test_scripts_of_three_nodes_on_one_key_count_and_publish_once() -> None:
    script = """
        local n = (redis.call('get', KEYS[1]) or 0) + 1
        redis.call('publish', 'counted', n)
        redis.call('mset', KEYS[1], n, KEYS[2], -n)
        return n"""
    torn = "return (redis.call('get', KEYS[1]) or 0) + (redis.call('get', KEYS[2]) or 0)"
    async with redis_cluster(3, more=SMALL_NODE) as c:
        clients = [
            redis.Redis(port=node.redis_port, host="127.0.0.1", socket_timeout=DEADLINE_S, retry=None) for node in c
        ]
        listener = clients[0].pubsub()
        listener.subscribe("counted")
        assert listener.get_message(timeout=DEADLINE_S)["type"] == "subscribe"

        def count(worker: int) -> list[int]:
            client = clients[worker % 3]
            numbers = [client.eval(script, 2, "{hot}up", "{hot}down") for _ in range(10)]
            assert client.eval(torn, 2, "{hot}up", "{hot}down") == 0
            return numbers

        with ThreadPoolExecutor(9) as pool:
            assert sorted(n for numbers in pool.map(count, range(9)) for n in numbers) == list(range(1, 91))
        assert sorted(int(listener.get_message(timeout=DEADLINE_S)["data"]) for _ in range(90)) == list(range(1, 91))
        with pytest.raises(redis.ResponseError, match="nothing was written"):
            too_large = "local text = 'x' while true do text = text .. text end"
            clients[1].eval(f"redis.call('del', KEYS[1]) redis.call('publish', 'counted', 0) {too_large}", 1, "{hot}up")
        clients[1].publish("counted", "end")
        assert listener.get_message(timeout=DEADLINE_S)["data"] == b"end"
        assert clients[2].get("{hot}up") == b"90"


@pytest.mark.parametrize(
    "before", [[], [["INCR", "tries"]], [["SETNX", "n", 0]]], ids=["first", "after a write", "after a refused write"]
)
@in_both_layouts
async def test_a_watched_key_guards_the_script_of_a_transaction(before: list, layout: str) -> None:
    put = "redis.call('publish', 'put', ARGV[1]) return redis.call('set', KEYS[1], ARGV[1])"

    async def count(port: int) -> None:
        with contextlib.closing(await RedisClient.connect(port)) as client:
            for _ in range(10):
                done = None
                while not done or done[-1] != "OK":
                    # Only a transaction over several slots can end halfway.
                    assert done is None or (layout and before and "a watched key has changed" in done[-1].text), done
                    _, seen = await client.pipeline([["WATCH", "n"], ["GET", "n"]])
                    script = ["EVAL", put, 1, "n", int(seen or 0) + 1]
                    done = (await client.pipeline([["MULTI"], *before, script, ["EXEC"]]))[-1]

    async with redis_cluster(2, more=layout) as c:
        with contextlib.closing(await RedisClient.connect(c[0].redis_port)) as listener:
            await listener.pipeline([["SET", "n", 0], ["SUBSCRIBE", "put"]])
            await asyncio.gather(*(count(node.redis_port) for node in [*c, *c]))
            assert sorted([int((await listener.next())[2]) for _ in range(40)]) == list(range(1, 41))


async def test_a_watched_key_guards_a_scripts_writes_to_other_keys() -> None:
    """One client increments two keys atomically. Others copy the first key to the second, so both stay equal."""
    put = "return redis.call('set', KEYS[1], ARGV[1])"
    copies: list[object] = []

    async def copy(port: int) -> None:
        with contextlib.closing(await RedisClient.connect(port)) as client:
            # `None` is a transaction that an increment has aborted.
            while len(copies) < 100 or None not in copies:
                _, seen = await client.pipeline([["WATCH", "{t}n"], ["GET", "{t}n"]])
                queued = [["SCRIPT", "LOAD", put], ["EVAL", put, 1, "{t}copy", seen or 0]]
                copies.append((await client.pipeline([["MULTI"], *queued, ["EXEC"]]))[-1])

    async with redis_cluster(2) as c:
        with contextlib.closing(await RedisClient.connect(c[0].redis_port)) as counter:
            copying = asyncio.gather(*(copy(node.redis_port) for node in c))
            while not copying.done():
                both = await counter.pipeline([["MULTI"], ["INCR", "{t}n"], ["INCR", "{t}copy"], ["EXEC"]])
                assert both[-1][0] == both[-1][1]
            await copying
    assert [done for done in copies if done and done[-1] != "OK"] == [], (
        "an aborted transaction must write nothing, so that the client can retry"
    )


async def test_large_watched_values_do_not_count_against_a_scripts_limit() -> None:
    keys = [f"{{t}}{number}" for number in range(8)]
    async with redis_cluster(1) as c:
        with contextlib.closing(await RedisClient.connect(c[0].redis_port)) as client:
            for key in keys:
                assert await client("SETRANGE", key, 9 << 20, "v") == (9 << 20) + 1
            script = ["EVAL", "return redis.call('set', KEYS[1], 1)", 1, "{t}short"]
            assert (await client.pipeline([["WATCH", *keys], ["MULTI"], script, ["EXEC"]]))[-1] == ["OK"]


async def test_the_replies_to_a_script_count_against_its_memory() -> None:
    values = "return #redis.call('mget', unpack(KEYS))"
    async with redis_cluster(1, more=SMALL_NODE) as c:
        with contextlib.closing(await RedisClient.connect(c[0].redis_port)) as client:
            assert await client("SET", "k", b"v" * (3 << 20)) == "OK"
            assert await client("EVAL", values, 2, "k", "k") == 2
            assert "needs more than 50331648 bytes" in (await client("EVAL", values, 17, *["k"] * 17)).text


async def test_a_script_has_the_permissions_of_its_api_key() -> None:
    key = '{name = "reader", rights = ["read"], secret = "reader-0123456789"}'
    config = settings.config("[redis]\napi_keys = true").replace(f'"{settings.API_KEY}"', key)
    async with redis_cluster(1, config=config) as c:
        reader = redis.Redis("127.0.0.1", c[0].redis_port, password="reader-0123456789")
        assert reader.eval("return redis.call('exists', 'k')", 0) == 0
        for call in ("'set', 'k', 1", "'publish', 'c', 1"):
            with pytest.raises(redis.exceptions.NoPermissionError):
                reader.eval(f"return redis.call({call})", 0)


async def test_a_script_reveals_no_value_to_a_key_that_may_only_write() -> None:
    key = '{name = "writer", rights = ["manage"], secret = "writer-0123456789"}'
    config = settings.config("[redis]\napi_keys = true").replace(f'"{settings.API_KEY}"', key)
    async with redis_cluster(1, config=config) as c:
        writer = redis.Redis("127.0.0.1", c[0].redis_port, password="writer-0123456789")
        assert writer.eval("return redis.call('set', KEYS[1], 1)", 1, "k") == b"OK"
        for call in ("'set', KEYS[1], 2, 'get'", "'getset', KEYS[1], 2", "'incrby', KEYS[1], 0"):
            with pytest.raises(redis.exceptions.NoPermissionError):
                writer.eval(f"return redis.call({call})", 1, "k")


@pytest.mark.timing
async def test_appending_to_a_string_in_a_loop_stays_within_the_time_limit():
    """Lua copies and hashes 2 GB for it, so a hash that reads byte by byte is too slow."""
    append = "local text = '' for _ = 1, 10000 do text = text .. ARGV[1] end return #text"
    async with redis_cluster(1) as c:
        client = await RedisClient.connect(c[0].redis_port)
        assert await client("EVAL", append, 0, "x" * 40) == 400_000
