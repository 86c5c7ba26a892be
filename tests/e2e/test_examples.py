"""The chat of docs/examples, with each of its backends."""

import asyncio
import contextlib
import os
import pathlib
import re
import signal
from collections.abc import AsyncIterator

import aiohttp
import pytest
from harness import API_KEY, Raw, cluster, eventually
from harness.browser import SCREENSHOTS, chromium
from harness.cluster import Cluster
from harness.js_client import MODULES
from harness.node import free_port, orbweb
from playwright.async_api import Browser, BrowserContext, Page, expect

EXAMPLES = pathlib.Path(__file__).parents[2] / "docs" / "examples"
BACKENDS = {
    "php": ["env", "PHP_CLI_SERVER_WORKERS=4", "php", "-S", "127.0.0.1:{port}", "chat.php"],
    "python": ["python3", "chat.py"],
    "node": ["node", "chat.mjs"],
}
ANSWER = " ".join(f"word{number}" for number in range(1, 1001))


@contextlib.asynccontextmanager
async def chat(language: str, directory: pathlib.Path) -> AsyncIterator[tuple[str, Cluster]]:
    """Starts the backend and its nodes as documented, on free ports. Yields the site's address and the cluster."""
    port, secret = free_port(), directory / "secret"
    secret.write_text(orbweb("secret").stdout)
    config = re.sub(r"\b3000\b", str(port), (EXAMPLES / "chat.toml").read_text()).replace('"secret"', f'"{secret}"')
    config += f'[[api.keys]]\nname = "harness"\nrights = ["read"]\nsecret = "{API_KEY}"\n'
    async with cluster(2, peers=True, config=config, secret=secret) as c:
        ports = {"3000": str(port), "8001": str(c[0].port), "8002": str(c[1].port)}
        for file in EXAMPLES.glob("chat.*"):
            text = re.sub(r"\b(3000|8001|8002)\b", lambda found: ports[found[0]], file.read_text())
            (directory / file.name).write_text(text)
        process = await asyncio.create_subprocess_exec(
            *(arg.format(port=port) for arg in BACKENDS[language]),
            cwd=directory,
            stdin=asyncio.subprocess.DEVNULL,
            start_new_session=True,
        )
        try:
            site = f"http://localhost:{port}"
            await eventually(lambda: log_in(site, "first"))
            yield site, c
        finally:
            os.killpg(process.pid, signal.SIGTERM)
            await process.wait()


async def log_in(site: str, name: str) -> str:
    """Logs in and returns the session cookie."""
    async with (
        aiohttp.ClientSession() as browser,
        browser.post(f"{site}/login", data={"name": name}, allow_redirects=False) as response,
    ):
        assert response.status == 303, response
        return response.headers["Set-Cookie"].partition(";")[0]


async def receive(client: Raw, sender: str) -> str:
    """Receives the next message from this sender in the lobby."""
    while True:
        message = (await client.receive())["push"]
        if message.get("pub", {}).get("data", {}).get("from") == sender:
            assert message["channel"] == "chat:lobby"
            return str(message["pub"]["data"]["text"])


@pytest.mark.parametrize("language", BACKENDS)
async def test_users_log_in_and_chat(language: str, tmp_path: pathlib.Path) -> None:
    async with chat(language, tmp_path) as (site, c):
        node, cookies = c[0].ws, [await log_in(site, name) for name in ("ann", "bob")]
        async with aiohttp.ClientSession() as session:
            async with session.get(site) as page:
                assert "<title>Chat</title>" in await page.text()
            async with session.post(f"{site}/hooks/connect", json={}) as forged:
                assert forged.status == 403
        async with await Raw.dial(node) as unauthenticated:
            await unauthenticated.send({"id": 1, "connect": {}})
            assert await unauthenticated.close_code() == 4501
        dialled = [await Raw.dial(node, additional_headers={"Cookie": cookie}) for cookie in cookies]
        async with dialled[0] as ann, dialled[1] as bob:
            assert "chat:lobby" in (await ann.connect())["subs"]
            assert await receive(ann, "server") == "ann is online"
            await bob.connect()
            assert await receive(ann, "server") == "bob is online"
            refused = await bob.call(publish={"channel": "chat:lobby", "data": {"text": " "}})
            assert refused["error"]["code"] == 400
            received = asyncio.create_task(receive(ann, "bob"))
            await bob.call(publish={"channel": "chat:lobby", "data": {"text": "Hello", "from": "ann"}})
            assert await received == "Hello"


async def open_page(profile: BrowserContext, site: str, node: int) -> Page:
    """Opens the chat in a new tab, connected to the node with this index."""
    page = await profile.new_page()
    await page.goto(f"{site}/?node={node}")
    await expect(page.locator("#node")).to_have_text(f"n{node + 1}")
    return page


async def logged_in(browser: Browser, site: str, name: str) -> BrowserContext:
    """A browser profile in which the user is logged in. It loads the SDK from the disk."""
    profile, sdk = await browser.new_context(), MODULES / "node_modules/centrifuge/dist/centrifuge.js"
    await profile.route("https://unpkg.com/**", lambda route: route.fulfill(path=sdk))
    cookie, _, value = (await log_in(site, name)).partition("=")
    await profile.add_cookies([{"name": cookie, "value": value, "url": site}])
    return profile


async def expect_words(page: Page, count: int) -> None:
    """Waits for the first words of the answer. Each hundred has its own deadline."""
    for number in range(100, count + 1, 100):
        await expect(page.locator("#answer")).to_contain_text(re.compile(rf"word{number}\b"))


@pytest.mark.browser
@pytest.mark.parametrize("language", BACKENDS)
async def test_a_session_follows_its_user_across_devices_reloads_and_a_kill(language: str, tmp_path: pathlib.Path) -> None:
    async with chat(language, tmp_path) as (site, c), chromium() as browser:
        ann, bob = [await logged_in(browser, site, name) for name in ("ann", "bob")]
        laptop, phone = await open_page(ann, site, 1), await open_page(await logged_in(browser, site, "ann"), site, 0)
        await expect(laptop.locator("#members")).to_have_text("ann, ann")
        await expect(laptop.locator("#me")).to_have_text("ann")
        for text, shown_in in (("@bob Call me", "#inbox"), ("Hello", "#messages")):
            await laptop.fill("#text", text)
            await laptop.press("#text", "Enter")
            await expect(phone.locator(shown_in)).to_contain_text(f"ann: {text}")

        await laptop.click("#ask")
        await expect_words(phone, 400)
        await laptop.reload()
        await expect_words(laptop, 500)
        c[0].kill()
        await expect(phone.locator("#node")).to_have_text("n2")
        for page in (laptop, phone):
            await expect_words(page, 1000)
            await expect(page.locator("#answer")).to_have_text(ANSWER)

        late = await open_page(bob, site, 1)
        for page in (laptop, phone, late):
            await expect(page.locator("#members")).to_have_text("ann, ann, bob")
            await expect(page.locator("#inbox li")).to_have_text(["ann: @bob Call me"])
            await expect(page.locator("#messages li", has_text="ann:")).to_have_text(["ann: Hello"])
        SCREENSHOTS.mkdir(parents=True, exist_ok=True)
        await laptop.screenshot(path=SCREENSHOTS / f"chat-{language}.png")
