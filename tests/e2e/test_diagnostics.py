"""The commands for inspecting a running cluster: `orbweb doctor`, `orbweb tail` and `orbweb publish`."""

import asyncio
import subprocess

from harness import API_KEY, DEADLINE_S, Node, cluster, eventually
from harness.node import BINARY, clean_environment, orbweb


def remote_flags(node: Node) -> list[str]:
    """The flags for a caller that has only an address and an API key."""
    return ["--node", node.http, "--api-key", API_KEY]


async def run(*args: str, check: bool = True) -> subprocess.CompletedProcess[str]:
    return await asyncio.to_thread(orbweb, *args, check=check)


async def test_doctor_passes_a_healthy_cluster_and_names_a_node_that_differs():
    # A connection limit that fits the open file limit of any machine.
    async with cluster(3, args=("--set", "client.connections_max=1000")) as c:

        async def reports_healthy() -> str:
            output = await run("doctor", *remote_flags(c[0]), check=False)
            assert output.returncode == 0, output.stdout
            return output.stdout

        reported = await eventually(reports_healthy)
        assert "ok     links: every node reaches every other" in reported, reported
        assert reported.endswith("no problems found\n"), reported
        # The other nodes would reject a token that this node accepts.
        path = c[2].config_path
        path.write_text(path.read_text().replace('hmac_secret = "t-', 'hmac_secret = "u-'))
        c[2].process.send_signal(1)

        async def differs() -> str | None:
            output = await run("doctor", *remote_flags(c[0]), check=False)
            assert output.returncode == 1, output.stdout
            return output.stdout if "`token` differs between nodes: " in output.stdout else None

        reported = await eventually(differs)
        assert "1 problem found" in reported, reported
        c[1].pause()
        try:
            reported = (await run("doctor", *remote_flags(c[0]), check=False)).stdout
            assert f"{c[1].name} doesn't respond to {c[0].name}" in reported or "sees too few" in reported, reported
        finally:
            c[1].resume()


async def test_tail_shows_publications_from_any_node_and_exits_with_its_node():
    async with cluster(2) as c:
        await run("publish", "chat:room", "early", *remote_flags(c[0]))
        args = ["tail", "chat:room", "--last", "5", *remote_flags(c[1])]
        reader = await asyncio.create_subprocess_exec(
            str(BINARY),
            *args,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            env=clean_environment(),
        )
        try:
            async with asyncio.timeout(DEADLINE_S):
                assert await reader.stdout.readline() == b'"early"\n'
                # Key order and number formatting are preserved.
                sent = '{"text":"<b>hi</b>","at":1.50}'
                output = await run("publish", "chat:room", sent, *remote_flags(c[0]))
                assert output.stdout.startswith("published to chat:room at offset 2"), output.stdout
                assert await reader.stdout.readline() == sent.encode() + b"\n"
                # This reader is the only subscriber, and it doesn't appear in presence.
                assert (await c[0].call("presence", channel="chat:room"))["presence"] == {}
                c[1].terminate()
                assert await reader.wait() == 1
                assert b"has closed the stream" in await reader.stderr.read()
        finally:
            if reader.returncode is None:
                reader.kill()
        inbox = await run("tail", "#bob", *remote_flags(c[0]), check=False)
        assert inbox.returncode == 1 and "count as online" in inbox.stderr, inbox.stderr
