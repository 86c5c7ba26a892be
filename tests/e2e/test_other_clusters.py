"""Two clusters with the same name and secret merge only on purpose."""

import pytest
from harness import Cluster, cluster, eventually
from harness.advice import restart, setting
from harness.node import Node

REFUSAL = "your cluster has the identity"


async def stay_apart(ours: Cluster, theirs: Cluster) -> None:
    for node in ours.running:
        await node.wait_for_log(REFUSAL)
    await ours.settled()
    await theirs.settled()


async def start_at_address_of(dead: Node, theirs: Cluster, name: str) -> Node:
    node = theirs.node(name)
    node.mesh_port = dead.mesh_port
    return await node.start()


@pytest.mark.parametrize(("host", "name"), [("127.0.0.1", "n1"), ("localhost", "other2")])
async def test_a_seed_that_was_a_member_asks_for_no_merge_but_another_address_does(host: str, name: str) -> None:
    async with cluster(3, start=False, disk=False) as ours, cluster(0, secret=ours.secret) as theirs:
        for node in ours:
            node.join = [f"{host}:{seed.mesh_port}" for seed in ours]
            node.launch()
        await theirs.add("other1")
        await ours.settled()

        ours[0].kill()
        intruder = await start_at_address_of(ours[0], theirs, name)
        await stay_apart(ours, theirs)

        # Without disks, each node learns it from the one that has restarted before. `lookalikes` has the race.
        intruder.pause()
        for node in ours.running:
            await restart(node)
        intruder.resume()
        await stay_apart(ours, theirs)

        bridge = await ours.add("bridge", join=[ours[1], theirs[0]])
        ours.nodes += theirs.nodes
        await ours.settled()
        assert sorted(await bridge.members()) == sorted(["bridge", "n2", "n3", "other1", name])


async def test_a_node_that_restarts_empty_waits_for_a_frozen_seed_although_another_cluster_answers() -> None:
    async with cluster(3, start=False, disk=False) as ours, cluster(0, secret=ours.secret) as theirs:
        for node in ours:
            node.join = [seed.mesh_address for seed in ours]
            node.launch()
        await theirs.add("other1")
        await ours.settled()
        ours[0].kill()
        await start_at_address_of(ours[0], theirs, "n1")
        await stay_apart(ours, theirs)

        ours[1].kill()
        ours[2].pause()
        ours[1].args += setting("log.level=info,orbweb::peers=debug")
        ours[1].launch()
        await eventually(lambda: "has yet to join a cluster" in ours[1].log or REFUSAL in ours[1].log)
        ours[2].resume()
        await stay_apart(ours, theirs)


async def test_disks_remember_a_seed_that_its_member_has_left() -> None:
    async with cluster(3, start=False) as ours, cluster(0, secret=ours.secret) as theirs:
        seeds = [node.mesh_address for node in ours]
        for node in ours:
            node.join = seeds
            node.args += setting("data_sync=0s")
            node.launch()
        await ours.settled()

        ours[0].kill()
        await theirs.add("other1")
        await start_at_address_of(ours[0], theirs, "other2")
        ours[0].move()
        await ours[0].start()
        await stay_apart(ours, theirs)

        for node in ours:
            node.terminate()
        for node in ours:
            assert await node.exit_code() == 0
        for node in ours:
            node.launch()
        await stay_apart(ours, theirs)


async def test_the_disk_of_a_later_member_remembers_the_seed_too() -> None:
    async with cluster(3) as ours, cluster(0, secret=ours.secret) as theirs:
        seeds = [node.mesh_address for node in ours]
        ours[0].kill()
        await theirs.add("other1")
        intruder = await start_at_address_of(ours[0], theirs, "other2")
        intruder.pause()
        later = await ours.add("later", join=seeds)
        later.terminate()
        assert await later.exit_code() == 0

        # No other member is left to report the address.
        for node in ours.running:
            node.kill()
        intruder.resume()
        later.launch()
        await later.wait_for_log(REFUSAL)
        await theirs.settled()


async def test_seeds_that_restart_empty_together_return_to_their_cluster() -> None:
    async with cluster(3, disk=False) as c:
        c[2].pause()
        for node in c[:2]:
            node.kill()
        for node in c[:2]:
            await node.start()

        # Only the third node can dial the others: it is no seed.
        c[2].resume()
        await c.settled()
