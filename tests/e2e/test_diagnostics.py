"""The commands for inspecting a running cluster: `orbweb doctor`, `orbweb tail` and `orbweb publish`."""

import asyncio
import subprocess

from harness import API_KEY, DEADLINE_S, Node, cluster, eventually
from harness.node import BINARY, clean_environment, orbweb


def asks(node: Node) -> list[str]:
    """The flags for a caller that has only an address and an API key."""
    return ["--node", node.http, "--api-key", API_KEY]


async def run(*words: str, check: bool = True) -> subprocess.CompletedProcess[str]:
    return await asyncio.to_thread(orbweb, *words, check=check)


async def test_doctor_passes_a_healthy_cluster_and_names_a_node_that_differs():
    # A connection limit that fits the open file limit of any machine.
    async with cluster(3, args=("--set", "client.connections_max=1000")) as c:

        async def all_is_well() -> str:
            said = await run("doctor", *asks(c[0]), check=False)
            assert said.returncode == 0, said.stdout
            return said.stdout

        told = await eventually(all_is_well)
        assert "ok     links: every node reaches every other" in told, told
        assert told.endswith("no problems found\n"), told
        # The other nodes would reject a token that this node accepts.
        path = c[2].config_path
        path.write_text(path.read_text().replace("hmac_secret = \"t-", "hmac_secret = \"u-"))
        c[2].process.send_signal(1)

        async def differs() -> str | None:
            said = await run("doctor", *asks(c[0]), check=False)
            assert said.returncode == 1, said.stdout
            return said.stdout if "`token` differs between nodes: " in said.stdout else None

        told = await eventually(differs)
        assert "1 problem found" in told, told
        c[1].pause()
        try:
            told = (await run("doctor", *asks(c[0]), check=False)).stdout
            assert f"{c[1].name} doesn't respond to {c[0].name}" in told or "sees too few" in told, told
        finally:
            c[1].resume()


async def test_tail_shows_publications_from_any_node_and_exits_with_its_node():
    async with cluster(2) as c:
        await run("publish", "chat:room", "early", *asks(c[0]))
        words = ["tail", "chat:room", "--last", "5", *asks(c[1])]
        reader = await asyncio.create_subprocess_exec(
            str(BINARY),
            *words,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            env=clean_environment(),
        )
        try:
            async with asyncio.timeout(DEADLINE_S):
                assert await reader.stdout.readline() == b'"early"\n'
                # Key order and number formatting are preserved.
                sent = '{"text":"<b>hi</b>","at":1.50}'
                said = await run("publish", "chat:room", sent, *asks(c[0]))
                assert said.stdout.startswith("published to chat:room at offset 2"), said.stdout
                assert await reader.stdout.readline() == sent.encode() + b"\n"
                # This reader is the only subscriber, and it doesn't appear in presence.
                assert (await c[0].call("presence", channel="chat:room"))["presence"] == {}
                c[1].terminate()
                assert await reader.wait() == 1
                assert b"has closed the stream" in await reader.stderr.read()
        finally:
            if reader.returncode is None:
                reader.kill()
        inbox = await run("tail", "#bob", *asks(c[0]), check=False)
        assert inbox.returncode == 1 and "count as online" in inbox.stderr, inbox.stderr
