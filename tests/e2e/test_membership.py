"""Cluster membership: nodes join, fail, rejoin and are rejected."""

import asyncio
import contextlib
import math
import statistics
import time

import pytest
from cent import CentApiResponseError, PublishRequest
from harness import (
    API_KEY,
    FAILURE_DETECTION_S,
    Load,
    ProcessExited,
    Reads,
    TcpRelay,
    api,
    assert_timing,
    cluster,
    connect,
    eventually,
    time_limit,
    token,
)
from harness.node import orbweb


@pytest.mark.has_timing
async def test_a_killed_node_is_removed_from_every_view():
    async with cluster(3) as c:
        victim = c[2]
        key = await c.key(victim)
        victim.kill()
        with time_limit(1.5):
            await c.gone(victim, key)
        await c.settled()


@pytest.mark.has_timing
async def test_a_killed_process_is_detected_by_its_liveness_connections():
    async with cluster(3) as c:
        taken = []
        for victim in (c[2], c[1], c[2], c[1], c[2]):
            await c.wait_for_liveness_connections()
            key = await c.key(victim)
            survivors = [node for node in c if node is not victim]
            deaths = sum(node.log.count("member.dead") for node in survivors)
            started = time.monotonic()
            victim.kill()
            await c.gone(victim, key, poll=0.005)
            taken.append(time.monotonic() - started)
            # A heartbeat timeout would be logged as `member.lost`.
            await eventually(lambda: sum(node.log.count("member.dead") for node in survivors) > deaths)
            await c.settled()
            await victim.start()
            await c.settled()
        print("noticed after", [round(seconds, 3) for seconds in taken])
        assert_timing(statistics.median(taken) < 0.15 and max(taken) < 1.5, taken)


@pytest.mark.has_timing
async def test_a_paused_process_keeps_its_liveness_connections_and_is_detected_by_missing_heartbeats():
    async with cluster(3) as c:
        await c.wait_for_liveness_connections()
        key = await c.key(c[2])
        started = time.monotonic()
        c[2].pause()
        try:
            # Its kernel keeps the TCP connections open, so only gossip can detect the failure.
            with time_limit(5):
                await c.gone(c[2], key, poll=0.005)
            assert time.monotonic() - started > FAILURE_DETECTION_S
            for node in (c[0], c[1]):
                assert await node.counter("orbweb_lifeline_cut_total") == 0
                assert await node.counter("orbweb_lifeline_up") == 2
        finally:
            c[2].resume()
        await c.settled()


async def pause_until_removed(c, node, key):
    node.pause()
    try:
        await c.gone(node, key)
    finally:
        node.resume()


async def flap(c, *nodes):
    """Pauses the nodes in turn, until flap damping would keep each without slots for 8 s."""
    keys = [await c.key(node) for node in nodes]
    for node, key in 2 * list(zip(nodes, keys, strict=True)):
        await pause_until_removed(c, node, key)
        await c.settled()
    for node, key in zip(nodes, keys, strict=True):
        await pause_until_removed(c, node, key)


@pytest.mark.timing
async def test_two_flapping_nodes_of_three_serve_as_soon_as_they_run():
    async with cluster(3) as c:
        await flap(c, c[1], c[2])
        with time_limit(3):
            # Start with the node that resumed last: its delay begins only when the others hear from it.
            for node in (c[2], c[1], c[0]):
                for channel in range(10):
                    await node.publish_until_acknowledged(f"chat:{channel}", "after")


@pytest.mark.timing
async def test_a_flapping_node_counts_as_soon_as_the_quorum_needs_it():
    async with cluster(5, args=("--set", "partition=majority")) as c:
        keys = [await c.key(node) for node in (c[3], c[4])]
        await flap(c, c[2])
        # The delay begins when the others hear from it again.
        await c[2].publish_until_acknowledged("chat:1", "resumed")
        c[3].kill()
        c[4].kill()
        with time_limit(4):
            # Only a majority can take over the slots of the killed nodes.
            for node in (c[2], c[1], c[0]):
                for key in keys:
                    await node.publish_until_acknowledged(key, "after")
        await c.settled()


ONE_COPY = "copies = 1\n"


