"""Runs the unmodified examples of docs/deploy/proxies in front of three nodes."""

import asyncio
import contextlib
import itertools
import json
import os
import ssl
from collections.abc import AsyncIterator

import aiohttp
import cent
import pytest
import websockets
from harness import Raw, api, assert_timing, cluster, eventually, token
from harness.cluster import Cluster
from harness.fleet import Fleet, fleet
from harness.handshake_clients import handshake_clients
from harness.hosts import hosts
from harness.listeners import running
from harness.node import free_port
from harness.proxies import HOST, PROXIES, Proxy, proxied
from harness.pusher import APP, CONFIG, signed

# Clients of each proxy.
CLIENTS = int(os.environ.get("ORBWEB_CLIENTS", "30"))
# Clients of each proxy that only open a WebSocket.
HANDSHAKE_CLIENTS = int(os.environ.get("ORBWEB_OPENERS", "100"))
# The longest downtime of a client. The first 0.5 to 1 s are the SDK's own reconnect delay.
DOWNTIME_S_MAX = 2.0
# The time for all clients to reconnect at once. At one client a second, it would take `HANDSHAKE_CLIENTS` seconds.
RECONNECT_S_MAX = 20.0
PAUSE_S = 0.02


class ProxyUnderLoad:
    """A proxy with its clients, and a backend that publishes through it continuously."""

    def __init__(self, proxy: Proxy, clients: Fleet) -> None:
        self.proxy, self.clients = proxy, clients
        self.published = 0
        self.failed: list[str] = []

    async def publish(self) -> None:
        channel = f"long:{self.proxy.name}"
        async with api(self.proxy) as server:
            for number in itertools.count():
                call = cent.PublishRequest(channel=channel, data=number, idempotency_key=str(number))
                try:
                    await server.publish(call)
                    self.published += 1
                except (cent.CentError, aiohttp.ClientError, TimeoutError) as error:
                    self.failed.append(f"call {number}: {error!r}")
                await asyncio.sleep(PAUSE_S)

    def forget(self) -> None:
        self.failed.clear()
        self.clients.downtimes.clear()
        self.clients.errors.clear()

    def __str__(self) -> str:
        away = f"{len(self.clients.downtimes)} absences, longest {[*map(str, self.clients.longest())]}"
        calls = f"{self.published} calls done, {len(self.failed)} failed {self.failed[:3]}"
        return f"{self.proxy.name}: {away}; {calls}; errors of clients: {self.clients.errors[:3]}"


@contextlib.asynccontextmanager
async def proxy_under_load(name: str, nodes: Cluster) -> AsyncIterator[ProxyUnderLoad]:
    async with (
        proxied(name, nodes) as proxy,
        fleet(proxy.ws, CLIENTS, "news", proxy.ca_file) as clients,
    ):
        it = ProxyUnderLoad(proxy, clients)
        async with running(it.publish()) if proxy.api_port else contextlib.nullcontext():
            yield it


@pytest.mark.timing  # the health checks of the proxies must keep up with the nodes
async def test_clients_and_backends_hardly_notice_that_nodes_die_and_restart() -> None:
    notice = ("--set", "drain_notice=3s")
    async with cluster(3, peers=True, args=notice) as c, contextlib.AsyncExitStack() as stack:
        fronts = [await stack.enter_async_context(proxy_under_load(name, c)) for name in (*PROXIES, "balancer")]

        tries = itertools.count()

        async def all_receive() -> bool:
            """Checks that every client receives a new publication."""
            data = f"try {next(tries)}"
            await c[0].call("publish", channel="news", data=data)
            for each in fronts:
                await each.clients.all_received(data, within=1.0)
            return True

        c[1].kill()
        await eventually(all_receive, 30, "all clients are back after a kill")
        await c[1].start()
        # The load balancer may fail calls when a node dies. A draining node gives it time to notice.
        fronts[-1].forget()
        for each in fronts:
            assert len(each.failed) <= 1, f"only the call that the node had received may fail: {each}"
            each.failed.clear()
        for node in c:
            node.terminate()
            assert await node.exit_code(within=40) == 0
            await node.start()
            await asyncio.gather(*(each.ready() for each in c))
            await eventually(all_receive, 30, f"all clients are back after the restart of {node.name}")
        for each in fronts:
            print(each)
        for each in fronts:
            assert each.failed == [], str(each)
            assert each.clients.downtimes, "no client was disconnected: the nodes had no clients"
            assert each.clients.longest()[0].seconds < DOWNTIME_S_MAX, str(each)


@pytest.mark.has_timing
async def test_a_node_that_was_down_accepts_all_clients_at_once() -> None:
    """Only clients use these proxies: a successful server API call would also show nginx that the node is up."""
    async with cluster(0, mesh=False, more='client.auth_timeout = "5m"') as c, contextlib.AsyncExitStack() as stack:
        there, away = await c.add(), c.node()
        proxies = [await stack.enter_async_context(proxied(name, c)) for name in PROXIES]
        fleets = [await stack.enter_async_context(handshake_clients(proxy, HANDSHAKE_CLIENTS)) for proxy in proxies]
        await away.start()
        there.kill()
        seconds = await asyncio.gather(*(clients.all_connected() for clients in fleets))
        print({name: round(it, 2) for name, it in zip(PROXIES, seconds, strict=True)})
        assert_timing(max(seconds) < RECONNECT_S_MAX, seconds)


