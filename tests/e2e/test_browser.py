"""The demo page in Chromium: two browsers on two nodes see each other."""

import contextlib
import pathlib

import pytest
from harness import Node, TcpRelay, cluster, eventually, token
from harness.browser import SCREENSHOTS, chromium
from playwright.async_api import expect

pytestmark = pytest.mark.browser


@contextlib.asynccontextmanager
async def browsers(*users_and_nodes, locale="en-US"):
    """A browser with the demo page for each (user, node)."""
    async with chromium() as browser:
        pages = []
        for user, node in users_and_nodes:
            page = await browser.new_page(viewport={"width": 1100, "height": 760}, locale=locale)
            page.errors = []
            page.on("pageerror", lambda error, page=page: page.errors.append(str(error)))
            await enter(page, node, user)
            pages.append(page)
        yield pages
        for page in pages:
            assert page.errors == []


async def enter(page, node, user):
    await page.goto(f"{node.http}/demo")
    await page.fill("#user", user)
    await page.press("#user", "Enter")
    await expect(page.locator("#status")).to_have_attribute("data-state", "connected")
    await expect(page.locator("#node")).to_contain_text(node.name)


async def send_message(page, text):
    await page.get_by_label("Message", exact=True).fill(text)
    await page.click("#send")


async def test_two_browsers_on_two_nodes_see_each_other():
    async with cluster(2, args=["--dev"]) as c:
        async with browsers(("alice", c[0]), ("bob", c[1])) as (alice, bob):
            for page in (alice, bob):
                for user in ("alice", "bob"):
                    await expect(page.locator("#online")).to_contain_text(user)
            await send_message(alice, "hello from the first node")
            await send_message(bob, "and back from the second")
            for page in (alice, bob):
                await expect(page.locator("#messages")).to_contain_text("hello from the first node")
                await expect(page.locator("#messages")).to_contain_text("and back from the second")
            SCREENSHOTS.mkdir(parents=True, exist_ok=True)
            for name, page in (("alice", alice), ("bob", bob)):
                await page.screenshot(path=SCREENSHOTS / f"demo-{name}.png")


async def test_the_page_is_in_chinese_for_a_chinese_browser_and_in_english_otherwise() -> None:
    async with cluster(1, args=["--dev"]) as c:
        for locale, lang, title, status, label, send in (
            ("zh-CN", "zh-Hans", "Orbweb 演示", "已连接", "消息", "发送"),
            ("de-DE", "en", "Orbweb demo", "connected", "Message", "Send"),
        ):
            async with browsers(("alice", c[0]), locale=locale) as (alice,):
                await expect(alice.locator("html")).to_have_attribute("lang", lang)
                await expect(alice).to_have_title(f"alice · {title}")
                await expect(alice.locator("#status")).to_have_text(status)
                await alice.get_by_label(label, exact=True).fill(f"hello in {locale}")
                await alice.get_by_role("button", name=send, exact=True).click()
                await expect(alice.locator("#messages")).to_contain_text(f"hello in {locale}")


async def test_a_direct_message_reaches_only_its_recipient():
    async with cluster(3, args=["--dev"]) as c:
        people = zip(("alice", "bob", "carol"), c, strict=True)
        async with browsers(*people) as (alice, bob, carol):
            await expect(alice.locator("#online")).to_contain_text("bob")
            await alice.fill("#dm-to", "bob")
            await send_message(alice, "for you alone")
            await expect(bob.locator("#messages")).to_contain_text("for you alone")
            await alice.fill("#dm-to", "")
            await send_message(alice, "for everybody")
            await expect(carol.locator("#messages")).to_contain_text("for everybody")
            await expect(carol.locator("#messages")).not_to_contain_text("for you alone")


async def test_a_page_reconnects_to_another_node_when_its_node_dies():
    async with cluster(3, args=["--dev"]) as c:
        async with browsers(("alice", c[0]), ("bob", c[1])) as (alice, bob):
            await expect(alice.locator("#nodes li")).to_have_count(3)
            c[0].kill()
            await expect(alice.locator("#messages")).to_contain_text("Moved from node n1 to n")
            await expect(alice.locator("#status")).to_have_attribute("data-state", "connected")
            await expect(bob.locator("#online")).to_contain_text("alice")
            await send_message(alice, "still here")
            for page in (alice, bob):
                await expect(page.locator("#messages")).to_contain_text("still here")
            await expect(alice.locator("#nodes")).not_to_contain_text("n1")
            SCREENSHOTS.mkdir(parents=True, exist_ok=True)
            await alice.screenshot(path=SCREENSHOTS / "demo-moved.png")


