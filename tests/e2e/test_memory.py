"""However much clients publish, nodes stay below their memory limit and keep the data that they accepted."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable

from harness import RARE_PINGS, Cluster, Node, Raw, cluster, eventually, memory_pressure, token
from harness.backend import ALLOW, Backend
from harness.bulk import Bulk
from harness.memory_fill import NO_MEMORY, Filler, MemoryMonitor
from harness.memory_pressure import SLOW_S, LatencyProbe, WorkloadClients, check_late_client

MEMORY_MAX = 128 << 20
LIMITED = f"memory_max = {MEMORY_MAX}\n"
# The memory that the release binary's own pages take. The test binary takes far more.
PROGRAM = 20 << 20
# The number of publications after the first refusal. They must not crash a node either.
MORE = 64
READERS = 4


async def read_back(nodes: Iterable[Node], channels: Iterable[str]) -> None:
    """Checks that each of these channels has its publication."""
    left = iter(channels)

    async def read() -> None:
        for channel in left:
            found = (await bulk.call("history", channel=channel, limit=1)).get("result", {})
            kept = [publication["data"]["channel"] for publication in found.get("publications", [])]
            assert kept == [channel], f"{channel}: {found}"

    async with Bulk(nodes) as bulk, asyncio.TaskGroup() as group:
        for _ in range(READERS):
            group.create_task(read())


async def test_a_client_that_fills_streams_crashes_no_node() -> None:
    async with cluster(3, peers=True, more=LIMITED) as c:
        async with MemoryMonitor(c, Node.anonymous_bytes) as monitor, Filler(c[0]) as filler:
            await filler.fill(until_refused=True)
            await filler.fill(until_refused=False, publications=MORE)
            assert filler.refusals == {NO_MEMORY}
            refused = await c[1].post("publish", channel=filler.refused, data="x")
            assert refused["error"]["code"] == NO_MEMORY, refused
            # Publications without history need no storage.
            await c[2].call("publish", channel="fleeting", data="x")
            await c.settled()
            assert len(filler.taken) > 500, "expected at least half of the capacity of two nodes"
            await read_back(c, filler.taken)
            assert sum([await node.counter("orbweb_memory_refused_total") for node in c]) > 0
            short = [node for node in c if "memory.short" in node.log]
            assert short and all(node.log.count("memory.short") == 1 for node in short)
            c[2].kill()
            await c.gone(c[2], filler.taken[0])
            await eventually(copied(c), what="two nodes hold everything")
            await read_back(c.running, filler.taken)
        assert c[0].running and c[1].running
        print(f"at most {max(monitor.peak.values()) >> 20} MiB")
        assert max(monitor.peak.values()) < MEMORY_MAX - PROGRAM, monitor.peak


def copied(c: Cluster) -> Callable[[], Awaitable[bool]]:
    async def all_copied() -> bool:
        unrepaired = [await node.counter("orbweb_slot_unrepaired") for node in c.running]
        return not any(unrepaired)

    return all_copied


async def test_a_repeated_idempotency_key_returns_the_first_position() -> None:
    async with cluster(3, peers=True) as c:
        channel = await c.key(c[2], "short:")

        async def publish(node: Node, **more: str) -> dict:
            return await node.call("publish", channel=channel, data="x", **more)

        first = await publish(c[0], idempotency_key="order-7")
        assert first["offset"] == 1 and first["epoch"], first
        # The stream keeps three publications.
        for _ in range(5):
            await publish(c[1])
        for node in c:
            again = await publish(node, idempotency_key="order-7")
            assert (again["offset"], again["epoch"]) == (first["offset"], first["epoch"])
        c[2].kill()

        async def repeated() -> dict | None:
            response = await c[0].post("publish", channel=channel, data="x", idempotency_key="order-7")
            return response.get("result")

        again = await eventually(repeated, what="the next owner answers")
        assert (again["offset"], again["epoch"]) == (first["offset"], first["epoch"])


async def test_no_kind_of_input_exceeds_the_memory_limit() -> None:
    backend = Backend()
    backend.responses["connect"] = lambda _: asyncio.sleep(SLOW_S, ALLOW)
    await backend.start()
    try:
        # All kinds share one node: memory that one kind used must be reusable by the next, whatever its block size.
        more = LIMITED + memory_pressure.config(backend)
        async with cluster(1, more=more, args=RARE_PINGS) as c, Bulk(c.nodes) as bulk:
            await memory_pressure.fill(bulk)
            # The last two kinds free large blocks and then allocate small ones.
            for name in [*memory_pressure.WORKLOADS, "delta bases", "tag filters"]:
                kind = memory_pressure.WORKLOADS[name]
                async with (
                    MemoryMonitor(c, Node.anonymous_bytes) as monitor,
                    LatencyProbe(c[0]),
                    WorkloadClients(c[0], kind),
                ):
                    if kind.unauthenticated:
                        await check_late_client(c[0])
                peak = max(monitor.peak.values())
                print(f"{name}: {peak >> 20} MiB")
                assert peak < MEMORY_MAX, f"{name}: {peak >> 20} MiB"
    finally:
        await backend.stop()


async def test_a_client_of_a_full_cluster_can_still_read_and_unsubscribe() -> None:
    async with cluster(1, more=LIMITED) as c:
        async with Filler(c[0]) as filler:
            await filler.fill(until_refused=True)
        async with await Raw.dial(c[0].ws) as raw:
            await raw.connect(token=token("reader"))
            channel = filler.taken[0]
            joined = await raw.call(subscribe={"channel": channel})
            assert "error" not in joined, joined
            found = await raw.call(history={"channel": channel, "limit": 1})
            assert len(found["history"]["publications"]) == 1, found
            left = await raw.call(unsubscribe={"channel": channel})
            assert "error" not in left, left
