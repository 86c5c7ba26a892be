"""Admission control: which clients a node accepts. The client and the log both get the reason for a refusal."""

import asyncio
import contextlib
import re
from collections.abc import Awaitable, Callable

from harness import RARE_PINGS, Node, cluster, eventually, token
from harness.light_clients import LightClient, LightClients

# The soft and the hard limit of open files: the node must raise the first, and stay within the second.
FILES = ["prlimit", "--nofile=64:256"]


def refusals(node: Node) -> list[str]:
    """The log lines about refused clients."""
    return [line for line in node.log.splitlines() if "client.refused" in line]


async def test_a_node_at_its_open_file_limit_keeps_serving_and_refuses_new_clients() -> None:
    async with cluster(2, start=False, args=RARE_PINGS) as c, LightClients() as clients:
        c[0].prefix = FILES
        for node in c:
            node.launch()
        await asyncio.gather(*(node.ready() for node in c))
        await c.settled()
        await c[0].wait_for_log("files.few")

        async def healthy() -> None:
            """Health checks, metrics and the API respond, and the link works."""
            assert await c[0].get_status_code("/healthz") == 200
            assert await c[0].counter("orbweb_gateway_connections") == len(clients.connected)
            await c[0].call("publish", channel=theirs, data=1)

        theirs = await c.key(c[1])
        tokens = [token(f"u{number}") for number in range(250)]
        responses = await clients.connect_many(c[0], tokens, at_once=20)
        reached = len(clients.connected)
        assert 100 < reached < 200
        await healthy()
        refused = [response for response in responses if response is None or response.status != 101]
        assert len(refused) == 250 - reached
        for response in refused:
            assert response and response.status == 503 and int(response.headers["retry-after"]) > 0
            assert "open file limit" in response.text
        # Idle connections that send no request don't lock others out either.
        silent = [await asyncio.open_connection(c[0].host, c[0].port) for _ in range(60)]
        await eventually(healthy_again(healthy))
        for _, writer in silent:
            writer.transport.abort()
        assert len(refusals(c[0])) <= 3, refusals(c[0])
        assert await c[0].counter("orbweb_gateway_refused_files_total") == len(refused)
        # A client that disconnects frees capacity.
        for client in clients.connected[:10]:
            client.close()
        del clients.connected[:10]

        async def room() -> bool:
            response = await clients.connect(c[0], token("late"))
            return response is not None and response.status == 101

        await eventually(room)
        assert sorted(await c[1].members()) == ["n1", "n2"]


def healthy_again(healthy: Callable[[], Awaitable[None]]) -> Callable[[], Awaitable[bool]]:
    """A check for `eventually`: a node may take a moment to close idle connections."""

    async def check() -> bool:
        with contextlib.suppress(TimeoutError):
            await healthy()
            return True
        return False

    return check


async def test_addresses_behind_a_trusted_proxy_are_limited_separately() -> None:
    more = 'client.trusted_proxies = ["127.0.0.0/8"]\nper_address.connections_max = 2\n'
    async with cluster(1, more=more) as c, LightClients() as clients:

        async def connect_client(forwarded: str) -> int:
            headers = ("Connection: Upgrade", f"X-Forwarded-For: {forwarded}")
            response = await clients.connect(c[0], token("alice"), headers=headers)
            assert response
            if response.status == 503:
                assert int(response.headers["retry-after"]) > 0
                assert "per_address.connections_max" in response.text
            return response.status

        assert [await connect_client("10.0.0.1") for _ in range(3)] == [101, 101, 503]
        assert await connect_client("10.0.0.2") == 101
        assert await connect_client("10.0.0.2, 10.0.0.1") == 503, "an address that the client supplies must be ignored"
        assert await c[0].counter("orbweb_gateway_refused_address_connections_total") == 2
        [line] = await eventually(lambda: refusals(c[0]))
        assert "address_connections" in line and "10.0.0.1" in line


async def test_per_user_limits_apply_across_connections() -> None:
    more = "per_user.connections_max = 2\nper_user.publications_per_second = 2\n"
    async with cluster(1, more=more) as c, LightClients() as clients:
        for _ in range(2):
            response = await clients.connect(c[0], token("alice"))
            assert response and response.status == 101
        third = await LightClient.dial(c[0])
        closed = await third.call({"id": 1, "connect": {"token": token("alice")}})
        assert closed["close"] == 3504 and "per_user.connections_max" in closed["reason"]
        third.close()
        publish = {"id": 2, "publish": {"channel": "#alice", "data": 1}}
        # No client may publish there. The node returns that error until the rate limit applies.
        assert (await clients.connected[0].call(publish))["error"]["code"] == 103

        async def is_limited() -> bool:
            """Each single connection stays within the rate limit: the checks are a second apart."""
            replies = await asyncio.gather(*(twice(client) for client in clients.connected))
            return any(111 in codes for codes in replies)

        async def twice(client: LightClient) -> list[int]:
            return [(await client.call(publish))["error"]["code"] for _ in range(2)]

        await eventually(is_limited, poll=1.0)
        assert await c[0].counter("orbweb_gateway_refused_user_connections_total") == 1


async def test_origins_are_normalized_as_browsers_send_them() -> None:
    entries = '["https://Bücher.example:443", "https://*.Example.org", "wss://never.example"]'
    async with cluster(1, more=f"client.allowed_origins = {entries}\n") as c:
        node = c[0]

        async def connect_client(origin: str, host: str | None = None) -> tuple[int, str]:
            headers = ("Connection: Upgrade", f"Origin: {origin}")
            client = await LightClient.dial(node, headers=headers, host=host)
            client.close()
            return client.response.status, client.response.text

        for origin in ("https://xn--bcher-kva.example", "https://shop.example.org"):
            assert (await connect_client(origin))[0] == 101, origin
        assert (await connect_client("https://a.org", host="a.org:443"))[0] == 101
        status, text = await connect_client("https://evil.example", host="a.org")
        assert status == 403
        for _ in range(20):
            await connect_client("https://evil.example", host="a.org")
        [line] = await eventually(lambda: refusals(node))
        for fragment in ("https://evil.example", "a.org", "client.allowed_origins"):
            assert fragment in text and fragment in line
        assert await node.counter("orbweb_gateway_refused_origin_total") == 21
        assert re.search("config.questionable.*wss://never.example.*never match", node.log)


async def test_handshake_variants_of_proxies_and_tools() -> None:
    async with cluster(1) as c:
        two_lines = ("Connection: keep-alive", "Connection: Upgrade")
        for handshake in ({"headers": two_lines}, {"query": "?cf_ws_frame_ping_pong=true"}):
            client = await LightClient.dial(c[0], **handshake)
            assert client.response.status == 101, handshake
            assert "connect" in await client.call({"id": 1, "connect": {"token": token("alice")}})
            client.close()
        client = await LightClient.dial(c[0], headers=("Connection: keep-alive",))
        assert client.response.status == 426 and "proxy" in client.response.text
        client.close()
