"""The Redis frontend: its replies match those of Debian's Redis server, and it keeps the cluster's guarantees."""

import asyncio
import contextlib
import itertools
import random
import socket
import time

import pytest
from harness import API_KEY, DEADLINE_S, Node, eventually, settings
from harness.layouts import SHARDED, in_both_layouts, in_both_versions_and_layouts
from harness.redis import (
    RedisClient,
    RedisError,
    owner_first,
    redis_cluster,
    redis_server,
    request,
    start_all,
)
from harness.redis_differential import ConnectionPair, ValueCommands

# Commands that scan all keys query each slot.
FEW_SLOTS = "slots = 256\n"
MIB = 1 << 20


async def connect(node: Node) -> RedisClient:
    return await RedisClient.connect(node.redis_port)


def is_error(response: object, *fragments: str) -> bool:
    return isinstance(response, RedisError) and all(fragment in response.text for fragment in fragments)


@in_both_versions_and_layouts
async def test_commands_on_values_get_the_same_replies_as_from_redis(version: int, layout: str):
    async with redis_cluster(2, more=FEW_SLOTS + layout) as c, redis_server() as reference:
        pair = [await ConnectionPair.connect(reference.port, node.redis_port, version) for node in c]
        commands, ends = ValueCommands(seed=version), set()
        for _ in range(500):
            batch = commands.batch()
            last = (await commands.random.choice(pair).assert_same_replies(batch))[-1]
            if batch[0] == ["MULTI"]:
                ends.add(type(last.value))
        # Transactions have committed, aborted on a watched key, been refused, and been discarded.
        assert ends == {list, type(None), RedisError, str}


@pytest.mark.parametrize("version", [2, 3])
async def test_subscribers_get_the_same_messages_as_from_redis(version: int):
    async with redis_cluster(2) as c, redis_server() as reference:
        *subscribers, publisher = [
            await ConnectionPair.connect(reference.port, node.redis_port, version) for node in (c[0], c[1], c[0])
        ]
        pick, received = random.Random(version).choice, 0
        names = ["a", "b", "ab", "a#1", "", b"\xff\r\n"]
        patterns = ["*", "a*", "?", "[ab]b", "[^a]*", "a\\#?", "[a-"]
        for _ in range(250):
            prefix, topics = pick([("", names), ("P", patterns), ("S", names)])
            change = pick(
                [[f"{prefix}SUBSCRIBE", pick(topics), pick(topics)]] * 4
                + [[f"{prefix}UNSUBSCRIBE", pick(topics), pick(topics)]] * 4
                + [["GET", "k"], ["PING"], ["SUBSCRIBE"]]
            )
            subscriber = pick(subscribers)
            for client in (subscriber.reference, subscriber.node):
                client.send([change])
            await subscriber.assert_same_messages()
            query = pick(
                [["NUMPAT"], ["CHANNELS"], ["CHANNELS", "a*"], ["SHARDCHANNELS"], ["CHANNELS", 1, 2]]
                + [["SHARDCHANNELS", "a*"], ["NUMSUB", *names], ["SHARDNUMSUB", *names]]
            )
            await publisher.assert_same_replies(
                [[pick(["PUBLISH", "SPUBLISH"]), pick(names), pick(names)], ["PUBSUB", *query]]
            )
            received += sum([await subscriber.assert_same_messages() for subscriber in subscribers])
        assert received > 100
        for subscriber, prefix in itertools.product(subscribers, ["", "P", "S"]):
            await subscriber.assert_same_replies(
                [["RESET"], [f"{prefix}SUBSCRIBE", "a"], *[[f"{prefix}UNSUBSCRIBE"]] * 2]
            )


