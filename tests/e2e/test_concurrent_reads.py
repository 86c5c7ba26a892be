"""Heavy reads don't delay other clients: all members of a room query at once, clients repeat one query in a loop, and
server API calls scan all channels."""

import asyncio
import contextlib
import time
from typing import Any

import pytest
from harness import RARE_PINGS, Raw, assert_timing, cluster, token
from harness.heavy_reads import CONFIG, fill, watched
from harness.latency import latency
from harness.repeated_requests import repeat_request
from harness.subscriber_pool import subscriber_pool

MEMBERS = 450
PUBLICATIONS = 5_000
# The limit for a debug build on a busy machine. A single query that blocks the state machines takes longer.
P99_US_MAX = 250_000


@pytest.mark.timing
async def test_concurrent_queries_of_all_members_of_a_room_do_not_delay_other_clients() -> None:
    run: dict[str, Any] = {}
    async with cluster(3, more=CONFIG.format(publications=PUBLICATIONS)) as c:
        quiet, room, deep = [await c.key(c[0], name) for name in ("quiet-", "crowd:", "deep:")]
        await fill(c, deep, PUBLICATIONS)
        async with subscriber_pool(c.nodes, room, MEMBERS) as members, watched(c, run):
            reported = await members.request_all({"presence": {"channel": room}})
            assert (reported["asked"], reported["failed"]) == (MEMBERS, 0), reported["errors"]
            present = reported["sample"]["presence"]["presence"]
            users = {info["user"] for info in present.values()}
            assert users == {f"member-{n}" for n in range(MEMBERS)}
            reported = await members.request_all({"presence_stats": {"channel": room}})
            stats = reported["sample"]["presence_stats"]
            assert stats == {"num_clients": MEMBERS, "num_users": MEMBERS}

            async with (
                repeat_request(c[1], "presence_stats", room) as counts,
                repeat_request(c[2], "history", deep, limit=1, reverse=True) as reads,
            ):
                found = await latency(c[1], c[2], quiet, 500, 2)
    for request in (counts, reads):
        assert request["answered"] > 0, request
        assert not [name for name in request if name.startswith("error")], request
    assert run["views_changed"] == 0
    assert found["deliver_us"]["p99"] < P99_US_MAX, found


@pytest.mark.has_timing
async def test_matching_many_wildcards_against_long_names_does_not_block_clients() -> None:
    users, channels = 20, 120
    async with cluster(1, args=RARE_PINGS) as c, contextlib.AsyncExitStack() as stack:

        async def client(name: str, **claims: object) -> Raw:
            client = await stack.enter_async_context(await Raw.dial(c[0].ws))
            await client.connect(token=token(name, **claims))
            return client

        for n in range(users):
            # Each name almost matches, so the comparison can't stop early.
            await client(f"user-{n}", channels=["a" * 150 + f"{n:03}{at:03}" for at in range(channels)])
        other, longest = await client("other"), 0.0
        searches = [c[0].call("channels", pattern="*a" * 127), c[0].call("find", name="a*" * 120)]
        searching = asyncio.gather(*searches)
        while not searching.done():
            started = time.monotonic()
            await other.call(rpc={"method": "orbweb.node", "data": {}})
            longest = max(longest, time.monotonic() - started)
        found, _ = searching.result()
        assert found["channels"] == {}, found
        assert_timing(longest * 1_000_000 < P99_US_MAX, f"a client waited for {longest:.2f} s")
