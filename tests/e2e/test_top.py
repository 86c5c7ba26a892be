"""`orbweb top`: for scripts and in a terminal."""

import asyncio
import json
import os
import pty
import termios

from harness import API_KEY, DEADLINE_S, Raw, cluster, eventually, token
from harness.node import BINARY, clean_environment, orbweb


async def test_top_shows_the_same_data_as_json_and_as_text() -> None:
    async with cluster(2) as c, await Raw.dial(c[1].ws) as client:
        await client.connect(token=token("alice", channels=["chat:lobby"]))
        await c[0].call("publish", channel="chat:lobby", data="x" * 100)
        args = ("top", "--node", c[0].http, "--once")
        done = await asyncio.to_thread(orbweb, *args, "--json", env={"ORBWEB_API_KEY": API_KEY})
        whole = json.loads(done.stdout)
        assert {node["name"] for node in whole["nodes"]} == {"n1", "n2"}
        assert whole["top"]["rooms"] == [{"channel": "chat:lobby", "clients": 1}]
        assert whole["top"]["histories"][0]["publications"] == 1
        assert any("n2 is up." in event["text"] for event in whole["events"])
        text = (await asyncio.to_thread(orbweb, *args, env={"ORBWEB_API_KEY": API_KEY})).stdout
        assert "chat:lobby" in text and "\x1b" not in text, text
        assert text.startswith("healthy: ") and "n2 is up." in text, text


async def test_top_refreshes_the_terminal_and_restores_it_on_exit() -> None:
    async with cluster(1) as c:
        keyboard, terminal = pty.openpty()
        termios.tcsetwinsize(terminal, (24, 80))
        before = termios.tcgetattr(terminal)
        process = await asyncio.create_subprocess_exec(
            str(BINARY), "top", "--node", c[0].http, "--every", "500ms",
            stdin=terminal, stdout=terminal, env={**clean_environment(), "ORBWEB_API_KEY": API_KEY},
        )  # fmt: skip
        os.set_blocking(keyboard, False)
        shown = b""

        async def shows(text: bytes) -> bool:
            nonlocal shown
            with_more = b""
            try:
                with_more = os.read(keyboard, 65536)
            except BlockingIOError:
                pass
            shown += with_more
            return text in shown

        try:
            await eventually(lambda: shows(b"sorted by name"), what="the first screen")
            assert b"healthy: one standalone node" in shown, shown
            await eventually(lambda: shows(b"n1 took over 16384 slots"), what="the latest events")
            os.write(keyboard, b"s")
            await eventually(lambda: shows(b"sorted by clients"), what="the other order")
            os.write(keyboard, b"q")
            assert await asyncio.wait_for(process.wait(), DEADLINE_S) == 0
            await eventually(lambda: shows(b"\x1b[?1049l"), what="the screen from before")
            assert termios.tcgetattr(terminal) == before
        finally:
            if process.returncode is None:
                process.kill()
            os.close(keyboard)
            os.close(terminal)
