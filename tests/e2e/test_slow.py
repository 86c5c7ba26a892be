"""A follower is starved of CPU. The other nodes continue without it, lose nothing, and avoid a snapshot storm."""

import asyncio
import contextlib
import os
import time

import pytest
from harness import cluster
from harness.bulk import Bulk
from harness.recorder import REFUSED, UNANSWERED, Recorder
from harness.traffic import Traffic

# Keeps each test under 30 s; `ORBWEB_SLOW_SECONDS=60` slows the node for a full minute.
SLOW_S = float(os.environ.get("ORBWEB_SLOW_SECONDS", "15"))
STREAMS = 2000
CHANNELS = 8
RATE = 300
# Far below the timeout of a publish.
WAIT_S_MAX = 2.0
# The share of a core that the node may use: twice its duty cycle, because SIGSTOP arrives late.
SHARE_MAX = 0.1
# A separate process pauses and resumes the node, because the test is busy at these moments. It exits when the node
# does.
DUTY = """
while kill -STOP "$1" && sleep "$2" && kill -CONT "$1" && sleep "$3"; do :; done 2>/dev/null
"""


@contextlib.asynccontextmanager
async def slowed(node, runs_s, of_s):
    """Lets a node run for only `runs_s` of every `of_s` seconds."""
    args = (str(node.pid), str(of_s - runs_s), str(runs_s))
    duty = await asyncio.create_subprocess_exec("bash", "-c", DUTY, "duty", *args)
    try:
        yield
    finally:
        duty.kill()
        await duty.wait()
        node.resume()


async def followed_by(c, node, number):
    """Returns channels of which this node is the first follower."""
    found = []
    for n in range(STREAMS):
        if (await c[0].placement(f"long:{n}"))[1] == node.name:
            found.append(f"long:{n}")
        if len(found) == number:
            return found
    raise AssertionError(f"{node} follows {found} alone")


async def copied(c):
    """Returns the number of snapshots that all nodes have pulled."""
    return sum([await node.counter("orbweb_copy_pulled_total") for node in c])


@pytest.mark.timing  # only one node may be slow
@pytest.mark.parametrize(("runs_s", "of_s"), [(0.05, 1.0), (0.005, 0.1)])
async def test_a_follower_with_a_twentieth_of_a_core_fails_no_commit(runs_s, of_s):
    recorder = Recorder()
    async with cluster(4, peers=True) as c:
        slow, others = c[3], c.nodes[:3]
        async with Bulk(others) as bulk:
            await bulk.broadcast([f"long:{n}" for n in range(STREAMS)], data="kept")
        await c.wait_healthy()
        channels = await followed_by(c, slow, CHANNELS)
        traffic = Traffic(others, recorder, channels, RATE, recovering_clients=6, sdks=("js", "python"))
        async with traffic:
            await recorder.reaches(RATE, 15)
            before, cpu = await copied(c), slow.cpu_seconds()
            started, acknowledged = time.monotonic(), recorder.acknowledged
            async with slowed(slow, runs_s, of_s):
                await asyncio.sleep(SLOW_S)
            ended, acknowledged = time.monotonic(), recorder.acknowledged - acknowledged
            assert slow.cpu_seconds() - cpu < SHARE_MAX * (ended - started)
            await c.wait_healthy()
            again = await copied(c) - before
            await traffic.stop()
            missing = await traffic.arrived(15)
    waited = max(wait for wait, _ in recorder.latencies(started, ended))
    print(f"{acknowledged} acknowledged, {again:.0f} copies made, longest wait {waited:.3f} s")
    assert recorder.count(REFUSED) + recorder.count(UNANSWERED) == 0, traffic.failures
    assert acknowledged > RATE * SLOW_S * 0.8
    assert waited < WAIT_S_MAX
    assert not any(missing.values()), missing
    for subscriber_log in recorder.subscriber_logs:
        assert subscriber_log.gaps == [], subscriber_log
        assert subscriber_log.never_sent == [], subscriber_log
    # The slow node is one of the two replicas of about half of all streams. Each of these may be transferred once to
    # another node, and a few may be transferred back, however long the node is slow. A snapshot storm would repeat the
    # transfers at each pause, and there is at least one pause a second.
    assert again <= STREAMS * 3 // 4
