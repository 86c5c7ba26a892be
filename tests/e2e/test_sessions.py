"""State that outlives a user's connections: server-side subscriptions, attributes and the inbox."""

import asyncio
import uuid

import pytest
from cent import PublishRequest, SubscribeRequest, UnsubscribeRequest
from harness import SdkError, TcpRelay, api, call, cluster, connect, eventually, start_client, token
from harness.backend import Backend
from harness.feed import Feed, resumed

# Allows clients to read and write all attributes of their user.
ALLOWED = ("--set", "client.allow_sessions=true", "--set", "client.writable_attributes=*")


async def test_a_subscription_made_while_connected_reaches_every_device(sdk):
    async with cluster(3) as c, api(c[2]) as server:
        alice = token("alice")
        devices = await asyncio.gather(*(connect(sdk, node, token=alice) for node in c))
        for n in range(2):
            await server.subscribe(SubscribeRequest(user="alice", channel="chat:news"))
            await asyncio.gather(*(one.events.next("subscribed", channel="chat:news") for one in devices))
            await server.publish(PublishRequest(channel="chat:news", data=n))
            for one in devices:
                got = await one.events.next("publication", channel="chat:news")
                assert (got["data"], got["server"]) == (n, True)
            await server.unsubscribe(UnsubscribeRequest(user="alice", channel="chat:news"))
            await asyncio.gather(*(one.events.next("unsubscribed", channel="chat:news") for one in devices))
        await server.publish(PublishRequest(channel="chat:news", data="unheard"))
        await server.publish(PublishRequest(channel="#alice", data="heard"))
        for one in devices:
            await one.events.next("publication", channel="#alice", data="heard")
            assert not one.events.seen("publication", data="unheard")
            assert len(one.events.seen("connected")) == 1
            await one.close()


async def test_a_subscription_is_positioned_and_recovers_on_another_node(sdk):
    async with cluster(2) as c, TcpRelay(c[0]) as relay, api(c[1]) as server:
        async with await connect(sdk, relay, token=token("alice")) as alice:
            await server.subscribe(SubscribeRequest(user="alice", channel="chat:news"))
            begun = await alice.events.next("subscribed", channel="chat:news")
            assert (begun["recoverable"], begun["positioned"], begun["server"]) == (True, True, True)
            feed = Feed(server, "chat:news")
            await feed.publish()
            await feed.reached(alice)
            await relay.cut()
            await feed.publish()
            relay.to(c[1])
            await relay.restore()
            await resumed(alice, "chat:news")
            await feed.reached_exactly(alice)


async def test_a_subscription_removed_while_a_client_is_offline_is_gone_when_it_reconnects(sdk):
    async with cluster(2) as c, TcpRelay(c[0]) as relay, api(c[1]) as server:
        await server.subscribe(SubscribeRequest(user="alice", channel="chat:news"))
        async with await connect(sdk, relay, token=token("alice")) as alice:
            await alice.events.next("subscribed", channel="chat:news")
            await relay.cut()
            await server.unsubscribe(UnsubscribeRequest(user="alice", channel="chat:news"))
            await relay.restore()
            await alice.events.next("unsubscribed", channel="chat:news")


async def test_attributes_set_through_one_node_are_read_through_another(sdk):
    async with cluster(3, args=ALLOWED) as c:
        for n, node in enumerate(c):
            assert await call(node, "session_set", user="alice", key="n", value={"n": n}) == {"copies": 2}
            for other in c:
                got = await call(other, "session_get", user="alice")
                assert got == {"attributes": {"n": {"n": n}}}
        async with await connect(sdk, c[0], token=token("alice")) as alice:
            assert await alice.rpc("session_get", {}) == {"attributes": {"n": {"n": 2}}}
            await alice.rpc("session_set", {"key": "own", "value": [1, "x"]})
            got = await call(c[1], "session_get", user="alice", key="own")
            assert got == {"attributes": {"own": [1, "x"]}}
            await call(c[2], "session_delete", user="alice", key="n")
            assert await alice.rpc("session_get", {"key": "n"}) == {"attributes": {}}
        async with await connect(sdk, c[0], token=token("bob")) as bob:
            assert await bob.rpc("session_get", {}) == {"attributes": {}}


async def test_clients_store_no_attributes_unless_that_is_allowed(sdk):
    async with cluster(1) as c, await connect(sdk, c[0], token=token("alice")) as alice:
        for method in ("session_get", "session_set", "session_delete"):
            with pytest.raises(SdkError) as refused:
                await alice.rpc(method, {"key": "k", "value": 1})
            assert refused.value.code == 103, method