async def test_the_handshake_and_bad_input_get_the_same_replies_as_from_redis():
    async with redis_cluster(1, more=FEW_SLOTS) as c, redis_server() as reference:
        pair = await ConnectionPair.connect(reference.port, c[0].redis_port)
        lines = """HELLO 4; HELLO x; HELLO 3 what; AUTH x; AUTH default x; AUTH alice x; AUTH a b c; CLIENT GETNAME
            CLIENT SETNAME web-1; client getname; CLIENT SETNAME é; CLIENT; CLIENT what; CLIENT ID 1; CLIENT NO-EVICT on
            CLIENT MAINT_NOTIFICATIONS on; CLUSTER; CONFIG GET databases; CONFIG GET what; CONFIG GET; PING a b
            ROLE; WAIT 0 0; WAIT x 0; WAIT 0 -1; SCAN x; SCAN 0; SCAN 0 COUNT 0; SCAN 0 MATCH; FLUSHDB x; MULTI; EXEC x
            EXEC; SET k 1 EXAT 1; GET k; SET k 0.1; INCRBYFLOAT k 0.2; DECRBY k -9223372036854775808; SCAN 0 TYPE list
            SCAN 0 MATCH k* TYPE string; SELECT 3; SET k 3; FLUSHDB ASYNC; RESET; GET k; FLUSHALL; DBSIZE; PUBSUB"""
        await pair.assert_same_replies([command.split() for line in lines.splitlines() for command in line.split(";")])
        await pair.assert_same_replies([["what" * 50, "a\r\nb", "c" * 100, "d" * 100, "e"]])
        hello = await pair.node("HELLO", 3, "SETNAME", "web-2")
        assert hello[::2] == (await pair.reference("HELLO", 3))[::2]
        assert b"name=web-2 " in await pair.node("CLIENT", "LIST")
        assert b"loading:0\r\n" in await pair.node("INFO")
        assert b"cmdstat_client|setname:calls=2" in await pair.node("INFO", "commandstats")
        served = {row[0]: row for row in await pair.node("COMMAND")}
        for name, arity, _, *keys in (row[:6] for row in await pair.reference("COMMAND") if row[0] in served):
            # Redis 7.2 has added WITHSCORE.
            assert served[name][1] == arity or name in (b"zrank", b"zrevrank"), name
            assert served[name][3:6] == keys or name in (b"spublish", b"ssubscribe", b"sunsubscribe"), name

        for sent in [
            b"\r\nECHO \"a\\x41\\n b\"\necho 'it\\'s'\r\n*0\r\nQUIT\r\nPING\r\n",
            b"PING\r\n*x\r\n",
            b"*1\r\n$-1\r\n",
            b"*1\r\n$600000000\r\n",
            b"*1\r\n:1\r\n",
            b'ECHO "a\r\n',
            b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\nSET k 1\r\n",
        ]:
            misbehaving = await ConnectionPair.connect(reference.port, c[0].redis_port)
            misbehaving.reference.writer.write(sent)
            misbehaving.node.writer.write(sent)
            assert await misbehaving.node.read_to_end() == await misbehaving.reference.read_to_end(), sent
        await pair.assert_same_replies([["GET", "k"]])


async def test_a_request_beyond_a_limit_gets_an_error_and_the_connection_stays_open():
    async with redis_cluster(1) as c:
        client, largest = await connect(c[0]), b"v" * (10 * MIB)
        assert await client("SET", "large", largest) == "OK"
        for args, expected in [
            (["SET", "k" * 20_000, "v"], "the key has 20000 bytes; at most 16384"),
            (["MSET", "a", 1, "b", largest + b"v"], "at most 10485760"),
            (["APPEND", "large", "v"], "10485760"),
            (["SETRANGE", "a", 2**63 - 1, "v"], "10485760"),
            (["SET", "a", b"v" * (65 * MIB)], "67108864 bytes"),
            (["PUBLISH", "a", b"v" * (12 * MIB)], "11534336"),
            (["PSUBSCRIBE", "*" * 2000], "the pattern has 2000 bytes"),
            (["MGET", *["large"] * 4], "bytes"),
        ]:
            assert is_error(await client(*args), expected), args[0]
        queued = await client.pipeline([["MULTI"], *[["SET", "a", largest]] * 7, ["EXEC"]])
        assert is_error(queued[-2], "of a transaction may have") and is_error(queued[-1], "EXECABORT")
        *_, responses = await client.pipeline([["MULTI"], *[["ECHO", largest]] * 4, ["INCR", "n"], ["EXEC"]])
        assert responses[0] == largest and is_error(responses[3], "request less data") and responses[4] == 1
        assert await client("EXISTS", "a", "b") == 0
        assert await client.pipeline([["GET", "large"]] * 5) == [largest] * 5
        client.writer.write(b'GET large\r\nECHO "a\r\nPING\r\n')
        assert await client.next() == largest
        assert await client.read_to_end() == b"-ERR Protocol error: unbalanced quotes in request\r\n"


