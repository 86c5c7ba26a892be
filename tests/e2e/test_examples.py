"""The chat of docs/examples, with each of its backends."""

import asyncio
import contextlib
import os
import pathlib
from collections.abc import AsyncIterator

import aiohttp
import pytest
from harness import Raw, cluster, eventually
from harness.node import free_port

EXAMPLES = pathlib.Path(__file__).parents[2] / "docs" / "examples"
BACKENDS = {
    "php": ["php", "-S", "127.0.0.1:{port}", "{examples}/chat.php"],
    "python": ["python3", "{examples}/chat.py"],
    "node": ["node", "{examples}/chat.mjs"],
}


@contextlib.asynccontextmanager
async def chat(language: str, directory: pathlib.Path) -> AsyncIterator[tuple[str, str]]:
    """Starts the backend and its node as documented, and yields their addresses."""
    port, args = free_port(), BACKENDS[language]
    config = (EXAMPLES / "chat.toml").read_text()
    assert config.count("127.0.0.1:3000") == 3
    config = config.replace("127.0.0.1:3000", f"127.0.0.1:{port}").replace('"secret"', f'"{directory}/secret"')
    (directory / "secret").write_text("s-e2e-0123456789abcdef0123456789abcdef\n")
    async with cluster(1, config=config, mesh=False) as c:
        process = await asyncio.create_subprocess_exec(
            *(arg.format(port=port, examples=EXAMPLES) for arg in args),
            cwd=directory,
            env={**os.environ, "PORT": str(port), "NODE": c[0].http},
            stdin=asyncio.subprocess.DEVNULL,
        )
        try:
            yield f"http://127.0.0.1:{port}", c[0].ws
        finally:
            process.terminate()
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
    async with chat(language, tmp_path) as (site, node):
        cookies = [await eventually(lambda name=name: log_in(site, name)) for name in ("ann", "bob")]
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