async def test_pages_get_only_their_own_attributes_by_default(sdk):
    args = ("--set", "client.allow_sessions=true", "--set", "session.push_attributes=true")
    async with cluster(1, args=args) as c:
        await call(c[0], "session_set", user="alice", key="plan", value="free")
        async with await connect(sdk, c[0], token=token("alice")) as alice:
            for method, data in (("session_get", {}), ("session_set", {"value": "gold"}), ("session_delete", {})):
                with pytest.raises(SdkError) as refused:
                    await alice.rpc(method, {"key": "plan", **data})
                assert refused.value.code == 103, method
            await alice.rpc("session_set", {"key": "page:theme", "value": "dark"})
            own = {"attributes": {"page:theme": "dark"}}
            assert (await alice.events.next("publication", channel="#alice"))["data"] == own
            assert await alice.rpc("session_get", {}) == own


async def test_attributes_and_subscriptions_have_limits():
    async with cluster(1) as c, api(c[0]) as server:

        async def refused(method, **body):
            with pytest.raises(SdkError) as error:
                await call(c[0], method, user="alice", **body)
            return error.value.code

        assert await refused("session_set", key="k" * 129, value=1) == 106
        assert await refused("session_set", key="k", value="v" * 4096) == 106
        for n in range(64):
            await call(c[0], "session_set", user="alice", key=f"k{n}", value=n)
        assert await refused("session_set", key="one more", value=1) == 106
        for n in range(100):
            await server.subscribe(SubscribeRequest(user="alice", channel=f"chat:{n}"))
        assert await refused("subscribe", channel="chat:one-more") == 106
        async with await connect("python", c[0], token=token("alice")) as alice:
            await alice.events.count(101, "subscribed")


@pytest.mark.parametrize("victim", ["owner", "gateway", "gateway and owner"])
async def test_a_users_record_survives_node_failures(sdk, victim):
    async with (
        cluster(3, args=ALLOWED) as c,
        TcpRelay(c[0], c[1]) as relay,
        api(c[1]) as server,
    ):
        owner = c[0] if victim == "gateway and owner" else c[2]
        killed = c[2] if victim == "owner" else c[0]
        user, before = await c.key(owner, "user-"), await c.key(owner)
        while_there = await c.key(c[1])
        await server.subscribe(SubscribeRequest(user=user, channel=before))
        async with await connect(sdk, relay, token=token(user)) as alice:
            await alice.events.next("subscribed", channel=before, server=True)
            await server.subscribe(SubscribeRequest(user=user, channel=while_there))
            await alice.events.next("subscribed", channel=while_there, server=True)
            await alice.rpc("session_set", {"key": "own", "value": 1})
            await call(c[1], "session_set", user=user, key="given", value=[2])
            channels = [f"#{user}", before, while_there]
            feed = Feed(server, *channels)
            await feed.publish()
            await feed.reached(alice)
            await relay.cut()
            await feed.publish()
            killed.kill()
            await feed.publish()
            await relay.restore()
            await resumed(alice, *channels)
            await feed.reached_exactly(alice)
            kept = {"attributes": {"given": [2], "own": 1}}
            assert await alice.rpc("session_get", {}) == kept
            for node in c.running:
                assert await call(node, "session_get", user=user) == kept
            await server.unsubscribe(UnsubscribeRequest(user=user, channel=before))
            await alice.events.next("unsubscribed", channel=before)


async def test_an_open_connection_still_gets_changes_of_its_record_after_the_owner_dies(sdk):
    async with cluster(3) as c, api(c[1]) as server:
        user = await c.key(c[2], "user-")
        async with await connect(sdk, c[0], token=token(user)) as alice:
            await server.subscribe(SubscribeRequest(user=user, channel="chat:a"))
            await alice.events.next("subscribed", channel="chat:a")
            c[2].kill()
            await server.subscribe(SubscribeRequest(user=user, channel="chat:b"))
            await alice.events.next("subscribed", channel="chat:b")
            await server.unsubscribe(UnsubscribeRequest(user=user, channel="chat:a"))
            await alice.events.next("unsubscribed", channel="chat:a")

            async def delivered():
                await server.publish(PublishRequest(channel="chat:b", data="on"))
                return alice.events.seen("publication", channel="chat:b")

            await eventually(delivered, what="publications go on")
            assert len(alice.events.seen("connected")) == 1, "the client had to reconnect"


