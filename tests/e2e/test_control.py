"""A backend controls its users through any node, wherever they are connected."""

import asyncio
import time

import pytest
from cent import (
    ChannelsRequest,
    Disconnect,
    DisconnectRequest,
    InfoRequest,
    RefreshRequest,
    SubscribeRequest,
    UnsubscribeRequest,
)
from harness import Node, SdkError, api, call, cluster, connect, start_client, time_limit, token

# SDKs don't reconnect after this close code.
INVALID_TOKEN = 3500
FORCED = 3503


async def refused(sdk: str, node: Node, **claims: str | int) -> None:
    """Checks that a token for Alice is rejected, and that the SDK doesn't reconnect."""
    async with await start_client(sdk, node, token=token("alice", **claims)) as client:
        ended = await client.events.next("disconnected")
        assert ended["code"] == INVALID_TOKEN
        assert not client.events.seen("connected")


@pytest.mark.has_timing
async def test_a_revoked_token_stays_revoked_after_the_owner_dies(sdk: str) -> None:
    async with cluster(3) as c:
        owner = c.named(await c[0].owner("alice"))
        there, other = [node for node in c if node is not owner]
        issued = int(time.time()) - 60
        lost, kept = {"jti": "lost", "iat": issued}, {"jti": "kept", "iat": issued}
        async with (
            await connect(sdk, there, token=token("alice", **lost)) as stolen_device,
            await connect(sdk, other, token=token("alice", **kept)) as alice,
        ):
            with time_limit(1):
                held = await call(other, "revoke_token", user="alice", uid="lost")
                assert held == {"copies": 2}
                assert (await stolen_device.events.next("disconnected"))["code"] == INVALID_TOKEN
            for node in c:
                await refused(sdk, node, **lost)
            assert not alice.events.seen("disconnected")

            owner.kill()
            await refused(sdk, there, **lost)
            assert len(alice.events.seen("connected")) == 1

            await call(there, "invalidate_user_tokens", user="alice")
            with time_limit(1):
                assert (await alice.events.next("disconnected"))["code"] == INVALID_TOKEN
        await refused(sdk, other, **kept)
        new = token("alice", iat=int(time.time()) + 2)
        await (await connect(sdk, there, token=new)).close()


async def test_a_revocation_that_identifies_no_token_is_rejected() -> None:
    async with cluster(1) as c:
        with pytest.raises(SdkError, match="`expire_at` is in the past"):
            await call(c[0], "revoke_token", user="alice", uid="t", expire_at=1_000)
        for body, fragment in [
            ({"uid": "t"}, "missing field `user`"),
            ({"user": "alice"}, "one of `uid`, `client` and `session`"),
            ({"user": "alice", "uid": "t" * 256}, "256 bytes"),
            ({"user": "alice", "client": "0" * 32}, "no such connection"),
        ]:
            with pytest.raises(SdkError, match=fragment):
                await call(c[0], "revoke_token", **body)


async def test_connections_are_listed_refreshed_and_closed_through_any_node(sdk: str) -> None:
    async with cluster(3) as c, api(c[2]) as server:
        devices = await asyncio.gather(*(connect(sdk, node, token=token("alice", jti=node.name)) for node in c))
        listed = (await call(c[1], "connections", user="alice"))["connections"]
        names = {one["node"]: client for client, one in listed.items()}
        assert sorted(names) == ["n1", "n2", "n3"]
        for name, client in names.items():
            assert listed[client]["state"]["connection_token"]["uid"] == name
            assert list(listed[client]["state"]["channels"]) == ["#alice"]
        sent = await call(c[0], "send", users=["alice", "bob"], data={"n": 1})
        assert [sent["users"][user]["devices"] for user in ("alice", "bob")] == [3, 0]
        online = await call(c[1], "online", users=["alice", "bob"])
        assert online == {"users": {"alice": {"online": True}, "bob": {"online": False}}}

        await server.refresh(RefreshRequest(user="alice", client=names["n1"], expired=True))
        assert (await devices[0].events.next("connecting", code=3005))["kind"] == "connecting"
        await devices[0].events.count(2, "connected")
        await server.disconnect(
            DisconnectRequest(
                user="alice",
                whitelist=[names["n3"]],
                disconnect=Disconnect(code=4500, reason="enough"),
            )
        )
        for device in devices[:2]:
            ended = await device.events.next("disconnected")
            assert (ended["code"], ended["reason"]) == (4500, "enough")
        await server.disconnect(DisconnectRequest(user="alice"))
        assert (await devices[2].events.next("disconnected"))["code"] == FORCED
        assert await call(c[0], "connections", user="alice") == {"connections": {}}


async def test_the_api_unsubscribes_single_connections_and_client_side_subscriptions(sdk: str) -> None:
    async with (
        cluster(3) as c,
        api(c[2]) as server,
        await connect(sdk, c[0], token=token("alice")) as one,
        await connect(sdk, c[1], token=token("alice")) as other,
    ):
        await one.subscribe("chat:own")
        await other.subscribe("chat:own")
        found = (await server.channels(ChannelsRequest(pattern="chat:*"))).channels
        assert {name: info.num_clients for name, info in found.items()} == {"chat:own": 2}
        nodes = (await server.info(InfoRequest())).nodes
        assert sum(node.num_users for node in nodes) == 2, "the user counts once on each node"
        assert sum(node.num_subs for node in nodes) == 4

        listed = (await call(c[1], "connections", user="alice"))["connections"]
        client = next(it for it, about in listed.items() if about["node"] == "n1")
        only = {"user": "alice", "client": client}
        await server.subscribe(SubscribeRequest(channel="chat:new", data={"n": 1}, **only))
        begun = await one.events.next("subscribed", channel="chat:new", server=True)
        assert begun["data"] == {"n": 1}
        await server.unsubscribe(UnsubscribeRequest(channel="chat:new", **only))
        await one.events.next("unsubscribed", channel="chat:new")
        assert not other.events.seen("subscribed", channel="chat:new")

        await server.unsubscribe(UnsubscribeRequest(channel="chat:own", **only))
        assert (await one.events.next("unsubscribed", channel="chat:own"))["code"] == 2000
        assert not other.events.seen("unsubscribed")
        await server.unsubscribe(UnsubscribeRequest(user="alice", channel="chat:own"))
        await other.events.next("unsubscribed", channel="chat:own")

        everywhere = {"user": "alice", "channel": "chat:all"}
        await server.subscribe(SubscribeRequest(**everywhere))
        for device in (one, other):
            await device.events.next("subscribed", channel="chat:all", server=True)
        await server.unsubscribe(UnsubscribeRequest(channel="chat:all", **only))
        await one.events.next("unsubscribed", channel="chat:all")
        await server.subscribe(SubscribeRequest(**everywhere))
        await one.events.next("subscribed", channel="chat:all", server=True)
        await server.unsubscribe(UnsubscribeRequest(**everywhere))
        await other.events.next("unsubscribed", channel="chat:all")
        assert (await server.channels(ChannelsRequest(pattern="chat:*"))).channels == {}
