"""The admin page in Chromium, with real clusters: node failures, names that contain HTML, and confirmation dialogs."""

import asyncio
import contextlib
import os
import pathlib
import re
import shutil
from collections.abc import AsyncIterator

import aiohttp
import pytest
from harness import API_KEY, RARE_PINGS, Node, Raw, cluster, eventually, token
from harness.browser import FLAGS
from harness.listeners import running
from harness.redis import RedisClient, redis_cluster
from playwright.async_api import Page, Route, async_playwright, expect

pytestmark = pytest.mark.browser

SCREENSHOTS = pathlib.Path(os.environ.get("ORBWEB_SCREENSHOTS", "target/screenshots"))
# The screenshots in the manual. `ORBWEB_WRITE_MANUAL=1` regenerates them.
MANUAL = {"cluster": "docs/img/admin.png", "user": "docs/img/admin-user.png"}
PHONE = {"width": 390, "height": 844}
# If the page rendered this name as HTML, its title would change.
ODD = "<img src=x onerror=document.title='broken'>"


@contextlib.asynccontextmanager
async def opened(node: Node) -> AsyncIterator[Page]:
    """Opens a node's admin page and logs in with the API key."""
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=shutil.which("chromium"), args=FLAGS)
        page = await browser.new_page(viewport={"width": 1180, "height": 860})
        errors: list[str] = []
        page.on("pageerror", lambda error: errors.append(str(error)))
        await page.goto(f"{node.http}/admin")
        await page.fill("#key", "a-wrong-key-of-16")
        await page.press("#key", "Enter")
        await expect(page.get_by_role("alert")).to_contain_text("Unknown key")
        await page.fill("#key", API_KEY)
        await page.press("#key", "Enter")
        await expect(page.locator("nav")).to_be_visible()
        yield page
        assert errors == []
        assert await page.title() == "Orbweb"
        await browser.close()


@contextlib.asynccontextmanager
async def device(node: Node, user: str, name: str, *channels: str) -> AsyncIterator[Raw]:
    async with await Raw.dial(node.ws) as client:
        await client.connect(token=token(user, channels=list(channels)), name=name, version="2.1")
        yield client


async def publish_forever(node: Node) -> None:
    """Publishes to the lobby until it is cancelled."""
    while True:
        await node.call("publish", channel="chat:lobby", data=1)
        await asyncio.sleep(0.1)


async def take_screenshots(page: Page, name: str) -> None:
    """Takes screenshots: light mode on a desktop, dark mode on a phone. The page must fit the phone's width."""
    SCREENSHOTS.mkdir(parents=True, exist_ok=True)
    wide = page.viewport_size
    await page.screenshot(path=SCREENSHOTS / f"admin-{name}.png")
    if name in MANUAL and os.environ.get("ORBWEB_WRITE_MANUAL"):
        shutil.copy(SCREENSHOTS / f"admin-{name}.png", MANUAL[name])
    await page.emulate_media(color_scheme="dark")
    await page.set_viewport_size(PHONE)
    assert await page.evaluate("document.documentElement.scrollWidth") <= PHONE["width"], name
    await page.screenshot(path=SCREENSHOTS / f"admin-{name}-phone.png", full_page=True)
    await page.emulate_media(color_scheme="light")
    await page.set_viewport_size(wide)


async def test_nothing_is_served_without_a_key() -> None:
    async with cluster(1) as c, aiohttp.ClientSession(c[0].http) as person:
        async with person.get("/admin") as response:
            form = await response.text()
            assert 'type="password"' in form and "<script" not in form
            assert "default-src 'none'" in response.headers["content-security-policy"]
        json = {"content-type": "application/json"}
        for cookie in ({}, {"cookie": "orbweb_admin=99999999999.AAAA"}):
            async with person.post("/admin/api/status", data="{}", headers=json | cookie) as response:
                assert response.status == 401
            async with person.get("/admin/key", headers=cookie) as response:
                assert response.status == 401
        for attempt in range(12):
            async with person.post("/admin/login", data={"key": "wrong"}) as response:
                assert response.status == (401 if attempt < 10 else 429)


