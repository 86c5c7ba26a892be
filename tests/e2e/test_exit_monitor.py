"""A large node has a second process, which closes its liveness connections before the kernel has freed its memory."""

import asyncio
import contextlib
import os
import pathlib
import re
import signal
import time
from collections.abc import AsyncIterator

import pytest
from harness import eventually
from harness.node import Node
from harness.redis import RedisClient, owner_first, redis_cluster
from harness.restarts import restart_in_place

VALUE_MIB = 4


@contextlib.asynccontextmanager
async def large_node(mebibytes: int) -> AsyncIterator[tuple[Node, Node]]:
    """Two nodes, of which the first has all data."""
    async with redis_cluster(2, peers=True, more="copies = 1\n") as c:
        await c.wait_for_liveness_connections()
        large, peer = await owner_first(c)
        client = await RedisClient.connect(large.redis_port)
        for key in range(mebibytes // VALUE_MIB):
            assert await client("SET", key, b"v" * (VALUE_MIB << 20)) == "OK"
        yield large, peer


async def monitor_pid(node: Node, earlier: int = 0) -> int:
    pids = await eventually(lambda: re.findall(r"lifeline\.monitor_started.*pid\W+(\d+)", node.log)[earlier:])
    return int(pids[0])


async def test_a_monitor_is_replaced_unnoticed_and_ends_with_its_node() -> None:
    async with large_node(260) as (large, peer):
        os.kill(await monitor_pid(large), signal.SIGKILL)
        await large.wait_for_log("lifeline.monitor_failed")
        second = pathlib.Path(f"/proc/{await monitor_pid(large, earlier=1)}")
        # Besides its standard streams, it has the node's `statm`, the listener and one connection.
        await eventually(lambda: len(list((second / "fd").iterdir())) == 6)
        assert await peer.counter("orbweb_lifeline_cut_total") == 0
        assert await (await RedisClient.connect(large.redis_port))("FLUSHDB") == "OK"
        await restart_in_place(large)
        assert not second.exists() and "lifeline.no_listener" not in large.log


@pytest.mark.timing
async def test_a_peer_detects_a_kill_before_the_memory_is_freed() -> None:
    async with large_node(3_000) as (large, peer):
        await monitor_pid(large)

        def kill() -> float:
            large.kill()
            return time.monotonic()

        async def is_cut() -> bool:
            return await peer.counter("orbweb_lifeline_cut_total") == 1

        started = time.monotonic()
        killed = asyncio.create_task(asyncio.to_thread(kill))
        await eventually(is_cut, poll=0.005)
        cut_s, exit_s = time.monotonic() - started, await killed - started
        print(f"cut after {cut_s:.3f} s, exit after {exit_s:.3f} s")
        assert cut_s < exit_s / 2
        await peer.wait_for_log("member.dead")
