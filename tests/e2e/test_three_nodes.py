"""Three nodes. Every publication is delivered, whichever nodes have the publisher, the owner and the subscriber."""

import asyncio
import contextlib
import re
import signal

import pytest
from cent import InfoRequest, PublishRequest
from harness import Load, TcpRelay, api, cluster, connect, eventually, time_limit, token
from harness.node import orbweb
from harness.settings import API_KEY


@pytest.mark.parametrize("prefix", ["room-", "chat:"], ids=["ephemeral", "history"])
async def test_publisher_owner_and_subscriber_on_three_nodes(sdk, prefix):
    async with cluster(3) as c:
        publisher, owner, subscriber = c
        channel = await c.key(owner, prefix)
        async with (
            await connect(sdk, publisher, token=token("alice")) as alice,
            await connect(sdk, subscriber, token=token("bob")) as bob,
        ):
            await alice.subscribe(channel)
            await bob.subscribe(channel)
            for number in range(20):
                await alice.publish(channel, number)
            got = await bob.events.count(20, "publication", channel=channel)
            assert [event["data"] for event in got] == list(range(20))
            offsets = [0] * 20 if prefix == "room-" else list(range(1, 21))
            assert [event["offset"] for event in got] == offsets


async def test_a_subscriber_whose_node_has_missed_publications_subscribes_again(sdk):
    async with cluster(3, args=("--set", "memory_max=128MiB")) as c:
        channel, key = await c.key(c[0], "room-"), await c.key(c[2])
        async with await connect(sdk, c[2], token=token("bob")) as bob:
            await bob.subscribe(channel)
            c[2].pause()
            try:
                await c.gone(c[2], key)
                # This is more than the owner queues for a missing node.
                for _ in range(100):
                    await c[0].call("publish", channel=channel, data="x" * 60_000)
            finally:
                c[2].resume()

            await bob.events.count(2, "subscribed", channel=channel)
            await c[0].wait_for_log("publications.dropped")
            await c[0].call("publish", channel=channel, data="later")
            await bob.events.next("publication", channel=channel, data="later")


async def test_an_inbox_reaches_all_devices_wherever_they_are(sdk):
    async with cluster(3) as c:
        async with contextlib.AsyncExitStack() as stack:
            devices = [await stack.enter_async_context(await connect(sdk, node, token=token("alice"))) for node in c]
            other = await stack.enter_async_context(await connect(sdk, c[1], token=token("bob")))
            for number, node in enumerate(c):
                async with api(node) as server:
                    await server.publish(PublishRequest(channel="#alice", data={"from": number}))
            for device in devices:
                got = await device.events.count(3, "publication", channel="#alice")
                assert [event["data"]["from"] for event in got] == [0, 1, 2]
            assert other.events.seen("publication") == []


async def test_presence_counts_all_nodes(sdk):
    async with cluster(3) as c:
        async with contextlib.AsyncExitStack() as stack:
            for name, node in zip("xyz", c, strict=True):
                client = await stack.enter_async_context(await connect(sdk, node, token=token(name)))
                await client.subscribe("chat:room")
            assert sorted((await client.presence("chat:room")).values()) == ["x", "y", "z"]
            assert await client.presence_stats("chat:room") == {"clients": 3, "users": 3}


async def test_a_client_recovers_on_another_node(sdk):
    async with cluster(3) as c, TcpRelay(c[0]) as relay:
        channel = await c.key(c[2])
        async with (
            await connect(sdk, relay, token=token("alice")) as alice,
            await connect(sdk, c[1], token=token("bob")) as bob,
        ):
            await alice.subscribe(channel)
            await bob.subscribe(channel)
            await bob.publish(channel, 0)
            await alice.events.next("publication", channel=channel)
            await relay.cut()
            for number in range(1, 6):
                await bob.publish(channel, number)
            relay.to(c[1])
            await relay.restore()
            await alice.events.next("subscribed", channel=channel, was_recovering=True, recovered=True)
            got = await alice.events.count(6, "publication", channel=channel)
            assert [event["data"] for event in got] == list(range(6))


async def test_order_holds_for_each_sender_across_nodes():
    async with cluster(3) as c:
        channel = await c.key(c[1])
        async with contextlib.AsyncExitStack() as stack:
            clients = [
                await stack.enter_async_context(await connect("python", node, token=token(node.name))) for node in c
            ]
            for client in clients:
                await client.subscribe(channel)

            async def publish(client, name):
                for number in range(100):
                    await client.publish(channel, [name, number])

            await asyncio.gather(*(publish(x, n.name) for x, n in zip(clients, c, strict=True)))
            received = []
            for client in clients:
                got = await client.events.count(300, "publication", channel=channel)
                received.append([tuple(event["data"]) for event in got])
            assert received[0] == received[1] == received[2]
            for node in c:
                mine = [number for name, number in received[0] if name == node.name]
                assert mine == list(range(100))


async def test_every_node_reports_the_same_owner_and_info_lists_all_nodes():
    async with cluster(3) as c:
        for number in range(30):
            owners = {await node.owner(f"key-{number}") for node in c}
            assert len(owners) == 1
        async with api(c[2]) as server:
            nodes = (await server.info(InfoRequest())).nodes
            assert sorted(node.name for node in nodes) == sorted(node.name for node in c)