async def inbox_of_a_new_page(sdk, node, user, sender):
    """The waiting messages that a new page gets. Its node has read the page's receipt before this returns."""
    async with await connect(sdk, node, token=token(user)) as page:
        mark = f"mark {uuid.uuid4()}"
        await call(sender, "send", users=[user], data=mark)
        await page.events.next("publication", data=mark)
        await page.rpc("orbweb.node", {})
        got = [event["data"] for event in page.events.seen("publication")]
        return [data for data in got if not isinstance(data, str)]


async def test_messages_wait_for_a_new_page_through_the_death_of_their_owner(sdk):
    async with cluster(3) as c:
        user = await c.key(c[2], "user-")
        for n in (0, 1, 1, 2):
            await call(c[0], "send", users=[user], data=n, idempotency_key=f"key {n}")
        c[2].kill()
        await c.settled()
        assert await inbox_of_a_new_page(sdk, c[1], user, c[0]) == [0, 1, 2]

        async def confirmed():
            return await inbox_of_a_new_page(sdk, c[0], user, c[1]) == []

        await eventually(confirmed)


async def test_a_room_that_is_added_during_a_reconnect_loses_no_message(sdk):
    async with cluster(2) as c, TcpRelay(c[0]) as relay, api(c[1]) as server:
        async with await connect(sdk, relay, token=token("alice")) as phone:
            await phone.events.next("subscribed", channel="#alice")
            await server.publish(PublishRequest(channel="chat:new", data="before"))
            await relay.cut()
            await server.subscribe(SubscribeRequest(user="alice", channel="chat:new"))
            feed = Feed(server, "chat:new")
            await feed.publish()
            relay.to(c[1])
            await relay.restore()
            await feed.reached(phone)
            await feed.reached_exactly(phone)


async def test_a_changed_attribute_reaches_the_other_devices(sdk):
    async with cluster(2, args=(*ALLOWED, "--set", "session.push_attributes=true")) as c:
        await call(c[0], "session_set", user="alice", key="plan", value="free")
        async with (
            await connect(sdk, c[0], token=token("alice")) as laptop,
            await connect(sdk, c[1], token=token("alice")) as phone,
        ):
            pushed = await phone.events.next("publication", channel="#alice")
            assert (pushed["data"], pushed["tags"]) == ({"attributes": {"plan": "free"}}, {"orbweb": "attributes"})
            await laptop.rpc("session_set", {"key": "theme", "value": "dark"})
            await phone.events.next("publication", data={"attributes": {"plan": "free", "theme": "dark"}})


async def test_one_call_ends_a_session(sdk):
    async with cluster(2) as c:
        await call(c[0], "subscribe", user="alice", channel="chat:a")
        await call(c[0], "session_set", user="alice", key="k", value=1)
        assert await call(c[1], "session_subscriptions", user="alice") == {"channels": ["chat:a"]}
        async with await connect(sdk, c[0], token=token("alice")) as alice:
            ended = await call(c[1], "session_end", user="alice")
            assert ended == {"connections": 1, "attributes": 1, "subscriptions": 1}
            await alice.events.next("disconnected", code=3503)
        await call(c[0], "send", users=["alice"], data=1)
        await call(c[1], "session_end", user="alice")
        assert await inbox_of_a_new_page(sdk, c[0], "alice", c[1]) == []
        assert await call(c[0], "session_get", user="alice") == {"attributes": {}}
        assert await call(c[0], "session_subscriptions", user="alice") == {"channels": []}
        await call(c[1], "session_end", user="alice", invalidate_tokens=True)
        async with await start_client(sdk, c[0], token=token("alice")) as refused:
            await refused.events.next("disconnected", code=3500)


async def test_the_operator_decides_who_watches_a_status():
    anonymous = ("--set", "client.allow_anonymous=true", "--set", "client.allow_status=true")
    async with cluster(1, args=(*anonymous, "--set", "client.allow_status_for_anonymous=false")) as c:
        async with await connect("python", c[0]) as stranger:
            with pytest.raises(SdkError, match="allow_status_for_anonymous"):
                await stranger.subscribe("@alice")
        async with await connect("python", c[0], token=token("bob")) as bob:
            assert (await bob.subscribe("@alice"))["data"]["online"] is False
    backend = Backend()
    backend.responses["subscribe"] = lambda request: (
        {"result": {}} if request["channel"] == "@friend" else {"error": {"code": 403, "message": "no friend"}}
    )
    await backend.start()
    try:
        async with (
            cluster(1, more=backend.hooks(), args=("--set", "client.status_hook=subscribe")) as c,
            await connect("python", c[0], token=token("bob")) as bob,
        ):
            await bob.subscribe("@friend")
            with pytest.raises(SdkError, match="no friend"):
                await bob.subscribe("@alice")
    finally:
        await backend.stop()
