"""Zones, and nodes that are gone for good, as an operator sees them."""

import asyncio

from harness import API_KEY, Node, cluster, eventually
from harness.node import orbweb


async def run(node: Node, *command: str) -> tuple[int, str]:
    done = await asyncio.to_thread(orbweb, *command, "--node", node.http, "--api-key", API_KEY, check=False)
    return done.returncode, done.stdout + done.stderr


async def test_a_lost_zone_is_reported_until_its_nodes_are_replaced_or_forgotten() -> None:
    async with cluster(0) as c:
        # The zone that stays has n4, and so the casting vote.
        for zone in "abba":
            await c.add(args=("--set", f"zone={zone}"))
        await c.wait_healthy()
        queried = c[0]

        async def status_has(*texts: str, without: str = "no such text") -> bool:
            _, status = await run(queried, "status")
            return all(text in status for text in texts) and without not in status

        assert await status_has("zone a: n1, n4", "zone b: n2, n3", without="in zone")
        code, output = await run(queried, "forget", "n3")
        assert code == 1 and "n3 is running" in output, output

        c[2].kill()
        c[1].kill()
        await eventually(lambda: status_has("orbweb forget n3", "orbweb forget n2", "are in zone a"))
        assert "FAIL   zones" in (await run(queried, "doctor"))[1]

        await eventually(lambda: all(node.log.count("member.lost") >= 2 for node in c.running))
        code, output = await run(queried, "forget", "n3")
        assert code == 0 and "n3 was forgotten by n1, n4" in output, output
        await eventually(lambda: status_has("orbweb forget n2", without="orbweb forget n3"))
        code, output = await run(queried, "forget", "n9")
        assert code == 1 and "no node is missing n9" in output, output

        await c.add(args=("--set", "zone=b"))
        await eventually(lambda: status_has("zone b: n5", without="warning"))
        await eventually(lambda: status_has("zone b: n5", without="critical"))


async def test_zones_may_use_different_congestion_controls() -> None:
    async with cluster(0) as c:
        for zone, algorithm in (("a", "cubic"), ("b", "bbr")):
            await c.add(args=("--set", f"zone={zone}", "--set", f"congestion_control={algorithm}"))
        await c.wait_healthy()
        for writer, reader in ((c[0], c[1]), (c[1], c[0])):
            await writer.call("value_set", key="large", value=writer.name * 100_000)
            assert (await reader.call("value_get", key="large"))["value"] == writer.name * 100_000
