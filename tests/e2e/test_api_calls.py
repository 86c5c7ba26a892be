"""Server API calls with Centrifugo's semantics, across several nodes."""

import pytest
from cent import (
    ChannelsRequest,
    DisconnectRequest,
    PublishRequest,
    SubscribeRequest,
    UnsubscribeRequest,
)
from harness import Cluster, api, call, cluster, connect, token


async def test_an_anonymous_client_is_controlled_through_any_node(sdk: str) -> None:
    settings = ("--set", "client.allow_anonymous=true")
    async with (
        cluster(3, args=settings) as c,
        api(c[2]) as server,
        await connect(sdk, c[0]) as one,
        await connect(sdk, c[1]) as other,
    ):
        client = one.events.seen("connected")[0]["client"]
        only = {"user": "", "client": client}
        await server.subscribe(SubscribeRequest(channel="chat:a", **only))
        await one.events.next("subscribed", channel="chat:a", server=True)
        # `cent` doesn't support `info`.
        await call(c[2], "refresh", info={"name": "guest"}, **only)
        [present] = (await call(c[1], "presence", channel="chat:a"))["presence"].values()
        assert (present["client"], present["conn_info"]) == (client, {"name": "guest"})
        await server.unsubscribe(UnsubscribeRequest(channel="chat:a", **only))
        await one.events.next("unsubscribed", channel="chat:a")
        await server.disconnect(DisconnectRequest(**only))
        assert (await one.events.next("disconnected"))["code"] == 3503
        assert list(await listed(c)) == [other.events.seen("connected")[0]["client"]]
        assert not other.events.seen("subscribed")


async def listed(c: Cluster) -> dict[str, object]:
    """The anonymous connections."""
    return (await call(c[0], "connections", user=""))["connections"]


@pytest.mark.parametrize(("prefix", "skip"), [("room", None), ("chat:room", True)])
async def test_idempotency_keys_work_without_history_and_survive_a_failover(prefix: str, skip: bool | None) -> None:
    async with cluster(3) as c, api(c[0]) as server:
        channel = await c.key(c[2], prefix=prefix)
        async with await connect("python", c[1], token=token("alice")) as alice:
            await alice.subscribe(channel)
            once = PublishRequest(channel=channel, data="once", idempotency_key="k", skip_history=skip)
            for _ in range(2):
                assert not (await server.publish(once)).offset
            await alice.events.next("publication", channel=channel, data="once")
            c[2].kill()
            await server.publish(once)
            last = PublishRequest(channel=channel, data="last", idempotency_key="l", skip_history=skip)
            await server.publish(last)
            await alice.events.next("publication", channel=channel, data="last")
            assert [got["data"] for got in alice.events.seen("publication")] == ["once", "last"]


@pytest.mark.upgrade
async def test_released_nodes_also_remember_idempotency_keys_without_history(released: str) -> None:
    async with cluster(1) as c, api(c[0]) as server:
        old = await c.add(binary=released)
        await c.settled()
        channel = await c.key(old, prefix="room")
        async with (
            await connect("python", c[0], token=token("alice")) as alice,
            await connect("python", old, token=token("bob")) as bob,
        ):
            for client in (alice, bob):
                await client.subscribe(channel)
            for data, key in (("once", "k"), ("twice", "k"), ("last", "l")):
                await server.publish(PublishRequest(channel=channel, data=data, idempotency_key=key))
            for client in (alice, bob):
                await client.events.next("publication", channel=channel, data="last")
                assert [got["data"] for got in client.events.seen("publication")] == ["once", "last"]


async def test_an_individually_unsubscribed_connection_stays_unsubscribed() -> None:
    async with cluster(2) as c, api(c[1]) as server, await connect("python", c[0], token=token("alice")) as alice:
        client = alice.events.seen("connected")[0]["client"]
        news, games = ({"user": "alice", "channel": channel} for channel in ("chat:news", "chat:games"))
        await server.subscribe(SubscribeRequest(**news))
        await server.unsubscribe(UnsubscribeRequest(client=client, **news))
        await server.subscribe(SubscribeRequest(**games))
        await alice.events.next("subscribed", channel="chat:games", server=True)
        found = (await server.channels(ChannelsRequest(pattern="{chat,room}:[!a-f]*"))).channels
        assert list(found) == ["chat:games"]
        await server.subscribe(SubscribeRequest(**news))
        assert len((await server.channels(ChannelsRequest(pattern="chat:{news,games}"))).channels) == 2
