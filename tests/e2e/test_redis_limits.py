"""The Redis port under large requests and slow readers, when a key is removed, and over TLS."""

import asyncio
import pathlib
import signal
import socket
import ssl

from harness import API_KEY, Node, cluster, eventually, settings
from harness.proxies import certificate
from harness.redis import RedisClient, RedisError, open_redis, redis_cluster, request

MIB = 1 << 20
SMALL_NODE = 'memory_max = "128MiB"\n'


async def connect(node: Node, version: int = 2) -> RedisClient:
    return await RedisClient.connect(node.redis_port, version)


def is_oom(response: object) -> bool:
    return isinstance(response, RedisError) and response.text.startswith("OOM ")


async def refusals(node: Node, reason: str) -> float:
    return await node.counter("orbweb_port_refusals_total", protocol="redis", reason=reason)


async def test_each_large_request_gets_an_answer():
    async with redis_cluster(1, more=SMALL_NODE) as c:
        client = await connect(c[0])
        assert await client("SET", "large", b"v" * (7 * MIB)) == "OK"
        # Too many keys to run, too many to parse, and too many bytes to read.
        for args in (["MGET", *["k"] * 100_000], ["DEL", *["k"] * 700_000], ["ECHO", b"v" * (60 * MIB)]):
            refused, after = await client.pipeline([args, ["PING"]])
            assert is_oom(refused) and after == "PONG", args[0]
        keys = range(1000)
        assert await client("MSET", *(it for key in keys for it in (key, key))) == "OK"
        assert await client("MGET", *keys) == [b"%d" % key for key in keys]
        assert "wrong number" in (await client("MSET", *["odd"] * 1001)).text
        assert [await client("MSETNX", *["new"] * 1000, 999, 1), await client("EXISTS", "odd", "new")] == [0, 0]

        async def is_released() -> bool:
            return await c[0].counter("orbweb_memory_ports") < MIB

        await eventually(is_released)


async def test_clients_that_dont_read_large_replies_lose_their_memory():
    async with redis_cluster(1, more=SMALL_NODE) as c:
        client, value = await connect(c[0]), b"v" * (7 * MIB)
        assert await client("SET", "large", value) == "OK"
        slow = [socket.create_connection(("127.0.0.1", c[0].redis_port)) for _ in range(12)]
        for connection in slow:
            connection.sendall(request("MGET", "large", "large") + request("GET", "large"))
        await eventually(lambda: refusals(c[0], "unread"))
        assert await c[0].counter("orbweb_memory_ports") < 64 * MIB

        async def is_served() -> bool:
            return await client("GET", "large") == value

        await eventually(is_served)
        for connection in slow:
            connection.close()


async def test_unread_max_limits_the_messages_of_a_subscriber_but_not_a_reply():
    async with redis_cluster(1, more='[redis]\nunread_max = "1MiB"\n') as c:
        sender, value = await connect(c[0]), b"v" * (10 * MIB)
        assert await sender.pipeline([["SET", "large", value], ["GET", "large"]]) == ["OK", value]
        with socket.create_connection(("127.0.0.1", c[0].redis_port)) as slow:
            slow.sendall(request("SUBSCRIBE", "a"))
            assert slow.recv(100).endswith(b":1\r\n")
            await sender.pipeline([["PUBLISH", "a", b"m" * MIB]] * 20)
            assert await c[0].counter("orbweb_bus_cut_off_total") == 1


async def test_a_removed_key_hears_nothing_more():
    rights = ("read", "publish")
    reader, sender = (f'{{ name = "{it}", rights = ["{it}"], secret = "{API_KEY}{it}" }}, ' for it in rights)
    config = settings.config("[redis]\napi_keys = true\n").replace("keys = [", f"keys = [{reader}{sender}")
    async with redis_cluster(1, config=config) as c:
        publisher, changed, lagging = [await connect(c[0]) for _ in range(3)]
        await publisher("AUTH", API_KEY)
        await changed("HELLO", 3, "AUTH", "default", API_KEY + "read")
        await changed.pipeline([["SUBSCRIBE", "quiet"], ["AUTH", API_KEY + "publish"]])
        assert await publisher("PUBLISH", "quiet", 1) == 0
        await lagging.pipeline([["AUTH", API_KEY + "read"], ["SUBSCRIBE", "busy"]])
        await publisher.pipeline([["PUBLISH", "busy", b"m" * MIB]] * 20)
        c[0].config_path.write_text(c[0].config_path.read_text().replace(reader, ""))
        c[0].process.send_signal(signal.SIGHUP)
        await eventually(lambda: refusals(c[0], "revoked"))
        assert await publisher("PUBLISH", "busy", 1) == 0


async def test_a_node_that_cannot_serve_reports_no_master():
    async with redis_cluster(2, args=("--set", "degraded=refuse")) as c:
        client = await connect(c[0])

        async def reports(count: int) -> bool:
            return len(await client("SENTINEL", "masters")) == count

        c[1].pause()
        await eventually(lambda: reports(0))
        assert await client("SENTINEL", "get-master-addr-by-name", "mymaster") is None
        c[1].resume()
        await eventually(lambda: reports(1))


async def test_the_port_speaks_tls_and_reloads_its_certificate(tmp_path: pathlib.Path):
    certificate(tmp_path)
    more = f'[redis.tls]\ncert = "{tmp_path}/cert.pem"\nkey = "{tmp_path}/key.pem"\n'
    async with cluster(1, start=False, more=more) as c:
        await open_redis(c[0]).start()

        async def connect_with_tls() -> RedisClient:
            context = ssl.create_default_context(cafile=tmp_path / "cert.pem")
            return RedisClient(*await asyncio.open_connection("127.0.0.1", c[0].redis_port, ssl=context))

        first, value = await connect_with_tls(), b"v" * (5 * MIB)
        assert await first.pipeline([["SET", "k", value], ["GET", "k"]]) == ["OK", value]
        plaintext = await connect(c[0])
        plaintext.send([["PING"]])
        await c[0].wait_for_log("reason=tls")
        certificate(tmp_path)
        c[0].process.send_signal(signal.SIGHUP)
        await c[0].wait_for_log("client_certificate.renewed")
        second = await connect_with_tls()
        assert [await first("PING"), await second("QUIT"), await second.read_to_end()] == ["PONG", "OK", b""]