@pytest.mark.parametrize("name", PROXIES)
async def test_nodes_get_origin_and_client_address_and_only_client_paths_are_public(name: str) -> None:
    more = 'client.trusted_proxies = ["127.0.0.1"]\nper_address.connections_max = 1'
    async with cluster(1, more=more) as c, proxied(name, c) as proxy:
        tls_context = ssl.create_default_context(cafile=proxy.ca_file)

        async def dial(address: str, page: str) -> int:
            """Returns the status of a handshake from this address. An accepted client stays connected."""
            claimed = {"X-Forwarded-For": "203.0.113.9", "Forwarded": "for=203.0.113.9"}
            try:
                raw = await Raw.dial(
                    proxy.ws,
                    ssl=tls_context,
                    host=HOST,
                    local_addr=(address, 0),
                    origin=page,
                    additional_headers=claimed,
                )
            except websockets.InvalidStatus as refused:
                return refused.response.status_code
            await raw.connect(token=token(address))
            kept.append(raw)
            return 101

        kept: list[Raw] = []
        own = f"https://localhost:{proxy.port}"
        assert await dial("127.0.0.2", "https://elsewhere.example") == 403
        assert [await dial(f"127.0.0.{n}", own) for n in (2, 3, 2, 3)] == [101, 101, 503, 503]
        for raw in kept:
            raw.socket.transport.abort()
        async with aiohttp.ClientSession() as session:
            for path in ("/api/info", "/metrics", "/readyz", "/"):
                async with session.get(own + path, ssl=tls_context) as response:
                    assert response.status == 404, path
            async with session.post(f"{own}/emulation", data="{}", ssl=tls_context) as response:
                assert response.status == 400, "the request should reach the node"


@pytest.mark.parametrize("name", PROXIES)
async def test_pusher_clients_and_backends_pass(name: str) -> None:
    async with cluster(1, more=CONFIG) as c, proxied(name, c) as proxy, aiohttp.ClientSession() as session:
        tls_context = ssl.create_default_context(cafile=proxy.ca_file)
        url = f"wss://localhost:{proxy.port}/app/{APP['key']}"
        async with await Raw.dial(url, ssl=tls_context, host=HOST) as page:
            assert (await page.receive())["event"] == "pusher:connection_established"
            await page.send({"event": "pusher:subscribe", "data": {"channel": "news"}})
            assert (await page.receive())["event"] == "pusher_internal:subscription_succeeded"
            for base in [f"https://localhost:{proxy.port}", *([proxy.http] if proxy.api_port else [])]:
                body = json.dumps({"name": "made", "channel": "news", "data": base}).encode()
                path = signed("POST", "/apps/1/events", body)
                async with session.post(base + path, data=body, ssl=tls_context) as response:
                    assert response.status == 200, base
                assert (await page.receive())["data"] == base


@pytest.mark.parametrize("name", ["nginx", "haproxy"])
async def test_a_call_that_a_node_has_received_is_not_repeated(name: str) -> None:
    calls = 0

    async def die_during_calls(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal calls
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
            if (await reader.readuntil(b"\r\n\r\n")).startswith(b"GET /readyz"):
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
            else:
                await reader.readuntil(b"{}")
                calls += 1

    async with cluster(3, start=False) as c, contextlib.AsyncExitStack() as stack:
        for node in c:
            stack.callback((await asyncio.start_server(die_during_calls, node.host, node.port)).close)
        proxy = await stack.enter_async_context(proxied(name, c))
        async with aiohttp.request("POST", f"{proxy.http}/api/publish", data=b"{}") as response:
            assert (response.status, calls) == (502, 1)


async def test_haproxy_runs_its_health_checks_on_the_admin_port() -> None:
    admin = free_port()
    admin_port_args = ("--set", f"admin_listen=127.0.0.1:{admin}")
    checks = {"default-server check": f"default-server check port {admin}"}
    async with cluster(1, start=False, args=admin_port_args) as c, proxied("haproxy", c, checks) as proxy:
        await eventually(lambda: "n1 is DOWN" in proxy.log_path.read_text(), what="HAProxy asks the node")
        c[0].launch()
        await eventually(lambda: "n1 is UP" in proxy.log_path.read_text(), what="HAProxy hears that it is ready")
        tls_context = ssl.create_default_context(cafile=proxy.ca_file)
        async with await Raw.dial(proxy.ws, ssl=tls_context, host=HOST) as raw:
            await raw.connect(token=token("alice"))


@pytest.mark.hosts
async def test_no_client_waits_for_an_unreachable_host() -> None:
    with hosts(3) as machines:
        async with cluster(0) as c:
            for host in machines:
                c.node(host.name, host=host.address, prefix=host.prefix)
            for node in c:
                node.launch()
            await asyncio.gather(*(node.ready() for node in c))
            # From now on, the host drops packets to this port without a reset.
            machines[1].block_tcp(c[1].port)
            for name in PROXIES:
                async with (
                    proxied(name, c) as proxy,
                    fleet(proxy.ws, CLIENTS, "news", proxy.ca_file) as clients,
                ):
                    slowest = max(clients.arrivals, key=lambda arrival: arrival.seconds)
                    print(name, slowest)
                    assert slowest.seconds < DOWNTIME_S_MAX, f"{name}: {slowest}; {clients.errors[:3]}"
