"""The online status of users: watching clients are notified of changes, and the server API returns it."""

import asyncio
import time

import pytest
from cent import SubscribeRequest
from harness import SdkError, TcpRelay, api, assert_timing, call, cluster, connect, eventually, time_limit, token

# Short, so that tests needn't wait.
OFFLINE_AFTER_S = 3
# With the default of `offline_after`, 10 s, a client has ample time to reconnect.
ALLOWED = ("--set", "client.allow_status=true")
WATCHED = (*ALLOWED, "--set", f"session.offline_after={OFFLINE_AFTER_S}s")


async def watch(client, user):
    """Subscribes to a user's status, and returns it."""
    return (await client.subscribe(f"@{user}"))["data"]


async def next_status(client, user):
    """Returns the next change of a user's status that a watching client receives."""
    return (await client.events.next("publication", channel=f"@{user}"))["data"]


@pytest.mark.has_timing
async def test_a_watcher_is_notified_of_the_first_connect_and_the_last_disconnect(sdk):
    async with cluster(3, args=WATCHED) as c:
        async with await connect(sdk, c[0], token=token("bob")) as bob:
            assert await watch(bob, "alice") == {"online": False}
            one = await connect(sdk, c[1], token=token("alice"))
            assert await next_status(bob, "alice") == {"online": True}
            other = await connect(sdk, c[2], token=token("alice"))
            for node in c:
                assert await call(node, "user_status", user="alice") == {"online": True}
            await one.close()
            await asyncio.sleep(OFFLINE_AFTER_S + 1)
            assert not bob.events.seen("publication", channel="@alice")[1:], "one device is still connected"
            gone = time.monotonic()
            await other.close()
            with time_limit(OFFLINE_AFTER_S + 5):
                reported = await next_status(bob, "alice")
            took = time.monotonic() - gone
            assert took >= OFFLINE_AFTER_S - 0.1
            assert reported["online"] is False
            assert OFFLINE_AFTER_S * 1000 - 200 <= reported["last_seen_ms_ago"] <= took * 1000 + 200
            for node in c:
                status = await call(node, "user_status", user="alice")
                assert (status["online"], status["last_seen_ms_ago"] >= reported["last_seen_ms_ago"]) == (False, True)
            assert len(bob.events.seen("publication", channel="@alice")) == 2
            # The status survives the failure of the owner that recorded the disconnect.
            c.named(await c[0].owner("alice")).kill()
            for node in c.running:
                status = await call(node, "user_status", user="alice")
                assert status["online"] is False
                since_then = (time.monotonic() - gone) * 1000
                assert OFFLINE_AFTER_S * 1000 <= status["last_seen_ms_ago"] <= since_then + 200


@pytest.mark.parametrize("victim", ["owner", "gateway", "gateway and owner"])
@pytest.mark.has_timing
async def test_after_a_node_failure_only_users_who_do_not_reconnect_go_offline(sdk, victim):
    async with cluster(3, args=ALLOWED) as c, TcpRelay(c[0], c[1]) as relay:
        owner = c[0] if victim == "gateway and owner" else c[2]
        killed = c[2] if victim == "owner" else c[0]
        back, away = await c.key(owner, "back-"), await c.key(owner, "away-", avoid=())
        async with await connect(sdk, c[1], token=token("bob")) as bob:
            lost = await connect(sdk, c[0], token=token(away))
            async with await connect(sdk, relay, token=token(back)) as stays:
                users = (back, away)
                for user in users:
                    if await watch(bob, user) != {"online": True}:
                        assert await next_status(bob, user) == {"online": True}
                if victim == "owner":
                    await lost.close()
                killed.kill()
                if victim != "owner":
                    await stays.events.count(2, "connected")
                    await lost.close()
                with time_limit(20):
                    reported = await next_status(bob, away)
                assert reported["online"] is False
                assert await call(c[1], "user_status", user=back) == {"online": True}
                assert not [e for e in bob.events.seen("publication", channel=f"@{back}") if not e["data"]["online"]]
                assert len(bob.events.seen("publication", channel=f"@{away}", data=reported)) == 1


async def test_a_status_can_be_watched_through_a_server_side_subscription(sdk):
    """Without `allow_status`, the application can still let a user watch a friend."""
    async with cluster(2) as c, api(c[1]) as server:
        async with await connect(sdk, c[0], token=token("bob")) as bob:
            with pytest.raises(SdkError) as refused:
                await bob.subscribe("@alice")
            assert refused.value.code == 103
            await server.subscribe(SubscribeRequest(user="bob", channel="@alice"))
            begun = await bob.events.next("subscribed", channel="@alice")
            assert (begun["server"], begun["data"]) == (True, {"online": False})
            async with await connect(sdk, c[1], token=token("alice")):
                assert await next_status(bob, "alice") == {"online": True}


async def test_only_the_cluster_can_publish_a_status():
    async with cluster(1, args=WATCHED) as c:
        with pytest.raises(SdkError) as refused:
            await call(c[0], "publish", channel="@alice", data={"online": True})
        assert refused.value.code == 107
        async with await connect("python", c[0], token=token("bob")) as bob:
            await watch(bob, "alice")
            for request in (bob.publish("@alice", {"online": True}), bob.presence("@alice"), bob.history("@alice")):
                with pytest.raises(SdkError):
                    await request
            assert not bob.events.seen("publication")


@pytest.mark.has_timing
async def test_a_users_record_expires_after_the_session_ttl():
    """Subscriptions and attributes outlive the last connection by `session.ttl`, not longer."""
    args = (*WATCHED, "--set", "session.ttl=12s")
    async with cluster(2, args=args) as c, api(c[0]) as server:
        async with await connect("python", c[0], token=token("alice")):
            await server.subscribe(SubscribeRequest(user="alice", channel="chat:a"))
            await call(c[1], "session_set", user="alice", key="k", value=1)
            await asyncio.sleep(13)
            kept = await call(c[1], "session_get", user="alice")
            assert kept == {"attributes": {"k": 1}}, "the record must not expire while the user is connected"
            left = time.monotonic()

        async def ended():
            return await call(c[0], "session_get", user="alice") == {"attributes": {}}

        await eventually(ended, what="the end of what was kept")
        assert time.monotonic() - left > 8
        assert_timing(time.monotonic() - left < 28, "it was kept for too long")
        async with await connect("python", c[1], token=token("alice")) as alice:
            assert not alice.events.seen("subscribed", channel="chat:a")
