"""The demo page on a small screen, with names and messages that try to reverse the writing direction."""

import pytest
from harness import cluster
from playwright.async_api import expect
from test_browser import SCREENSHOTS, browsers, send_message

pytestmark = pytest.mark.browser


async def test_the_page_fits_a_phone_and_isolates_the_direction_of_names() -> None:
    phone, name = {"width": 360, "height": 640}, "eve\u202e" + "w" * 36
    async with cluster(3, args=["--dev"]) as c, browsers(("Alexandra", c[0]), (name, c[1])) as (alexandra, eve):
        await send_message(alexandra, "Hello")
        for text in ("שלום, 1 2", "\u2069\u202eolleh", "https://example.org/" + "long" * 30):
            await send_message(eve, text)
        await expect(alexandra.locator("#messages .message")).to_have_count(4)
        assert "\u202e" not in await alexandra.inner_text("body")
        await expect(alexandra.locator("#messages")).to_contain_text("\\u2069\\u202eolleh")
        SCREENSHOTS.mkdir(parents=True, exist_ok=True)
        await alexandra.screenshot(path=SCREENSHOTS / "demo-wide.png")
        for page in (eve, alexandra):
            await page.set_viewport_size(phone)
            size = await page.evaluate("[document.documentElement.scrollWidth, document.documentElement.scrollHeight]")
            assert size == list(phone.values())
            for part in ("#send", "#text", "#status", "#nodes"):
                await expect(page.locator(part)).to_be_in_viewport(ratio=1)
        assert (await alexandra.locator("#text").bounding_box())["width"] > phone["width"] / 2
        assert (await alexandra.locator("#messages").bounding_box())["height"] > phone["height"] / 2
        await expect(alexandra.locator("#messages time").last).to_be_in_viewport()
        await alexandra.screenshot(path=SCREENSHOTS / "demo-phone.png")