async def test_a_client_may_write_a_long_pipeline_before_it_reads():
    async with redis_cluster(1) as c:
        value, count = b"v" * 20_000, 1000
        client = await connect(c[0])
        client.writer.transport.pause_reading()
        client.send([["SET", "k", value], ["GET", "k"]] * count)
        await asyncio.wait_for(client.writer.drain(), DEADLINE_S)
        client.writer.write_eof()
        client.writer.transport.resume_reading()
        assert await client.read_to_end() == b"+OK\r\n$20000\r\n%s\r\n" % value * count


async def test_an_unknown_command_is_logged_once_counted_and_throttled():
    async with redis_cluster(1) as c:
        client = await connect(c[0])
        await client.pipeline([["CLIENT", "SETNAME", "worker-1"], ["CLIENT", "SETINFO", "LIB-NAME", "queues"]])
        started = time.monotonic()
        await client.pipeline([["XACK", "jobs", 1]] * 180 + [["hunter2"], ["CONFIG", "hunter2"]] * 50 + [["PFADD"]])
        # The rate limit allows a burst of 200 refusals, and then 100 a second.
        assert time.monotonic() - started > 0.7
        assert await c[0].counter("orbweb_redis_unknown_commands_total", command="xack") == 180
        assert await c[0].counter("orbweb_redis_unknown_commands_total", command="other") == 100
        await c[0].wait_for_log("pfadd")
        assert "hunter2" not in c[0].log, "an unknown word may be a password"
        (line,) = [line for line in c[0].log.splitlines() if "xack" in line]
        assert all(arg in line for arg in ("redis.unknown_command", "worker-1", "queues"))


async def test_a_password_or_an_api_key_authenticates_a_client():
    password = "p-e2e-5d1c9a7f3b"
    more = f'[redis]\npassword = "{password}"\napi_keys = true\n'
    async with redis_cluster(1, more=more) as c, redis_server("--requirepass", password) as reference:
        pair = await ConnectionPair.connect(reference.port, c[0].redis_port)
        assert is_error(await pair.node("HELLO", 3), "NOAUTH HELLO must be called")
        assert is_error(await pair.node("AUTH", "x" * 20_000), "NOAUTH")
        wrong = [["GET", "k"], ["SUBSCRIBE", "a"], ["MULTI"], ["AUTH", "x"], ["HELLO", 3, "AUTH", "default", "x"]]
        await pair.assert_same_replies([*wrong, ["AUTH", password], ["SET", "k", 1], ["RESET"], ["GET", "k"]])
        assert isinstance(await pair.node("HELLO", 3, "AUTH", "default", API_KEY), list)
        assert await pair.node("GET", "k") == b"1"


async def test_an_api_key_grants_only_its_permissions():
    commands = {
        "read": [["GET", "k"], ["WATCH", "k"], ["PUBSUB", "NUMPAT"], ["CLIENT", "LIST"], ["SUBSCRIBE", "a"]],
        "manage": [["SET", "k", 1], ["DEL", "k"], ["FLUSHDB"]],
        "publish": [["PUBLISH", "b", 1]],
    }
    keys = (f'{{ name = "{right}", rights = ["{right}"], secret = "{API_KEY}{right}" }}' for right in commands)
    config = settings.config(FEW_SLOTS + "[redis]\napi_keys = true\n").replace(
        "keys = [", f"keys = [{', '.join(keys)}, "
    )
    async with redis_cluster(1, config=config) as c:
        for held, needed in itertools.product(commands, repeat=2):
            client = await connect(c[0])
            assert await client("AUTH", API_KEY + held) == "OK"
            refused = {is_error(response, "NOPERM") for response in await client.pipeline(commands[needed])}
            assert refused == {held != needed}, (held, needed)


@in_both_layouts
async def test_messages_of_one_sender_keep_their_order_and_follow_its_writes(layout: str):
    async with redis_cluster(2, more=layout) as c:
        sender, subscriber, reader = await connect(c[0]), await connect(c[1]), await connect(c[1])
        await subscriber("PSUBSCRIBE", "room*")
        sender.send(args for n in range(300) for args in (["SET", n, n], ["PUBLISH", f"room{n % 7}", n]))
        for n in range(300):
            assert (await subscriber.next())[2:] == [b"room%d" % (n % 7), b"%d" % n]
            assert await reader("GET", n) == b"%d" % n


