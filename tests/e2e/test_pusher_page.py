"""A Laravel Echo page in Chromium. Its backend signs subscriptions as usual; only host and port change."""

import contextlib
import json
import shutil
from collections.abc import AsyncIterator
from urllib.parse import parse_qs

import pusher
import pytest
from harness import API_KEY, DEADLINE_S, Node, cluster
from harness.js_client import MODULES
from harness.pusher import APP, CONFIG
from playwright.async_api import BrowserContext, Page, Route, async_playwright, expect

pytestmark = pytest.mark.browser
expect.set_options(timeout=DEADLINE_S * 1000)

SITE = "http://shop.test"
LIBRARIES = ("pusher-js/dist/web/pusher.min.js", "laravel-echo/dist/echo.iife.js")
HTML = """<!doctype html><meta charset="utf-8"><title>Shop</title>
<ul id="here"></ul><p id="state">away</p><p id="said"></p><p id="made"></p>"""
# Runs Chromium as root in a container. The page has a public origin, and the nodes are local.
FLAGS = [
    "--no-sandbox",
    "--disable-gpu",
    "--disable-background-networking",
    "--disable-sync",
    "--disable-features=LocalNetworkAccessChecks,LocalNetworkAccessChecksWebSockets",
]
# User names and messages are inserted into the page as text.
SCRIPT = """({ host, port, key }) => {
    const show = (id, text) => { document.getElementById(id).textContent = text; };
    const here = new Set();
    const list = () => show("here", [...here].sort().join(" "));
    window.echo = new Echo.default({
        broadcaster: "reverb", key, wsHost: host, wsPort: port, forceTLS: false, enabledTransports: ["ws", "wss"],
    });
    echo.connector.pusher.connection.bind("state_change", ({ current }) => show("state", current));
    window.room = echo.join("room")
        .here((users) => { here.clear(); users.forEach((user) => here.add(user.name)); list(); })
        .joining((user) => { here.add(user.name); list(); })
        .leaving((user) => { here.delete(user.name); list(); })
        .listenForWhisper("typing", ({ name }) => show("said", `${name} is typing`))
        .listen("Made", ({ text }) => show("made", text));
}"""


async def serve(context: BrowserContext, user: str) -> None:
    """Serves the application: a page, and the endpoint that authorizes the logged-in user's subscriptions."""

    async def sign(route: Route) -> None:
        wanted = {key: values[0] for key, values in parse_qs(route.request.post_data).items()}
        library = pusher.Pusher(APP["id"], APP["key"], APP["secret"])
        member = {"user_id": user, "user_info": {"name": user}}
        await route.fulfill(json=library.authenticate(wanted["channel_name"], wanted["socket_id"], member))

    await context.route(f"{SITE}/", lambda route: route.fulfill(body=HTML, content_type="text/html"))
    await context.route(f"{SITE}/broadcasting/auth", sign)


@contextlib.asynccontextmanager
async def pages(*users: tuple[str, Node]) -> AsyncIterator[list[Page]]:
    """A page for each (user, node)."""
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=shutil.which("chromium"), args=FLAGS)
        opened = []
        for user, node in users:
            context = await browser.new_context()
            await serve(context, user)
            page = await context.new_page()
            await page.goto(f"{SITE}/")
            for library in LIBRARIES:
                await page.add_script_tag(path=MODULES / "node_modules" / library)
            await page.evaluate(SCRIPT, {"host": node.host, "port": node.port, "key": APP["key"]})
            opened.append(page)
        yield opened
        await browser.close()


async def whisper(page: Page, name: str) -> None:
    await page.evaluate("name => void room.whisper('typing', { name })", name)


async def test_pages_with_echo_whisper_and_see_presence() -> None:
    config = CONFIG.replace("client_events = true", f'client_events = true\nallowed_origins = ["{SITE}"]')
    async with cluster(2, more=config) as c, pages(("ann", c[0]), ("<b>bo</b>", c[1])) as (ann, bo):
        for page in (ann, bo):
            await expect(page.locator("#here")).to_have_text("<b>bo</b> ann")
        await whisper(ann, "Ann")
        await expect(bo.locator("#said")).to_have_text("Ann is typing")
        await expect(ann.locator("#said")).to_have_text("")
        server_sdk = pusher.Pusher(APP["id"], APP["key"], APP["secret"], ssl=False, host=c[1].host, port=c[1].port)
        server_sdk.trigger("presence-room", "App\\Events\\Made", {"text": "<i>new</i>"})
        for page in (ann, bo):
            await expect(page.locator("#made")).to_have_text("<i>new</i>")
        admin = await bo.context.new_page()
        await admin.goto(f"{c[0].http}/admin")
        await admin.fill("#key", API_KEY)
        await admin.press("#key", "Enter")
        await admin.get_by_role("link", name="Find").click()
        await admin.fill("#name", "shop:presence-room")
        await admin.press("#name", "Enter")
        for text in ("2 subscribers: 1 on n1, 1 on n2", "<b>bo</b>", "no history"):
            await expect(admin.locator("#found")).to_contain_text(text)
        await bo.close()
        await expect(ann.locator("#here")).to_have_text("ann")


async def test_pages_of_other_origins_cannot_connect() -> None:
    config = CONFIG.replace("client_events = true", 'allowed_origins = ["http://other.test"]')
    async with cluster(1, more=config) as c, pages(("ann", c[0])) as (ann,):
        await expect(ann.locator("#state")).to_have_text("disconnected")
        assert json.loads(await ann.evaluate("JSON.stringify(echo.socketId() ?? null)")) is None