async def test_streams_of_a_killed_owner_continue_from_their_positions(sdk):
    async with cluster(3) as c, TcpRelay(c[0]) as relay:
        channel = await c.key(c[2])
        async with (
            await connect(sdk, relay, token=token("alice")) as alice,
            await connect(sdk, c[1], token=token("bob")) as bob,
        ):
            await alice.subscribe(channel)
            await bob.subscribe(channel)
            await bob.publish(channel, "before")
            await alice.events.next("publication", channel=channel, data="before")
            await relay.cut()
            await bob.publish(channel, "missed")
            c[2].kill()
            await c.gone(c[2], channel)
            await relay.restore()
            await alice.events.next("subscribed", channel=channel, was_recovering=True, recovered=True)
            # The publish waits for the new owner, so no client has to retry.
            await bob.publish(channel, "after")
            for client in (alice, bob):
                await client.events.next("publication", channel=channel, data="after")
                got = [event["data"] for event in client.events.seen("publication")]
                assert got == ["before", "missed", "after"]
                again = client.events.seen("subscribed", channel=channel)[1:]
                assert all(event["recovered"] for event in again), again


async def test_an_inbox_of_a_killed_owner_continues_without_a_reconnect(sdk):
    async with cluster(3) as c, api(c[1]) as server:
        user = await c.key(c[2], "user-")
        inbox = f"#{user}"
        async with await connect(sdk, c[0], token=token(user)) as alice:
            await alice.events.next("subscribed", channel=inbox, server=True)
            before = await server.publish(PublishRequest(channel=inbox, data="before"))
            await alice.events.next("publication", channel=inbox, data="before")
            c[2].kill()
            after = await server.publish(PublishRequest(channel=inbox, data="after"))
            await alice.events.next("publication", channel=inbox, data="after")
            got = [event["data"] for event in alice.events.seen("publication", channel=inbox)]
            assert got == ["before", "after"]
            assert (before.offset, after.offset) == (1, 2)
            assert len(alice.events.seen("connected")) == 1, "the client had to reconnect"


async def give_up(node):
    """Gives up the data of missing nodes. Until then, it may return with them."""
    await asyncio.to_thread(orbweb, "give-up-values", "--node", node.http, "--api-key", API_KEY)


async def test_without_replication_streams_of_a_killed_owner_report_a_gap(sdk):
    async with cluster(3, more=ONE_COPY) as c, TcpRelay(c[0]) as relay:
        channel = await c.key(c[2])
        async with (
            await connect(sdk, relay, token=token("alice")) as alice,
            await connect(sdk, c[1], token=token("bob")) as bob,
        ):
            await alice.subscribe(channel)
            await bob.subscribe(channel)
            await bob.publish(channel, "before")
            await alice.events.next("publication", channel=channel, data="before")
            await relay.cut()
            c[2].kill()
            await c.gone(c[2], channel)
            await relay.restore()
            await alice.events.next("subscribed", channel=channel, was_recovering=True, recovered=True)
            await give_up(c[0])
            # Both clients are notified of the gap: the one that has reconnected, and the one that stayed connected.
            for client in (alice, bob):
                await client.events.next("subscribed", channel=channel, was_recovering=True, recovered=False)
            # Both receive publications from the new owner.
            await until_published(bob, channel, "after")
            await alice.events.next("publication", channel=channel, data="after")
            await bob.events.next("publication", channel=channel, data="after")


async def test_without_replication_an_inbox_of_a_killed_owner_restarts_and_reports_a_gap(sdk):
    async with cluster(3, more=ONE_COPY) as c, api(c[1]) as server:
        user = await c.key(c[2], "user-")
        inbox = f"#{user}"
        async with await connect(sdk, c[0], token=token(user)) as alice:
            await alice.events.next("subscribed", channel=inbox, server=True)
            await server.publish(PublishRequest(channel=inbox, data="before"))
            await alice.events.next("publication", channel=inbox, data="before")
            c[2].kill()

            async def publish(data):
                try:
                    return await server.publish(PublishRequest(channel=inbox, data=data))
                except CentApiResponseError as error:
                    assert error.code == 100, error

            await eventually(lambda: publish("after"), what="a publish after the owner changed")
            await alice.events.next("publication", channel=inbox, data="after")
            await give_up(c[0])
            # The connection never failed. The node closes it, because it can't report the gap on an open connection.
            await alice.events.next("connecting", code=3010)
            await alice.events.next("subscribed", channel=inbox, was_recovering=True, recovered=False)

            await publish("later")
            await alice.events.next("publication", channel=inbox, data="later")
            got = [event["data"] for event in alice.events.seen("publication", channel=inbox)]
            assert got == ["before", "after", "later"]


