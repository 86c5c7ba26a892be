"""The admin page in Chromium after an incident: graphs, missing members, findings, and the sizes of databases."""

import asyncio
import contextlib
import re

import pytest
from harness import RARE_PINGS, cluster, eventually
from harness.redis import RedisClient, redis_cluster
from playwright.async_api import expect
from test_admin import SCREENSHOTS, device, opened, take_screenshots

pytestmark = pytest.mark.browser


async def test_the_page_says_what_happened_to_somebody_who_opens_it_later() -> None:
    async with cluster(3, start=False, args=RARE_PINGS) as c:
        c[1].args += ["--set", "token.hmac_secret=another-secret-0123456789abcdef0123456789"]
        await asyncio.gather(*(node.start() for node in c))
        await c.settled()

        async def is_recorded() -> bool:
            await c[0].call("publish", channel="chat:lobby", data=1)
            own = next(it for it in (await c[0].call("timeline"))["nodes"] if it["node"] == "n1")
            return any(it["clients"] == 1 and it["messages_per_s"] and "latency_us" in it for it in own["samples"])

        async with device(c[0], "alice", "phone", "chat:lobby"):
            await eventually(is_recorded, poll=0.1)
        assert (await c[0].call("timeline", since_ms=2**60))["nodes"][0]["samples"] == []
        c[2].kill()
        async with opened(c[0]) as page:
            graphs = page.locator("#graphs figure")
            await expect(graphs.nth(0)).to_contain_text("peak 1 on n1")
            for number, peak in enumerate((r"\d+", r"[\d.]+ .?i?B", r"[\d.]+ ms"), 1):
                await expect(graphs.nth(number)).to_contain_text(re.compile(f"peak {peak} on n"))
            await expect(graphs.nth(0).locator(".line")).to_have_count(2)
            await expect(graphs.nth(0).locator('.mark[data-severity="bad"]', has_text="n3 ").first).to_be_attached()
            await expect(page.locator("#missing")).to_contain_text(re.compile("n3missing.*n3 (died|is)"))
            await expect(page.locator("#findings")).to_contain_text("Cause: token differs between nodes")
            await expect(page.locator("#findings strong").filter(has_text="Settings differ")).to_have_count(1)
            await expect(page.locator("#findings")).not_to_contain_text("`")
            await page.get_by_role("button", name="Check ports").click()
            await expect(page.locator("#blocked-ports")).to_contain_text("work in both directions")
            await page.evaluate("scrollTo(0, 0)")
            await take_screenshots(page, "incident")
            await page.screenshot(path=SCREENSHOTS / "admin-incident.png", full_page=True)
            await page.get_by_role("button", name="Forget n3").click()
            await page.click("#ask-yes")
            await expect(page.locator("#missing")).to_be_hidden()


async def test_a_name_cannot_reverse_the_text_beside_it() -> None:
    name, shown = "eve\u202egnp.exe\u2069", "eve\\u202egnp.exe\\u2069"
    async with cluster(1, args=RARE_PINGS) as c, device(c[0], name, name, "chat:lobby"), opened(c[0]) as page:
        await c[0].call("publish", channel="chat:lobby", data=name)
        await page.goto(f"{c[0].http}/admin#find/chat:lobby")
        await expect(page.locator("#found code")).to_have_text(f'"{shown}"')
        await page.get_by_role("link", name=shown).click()
        await page.get_by_role("button", name="Disconnect").click()
        await expect(page.locator("#ask-title")).to_have_text(f"Disconnect {shown}?")
        assert not {"\u202e", "\u2069"} & set(await page.inner_text("body"))


async def test_keys_and_memory_are_shown_for_each_database() -> None:
    async with redis_cluster(2, args=("--set", "slots=16")) as c, opened(c[0]) as page:
        with contextlib.closing(await RedisClient.connect(c[0].redis_port)) as client:
            await client.pipeline([["SET", n, "x"] for n in range(1200)])
            await client.pipeline([["SELECT", 3], ["SET", "report", "x" * (3 << 20)]])
        await page.get_by_role("link", name="Top").click()
        rows = page.locator("#lists section", has_text="Databases").locator("li")
        await expect(rows).to_have_text(["Database 31 key, 3.0 MiB", re.compile(r"Database 01,200 keys, \d+ KiB")])
        await take_screenshots(page, "databases")
