"""Laravel Echo pages with Orbweb's script get every event once, in Chromium."""

import asyncio
import base64
import contextlib
import json
import re
from collections.abc import AsyncIterator
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pusher
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from harness import Cluster, Node, TcpRelay, cluster, eventually
from harness.advice import FEW_CLIENTS, ends_healthy, setting
from harness.browser import chromium
from harness.js_client import MODULES
from harness.node import BINARY
from harness.pusher import APP, CONFIG
from playwright.async_api import Page
from test_rolling import restart

pytestmark = pytest.mark.browser

RECIPE = Path(__file__).parents[2] / "docs/recipes/from-pusher.md"
HISTORY_SIZE = 300
RECOVERING = CONFIG.replace("history_size = 1", f"history_size = {HISTORY_SIZE}\nrecovery = true")
LIBRARIES = ("pusher-js/dist/web/pusher-with-encryption.min.js", "laravel-echo/dist/echo.iife.js")
CHANNELS = ("news", "private-App.Models.User.1", "private-encrypted-secrets", "presence-room")
# Among the expected events: a gap in all channels but the first, which is public.
GAP_IF_SIGNED = "gap if signed"
# Echo's `socketId()` after each connect is in `sockets`. Gaps and whispers are listed among the events.
SCRIPT = """({ port, key }) => {
    window.Echo = new Echo.default({
        broadcaster: "reverb", key, wsHost: "127.0.0.1", wsPort: port, forceTLS: false, enabledTransports: ["ws"],
    });
    ENABLE
    const channels = [
        Echo.channel("news"), Echo.private("App.Models.User.1"), Echo.encryptedPrivate("secrets"), Echo.join("room"),
    ];
    window.errors = 0;
    window.received = channels.map((channel) => {
        const events = [];
        channel.listen("Made", ({ number }) => events.push(number));
        channel.listenForWhisper("typing", () => events.push("whisper"));
        channel.on("pusher:gap", () => events.push("gap"));
        channel.error(() => window.errors++);
        return events;
    });
    window.isSubscribed = () => channels.every((channel) => channel.subscription.subscribed);
}"""


def library(node: Node) -> pusher.Pusher:
    key = base64.b64encode(b"k" * 32).decode()
    options = {"ssl": False, "host": node.host, "port": node.port, "encryption_master_key_base64": key}
    return pusher.Pusher(APP["id"], APP["key"], APP["secret"], timeout=30, **options)


class Shop:
    """An application's backend, and one of its pages behind a load balancer."""

    def __init__(self, page: Page, relay: TcpRelay, node: Node, failures: list[int]) -> None:
        self.page = page
        self.relay = relay
        # The backend publishes through this node.
        self.node = node
        # The statuses with which the next authorizations fail.
        self.failures = failures
        self.expected: list[int | str] = []

    async def publish(self, except_socket: str | None = None) -> None:
        number = len(self.expected)
        for channel in CHANNELS:
            trigger = library(self.node).trigger
            await asyncio.to_thread(trigger, channel, "App\\Events\\Made", {"number": number}, except_socket)
        if except_socket is None:
            self.expected.append(number)

    @contextlib.asynccontextmanager
    async def publishing(self, node: Node) -> AsyncIterator[None]:
        """Publishes through a node, five times a second, until the page has subscribed again."""
        self.node, stop = node, asyncio.Event()

        async def keep_publishing() -> None:
            while not stop.is_set():
                await self.publish()
                await asyncio.sleep(0.2)

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(keep_publishing())
            yield
            await self.subscribed()
            stop.set()

    async def subscribed(self) -> None:
        await self.page.wait_for_function("isSubscribed()", timeout=60_000)

    async def go_offline(self) -> None:
        await self.relay.cut()
        await self.page.wait_for_function("!isSubscribed()")

    async def go_online(self) -> None:
        await self.relay.restore()
        # The library would wait for its next attempt, unless the browser reports the network.
        await self.page.evaluate("Echo.disconnect(), Echo.connector.pusher.connect()")

    async def assert_received(self) -> None:
        """Publishes a last event. Before it, each channel must have got exactly the expected ones."""
        await self.subscribed()
        await self.publish()

        async def complete() -> list[list[int | str]] | None:
            received = await self.page.evaluate("received")
            return received if all(self.expected[-1] in events for events in received) else None

        public = [event for event in self.expected if event != GAP_IF_SIGNED]
        signed = ["gap" if event == GAP_IF_SIGNED else event for event in self.expected]
        assert await eventually(complete) == [public, *[signed] * (len(CHANNELS) - 1)]


