"""Replication: how many nodes store an acknowledged write, and how nodes report that."""

import asyncio
import time

import pytest
from cent import HistoryRequest, PublishRequest
from harness import API_KEY, TcpRelay, api, assert_timing, cluster, connect, eventually, time_limit, token
from harness.bulk import Bulk
from harness.feed import resumed
from harness.node import orbweb
from harness.recorder import REFUSED, Recorder
from harness.settings import config
from harness.traffic import Traffic

# How long two nodes must have been up and fully replicated before one may serve alone.
STABLE_S = 10
# How long slots are under-replicated before the node logs it.
UNDER_REPLICATED_S = 10
# Bounds, in seconds, from the failure of one node until the other acknowledges a write. It waits for 3 s.
ALONE_S = 3.0, 5.5
# The streams of which a restarted node gets snapshots, and the channels that clients publish to meanwhile.
STREAMS, STREAM_BYTES = 1000, 2000
CHANNELS = [f"long:live-{number}" for number in range(8)]


async def publish(node, channel, **more):
    """Publishes through the server API and returns the result."""
    return await node.call("publish", channel=channel, data={"n": 1}, **more)


async def test_a_publication_is_stored_on_as_many_nodes_as_configured():
    for copies in (2, 3):
        async with cluster(4, more=f"copies = {copies}\n") as c:
            for number in range(12):
                response = await publish(c[number % 4], f"chat:{number}")
                assert response["copies"] == copies, response
            assert "copies" not in await publish(c[0], "ephemeral")
            await c.wait_healthy()


async def test_a_restarted_node_is_ready_only_when_all_slots_are_fully_replicated():
    recorder = Recorder()
    async with cluster(3, peers=True) as c, Bulk(c.nodes) as bulk:
        await bulk.broadcast([f"long:{n}" for n in range(STREAMS)], data="x" * STREAM_BYTES)
        await c.wait_healthy()
        victim, others = c[2], c.nodes[:2]
        traffic = Traffic(others, recorder, CHANNELS, rate=200, recovering_clients=4, sdks=())
        async with traffic:
            for at_once in (False, True):
                await recorder.reaches(recorder.acknowledged + 100)
                key = await c.key(victim)
                victim.kill()
                if not at_once:
                    await c.gone(victim, key)
                victim.launch()
                await victim.ready(poll=0.01)
                reported = await victim.members()
                claims = reported[victim.name]["slots_owned"], reported[victim.name]["slots_claiming"]
                assert claims[0] > 0 and claims[1] == 0, claims
                for name in ("slots_unrepaired", "slots_under_replicated", "slots_astray"):
                    short = {node.name: reported[node.name][name] for node in c}
                    assert not any(short.values()), (name, short)
                await c.wait_healthy()
            await traffic.stop()
            assert not any((await traffic.arrived()).values())


async def test_a_rolling_restart_changes_the_replication_factor():
    """From 2 to 3 and back, under load. Once 3 is in effect, two of the three nodes may fail at once."""
    recorder = Recorder()
    async with cluster(3, peers=True) as c:
        sdks = ("js", "python")
        async with Traffic(c, recorder, CHANNELS, rate=200, recovering_clients=4, sdks=sdks) as traffic:
            await change_copies(c, recorder, 2, 3)
            assert recorder.count(REFUSED) == 0, traffic.failures
            for victim in c.nodes[:2]:
                victim.kill()
            for victim in c.nodes[:2]:
                victim.launch()
            await c.wait_healthy()
            refused = recorder.count(REFUSED)
            await change_copies(c, recorder, 3, 2)
            assert recorder.count(REFUSED) == refused, traffic.failures
            await traffic.stop()
            missing = await traffic.arrived()
    assert not any(missing.values()), missing
    for subscriber_log in recorder.subscriber_logs:
        assert (subscriber_log.gaps, subscriber_log.never_sent, subscriber_log.duplicates) == ([], [], []), (
            subscriber_log
        )


async def change_copies(c, recorder, before, after):
    """Does a rolling restart with a new replication factor; each node restarts as soon as the previous one is ready.
    The smallest configured factor is in effect."""
    for node in c:
        await recorder.reaches(recorder.acknowledged + 100)
        node.config_path.write_text(config(f"copies = {after}\n"))
        node.terminate()
        assert await node.exit_code() == 0
        await node.start()
        is_last = node is c[len(c) - 1]
        holds = after if is_last else min(before, after)
        members = await node.members()
        reported = {name: (member["copies"], member["copies_set"]) for name, member in members.items()}
        assert {copies for copies, _ in reported.values()} == {holds}, reported
        assert reported[node.name] == (holds, after)
        assert await node.counter("orbweb_serving_copies") == holds
        if after > before and not is_last:
            await node.wait_for_log("copies.held_back")
        else:
            assert "copies.held_back" not in node.log
        response = await publish(node, "chat:held")
        assert response["copies"] >= holds, response
    await c.wait_healthy()


async def test_a_single_node_reports_that_it_is_standalone():
    async with cluster(1) as c:
        assert (await publish(c[0], "chat:a"))["copies"] == 1
        assert (await c[0].members())["n1"]["serving"] == "standalone"
        assert await c[0].counter("orbweb_serving_standalone") == 1
        await c[0].wait_for_log("node.standalone")
        status = await asyncio.to_thread(orbweb, "status", "--node", c[0].http, "--api-key", API_KEY)
        assert "info: n1 is standalone: it acknowledges with fewer replicas" in status.stdout


