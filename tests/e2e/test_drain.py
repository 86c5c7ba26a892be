"""Draining a node: load balancers notice before it stops, scripts wait for its exit, and repeated signals."""

import asyncio
import contextlib
import re
import signal
import subprocess
import time
from collections.abc import AsyncIterator, Iterable
from typing import Any, Self

import aiohttp
import pytest
from harness import API_KEY, cluster, connect, eventually, time_limit, token
from harness.node import Node, orbweb
from harness.redis import RedisClient, redis_cluster

KEY = {"ORBWEB_API_KEY": API_KEY}
NOTICE_S = 1.0
NOTICE = ("--set", f"drain_notice={NOTICE_S}s")
# The interval of the load balancer's readiness checks.
CHECK_S = 0.1
CALLERS = 8


class Balancer:
    """Sends calls to the ready nodes over keep-alive connections. It retries on another node only if connecting fails:
    after that, the call may have been executed."""

    def __init__(self, nodes: Iterable[Node]) -> None:
        self.nodes = list(nodes)
        self.ready = set(self.nodes)
        self.done = 0
        self.failures: list[Any] = []

    async def watch(self) -> None:
        while True:
            for node in self.nodes:
                try:
                    ready = await node.get_status_code("/readyz") == 200
                except (aiohttp.ClientError, TimeoutError):
                    ready = False
                (self.ready.add if ready else self.ready.discard)(node)
            await asyncio.sleep(CHECK_S)

    async def call(self, number: int) -> None:
        async with aiohttp.ClientSession(headers={"X-API-Key": API_KEY}) as session:
            while True:
                node = sorted(self.ready, key=lambda node: node.name)[number % len(self.ready)]
                body = {"channel": f"chat:{number}", "data": self.done}
                try:
                    async with session.post(f"{node.http}/api/publish", json=body) as response:
                        reported = await response.json()
                        if "result" not in reported:
                            self.failures.append(reported)
                except aiohttp.ClientConnectorError:
                    self.ready.discard(node)
                    continue
                except aiohttp.ClientError as error:
                    self.failures.append(repr(error))
                self.done += 1

    async def reaches(self, more: int) -> None:
        wanted = self.done + more
        await eventually(lambda: self.done >= wanted, what=f"{more} more calls")

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[Self]:
        tasks = [self.watch(), *(self.call(number) for number in range(CALLERS))]
        tasks = [asyncio.ensure_future(task) for task in tasks]
        try:
            yield self
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


@pytest.mark.timing  # the balancer must react within `drain_notice`
async def test_no_call_fails_when_a_node_behind_a_balancer_restarts():
    async with cluster(2, peers=True, args=NOTICE) as c, Balancer(c).running() as balancer:
        await balancer.reaches(100)
        for node in c:
            node.terminate()
            assert await node.exit_code() == 0
            await node.start()
            await balancer.reaches(100)
        assert not balancer.failures, (balancer.done, balancer.failures)


async def test_during_the_drain_notice_a_node_serves_and_keeps_its_slots():
    endless = ("--set", "drain_notice=10m", "--set", "drain_timeout=20m")
    async with cluster(2, args=endless) as c, await connect("python", c[1], token=token("alice")) as alice:
        key = await c.key(c[1])
        await alice.subscribe(key)
        c[1].terminate()

        async def noticed() -> bool:
            return await c[1].get_status_code("/readyz") == 503

        await eventually(noticed, what="it says that it leaves")
        async with await connect("python", c[1], token=token("bob")) as bob:
            await bob.subscribe(key)
            await alice.publish(key, "still here")
            await bob.events.next("publication", data="still here")
            assert await c[0].owner(key) == "n2"


async def test_a_node_leaves_after_the_drain_notice():
    async with cluster(2, args=NOTICE) as c:
        started = time.monotonic()
        c[1].terminate()
        assert await c[1].exit_code() == 0
        assert time.monotonic() - started >= NOTICE_S


