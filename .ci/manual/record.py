"""Runs `orbweb demo` with a user on each node, kills a node, and saves a picture of each step as an animated GIF. The
pauses between the pictures are for reading; they aren't measured."""

import asyncio
import io
import re
import sys

from harness.browser import chromium
from harness.node import BINARY, clean_environment
from harness.waiting import DEADLINE_S
from PIL import Image, ImageDraw, ImageFont
from playwright.async_api import Browser, Page, expect

USERS = ("alice", "bob", "carol")
WIDTH, HEIGHT, GAP, TERMINAL_HEIGHT = 330, 470, 6, 96
FONT = ImageFont.truetype("/usr/share/fonts/truetype/dejavu/DejaVuSansMono.ttf", 15)


class Recording:
    def __init__(self, demo: asyncio.subprocess.Process) -> None:
        self.demo = demo
        self.terminal = ["$ orbweb demo"]
        self.pages: dict[str, Page] = {}
        self.frames: list[Image.Image] = []
        self.durations_ms: list[int] = []

    async def line_with(self, text: str) -> str:
        assert self.demo.stdout
        while text not in (line := (await asyncio.wait_for(self.demo.stdout.readline(), DEADLINE_S)).decode()):
            assert line, f"the demo ended without {text!r}"
        return line.strip()

    async def join(self, browser: Browser, user: str) -> None:
        node, url = (await self.line_with("/demo")).split()
        page = self.pages[node] = await browser.new_page(viewport={"width": WIDTH, "height": HEIGHT}, locale="en-US")
        await page.goto(url)
        await page.fill("#user", user)
        await page.press("#user", "Enter")
        await expect(page.locator("#node")).to_contain_text(node)

    async def say(self, page: Page, text: str) -> None:
        await page.fill("#text", text)
        await page.press("#text", "Enter")

    async def all_show(self, text: str) -> None:
        for page in self.pages.values():
            await expect(page.locator("#messages")).to_contain_text(text)

    async def picture(self, duration_ms: int) -> None:
        size = (len(USERS) * (WIDTH + GAP) + GAP, HEIGHT + GAP + TERMINAL_HEIGHT)
        frame = Image.new("RGB", size, "#20242a")
        for index, shot in enumerate(await asyncio.gather(*(page.screenshot() for page in self.pages.values()))):
            frame.paste(Image.open(io.BytesIO(shot)), (GAP + index * (WIDTH + GAP), GAP))
        ImageDraw.Draw(frame).text((12, HEIGHT + 2 * GAP + 4), "\n".join(self.terminal), "#e8e8e8", FONT)
        self.frames.append(frame)
        self.durations_ms.append(duration_ms)


async def play(it: Recording) -> None:
    for page, text in zip(it.pages.values(), ("Hello!", "Hi from the second node", "And from the third"), strict=True):
        await it.say(page, text)
        await it.all_show(text)
        await it.picture(1300)

    assert it.demo.stdin
    it.demo.stdin.write(b"k")
    it.terminal.append(await it.line_with("killed"))
    killed = it.terminal[-1].split()[0]
    moved, other = it.pages[killed], next(page for node, page in it.pages.items() if node != killed)
    await asyncio.gather(it.say(other, "Are you still there?"), it.picture(1500))
    await it.all_show("Are you still there?")
    await expect(moved.locator("#node")).to_have_text(re.compile(f"^(?!{killed})demo"))
    await it.picture(1800)
    await it.say(moved, "Yes, on another node")
    await it.all_show("Yes, on another node")
    await it.picture(1800)
    it.terminal += [await it.line_with("restarted"), await it.line_with("ready again")]
    await it.picture(3500)


async def main(path: str) -> None:
    pipe = asyncio.subprocess.PIPE
    demo = await asyncio.create_subprocess_exec(BINARY, "demo", stdin=pipe, stdout=pipe, env=clean_environment())
    it = Recording(demo)
    try:
        async with chromium() as browser:
            for user in USERS:
                await it.join(browser, user)
            await play(it)
    finally:
        demo.terminate()
        await demo.wait()
    it.frames[0].save(path, save_all=True, append_images=it.frames[1:], duration=it.durations_ms, loop=0)


asyncio.run(main(sys.argv[1]))