async def test_the_page_shows_a_failure_a_join_and_a_drain_of_other_nodes() -> None:
    async with cluster(3, args=RARE_PINGS) as c, contextlib.AsyncExitStack() as people, opened(c[0]) as page:
        verdict, nodes = page.locator("#verdict"), page.locator("#nodes")
        for number in range(6):
            await people.enter_async_context(device(c[number // 2 % 3], f"user-{number}", "phone", "chat:lobby"))
        totals = page.locator("#totals div")
        await expect(totals.nth(1)).to_have_text("clients6")
        async with running(publish_forever(c[0])):
            await expect(totals.nth(2)).to_have_text(re.compile(r"^messages/s to clients[1-9]"))
        await expect(verdict).to_contain_text("Healthy")
        await expect(nodes.locator("h3")).to_have_text(["n1up", "n2up", "n3up"])
        await expect(page.locator("#ring .link")).to_have_count(3)
        await take_screenshots(page, "cluster")
        c[2].kill()
        await expect(verdict).to_contain_text("n3 is down")
        await expect(page.locator("#latest")).to_contain_text("n3 died: its process has exited.")
        await page.screenshot(path=SCREENSHOTS / "admin-death.png")
        await c[2].start()
        await expect(verdict).to_contain_text("Healthy")
        await expect(page.locator("#latest")).to_contain_text("n3 is up.")
        await page.get_by_role("button", name="Drain n2").click()
        await expect(page.locator("#ask-title")).to_have_text("Drain n2?")
        await page.click("#ask-yes")
        assert await c[1].exit_code() == 0
        await expect(page.locator("#latest")).to_contain_text("n2 has left the cluster.")
        await expect(nodes.locator("h3")).to_have_text(["n1up", "n3up"])


async def test_users_and_channels_are_found_and_actions_need_confirmation() -> None:
    room = "chat:lobby"
    async with (
        cluster(2, args=RARE_PINGS) as c,
        device(c[0], ODD, "phone", room),
        device(c[1], "bob", "laptop", room) as bob,
        opened(c[0]) as page,
    ):
        for number in range(5):
            await c[1].call("publish", channel=room, data={"text": f"message {number}", "odd": ODD})
        await page.get_by_role("link", name="Find").click()
        await page.fill("#name", ODD)
        await page.press("#name", "Enter")
        found = page.locator("#found")
        await expect(found.locator("h2").first).to_contain_text(ODD)
        await expect(found).to_contain_text("phone 2.1")
        await found.get_by_role("link", name=room).click()
        await expect(found).to_contain_text("2 subscribers: 1 on n1, 1 on n2")
        await expect(found.get_by_role("link", name="bob", exact=True)).to_be_visible()
        await expect(found).to_contain_text("message 4")
        await take_screenshots(page, "find")
        await found.get_by_role("button", name="Send a test message").click()
        await page.fill("#ask-input", '{"text": "from the page"}')
        await page.click("#ask-yes")
        while "from the page" not in str(await bob.receive()):
            pass
        # The subscriber may get the message first. Until the page has its response, the dialog takes all input.
        await expect(page.locator("#ask")).to_be_hidden()
        await page.fill("#name", "chat:new")
        await page.press("#name", "Enter")
        await expect(found).to_contain_text("No active user or channel is named chat:new.")
        await expect(found.get_by_role("button", name="Send a test message")).to_be_visible()
        await c[0].call("send", users=["bob"], data={"text": "Your parcel has arrived"})
        assert "error" in await bob.call(subscribe={"channel": "closed:door"})
        await page.fill("#name", "bo")
        await page.press("#name", "Enter")
        await found.get_by_role("link", name="bob", exact=True).click()
        await expect(found).to_contain_text("Your parcel has arrived")
        await expect(found.locator(".hints")).to_contain_text("n2 refused a command of bob with error 103")
        await expect(page.locator("#done")).to_be_empty()
        await take_screenshots(page, "user")
        await found.get_by_role("button", name="Disconnect").click()
        await page.click("#ask-yes")
        assert await bob.close_code() == 3503
        await expect(found).to_contain_text("bob isn't connected")

        async def counted() -> bool:
            # Publications are counted only after the list has been requested.
            await c[1].call("publish", channel=room, data=1)
            return await page.locator("#lists section").first.get_by_text(room).count() > 0

        await page.get_by_role("link", name="Top").click()
        await eventually(counted, what="the room is among the busiest channels", poll=0.2)
        await take_screenshots(page, "top")


async def test_a_late_response_to_an_action_does_not_replace_the_next_search() -> None:
    async with (
        cluster(1, args=RARE_PINGS) as c,
        device(c[0], "bob", "laptop", "chat:lobby"),
        opened(c[0]) as page,
    ):
        held: asyncio.Queue[Route] = asyncio.Queue()
        await page.route("**/admin/api/publish", held.put_nowait)
        await page.goto(f"{c[0].http}/admin#find/chat:lobby")
        found = page.locator("#found")
        await found.get_by_role("button", name="Send a test message").click()
        await page.click("#ask-yes")
        publish = await held.get()

        await page.click("#ask-no")
        await page.fill("#name", "bob")
        await page.press("#name", "Enter")
        await expect(found).to_contain_text("laptop 2.1")
        await page.fill("#name", "ali")

        await publish.continue_()
        await expect(page.locator("#done")).to_have_text("The message was sent.")
        assert await page.input_value("#name") == "ali"
        await expect(found).to_contain_text("laptop 2.1")


async def test_processes_are_counted_and_listed() -> None:
    # A Redis client name can't contain spaces.
    name = ODD.replace(" ", "/")
    async with redis_cluster(2) as c, opened(c[0]) as page:
        with contextlib.closing(await RedisClient.connect(c[1].redis_port)) as client:
            await client.pipeline([["CLIENT", "SETNAME", name], ["CLIENT", "SETINFO", "LIB-NAME", "shop"], ["PING"]])
            await expect(page.locator("#nodes article").nth(1)).to_contain_text("1 via redis")
            await page.get_by_role("link", name="Top").click()
            card = page.locator("#lists section", has_text="Busiest processes")
            for text in (f"{name} on n2", "3 commands", "redis, shop"):
                await expect(card).to_contain_text(text)


async def test_the_search_finds_a_key_in_each_database() -> None:
    async with redis_cluster(1) as c, opened(c[0]) as page:
        client = await RedisClient.connect(c[0].redis_port)
        await client.pipeline([["HSET", "cart", "a", 1, "b", 2], ["SELECT", 3], ["SET", "cart", "x", "EX", 600]])
        await page.get_by_role("link", name="Find").click()
        await page.fill("#name", "cart")
        await page.press("#name", "Enter")
        for text in ("Database 0: hash, 2 members, no TTL", "Database 3: string"):
            await expect(page.locator("#found")).to_contain_text(text)
