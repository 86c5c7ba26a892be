"""Slow consumers request much data and read it slowly or never. The node keeps serving, with bounded memory."""

import contextlib

import pytest
from harness import RARE_PINGS, Node, Raw, cluster, connect, eventually, time_limit, token
from harness.bulk import Bulk

MIB = 1024 * 1024
SILENT = 33
# The replies to these requests would take 900 MB.
REQUESTS = 60
# Half a megabyte a channel: the maximum size of one reply.
PUBLICATIONS = 8
DATA = "x" * 60_000
# The node buffers at most three replies for a client.
KEPT_MAX = SILENT * 3 * (PUBLICATIONS * len(DATA) + 1024)
GROWTH_MAX = KEPT_MAX + 8 * MIB
# The allocator fills regions of this size. When it starts a new one, free blocks in the old one briefly stay unused.
AREA = 32 * MIB
DROPPING = """
[namespaces.board]
allow_subscribe = true
allow_publish = true
slow_reader = "latest"

[namespaces.game]
allow_subscribe = true
allow_publish = true
slow_reader = "drop_oldest"
"""


async def reader(stack: contextlib.AsyncExitStack, node: Node, user: str, channel: str) -> Raw:
    raw = await stack.enter_async_context(await Raw.dial(node.ws, max_queue=1))
    await raw.connect(token=token(user))
    response = await raw.call(subscribe={"channel": channel})
    assert "error" not in response, response
    return raw


@pytest.mark.has_timing
async def test_unread_replies_take_little_memory() -> None:
    channels = [f"chat:{n}" for n in range(SILENT)]
    async with cluster(1, args=RARE_PINGS) as c, contextlib.AsyncExitStack() as stack:
        async with Bulk(c.nodes) as bulk:
            for _ in range(PUBLICATIONS):
                await bulk.broadcast(channels, data=DATA)
        silent = [await reader(stack, c[0], f"u{n}", channel) for n, channel in enumerate(channels)]
        probe = await stack.enter_async_context(await connect("python", c[0], token=token("witness")))
        await probe.subscribe("chat:witness")
        before, commands = c[0].memory_bytes(), await c[0].counter("orbweb_gateway_commands_total")
        for raw, channel in zip(silent, channels, strict=True):
            raw.socket.transport.pause_reading()
            history = {"channel": channel, "limit": -1}
            await raw.send(*({"id": 1000 + n, "history": history} for n in range(REQUESTS)))

        async def taken() -> bool:
            now = await c[0].counter("orbweb_gateway_commands_total")
            return now >= commands + SILENT * REQUESTS

        await eventually(taken, what="the node has taken all requests")
        peak = 0
        for n in range(20):
            await c[0].publish_until_acknowledged("chat:witness", n)
            await probe.events.next("publication", channel="chat:witness", data=n)
            peak = max(peak, c[0].memory_bytes())
            assert await c[0].counter("orbweb_memory_unsent") <= KEPT_MAX
        print(f"grew by {(peak - before) / MIB:.0f} MiB")
        assert peak - before < GROWTH_MAX + AREA
        with time_limit(1):
            await eventually(lambda: c[0].memory_bytes() - before < GROWTH_MAX, what="what is free has gone back")
        assert await c[0].counter("orbweb_gateway_reads_delayed_total") > 0
        assert await c[0].counter("orbweb_gateway_closed_slow_total") == 0
        # A client that resumes reading gets all its replies, in the order of its requests.
        silent[0].socket.transport.resume_reading()
        for n in range(REQUESTS):
            while "id" not in (response := await silent[0].receive()):
                pass
            assert response["id"] == 1000 + n
            assert len(response["history"]["publications"]) == PUBLICATIONS


async def test_slow_consumers_miss_publications_in_channels_that_allow_dropping() -> None:
    async with cluster(1, more=DROPPING, args=RARE_PINGS) as c, contextlib.AsyncExitStack() as stack:
        raws = {name: await reader(stack, c[0], name, f"{name}:a") for name in ("board", "game")}
        for raw in raws.values():
            raw.socket.transport.pause_reading()
        counters = {"board": "dropped_replaced", "game": "dropped_oldest"}
        last = 0
        async with Bulk(c.nodes) as bulk:
            # The node can't drop data that is already in the kernel's buffers.
            while not all([await c[0].counter(f"orbweb_gateway_{name}_total") > 0 for name in counters.values()]):
                assert last < 400, "no publication was dropped"
                for _ in range(20):
                    last += 1
                    await bulk.broadcast(["board:a", "game:a"], data={"n": last, "fill": DATA})
        for name, raw in raws.items():
            raw.socket.transport.resume_reading()
            seen = []
            while not seen or seen[-1] != last:
                seen.append((await raw.receive())["push"]["pub"]["data"]["n"])
            dropped = await c[0].counter(f"orbweb_gateway_{counters[name]}_total")
            assert seen == sorted(set(seen))
            assert len(seen) + dropped == last
        assert await c[0].counter("orbweb_gateway_closed_slow_total") == 0