async def test_status_and_owner_on_the_command_line():
    async with cluster(3) as c:
        env = {"ORBWEB_API_KEY": API_KEY}
        text = await asyncio.to_thread(orbweb, "status", "--node", c[1].http, env=env)
        assert all(node.name in text.stdout for node in c)
        assert "disagree" not in text.stdout
        text = await asyncio.to_thread(orbweb, "owner", "alice", "--node", c[1].http, env=env)
        assert await c[0].owner("alice") in text.stdout
        nobody = await asyncio.to_thread(orbweb, "status", "--node", "http://127.0.0.1:1", env=env, check=False)
        assert nobody.returncode != 0 and "127.0.0.1:1" in nobody.stderr


async def test_a_fourth_node_joins_under_load_and_takes_its_share():
    async with cluster(3) as c:
        before = await c.slots()
        rooms = [f"chat:{number}" for number in range(24)]
        load = Load([f"long:{number}" for number in range(24)], pause=0.05)
        async with present(rooms, c[0], c[1]), load:
            for node in c.nodes[:3]:
                await load.listen(node.name, node)
            await load.listen("js", c[0], sdk="js")
            await load.publish_on(*c.nodes[:3])
            await load.wait_for_progress()
            here = await presence(rooms, c)
            late = await c.add("n4", join=[c[1]])
            await c.settled()
            after = await c.slots()
            assert after["n4"] > 16384 / 4 / 2, after
            assert all(after[name] <= before[name] for name in before), (before, after)
            moved = [channel for channel in load.channels if await c[0].owner(channel) == "n4"]
            assert moved, "no channel of the load moved to the new node"
            assert "n4" in [await c[0].owner(room) for room in rooms]
            assert await presence(rooms, c) == here
            await load.wait_for_progress()
            # A client of the new node can read publications from before the node joined.
            async with await connect("python", late, token=token("newcomer")) as newcomer:
                await newcomer.subscribe(moved[0])
                history = await newcomer.history(moved[0], limit=300)
                assert history["publications"][0]["offset"] == 1
            await load.stop()
            await load.check()


async def test_a_node_that_leaves_under_load_loses_nothing():
    async with cluster(3) as c, TcpRelay(c[2], c[0], c[1]) as relay:
        rooms = [await c.key(c[2], "chat:")]
        load = Load([f"long:{number}" for number in range(24)], pause=0.05)
        async with present(rooms, c[0], c[1]), load:
            await load.listen("stays", c[0])
            moves = await load.listen("moves", relay)
            await load.publish_on(c[0], c[1])
            await load.wait_for_progress()
            here = await presence(rooms, c)
            c[2].terminate()
            assert await c[2].exit_code() == 0
            assert await presence(rooms, c.running) == here
            await moves.events.next("connected")
            assert moves.events.seen("connecting", code=3001), moves.events.seen("connecting")
            await c.settled()
            await load.wait_for_progress()
            await load.stop()
            await load.check()


@contextlib.asynccontextmanager
async def present(channels, *nodes):
    """Subscribes one user on each node to these channels."""
    async with contextlib.AsyncExitStack() as stack:
        for node in nodes:
            user = f"user-of-{node.name}"
            client = await stack.enter_async_context(await connect("python", node, token=token(user)))
            for channel in channels:
                await client.subscribe(channel)
        yield


async def presence(channels, nodes):
    """Returns the presence of these channels. Checks that each has two clients, and that all nodes agree."""
    reported = [[(await node.call("presence", channel=channel))["presence"] for channel in channels] for node in nodes]
    assert all(each == reported[0] for each in reported), reported
    assert all(len(clients) == 2 for clients in reported[0]), reported[0]
    return reported[0]


@pytest.mark.has_timing
async def test_a_second_signal_aborts_a_drain():
    async with cluster(2, more='drain_timeout = "1h"\n') as c:
        # A paused peer can't take over the slots, and its failure is detected only after half a second.
        c[0].pause()
        try:
            c[1].terminate()
            await eventually(lambda: "node.leaving" in c[1].log, what="the drain began")
            c[1].process.send_signal(signal.SIGINT)
            with time_limit(2):
                assert await c[1].exit_code() == 130
            assert "node.left" not in c[1].log
        finally:
            c[0].resume()


@pytest.mark.has_timing
async def test_a_drain_finishes_within_its_timeout():
    async with cluster(2, more='drain_timeout = "400ms"\n') as c:
        c[0].pause()
        try:
            c[1].terminate()
            with time_limit(2):
                assert await c[1].exit_code() == 0
            assert re.search(r"drain.timed_out.*slots_owned=[1-9]", c[1].log), c[1].log
        finally:
            c[0].resume()


@pytest.mark.has_timing
async def test_a_drain_with_no_other_node_up_finishes_at_once():
    async with cluster(2, more='drain_timeout = "1h"\n') as c:
        for node in c:
            node.terminate()
            with time_limit(5):
                assert await node.exit_code() == 0


async def test_a_drain_waits_for_a_node_that_has_just_died():
    async with cluster(2, more='drain_timeout = "1h"\n', disk=False) as c:
        await c[1].call("publish", channel="long:kept", data="kept")
        c[0].kill()
        await c.gone(c[0], "long:kept")
        c[1].terminate()
        await eventually(lambda: "node.leaving" in c[1].log, what="the drain began")
        await c[0].start()
        assert await c[1].exit_code() == 0
        history = await c[0].call("history", channel="long:kept", limit=10)
        assert [pub["data"] for pub in history["publications"]] == ["kept"]