async def test_a_slow_subscriber_is_disconnected_and_blocks_nobody():
    async with redis_cluster(1) as c:
        sender, quick, payload = await connect(c[0]), await connect(c[0]), b"m" * MIB
        await quick("SUBSCRIBE", "a")
        with socket.create_connection(("127.0.0.1", c[0].redis_port)) as slow:
            slow.sendall(request("SUBSCRIBE", "a"))
            assert slow.recv(100).endswith(b":1\r\n")
            for sent in itertools.count():
                receivers = await sender("PUBLISH", "a", payload)
                assert await quick.next() == [b"message", b"a", payload]
                if receivers == 1:
                    break
                assert sent < 200
            await eventually(
                lambda: c[0].counter("orbweb_port_refusals_total", protocol="redis", reason="slow_subscriber")
            )


@in_both_layouts
async def test_scan_returns_each_key_once_and_values_expire(layout: str):
    async with redis_cluster(2, more=FEW_SLOTS + layout) as c:
        one, other = await connect(c[0]), await connect(c[1])
        keys = [b"k%d" % n for n in range(1000)] + [b"{k}%d" % n for n in range(1000)]
        assert await one("MSET", *(arg for key in keys for arg in (key, key))) == "OK"
        assert await other("MGET", *keys) == keys
        found, cursor = [], None
        while cursor != b"0":
            cursor, page = await other("SCAN", cursor or 0)
            found += page
        assert sorted(found) == sorted(keys)
        assert await one("SET", "short", 1, "PX", 50) == "OK"

        async def has_ended() -> bool:
            return await other("GET", "short") is None

        await eventually(has_ended)
        assert await other("DBSIZE") == len(keys)


@in_both_layouts
async def test_read_modify_write_commands_lose_no_update(layout: str):
    async with redis_cluster(2, more=layout) as c:

        async def count(node: Node):
            client = await connect(node)
            for _ in range(20):
                both = [["MULTI"], ["INCRBYFLOAT", "x", 0.5], ["INCRBYFLOAT", "y", 0.5], ["EXEC"]]
                assert all(isinstance(total, bytes) for total in (await client.pipeline(both))[-1])
                done = None
                while done is None:
                    _, seen = await client.pipeline([["WATCH", "z"], ["GET", "z"]])
                    writes = [["MULTI"], ["INCR", "beside"], ["SET", "z", int(seen or 0) + 1], ["EXEC"]]
                    done = (await client.pipeline(writes))[-1]

        await asyncio.gather(*(count(node) for node in [*c, *c]))
        assert await (await connect(c[0]))("MGET", "x", "y", "z", "beside") == [b"40", b"40", b"80", b"80"]


async def test_a_watched_key_guards_writes_to_other_slots_and_each_reply_shows_what_was_written():
    async with redis_cluster(2, more=SHARDED) as c:
        one, other = await connect(c[0]), await connect(c[1])
        await one("WATCH", "a")
        await other("SET", "a", 0)
        assert (await one.pipeline([["MULTI"], ["SET", "b", 1], ["SET", "c", 1], ["EXEC"]]))[-1] is None
        assert await other("EXISTS", "b", "c") == 0
        written = 0
        for n in range(100):
            await one("WATCH", "a", "b")
            both = one.pipeline([["MULTI"], ["INCR", "a"], ["INCR", "b"], ["EXEC"]])
            (*_, done), _ = await asyncio.gather(both, other("INCRBY", "ab"[n % 2], 0))
            assert all(isinstance(it, int) or is_error(it, "between the writes") for it in done or [])
            written += sum(isinstance(it, int) for it in done or [])
        assert sum(int(it or 0) for it in await one("MGET", "a", "b")) == written


async def test_without_a_quorum_the_outcome_is_unknown_and_a_write_applies_at_most_once():
    async with redis_cluster(2, args=("--set", "degraded=refuse", "--set", "redis.outage_wait=0s")) as c:
        client = await connect(c[0])
        assert await client("INCR", "n") == 1
        c[1].pause()
        assert is_error(await client("INCR", "n"), "ERR the outcome is unknown")
        c[1].resume()
        await c.wait_healthy()
        assert await client("GET", "n") in (b"1", b"2")


async def test_commands_wait_through_an_outage_unless_their_client_leaves_or_can_fail_over():
    async with redis_cluster(2, args=("--set", "degraded=refuse")) as c:
        in_flight, later, leaving, sentinel = [await connect(c[0]) for _ in range(4)]
        assert await in_flight("INCR", "n") == 1
        c[1].pause()
        in_flight.send([["INCR", "n"]])
        while await sentinel("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"):
            await sentinel("GET", "n")

        later.send([["INCR", "m"], ["GET", "m"]])
        leaving.send([["SET", "abandoned", 1]])
        leaving.writer.write_eof()
        assert await leaving.read_to_end() == b""
        assert is_error(await (await connect(c[0]))("INCR", "n"), "TRYAGAIN")

        c[1].resume()
        assert [await in_flight.next(), await later.next(), await later.next()] == [2, 1, b"1"]
        assert await later("MGET", "n", "abandoned") == [b"2", None]


