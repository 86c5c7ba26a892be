"""The view of a page with an unmodified SDK: member lists, the current state of a channel, and options that are off."""

import pytest
from harness import TcpRelay, call, cluster, connect, token
from harness.members import MemberList

CACHE = """
[namespaces.gauge]
history_size = 1
history_ttl = "5m"
recovery = true
recovery_mode = "cache"
allow_subscribe = true
"""


async def test_the_members_of_a_dead_owner_leave_the_list(sdk: str) -> None:
    async with cluster(3) as c, await connect(sdk, c[0], token=token("watcher")) as watcher:
        room = await c.key(c[2])
        members = await MemberList(watcher, room).start()
        async with (
            await connect("python", c[1], token=token("stays")) as stays,
            await connect("python", c[2], token=token("dies")) as dies,
        ):
            for client in (stays, dies):
                await client.subscribe(room)
            await members.becomes("watcher", "stays", "dies")
            c[2].kill()
            await members.becomes("watcher", "stays")


async def test_new_info_of_a_member_reaches_the_watchers(sdk: str) -> None:
    async with (
        cluster(2) as c,
        await connect(sdk, c[0], token=token("watcher")) as watcher,
        await connect("python", c[1], token=token("ann", info={"name": "Ann"})) as ann,
    ):
        for client in (watcher, ann):
            await client.subscribe("chat:a")
        await watcher.events.next("join", user="ann")
        await call(c[0], "refresh", user="ann", info={"name": "Anna"})
        for kind in ("leave", "join"):
            await watcher.events.next(kind, user="ann")


async def test_a_new_page_gets_the_last_value_of_a_cache_channel(sdk: str) -> None:
    async with cluster(2, more=CACHE) as c, TcpRelay(c[1]) as relay:
        for value in (1, 2):
            await call(c[0], "publish", channel="gauge:a", data=value)
        async with await connect(sdk, relay, token=token("ann")) as page:
            await page.subscribe("gauge:a")
            await page.events.next("publication", data=2)
            await relay.cut()
            for value in (3, 4):
                await call(c[0], "publish", channel="gauge:a", data=value)
            await relay.restore()
            await page.events.next("publication", data=4)
            assert [event["data"] for event in page.events.seen("publication")] == [2, 4]


@pytest.mark.parametrize("protobuf", [False, True], ids=["json", "protobuf"])
async def test_thousands_of_publications_are_recovered_while_more_arrive(sdk: str, protobuf: bool) -> None:
    async with cluster(2, args=("--set", "client.recovery_max=20000")) as c, TcpRelay(c[1]) as relay:

        async def publish(first: int, last: int) -> None:
            for start in range(first, last, 100):
                commands = [{"publish": {"channel": "long:a", "data": n}} for n in range(start, start + 100)]
                await c[0].post("batch", commands=commands)

        async with await connect(sdk, relay, token=token("ann"), protobuf=protobuf) as page:
            await page.subscribe("long:a")
            await relay.cut()
            await publish(0, 2000)
            await relay.restore()
            await publish(2000, 3000)
            got = await page.events.count(3000, "publication")
            assert [event["data"] for event in got] == list(range(3000))
            assert all(event["recovered"] for event in page.events.seen("subscribed", channel="long:a")[1:])


@pytest.mark.parametrize(
    ("asked", "setting"),
    [({"recoverable": True}, "recovery"), ({"joinLeave": True}, "join_leave"), ({"delta": "fossil"}, "delta")],
)
async def test_an_option_that_is_off_is_named_to_the_operator(asked: dict, setting: str) -> None:
    async with cluster(2) as c, await connect("js", c[1], token=token("ann")) as page:
        await page.subscribe("readonly:a", **asked)
        await c[1].wait_for_log("subscription.partly_served", f"namespaces.readonly.{setting}")
        for name in ("ann", "readonly:a"):
            assert f"namespaces.readonly.{setting}" in str((await call(c[0], "find", name=name))["hints"])