async def drain(node: Node, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Runs `orbweb drain`."""
    args = ("drain", "--node", node.http, *arguments)
    return await asyncio.to_thread(orbweb, *args, env=KEY, check=False)


@pytest.mark.has_timing
async def test_a_node_is_drained_by_a_remote_command():
    async with cluster(2, args=("--set", "drain_notice=0s")) as c:
        wrong = await drain(c[1], "--api-key", "0123456789abcdef0")
        assert wrong.returncode == 1 and "the API key is wrong" in wrong.stderr, wrong
        done = await drain(c[1])
        assert (done.returncode, done.stdout) == (0, f"{c[1].http} has left\n"), done
        with time_limit(1):
            assert await c[1].exit_code() == 0
        again = await drain(c[1])
        assert again.returncode == 1 and "does not respond" in again.stderr, again
        # Its ports are free, and it has handed over its slots.
        await c[1].start()
        await c.settled()
        c[0].pause()
        try:
            late = await drain(c[1], "--timeout", "2s")
            assert late.returncode == 4 and "hasn't left after 2s" in late.stdout, late
        finally:
            c[0].resume()
        assert await c[1].exit_code() == 0
        last = await drain(c[0])
        assert last.returncode == 3 and "no other node took over 16384" in last.stdout, last
        with time_limit(1):
            assert await c[0].exit_code() == 0


async def test_a_node_that_stops_while_its_peer_is_missing_reports_the_loss() -> None:
    async with cluster(2, disk=False) as c:
        c[0].pause()
        try:
            # Both nodes are also degraded for a moment while the second one joins.
            await eventually(lambda: "node.degraded" in c[1].log.partition("node.serves")[2])
            await c[1].call("value_set", key="order", value="1")
            c[1].terminate()
            assert await c[1].exit_code() == 1 and "drain.only_replica" in c[1].log
        finally:
            c[0].resume()


async def test_the_last_node_does_not_wait_for_commands_that_need_the_cluster() -> None:
    async with redis_cluster(2, more='drain_timeout = "10m"\nredis.outage_wait = "55s"\n') as c:
        client = await RedisClient.connect(c[1].redis_port)
        client.send([["INCR", "n"]] * 200_000)
        assert await client.next() == 1
        for node in c:
            node.terminate()
        assert [await node.exit_code(within=40) for node in c] == [0, 0]


async def test_a_script_waits_until_a_node_is_ready():
    async with cluster(1, start=False) as c:
        args = ("status", "--wait", "ready", "--node", c[0].http)
        none = await asyncio.to_thread(orbweb, *args, "--timeout", "300ms", check=False)
        assert none.returncode == 1 and "does not respond" in none.stderr, none
        waiting = asyncio.ensure_future(asyncio.to_thread(orbweb, *args))
        c[0].launch()
        assert "is ready" in (await waiting).stdout


@pytest.mark.timing  # two signals must arrive within two seconds
async def test_two_signals_in_quick_succession_count_as_one():
    async with cluster(2, more='drain_timeout = "60s"\n') as c:
        # A paused peer can't take over the slots, and is detected as failed only after half a second.
        c[0].pause()
        try:
            c[1].terminate()
            await eventually(lambda: "node.leaving" in c[1].log, 5, "the drain began")
            started = time.monotonic()
            c[1].terminate()
            c[1].process.send_signal(signal.SIGHUP)
            # A node waits 10 s for a peer that has disappeared. After 2 s, a signal counts as a new request.
            await asyncio.sleep(started + 2.1 - time.monotonic())
            assert c[1].running, c[1].log
            c[1].terminate()
            assert await c[1].exit_code(within=2) == 130
        finally:
            c[0].resume()


async def test_sighup_never_stops_a_node():
    async with cluster(1) as c:
        for _ in range(3):
            c[0].process.send_signal(signal.SIGHUP)
        await eventually(lambda: re.search(r" config\.\w+", c[0].log), what="the signal is heard")
        assert await c[0].get_status_code("/readyz") == 200
