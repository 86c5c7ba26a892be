"""Runs the code that the README and the recipe for tokens show."""

import asyncio
import os
import pathlib
import re
import sys

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from harness import DEADLINE_S, Raw, cluster, eventually
from harness.advice import FEW_CLIENTS, ends_healthy, setting
from harness.browser import chromium
from harness.js_client import MODULES
from harness.settings import TOKEN_SECRET
from harness.terminal import commands
from playwright.async_api import expect
from test_demo import line_with, start

ROOT = pathlib.Path(__file__).parents[2]
# For each language: the command that reads a program, and what the program needs around the manual's function.
SIGNERS = {
    "php": (["php"], "<?php {code} echo orbweb_token('Zoë?>');"),
    "js": (["node", "--input-type=module"], "{code} console.log(orbwebToken('Zoë?>'));"),
    "python": ([sys.executable], "{code}\nprint(orbweb_token('Zoë?>'))"),
}


def first_block(page: pathlib.Path, language: str) -> str:
    return re.search(rf"(?s)```{language}\n(.*?)```", page.read_text())[1]


async def output_of(command: list[str], program: str, **variables: str) -> str:
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, env=os.environ | variables)
    output, _ = await process.communicate(program.encode())
    assert process.returncode == 0, output
    return output.decode()


@pytest.mark.parametrize("language", SIGNERS)
async def test_a_node_accepts_the_token_that_a_backend_signs(language: str) -> None:
    command, program = SIGNERS[language]
    program = program.format(code=first_block(ROOT / "docs/recipes/tokens.md", language))
    token = await output_of(command, program, TOKEN_SECRET=TOKEN_SECRET)

    async with cluster(1, args=setting(FEW_CLIENTS)) as nodes, await Raw.dial(nodes[0].ws) as client:
        connected = await client.connect(token=token.strip())
        assert "#Zoë?>" in connected["subs"] and connected["expires"]
        await ends_healthy(nodes[0])


@pytest.mark.xdist_group("demo")
async def test_the_page_of_the_readme_shows_what_its_backend_publishes(tmp_path: pathlib.Path) -> None:
    demo = await start()
    try:
        ports = [re.search(r":(\d+)/demo", await line_with("/demo", demo))[1] for _ in range(2)]
        key = (await line_with("--api-key", demo)).split()[-1]
        publish = commands(ROOT / "README.md")["Send a message to a page"].replace("8002", ports[1])
        html = first_block(ROOT / "README.md", "html").replace("8001", ports[0])
        site = web.Application()
        site.router.add_static("/", tmp_path)
        (tmp_path / "page.html").write_text(html)

        async with TestServer(site) as server, chromium() as browser:
            page, sdk = await browser.new_page(), MODULES / "node_modules/centrifuge/dist/centrifuge.js"
            await page.route("https://unpkg.com/**", lambda route: route.fulfill(path=sdk))
            await page.goto(f"http://localhost:{server.port}/page.html")
            await eventually(lambda: page.evaluate("room.state === 'subscribed'"), what="the page subscribes")

            await output_of(["bash"], publish, KEY=key)
            await expect(page.locator("body")).to_have_text("Hello")
    finally:
        demo.terminate()
        await asyncio.wait_for(demo.wait(), DEADLINE_S)