@in_both_layouts
async def test_nothing_is_lost_or_applied_twice_when_a_node_is_killed(layout: str):
    async with redis_cluster(3, more=layout) as c:
        owner, *others = await owner_first(c)
        rounds, counters, sums, winners = 120, 12, [], []

        async def work(client: RedisClient, name: int):
            for n in range(rounds):
                if (name, n) == (0, rounds // 3):
                    owner.kill()
                commands = [["INCR", f"sum{n % counters}"], ["SET", f"lock{n}", name, "NX"], ["SET", f"{name}:{n}", n]]
                total, won, stored = await client.pipeline(commands)
                assert isinstance(total, int) and won in ("OK", None) and stored == "OK", (total, won, stored)
                sums.append((n % counters, total))
                winners.extend([(n, b"%d" % name)] * (won == "OK"))

        clients = [await connect(others[name % 2]) for name in range(8)]
        assert await clients[0]("WAIT", 1, 0) == 1
        await asyncio.gather(*(work(client, name) for name, client in enumerate(clients)))
        each = len(clients) * rounds // counters
        assert sorted(sums) == list(itertools.product(range(counters), range(1, each + 1)))
        assert sorted(winners) == list(enumerate(await clients[0]("MGET", *(f"lock{n}" for n in range(rounds)))))
        for name, client in enumerate(clients):
            assert await client("MGET", *(f"{name}:{n}" for n in range(rounds))) == [b"%d" % n for n in range(rounds)]


async def test_each_node_is_a_sentinel_that_reports_itself_as_master_and_lists_live_peers():
    async with redis_cluster(2) as c:
        client = await connect(c[0])
        assert await client("SENTINEL", "get-master-addr-by-name", "mymaster") == [
            b"127.0.0.1",
            b"%d" % c[0].redis_port,
        ]
        assert await client("SENTINEL", "get-master-addr-by-name", "other") is None
        assert is_error(await client("SENTINEL", "replicas", "other"), "No such master")
        assert await client("SENTINEL", "masters") == [await client("SENTINEL", "master", "mymaster")]

        async def names(*nodes: Node) -> bool:
            ports = [entry[entry.index(b"port") + 1] for entry in await client("SENTINEL", "sentinels", "mymaster")]
            return ports == [b"%d" % node.redis_port for node in nodes]

        await eventually(lambda: names(c[1]))
        c[1].kill()
        await eventually(names)


async def test_a_full_node_refuses_writes_and_evicts_nothing():
    async with redis_cluster(1, more='memory_max = "128MiB"\n') as c:
        client, value = await connect(c[0]), b"v" * 200_000
        for stored in itertools.count():
            if (response := await client("SET", stored, value, "EX", 1000)) != "OK":
                break
            assert stored < 1000
        assert response == RedisError("OOM command not allowed when used memory > 'maxmemory'.")
        assert stored > 50
        assert await client.pipeline([["STRLEN", n] for n in range(stored + 1)]) == [len(value)] * stored + [0]
        assert await client("DEL", *range(stored)) == stored

        async def has_room() -> bool:
            return await client("SET", "again", value) == "OK"

        await eventually(has_room)


async def test_values_survive_a_full_cluster_restart():
    async with redis_cluster(2, on_disk=True, peers=True) as c:
        with contextlib.closing(await connect(c[0])) as client:
            await client.pipeline([["SET", n, n] for n in range(100)])
            await client.pipeline([["DEL", 0], ["INCR", 1], ["EXPIRE", 2, 10_000], ["MOVE", 3, 5]])
        for node in c:
            node.terminate()
        for node in c:
            assert await node.exit_code() == 0
        await start_all(c)
        client = await connect(c[1])
        assert await client("MGET", *range(100)) == [None, b"2", b"2", None, *(b"%d" % n for n in range(4, 100))]
        assert 9000 < await client("TTL", 2) <= 10_000
        assert await client.pipeline([["TTL", 4], ["SELECT", 5], ["GET", 3]]) == [-1, "OK", b"3"]