async def test_a_recovered_message_is_not_recovered_again() -> None:
    async with cluster(1, args=["--dev"]) as c, browsers(("alice", c[0])) as (alice,):
        await eventually(lambda: alice.evaluate("ROOM in client.positions"))
        for text in ("first", "second"):
            await alice.evaluate("client.socket.onclose = client.socket.onmessage = null; client.socket.close()")
            await c[0].call("publish", channel="chat:lobby", data={"text": text})
            await alice.evaluate("client.connect()")
            await expect(alice.locator("#messages")).to_contain_text(text)
        await expect(alice.locator("#messages .message")).to_have_count(2)


async def test_a_page_receives_publications_without_an_sdk() -> None:
    """When its node dies, an `EventSource` reconnects automatically to another node behind the same address. It
    receives each missed publication once."""
    listen = """token => {
        window.heard = [];
        const request = encodeURIComponent(JSON.stringify({ token }));
        const events = new EventSource(`/connection/uni_sse?cf_connect=${request}`);
        events.onmessage = ({ data }) => {
            const push = JSON.parse(data);
            if (push.pub) heard.push(push.pub.data);
        };
    }"""
    async with cluster(3, args=["--dev"]) as c, TcpRelay(*c) as relay, chromium() as browser:
        page = await browser.new_page()
        await page.goto(relay.ws.replace("ws", "http", 1).replace("connection/websocket", "demo"))
        await page.evaluate(listen, token("alice", channels=["long:news"]))

        async def assert_receives(text: str, publisher: Node) -> None:
            async def received() -> bool:
                await publisher.post("publish", channel="long:news", data=text)
                return await page.evaluate("text => heard.includes(text)", text)

            await eventually(received, what=f"the page hears {text!r}", poll=0.1)

        await assert_receives("at first", c[0])
        (connection,) = (await c[0].call("connections", user="alice"))["connections"].values()
        holder = c.named(connection["node"])
        other = next(node for node in c if node is not holder)
        holder.kill()
        await other.publish_until_acknowledged("long:news", "while it was away")
        await assert_receives("after the death of its node", other)
        assert await page.evaluate("heard.filter(text => text === 'while it was away').length") == 1


async def test_the_documented_page_gets_a_new_token_when_the_old_one_expires() -> None:
    page_of_docs = pathlib.Path("docs/reference/transports.md").read_text()
    (script,) = (part.split("```")[0] for part in page_of_docs.split("```js\n") if "uni_sse?" in part.split("```")[0])
    requests = 0

    def fetch_token() -> str:
        nonlocal requests
        requests += 1
        return token("alice", channels=["news"], ttl=2 if requests == 1 else 3600)

    flags = ["--dev", "--set", "client.expired_close_delay=1s"]
    async with cluster(1, args=flags) as c, chromium() as browser:
        page = await browser.new_page()
        received = []
        page.on("console", lambda message: received.append(message.text))
        await page.expose_function("fetchToken", fetch_token)
        await page.goto(f"{c[0].http}/demo")
        await page.evaluate(f"() => {{ {script} }}")

        async def assert_receives(text: str) -> None:
            async def has_received() -> bool:
                await c[0].call("publish", channel="news", data=text)
                return f"news {text}" in received

            await eventually(has_received, what=f"the page hears {text!r}", poll=0.1)

        await assert_receives("with the first token")
        await eventually(lambda: requests == 2, what="the page asks for another token", poll=0.1)
        await assert_receives("with the second token")
        connections = (await c[0].call("connections", user="alice"))["connections"]
        assert (len(connections), requests) == (1, 2)


async def test_user_input_is_rendered_as_text():
    async with cluster(1, args=["--dev"]) as c:
        async with browsers(("alice", c[0])) as (alice,):
            await send_message(alice, "<img src=x onerror=document.title='broken'>")
            await expect(alice.locator("#messages")).to_contain_text("<img src=x")
            assert await alice.title() != "broken"


async def test_names_and_messages_may_have_any_content() -> None:
    async with cluster(1, args=["--dev"]) as c:
        async with browsers(("Ng, 愛麗絲", c[0]), ("Zoë", c[0])) as (alice, zoe):
            await zoe.fill("#dm-to", "Ng, 愛麗絲")
            await send_message(zoe, "for you alone")
            await expect(alice.locator("#messages")).to_contain_text("for you alone")
            odd = {"text": {"toString": 1}, "time": {"valueOf": 1}}
            await c[0].call("publish", channel="chat:lobby", data=odd)
            await c[0].call("publish", channel="chat:lobby", data={"text": "and on it goes"})
            for page in (alice, zoe):
                await expect(page.locator("#messages")).to_contain_text('{"toString":1}')
                await expect(page.locator("#messages")).to_contain_text("and on it goes")


async def test_the_page_is_served_only_in_development_mode():
    async with cluster(1) as c:
        assert await c[0].get_status_code("/demo") == 404
