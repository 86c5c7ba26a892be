"""Troubleshooting with `find`: why a user gets no messages, and who is subscribed to a channel."""

import asyncio
import time

import pytest
from harness import Raw, cluster, eventually, time_limit, token


async def test_hints_for_a_user_include_refusals_by_other_nodes():
    async with cluster(2) as c:
        async with await Raw.dial(c[1].ws) as client:
            refused = await client.call(connect={"token": token("alice", ttl=-90)})
            assert refused["error"]["code"] == 109
        found = await c[0].call("find", name="alice")
        assert any("n2 refused a client with a token of alice: it expired" in hint for hint in found["hints"]), found
        async with await Raw.dial(c[1].ws) as client:
            await client.connect(token=token("alice"))
            for _ in range(3):
                refused = await client.call(subscribe={"channel": "closed:door"})
                assert refused["error"]["code"] == 103
            hints = (await c[0].call("find", name="alice"))["hints"]
            reported = next(hint for hint in hints if "n2 refused a command of alice" in hint)
            assert "allow_subscribe isn't set" in reported and "happened 3 times" in reported, hints
            assert any("subscribed to no channel" in hint for hint in hints), hints
            await c[0].call("disconnect", user="alice")
            assert await client.close_code() == 3503
        hints = (await c[0].call("find", name="alice"))["hints"]
        assert "n2 closed a connection of alice with code 3503" in hints[0], hints
        # The log names the user, too.
        await c[1].wait_for_log("user alice: ")
        lines = [line for line in c[1].log.splitlines() if "client.refused" in line]
        assert any("user alice: " in line for line in lines), lines


async def test_subscribers_and_inboxes_are_shown():
    async with cluster(2) as c, await Raw.dial(c[1].ws) as client, await Raw.dial(c[0].ws) as other:
        # This namespace has no presence.
        await client.connect(token=token("alice", channels=["short:room"]))
        await other.connect(token=token("bob", channels=["short:room"]))
        room = (await c[0].call("find", name="short:room"))["channel"]
        assert [(it["user"], it["node"]) for it in room["subscribers"]] == [("alice", "n2"), ("bob", "n1")]
        await c[0].call("send", users=["alice", "carol", "#hash"], data="hello")
        for name in ("alice", "#carol", "#hash", "##hash"):
            user = (await c[1].call("find", name=name))["user"]
            assert [it["data"] for it in user["inbox"]["publications"]] == ["hello"], user
        nobody = await c[0].call("find", name="short:new")
        assert nobody["unused"] and "channel" not in nobody, nobody


@pytest.mark.has_timing
async def test_overview_long_polls_and_returns_as_soon_as_an_event_occurs():
    async with cluster(3) as c:

        async def quiet() -> bool:
            """Whether a poll returns no events. A cluster has many events just after it starts."""
            seen, started = await c[0].call("overview"), time.monotonic()
            again = await c[0].call("overview", mark=seen["mark"])
            return "events" not in again and time.monotonic() - started > 1.5

        await eventually(quiet)
        seen = await c[0].call("overview")
        waiting = asyncio.create_task(c[0].call("overview", mark=seen["mark"]))
        await asyncio.sleep(0.2)
        c[2].kill()
        with time_limit(1):
            overview = await waiting
        # On a slow machine, the call may return before the node detects the failure.
        while not any("n3 died" in event["text"] for event in overview.get("events", [])):
            overview = await c[0].call("overview", mark=overview["mark"])
        assert "n3 died: its process has exited." in [event["text"] for event in overview["events"]]
        assert {node["name"] for node in overview["nodes"]} == {"n1", "n2"}