async def test_presence_is_restored_after_its_owner_is_killed(sdk):
    async with cluster(3) as c:
        channel = await c.key(c[2])
        async with contextlib.AsyncExitStack() as stack:
            clients = {}
            for name, node in (("alice", c[0]), ("bob", c[1])):
                clients[name] = await stack.enter_async_context(await connect(sdk, node, token=token(name)))
                await clients[name].subscribe(channel)
            c[2].kill()
            await c.gone(c[2], channel)

            async def both():
                with contextlib.suppress(Exception):
                    return sorted((await clients["alice"].presence(channel)).values()) == [
                        "alice",
                        "bob",
                    ]

            await eventually(both, what="presence with both again")


async def test_clients_of_a_killed_node_reconnect_to_another_and_miss_nothing(sdk):
    async with cluster(3) as c, TcpRelay(c[2], c[0]) as relay:
        channel = await c.key(c[1])
        async with (
            await connect(sdk, relay, token=token("alice")) as alice,
            await connect(sdk, c[0], token=token("bob")) as bob,
        ):
            await alice.subscribe(channel)
            await bob.subscribe(channel)
            await bob.publish(channel, 0)
            await alice.events.next("publication", channel=channel)
            c[2].kill()
            for number in range(1, 6):
                await bob.publish(channel, number)
            await alice.events.next("subscribed", channel=channel, was_recovering=True, recovered=True)
            got = await alice.events.count(6, "publication", channel=channel)
            assert [event["data"] for event in got] == list(range(6))


@pytest.mark.parametrize("address", ["same", "another"])
@pytest.mark.has_timing
async def test_a_node_restarted_at_once_replaces_its_old_incarnation(address):
    async with cluster(3) as c:
        key, slots = await c.key(c[2]), await c.slots()
        before = (await owners_of(key, c))[0]
        if address == "another":
            c[2].move()
        with time_limit(0.05):
            c[2].kill()
            c[2].launch()

        async def replaced():
            first, *others = await owners_of(key, c)
            assert first["name"] == "n3" and first["incarnation"] != before["incarnation"]
            return all(other == first for other in others)

        # It takes 0.4 to 0.6 s if nothing else runs.
        with time_limit(2):
            await eventually(replaced, what="everybody knows the new incarnation", poll=0.01)
        await c[2].ready()
        await c.settled()
        # The ring depends on the name, so the node has its old slots back.

        async def restored():
            return await c.slots() == slots

        await eventually(restored, what="every node owns the slots that it had")


async def test_a_node_with_a_duplicate_name_is_refused_and_logs_why():
    async with cluster(2) as c:
        double = c.node("n2")
        double.launch()
        assert await double.exit_code() == 1
        # The last line of its log gives the reason and the addresses of both nodes.
        last = double.log.splitlines()[-1]
        assert last.startswith("orbweb: this node can't be part of the cluster: "), double.log
        assert c[1].mesh_address in last and double.mesh_address in last, double.log
        await c.settled()
        assert c[1].running


async def test_a_node_with_a_wrong_secret_is_rejected_and_does_not_affect_the_cluster():
    async with cluster(2) as c:
        outsider = c.node("stranger", secret=c.new_secret("other")).launch()
        try:
            await eventually(
                lambda: any(fragment in node.log for node in c for fragment in ("refused", "secret")),
                what="somebody says why the stranger is kept out",
            )
            if outsider.running:
                assert await outsider.get_status_code("/readyz") == 503
            for node in c.nodes[:2]:
                assert sorted(await node.members()) == ["n1", "n2"]
                # The node logs this once for each source, however often the source retries.
                assert sum("secret" in line for line in node.log.splitlines()) <= 2

            async def counted():
                return await c[0].counter("orbweb_link_refused_total") >= 2

            # The rejected node retries, and each attempt is counted.
            await eventually(counted, what="refusals are counted")
        finally:
            if outsider.running:
                outsider.kill()


async def test_the_secret_is_rotated_node_by_node():
    async with cluster(2) as c:
        old, new = c.secret, c.new_secret("new")
        # First all nodes accept both secrets, then all use the new one, then the old one is removed.
        for secret, accepted in ((old, new), (new, old), (new, None)):
            for node, other in ((c[1], c[0]), (c[0], c[1])):
                node.terminate()
                assert await node.exit_code() == 0
                node.secret, node.join = secret, [other]
                node.args = ["--set", f"previous_secret_file={accepted}"] if accepted else []
                await node.start()
                await c.settled()