@contextlib.asynccontextmanager
async def shop(nodes: Cluster, script_from: Node | None = None) -> AsyncIterator[Shop]:
    failures: list[int] = []

    async def sign(request: web.Request) -> web.Response:
        if failures:
            return web.Response(status=failures.pop())
        wanted = {key: values[0] for key, values in parse_qs(await request.text()).items()}
        member = {"user_id": "1"} if wanted["channel_name"].startswith("presence-") else None
        signed = library(nodes[0]).authenticate(wanted["channel_name"], wanted["socket_id"], member)
        # The library returns the key of an encrypted channel as bytes.
        return web.json_response(text=json.dumps(signed, default=bytes.decode))

    async def home(_: web.Request) -> web.Response:
        return web.Response(text="<!doctype html><title>Shop</title>", content_type="text/html")

    site = web.Application()
    site.add_routes([web.get("/", home), web.post("/broadcasting/auth", sign)])
    enable = re.search(r"(?m)^\s*(orbwebResume\(.*)$", RECIPE.read_text())[1]

    async with TestServer(site) as server, TcpRelay(*nodes) as relay, chromium() as browser:
        page = await browser.new_page()
        await page.goto(str(server.make_url("/")))
        for path in LIBRARIES:
            await page.add_script_tag(path=MODULES / "node_modules" / path)
        await page.add_script_tag(url=f"{(script_from or nodes[0]).http}/resume.js")
        await page.evaluate(SCRIPT.replace("ENABLE", enable), {"port": urlsplit(relay.ws).port, "key": APP["key"]})

        opened = Shop(page, relay, nodes[0], failures)
        await opened.assert_received()
        yield opened


def other_than(nodes: Cluster, node: Node) -> Node:
    return next(each for each in nodes if each is not node)


async def test_a_page_gets_every_event_once_through_a_kill_a_rolling_restart_and_ten_seconds_offline() -> None:
    async with cluster(3, peers=True, more=RECOVERING, args=setting(FEW_CLIENTS)) as nodes, shop(nodes) as app:
        victim = app.relay.node
        async with app.publishing(other_than(nodes, victim)):
            victim.kill()
            await app.page.wait_for_function("!isSubscribed()")
        await app.assert_received()
        await victim.start()
        await nodes.wait_healthy()

        for node in nodes:
            async with app.publishing(other_than(nodes, node)):
                await restart(nodes, node)
        await app.assert_received()

        async with app.publishing(nodes[0]):
            await app.go_offline()
            await asyncio.sleep(10)
            await app.relay.restore()
        await app.assert_received()
        await ends_healthy(nodes[0])


async def test_a_page_gets_neither_its_own_events_nor_a_gap_for_them_and_one_gap_beyond_the_history() -> None:
    config = RECOVERING.replace(f"history_size = {HISTORY_SIZE}", "history_size = 5")
    async with cluster(1, more=config) as nodes, shop(nodes) as app:
        socket = await app.page.evaluate("Echo.socketId()")
        for _ in range(6):
            await app.publish(except_socket=socket)
        await app.page.evaluate("""() => new Promise((resolve) => {
            const { connection } = Echo.connector.pusher;
            connection.bind("message", ({ event }) => event === "pusher:pong" && resolve());
            connection.send_event("pusher:ping", {});
        })""")

        await app.go_offline()
        await app.publish(except_socket=socket)
        await app.publish()
        await app.go_online()
        await app.assert_received()

        await app.go_offline()
        received = list(app.expected)
        for _ in range(6):
            await app.publish()
        app.expected = [*received, "gap"]
        await app.go_online()
        await app.assert_received()


@pytest.mark.parametrize(("status", "missed"), [(403, "gap"), (503, 1)])
async def test_a_page_recovers_after_an_outage_of_its_application_but_not_after_a_refusal(
    status: int, missed: int | str
) -> None:
    async with cluster(1, more=RECOVERING) as nodes, shop(nodes) as app:
        signed = len(CHANNELS) - 1
        await app.go_offline()
        app.failures.extend([status] * signed)
        await app.go_online()
        await app.page.wait_for_function(f"errors === {signed}")
        await app.publish()

        await app.go_offline()
        await app.go_online()
        await app.subscribed()
        await app.publish()
        await app.page.wait_for_function("received.every((events) => events.includes(2))")
        assert await app.page.evaluate("received") == [[0, 1, 2], *[[0, missed, 2]] * signed]


@pytest.mark.upgrade
async def test_a_page_gets_nothing_twice_while_its_nodes_are_upgraded(released: Path) -> None:
    async with cluster(2, start=False, peers=True, more=RECOVERING) as nodes:
        old, new = nodes[0], nodes[1]
        old.binary = released
        await asyncio.gather(old.start(), new.start())

        async def move_to(app: Shop, node: Node) -> None:
            await app.go_offline()
            app.relay.to(node)
            await app.go_online()

        async with shop(nodes, script_from=new) as app:
            # The old node neither issues nor reads tickets.
            for node in (new, old, new):
                await move_to(app, node)
                app.expected.append(GAP_IF_SIGNED)
                await app.assert_received()

            old.binary = BINARY
            async with app.publishing(new):
                await restart(nodes, old)
                await move_to(app, old)
            await app.assert_received()
