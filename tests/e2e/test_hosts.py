"""Network partitions and firewalls, on three hosts with separate addresses."""

import asyncio
import contextlib
import time

import pytest
from harness import API_KEY, FAILURE_DETECTION_S, Reads, cluster, connect, eventually, token
from harness.hosts import hosts
from harness.node import orbweb

pytestmark = pytest.mark.hosts


@contextlib.asynccontextmanager
async def cluster_on_hosts(**options):
    with hosts(3) as machines:
        async with cluster_of(machines, **options) as c:
            yield c, machines


@contextlib.asynccontextmanager
async def cluster_of(machines, before=lambda c, machines: None, **options):
    async with cluster(0, **options) as c:
        for host in machines:
            c.node(host.name, host=host.address, prefix=host.prefix)
        before(c, machines)
        for node in c:
            node.launch()
        for node in c:
            await node.ready()
        await c.settled()
        yield c


async def publish_all(client, channel, numbers):
    for number in numbers:
        await client.publish(channel, number)


async def unready(node):
    async def refuses():
        return await node.get_status_code("/readyz") == 503

    await eventually(refuses, 15, "the host that is cut off says it isn't ready")


@pytest.mark.parametrize("mode", ["unplugged", "filtered"])
async def test_a_partitioned_host_rejoins(mode):
    async with cluster_on_hosts() as (c, machines):
        away = machines[2]
        kept, lost = await c.key(c[0]), await c.key(c[2])
        async with (
            await connect("python", c[1], token=token("alice")) as alice,
            await connect("python", c[2], token=token("bob")) as bob,
        ):
            await alice.subscribe(kept)
            await bob.subscribe(kept)
            await publish_all(alice, kept, range(5))
            await bob.events.count(5, "publication", channel=kept)

            if mode == "unplugged":
                away.unplug()
            else:
                away.cut_peers()

            async def without_it():
                owners = await asyncio.gather(c[0].owner(lost), c[1].owner(lost))
                return c[2].name not in owners

            await eventually(without_it, 5, "the others go on without it")
            await publish_all(alice, kept, range(5, 20))
            if mode == "filtered":
                # It still responds, and knows that it has no quorum: one of three is less than half.
                await unready(c[2])

            if mode == "unplugged":
                away.plug()
            else:
                away.heal_peers()
            await c.settled(within=30)
            await publish_all(alice, kept, range(20, 25))
            got = await bob.events.count(25, "publication", within=25, channel=kept)
            assert [event["data"] for event in got] == list(range(25))


@pytest.mark.parametrize("mode", [{}, {"outbound": False}, {"inbound": False}], ids=["cut off", "inbound", "outbound"])
async def test_a_replaced_owner_serves_no_stale_reads(mode):
    async with (
        cluster_on_hosts() as (c, machines),
        await connect("python", c[0], token=token("alice")) as alice,
    ):
        channel = await c.key(c[2])
        async with Reads(c[2], channel) as reads:
            await c[0].call("publish", channel=channel, data="before")
            await reads.more()
            machines[2].cut_peers(**mode)
            cut = time.monotonic()
            await c[0].publish_until_acknowledged(channel, "after")
            await alice.subscribe(channel)
            resumed_at = time.monotonic()
            await reads.more(60)
            # Until it is fully isolated, it may still see one peer and consider the other dead, along with that peer's
            # clients.
            await unready(c[2])
            machines[2].heal_peers()
            await c.settled(within=30)
            healed_at = time.monotonic()
            await reads.more()
            await reads.stop()
        assert ["before"] in reads.histories(until=cut), "it served no reads while it was the owner"
        for got in reads.histories(resumed_at):
            assert got == ["before", "after"]
        for users in reads.users(resumed_at):
            assert users == {"alice"}
        assert reads.histories(healed_at) and reads.users(healed_at), (
            "it serves no reads after the partition has healed"
        )


async def test_with_majority_a_lock_has_one_holder_during_a_partition():
    # The minority side has enough nodes for the replication factor.
    async with cluster_on_hosts(args=("--set", "partition=majority", "--set", "copies=1")) as (c, machines):
        lock = {"key": "lock", "if_absent": True}
        machines[2].cut_peers()
        await unready(c[2])

        async def take(node):
            return (await node.post("value_set", value=node.name, **lock)).get("result")

        await eventually(lambda: take(c[0]), 15, "the greater part serves")
        assert await eventually(lambda: take(c[1]), 15) == {"done": False}
        assert await take(c[2]) is None
        assert (await c[1].call("value_get", key="lock"))["value"] == c[0].name


def block_tcp_of_peers(c, machines):
    for host in machines:
        host.block_tcp(*(node.mesh_port for node in c))


async def test_a_process_crash_on_a_host_is_detected_immediately():
    async with cluster_on_hosts() as (c, _):
        await c.wait_for_liveness_connections()
        key = await c.key(c[2])
        started = time.monotonic()
        c[2].kill()
        await c.gone(c[2], key, within=1.5, poll=0.005)
        assert time.monotonic() - started < 0.3


@pytest.mark.parametrize("blocked", ["from the start", "later"])
async def test_gossip_detects_failures_when_tcp_between_peers_is_dropped(blocked):
    options = {"before": block_tcp_of_peers} if blocked == "from the start" else {}
    async with cluster_on_hosts(**options) as (c, machines):
        if blocked == "later":
            await c.wait_for_liveness_connections()
            block_tcp_of_peers(c, machines)
        else:
            assert [await node.counter("orbweb_lifeline_up") for node in c] == [0, 0, 0]
        key = await c.key(c[2])
        c[2].kill()
        assert await c.gone(c[2], key, within=1.5) > FAILURE_DETECTION_S
        await c.settled()


async def test_two_hosts_that_cannot_reach_each_other_relay_through_the_third():
    async with cluster_on_hosts() as (c, machines):
        channel = await c.key(c[2])
        machines[0].cut_peers(machines[2])
        async with (
            await connect("python", c[0], token=token("alice")) as alice,
            await connect("python", c[1], token=token("bob")) as bob,
        ):

            async def through():
                with contextlib.suppress(Exception):
                    await alice.subscribe(channel)
                    await alice.publish(channel, "through the third")
                    return True

            await bob.subscribe(channel)
            await eventually(through, 20, "a publication to an owner out of direct reach")
            await bob.events.next("publication", channel=channel, data="through the third")
            await alice.events.next("publication", channel=channel, data="through the third")
            # All three stay in the view: one broken link of three removes no node.
            await c.settled()
            machines[0].heal_peers()
            await publish_all(alice, channel, range(5))
            got = [await bob.events.next("publication", channel=channel, data=n) for n in range(5)]
            assert len(got) == 5


async def test_doctor_detects_a_firewall_that_allows_only_established_connections():
    async with cluster_on_hosts() as (c, machines):

        async def has_reported() -> str:
            doctor_args = ("doctor", "--node", c[1].http, "--api-key", API_KEY)
            return (await asyncio.to_thread(orbweb, *doctor_args, check=False)).stdout

        assert "ok     ports: " in await has_reported()
        # The existing links stay up, so there is no other symptom.
        machines[0].block_unsolicited_udp()
        reported = await has_reported()
        one = c[0].name
        for other in (c[1].name, c[2].name):
            assert f"FAIL   ports: {other} can't open a UDP connection to {one}" in reported, reported
        assert "ok     links: " in reported and f"let the firewall of {one} accept new UDP packets" in reported, (
            reported
        )