@pytest.mark.has_timing
async def test_a_node_reports_that_it_is_degraded_until_its_peer_returns():
    async with cluster(2, peers=True, more='degraded = "accept"\n') as c:
        assert (await publish(c[0], "chat:a"))["copies"] == 2
        await c.wait_healthy()
        killed = time.monotonic()
        c[1].kill()
        # The node first waits for its peer to return, and then serves alone.
        with time_limit(5):
            assert (await c[0].publish_until_acknowledged("chat:a", 1))["copies"] == 1

        async def has_reported():
            report = (await c[0].members())["n1"]
            short = [report[name] for name in ("slots_under_replicated", "slots_unrepaired")]
            return report["serving"] == "degraded" and short == [1, 0]

        await eventually(has_reported, what="status says so")
        assert await c[0].counter("orbweb_serving_degraded") == 1
        assert await c[0].counter("orbweb_slot_under_replicated") == 1
        await c[0].wait_for_log("node.degraded")
        status = await asyncio.to_thread(orbweb, "status", "--node", c[0].http, "--api-key", API_KEY)
        assert "warning: n1 is degraded: it acknowledges with fewer replicas" in status.stdout
        remedy = "start the missing members" if "quorum" in status.stdout else "add nodes"
        assert f"warning: n1 has too few replicas of 1 slot: {remedy}" in status.stdout
        await eventually(lambda: "slots.under_replicated" in c[0].log, what="the log tells of it")
        assert time.monotonic() - killed >= UNDER_REPLICATED_S, "brief under-replication must not be logged"
        await c[1].start()
        await c.wait_healthy()
        assert (await publish(c[0], "chat:a"))["copies"] == 2
        await eventually(lambda: "slots.replicated" in c[0].log, what="the log tells of the end")


@pytest.mark.has_timing
async def test_the_second_node_serves_alone_with_all_data_that_the_first_stored_standalone():
    """With the default, `degraded = "half"`."""
    async with cluster(1) as c:
        names = [f"chat:{number}" for number in range(16)]
        for name in names:
            assert (await publish(c[0], name))["copies"] == 1
            kept = await c[0].call("session_set", user=name, key="kept", value=name)
            assert kept["copies"] == 1
        await c.add()
        await c.wait_healthy()
        room = await c.key(c[0])
        assert room in names
        async with (
            TcpRelay(c[1]) as relay,
            await connect("js", relay, token=token("alice")) as alice,
            await connect("python", c[1], token=token("bob")) as bob,
        ):
            for client in (alice, bob):
                await client.subscribe(room)
            assert (await publish(c[1], room))["copies"] == 2
            for client in (alice, bob):
                await client.events.next("publication", channel=room)
            # No node reports that its membership is stable, so this leaves a wide margin.
            await asyncio.sleep(1.5 * STABLE_S)
            await relay.cut()
            killed = time.monotonic()
            c[0].kill()
            alone = await c[1].publish_until_acknowledged(room, "alone")
            waited = time.monotonic() - killed
            assert (alone["copies"], alone["offset"]) == (1, 3)
            await relay.restore()
            await resumed(alice, room)
            for client in (alice, bob):
                await client.events.next("publication", channel=room, data="alone")
                got = [event["data"] for event in client.events.seen("publication", channel=room)]
                assert got == [{"n": 1}, "alone"]
            again = bob.events.seen("subscribed", channel=room)[1:]
            assert all(event["recovered"] for event in again), again
        print(f"acknowledged {waited:.2f} s after the kill")
        assert waited >= ALONE_S[0]
        assert_timing(waited <= ALONE_S[1], waited)
        for name in names:
            history = (await c[1].call("history", channel=name, limit=10))["publications"]
            more = [{"n": 1}, "alone"] if name == room else []
            assert [pub["data"] for pub in history] == [{"n": 1}, *more]
            kept = await c[1].call("session_get", user=name)
            assert kept == {"attributes": {"kept": name}}
        assert (await c[1].members())["n2"]["serving"] == "degraded"


async def test_a_node_that_may_not_serve_degraded_refuses_writes():
    async with cluster(2, peers=True, more='degraded = "refuse"\n') as c, api(c[0]) as server:
        await publish(c[0], "chat:a")
        c[1].kill()
        await eventually(lambda: refuses(c[0]), what="a refusal")
        assert await c[0].get_status_code("/readyz") == 503
        await c[1].start()
        await c.wait_healthy()
        await publish(c[0], "chat:a")
        history = await server.history(HistoryRequest(channel="chat:a", limit=10))
        offsets = [publication.offset for publication in history.publications]
        # A refused publication may or may not be stored; the acknowledged ones must be.
        assert offsets == list(range(1, len(offsets) + 1)) and len(offsets) >= 2


async def refuses(node):
    response = await node.post("publish", channel="chat:a", data=1)
    return response.get("error", {}).get("code") == 100


async def test_an_idempotency_key_outlives_the_owner():
    async with cluster(3) as c, api(c[0]) as server:
        channel = await c.key(c[2])
        request = PublishRequest(channel=channel, data="once", idempotency_key="key-1")
        first = await server.publish(request)
        assert (await server.publish(request)).offset == first.offset
        c[2].kill()
        again = await server.publish(request)
        assert (again.offset, again.epoch) == (first.offset, first.epoch)
        history = await server.history(HistoryRequest(channel=channel, limit=10))
        assert [publication.data for publication in history.publications] == ["once"]
