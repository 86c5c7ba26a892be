"""What backends and operators did with Reverb, soketi or webman's push plugin keeps working."""

import asyncio
import hmac
import json
import signal

import aiohttp
from harness import cluster, eventually
from harness.pusher import CONFIG, page
from test_pusher import application, joined, request


async def test_calls_that_only_pusher_refuses_are_served_under_a_path_prefix() -> None:
    config = CONFIG + '[pusher]\npath_prefix = "/live"\n'
    async with cluster(1, more=config) as c, aiohttp.ClientSession(c[0].http) as session:
        for path in ("up", "ready", "accept-traffic"):
            async with session.get(f"/live/{path}") as response:
                assert response.status == 200, path
        for channels in ([f"user-{n}" for n in range(150)], {"0": "a", "2": "b"}, [1001], ["房间:1"], []):
            event = {"name": "n", "data": "1", "channels": channels, "socket_id": "undefined"}
            assert await request(c[0], "POST", "/live/apps/1/events", event) == (200, {}), channels
        about = await request(c[0], "GET", "/live/apps/1/channels/news", info="user_count,cache,other")
        assert about == (200, {"occupied": False, "subscription_count": 0})


async def test_a_refused_batch_publishes_nothing() -> None:
    async with cluster(1, more=CONFIG) as c, page(c[0], "7") as ann:
        await joined(ann, "news")
        for name, length, status in (("refused", 70_000, 413), ("taken", 1, 200)):
            batch = [{"name": name, "channel": "news", "data": data} for data in ["1"] * 24 + ["x" * length]]
            assert (await request(c[0], "POST", "/apps/1/batch_events", {"batch": batch}))[0] == status
        assert (await ann.events.next("event"))["name"] == "taken"


async def test_a_call_succeeds_although_the_owner_of_its_channel_dies() -> None:
    async with cluster(3, peers=True, more=CONFIG) as c:
        owner = c.named(await c[0].owner("shop:news"))
        first, second = (node for node in c if node is not owner)
        async with page(first, "7") as ann:
            await joined(ann, "news")
            event = {"name": "n", "channel": "news", "data": "1"}
            # A stopped owner can't answer, so the call is in flight when it dies.
            owner.process.send_signal(signal.SIGSTOP)
            call = asyncio.create_task(request(second, "POST", "/apps/1/events", event))
            await asyncio.wait([call], timeout=0.2)
            owner.kill()
            assert await call == (200, {})
            await ann.events.next("event", name="n")


async def test_webhooks_follow_a_reload() -> None:
    webhooks = 'webhooks = [{ hook = "all", events = ["cache_miss"], channel_suffix = "-a" }]'
    config = CONFIG.replace("client_events = true", webhooks)
    async with (
        application("all") as (backend, hooks),
        cluster(1, more=hooks + config) as c,
        page(c[0], "7") as ann,
    ):
        path = c[0].config_path
        path.write_text(path.read_text().replace('"secret-1"', '"secret 2"'))
        c[0].process.send_signal(signal.SIGHUP)

        async def is_reloaded() -> bool:
            return (await request(c[0], "GET", "/apps/1/channels"))[0] == 401

        await eventually(is_reloaded, what="the old secret is refused")
        for channel in ("cache-b", "cache-a"):
            await joined(ann, channel)
        await eventually(lambda: backend.requests, what="a webhook")
        sent, body = backend.requests[0]
        assert json.loads(body)["events"] == [{"name": "cache_miss", "channel": "cache-a"}]
        signature = hmac.new(b"secret 2", body, "sha256").hexdigest()
        assert (b"X-Pusher-Signature", signature.encode()) in sent.raw_headers
