"""`orbweb demo`: a cluster from one command, with and without a terminal."""

import asyncio
import os
import pty
import re
import termios

import pytest
from harness import DEADLINE_S, eventually
from harness.node import BINARY, clean_environment

# Every demo tries the same ports first, so two of them must not start at once.
pytestmark = pytest.mark.xdist_group("demo")


async def start(*arguments, keys=asyncio.subprocess.PIPE, **env):
    return await asyncio.create_subprocess_exec(
        str(BINARY),
        "demo",
        *arguments,
        stdin=keys,
        stdout=asyncio.subprocess.PIPE,
        env={**clean_environment(), **env},
    )


async def line_with(text, process):
    """Returns the next output line that contains `text`."""
    async with asyncio.timeout(DEADLINE_S):
        while line := (await process.stdout.readline()).decode():
            if text in line:
                return line
    raise AssertionError(f"the demo ended without {text!r}")


async def killed_and_back(process):
    """Waits until a node has been killed, has restarted and is ready."""
    name = (await line_with("killed", process)).split()[0]
    assert (await line_with("restarted", process)).split()[0] == name
    assert (await line_with("ready again", process)).split()[0] == name


async def test_a_key_press_kills_a_node_and_it_restarts():
    process = await start("--for", "1h")
    try:
        await line_with("status", process)
        process.stdin.write(b"k")
        await killed_and_back(process)
        process.stdin.write(b"q")
        assert await asyncio.wait_for(process.wait(), DEADLINE_S) == 0
    finally:
        if process.returncode is None:
            process.kill()


async def test_a_key_press_needs_no_enter_and_the_terminal_is_restored():
    keyboard, terminal = pty.openpty()
    before = termios.tcgetattr(terminal)
    process = await start("--for", "1h", keys=terminal)
    try:
        await line_with("press k", process)
        await eventually(lambda: termios.tcgetattr(terminal) != before, what="single key presses")
        os.write(keyboard, b"k")
        await killed_and_back(process)
        os.write(keyboard, b"q")
        assert await asyncio.wait_for(process.wait(), DEADLINE_S) == 0
        assert termios.tcgetattr(terminal) == before
    finally:
        if process.returncode is None:
            process.kill()
        os.close(keyboard)
        os.close(terminal)


async def test_it_exits_after_its_duration_and_removes_its_files(tmp_path):
    process = await start("--nodes", "2", "--for", "4s", keys=asyncio.subprocess.DEVNULL, TMPDIR=str(tmp_path))
    # The time may be up before the nodes are ready. The next test shows that the logs are in this directory.
    output = (await asyncio.wait_for(process.communicate(), DEADLINE_S))[0].decode()
    assert process.returncode == 0, output
    assert os.listdir(tmp_path) == []


async def test_nodes_exit_with_the_demo_even_if_it_is_killed(tmp_path):
    # A killed demo can't remove its directory.
    process = await start("--nodes", "2", TMPDIR=str(tmp_path))
    url = re.search(r"http://\S+(?=/demo)", await line_with("/demo", process))[0]
    port = int(url.rsplit(":", 1)[1])
    await line_with("status", process)
    process.kill()
    await process.wait()
    assert os.listdir(tmp_path)

    async def refused():
        try:
            _, writer = await asyncio.open_connection("127.0.0.1", port)
        except ConnectionRefusedError:
            return True
        writer.close()

    await eventually(refused, what="the nodes end, too")
