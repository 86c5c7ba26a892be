"""The interfaces for monitoring tools: JSON logs, and the metrics that the manual lists."""

import asyncio
import contextlib
import json
import os
import pathlib
import re
import signal
import subprocess
from collections.abc import Iterator

import aiohttp
import pytest
from harness import DEADLINE_S, cluster, connect, eventually, token
from harness.node import BINARY, clean_environment, free_port
from harness.programs import program

README = pathlib.Path(__file__).parents[2] / "README.md"


async def test_each_json_log_line_is_an_object_with_an_event(tmp_path):
    process = await asyncio.create_subprocess_exec(
        str(BINARY),
        "serve",
        *("--listen", f"127.0.0.1:{free_port()}", "--set", "log.format=json"),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.DEVNULL,
        stderr=asyncio.subprocess.PIPE,
        env=clean_environment(),
        cwd=tmp_path,
    )
    lines = []
    try:
        async with asyncio.timeout(DEADLINE_S):
            while line := await process.stderr.readline():
                lines.append(json.loads(line))
                if lines[-1]["message"] == "node.listening":
                    process.send_signal(signal.SIGTERM)
            assert await process.wait() == 0
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    events = {line["message"]: line for line in lines}
    assert events["node.listening"]["level"] == "INFO" and "clients" in events["node.listening"]
    assert "node.left" in events, events
    assert all(re.fullmatch(r"[a-z_]+(\.[a-z_]+)+", event) for event in events), events


@contextlib.contextmanager
def unwritable_log(why: str) -> Iterator[tuple[int, int | None]]:
    """Yields a file descriptor that accepts no log output, and its read end if there is one."""
    if why == "its disk is full":
        log = os.open("/dev/full", os.O_WRONLY)
        yield log, None
        os.close(log)
        return
    reader, log = os.pipe()
    if why == "its reader is gone":
        os.close(reader)
        yield log, None
        os.close(log)
        return
    # A separate non-blocking descriptor fills the pipe; the process's descriptor stays blocking.
    filler = os.open(f"/proc/self/fd/{log}", os.O_WRONLY | os.O_NONBLOCK)
    with contextlib.suppress(BlockingIOError):
        while True:
            os.write(filler, b"\n" * 4096)
    os.close(filler)
    yield log, reader
    os.close(reader)


@pytest.mark.parametrize("why", ["its disk is full", "its reader is gone", "its reader stands still"])
async def test_a_node_serves_without_its_log_if(why: str, tmp_path: pathlib.Path) -> None:
    port = free_port()
    with unwritable_log(why) as (log, reader):
        process = await asyncio.create_subprocess_exec(
            *(str(BINARY), "serve", "--listen", f"127.0.0.1:{port}", "--set", "log.format=json"),
            cwd=tmp_path,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.DEVNULL,
            stderr=log,
            env=clean_environment(),
        )
        try:
            async with aiohttp.ClientSession(f"http://127.0.0.1:{port}", raise_for_status=True) as session:

                async def get(path: str) -> str:
                    async with session.get(path) as response:
                        return await response.text()

                async def lost() -> int:
                    found = re.search(r"^orbweb_log_lines_lost_total (\d+)$", await get("/metrics"), re.MULTILINE)
                    assert found
                    return int(found[1])

                await eventually(lambda: get("/readyz"))
                if reader is None:
                    await eventually(lost)
                else:
                    assert await lost() == 0, "lines were dropped although the queue has space"
            if reader is not None:
                os.close(log)
                text = await asyncio.to_thread(read_until, reader, b"node.listening")
                assert all(json.loads(line) for line in text.split(b"\n")[:-1] if line)
            process.send_signal(signal.SIGTERM)
            assert await asyncio.wait_for(process.wait(), DEADLINE_S) == 0
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()


def read_until(file: int, marker: bytes) -> bytes:
    text = b""
    while marker not in text or not text.endswith(b"\n"):
        text += os.read(file, 1 << 16)
    return text


async def test_metrics_use_the_prometheus_text_format_on_request() -> None:
    promtool = program("promtool") or "promtool"
    async with cluster(1, mesh=False) as c, aiohttp.ClientSession() as session:
        for accept, kind in {"text/plain;version=0.0.4": "text/plain", "*/*": "application/openmetrics-text"}.items():
            async with session.get(f"{c[0].http}/metrics", headers={"Accept": accept}) as response:
                assert response.content_type == kind
                text = await response.text()
            if kind == "text/plain":
                done = subprocess.run([promtool, "check", "metrics"], input=text, capture_output=True, text=True)
                assert done.returncode == 0, done.stderr


async def test_log_levels_can_be_set_per_module():
    async with cluster(2, more='[log]\nlevel = "error,orbweb::peers=info,orbweb::node::shortage=info"\n') as c:
        await c[0].wait_for_log("link.up", "node.serves")
        events = set(re.findall(r" (orbweb::\S+): (\w+\.\w+)", c[0].log))
    assert ("orbweb::peers::lanes", "link.up") in events, c[0].log
    assert ("orbweb::node::shortage", "node.serves") in events, c[0].log
    others = [part for part, _ in events if not part.startswith("orbweb::peers")]
    assert set(others) == {"orbweb::node::shortage"}, events


async def test_the_events_of_a_claim_carry_its_number():
    async with cluster(2, more='[log]\nlevel = "info,orbweb::engine=debug"\nformat = "json"\n') as c:
        await c[1].wait_for_log("claim.won")
        lines = [json.loads(line) for line in c[1].log.split("\n")[:-1] if line.startswith("{")]
    won = next(line for line in lines if line["message"] == "claim.won")
    started = next(line for line in lines if line["message"] == "claim.started" and line["claim"] == won["claim"])
    assert started["slots"] >= won["slots"] > 0, lines


async def test_each_metric_is_documented():
    # No setting refers to this hook, so it is never called.
    hook = '[[hooks]]\nname = "shop"\nurl = "http://127.0.0.1:9/"\n'
    async with cluster(2, more=hook) as c, await connect("python", c[1], token=token("alice")) as alice:
        await alice.subscribe("chat:room")
        await c[0].call("publish", channel="chat:room", data=1)
        lines = (await c[0].metrics()).splitlines()
    # Each metric has a help text, and a row in the manual under its Prometheus name.
    heads = [line.split(" ", 3)[2:] for line in lines if line.startswith("# HELP ")]
    assert len(heads) > 50, heads
    assert [head for head in heads if len(head) < 2 or " " not in head[1]] == []
    manual = (README.parent / "docs" / "reference" / "metrics.md").read_text()
    documented = set(re.findall(r"`(orbweb_\w+)`", manual))
    counted = {name.removesuffix("_total") for name in documented} | {"orbweb_build"}
    undocumented = {name for name, _ in heads if not name.startswith("orbweb_gateway_refused_")} - counted
    assert undocumented == set()