async def test_the_seed_may_start_last():
    async with cluster(3, start=False) as c:
        c[1].launch()
        c[2].launch()
        for node in (c[1], c[2]):
            await eventually(lambda node=node: serves(node), what="its HTTP side")
        # c[1] and c[2] know only the seed: neither serves clients alone.
        assert [await node.get_status_code("/readyz") for node in (c[1], c[2])] == [503, 503]
        c[0].launch()
        for node in c:
            await node.ready()
        await c.settled()


async def test_a_node_joins_by_host_name():
    async with cluster(1) as c:
        late = await c.add(join=[f"localhost:{c[0].mesh_port}"])
        assert "--join" in late.command() and c[0].mesh_address not in late.command()
        await c.settled()
        assert sorted(await late.members()) == ["n1", "n2"]


async def test_two_nodes_that_are_each_others_seed_form_one_cluster():
    async with cluster(2, start=False) as c:
        c[0].join, c[1].join = [c[1]], [c[0]]
        c[0].launch()
        c[1].launch()
        for node in c:
            await node.ready()
        await c.settled()


@pytest.mark.has_timing
async def test_nodes_that_start_at_the_same_moment_form_one_cluster():
    async with cluster(3, start=False) as c:
        for node in c:
            node.join = [other for other in c if other is not node]
        for node in c:
            node.launch()
        # It takes half a second, plus the start of three unoptimised processes.
        with time_limit(4):
            for node in c:
                await node.ready()
            await c.settled()


async def test_a_paused_node_is_removed_and_serves_no_stale_reads_when_it_resumes():
    async with cluster(3) as c, await connect("python", c[0], token=token("alice")) as alice:
        channel = await c.key(c[2])
        async with Reads(c[2], channel) as reads:
            await c[0].call("publish", channel=channel, data="before")
            await eventually(lambda: ["before"] in reads.histories(), what="it answers as the owner")
            c[2].pause()
            try:
                await c[0].publish_until_acknowledged(channel, "after")
                await alice.subscribe(channel)
                resumed_at = time.monotonic()
                # These requests wait in the node's socket buffers until the node resumes.
                await reads.more()
            finally:
                c[2].resume()
            resumed = time.monotonic()
            await c.settled()
            await reads.more()
            await eventually(lambda: reads.histories(resumed) and reads.users(resumed), what="it answers again")
            await reads.stop()
        for since, until in ((resumed_at, resumed), (resumed, math.inf)):
            for got in reads.histories(since, until):
                assert got == ["before", "after"]
            for users in reads.users(since, until):
                assert users == {"alice"}


async def test_traffic_between_surviving_nodes_continues_while_a_node_dies():
    async with cluster(3) as c:
        channels = [await c.key(c[0], "long:a"), await c.key(c[1], "long:b")]
        async with Load(channels, pause=0.01) as load:
            await load.listen("n1", c[0])
            await load.listen("n2", c[1])
            await load.publish_on(c[0], c[1])
            await load.wait_for_progress()
            c[2].kill()
            await load.wait_for_progress(100)
            await load.stop()
            await load.check()


@pytest.mark.parametrize(
    ("arguments", "fragments"),
    [
        (["--join", "127.0.0.1:7401"], ["orbweb secret"]),
        (["--mesh-listen", "127.0.0.1:7401"], ["orbweb secret"]),
        (["--listen", "nonsense"], ["listen", "nonsense"]),
        (["--dev", "--listen", "0.0.0.0:0"], ["dev"]),
    ],
)
async def test_invalid_arguments_fail_the_start_with_an_explanation(arguments, fragments):
    async with cluster(1, start=False, mesh=False, config="") as c:
        c[0].full_args = ["serve", *arguments]
        c[0].launch()
        assert await c[0].exit_code() != 0
        assert all(fragment in c[0].log for fragment in fragments), c[0].log


async def owners_of(key, nodes):
    """Returns the name and incarnation of a key's owner, as each node reports them.

    `/api/status` would wait for a dead node.
    """
    found = await asyncio.gather(*(node.get("/api/owner", key=key) for node in nodes))
    return [each["owner"] for each in found]


async def serves(node):
    if not node.running:
        raise ProcessExited(node.log)
    return await node.get_status_code("/healthz") == 200


async def until_published(client, channel, data):
    """Retries a publish until it is acknowledged: a slot without an owner refuses it."""

    async def published():
        try:
            await client.publish(channel, data)
        except Exception:  # whatever the SDK raises: it wasn't acknowledged
            return False
        return True

    await eventually(published, what="a publish after the owner changed")
