"""Restarts and losses of most nodes, and the commands of `docs/recipes/recover.md`."""

import asyncio
import contextlib
import pathlib
import re
import shutil
from collections.abc import AsyncIterator, Callable

import pytest
from harness import Cluster, Node, cluster, eventually
from harness.advice import FEW_CLIENTS, advises, ends_healthy, reload, restart, run, setting
from harness.node import BINARY, orbweb

PAGE = (pathlib.Path(__file__).parents[2] / "docs/recipes/recover.md").read_text()
KEYS = [f"key:{number}" for number in range(60)]
MAJORITY = ("partition=majority", "bootstrap_expect=3")


@contextlib.asynccontextmanager
async def with_values(size: int, *settings: str, disks: bool = False, **options: object) -> AsyncIterator[Cluster]:
    """A cluster whose first node is the only seed. The keys are sharded, and each has its name as its value."""
    args = setting(FEW_CLIENTS, "slots=256", "drain_notice=0s", 'values.sharded=["*"]', *settings)
    async with cluster(size, start=False, args=args, **options) as c:
        for node in c if disks else ():
            node.args += setting(f"data_dir={c.directory}/{node.name}", "data_wait=1s")
        await start(*c)
        for key in KEYS:
            await eventually(lambda key=key: c[0].call("value_set", key=key, value=key))
        yield c


async def start(*nodes: Node) -> None:
    await asyncio.gather(*(node.start() for node in nodes))


async def stop(*nodes: Node) -> None:
    for node in nodes:
        node.terminate()
    assert [await node.exit_code() for node in nodes] == [0] * len(nodes)
    assert not any("drain.timed_out" in node.log for node in nodes)


async def kept(node: Node) -> int:
    """Waits until all keys can be read, and counts those that have their value."""

    async def read() -> list[object]:
        return [(await node.call("value_get", key=key)).get("value") for key in KEYS]

    return sum(key == value for key, value in zip(KEYS, await eventually(read), strict=True))


async def stops_saying(node: Node, command: str, text: str) -> None:
    async def is_gone() -> bool:
        code, said = await run(node, command)
        assert code == 0 and text not in said, said
        return True

    await eventually(is_gone, poll=0.2)


def title_for(symptom: str) -> str:
    """The section to which the page's table leads from a symptom. If it needs no operator, the one that quotes it."""
    if titles := re.findall(rf"^\|.*{re.escape(symptom)}.*\| \[(.*)\]\(#", PAGE, re.MULTILINE):
        [title] = titles
        return title
    [section] = [it for it in PAGE.split("\n## ") if symptom in it]
    return section.splitlines()[0].lower()


async def follow(node: Node, symptom: str) -> str:
    """Waits for a symptom, and runs the command of its section."""
    await advises(node, symptom)
    [section] = [it for it in PAGE.split("\n## ") if it.lower().startswith(title_for(symptom))]
    [command] = re.findall(r"^orbweb (.*)$", section, re.MULTILINE)
    code, said = await run(node, *command.split(), typed="yes\n")
    assert code == 0, said
    return said


async def test_a_node_is_gone_for_good() -> None:
    async with with_values(3, *MAJORITY, disks=True) as c:
        await ends_healthy(c[0])
        code, said = await run(c[0], "recover", "--yes")
        assert code == 0 and "nothing was changed" in said, said
        c[2].kill()
        await advises(c[0], "orbweb forget n3")
        code, said = await run(c[0], "members")
        assert code == 0 and re.search(r"n3 +missing +yes +not seen for .*s\nquorum: 2 of 3", said), said

        await follow(c[0], "disappeared without leaving the cluster")
        await ends_healthy(c[0])
        await stops_saying(c[1], "members", "n3")
        assert await kept(c[1]) == len(KEYS)


@pytest.mark.parametrize("disks", [False, True], ids=["running", "restarted"])
@pytest.mark.parametrize("settings", [MAJORITY, ()], ids=["majority", "serve"])
async def test_the_quorum_is_lost(settings: tuple[str, ...], disks: bool) -> None:
    async with with_values(3, *settings, disks=disks) as c:
        await ends_healthy(c[0])
        await eventually(lambda: all_count(c, "3 members"))
        for node in c.nodes[1:]:
            node.kill()
        if disks:
            c[0].kill()
            c[0].launch()
        await advises(c[0], "there is no quorum without n2, n3")
        if settings:
            for node in [c.node(), c.node()]:
                node.launch()
            await advises(c[0], "n4 ", "n5 ", "there is no quorum without n2, n3")
        code, said = await run(c[0], "members")
        assert code == 1 and "waits for a quorum: it is missing n2, n3" in said, said
        code, said = await run(c[0], "forget", "n3")
        assert code == 1 and "only a quorum can remove a member" in said, said
        code, said = await run(c[0], "recover", typed="no\n")
        assert code == 1 and "What may be lost" in said and "nothing was changed" in said, said

        await follow(c[0], "there is no quorum without")
        assert 0 < await kept(c[0]) < len(KEYS)
        if not settings:
            await c.add()
        await ends_healthy(c[0])
        await stops_saying(c[0], "members", "n2")


async def all_count(c: Cluster, members: str) -> bool:
    return all([members in (await run(node, "members"))[1] for node in c.running])


@pytest.mark.parametrize("remedy", ["start", "reload", "recover"])
async def test_a_new_cluster_has_too_few_nodes(remedy: str) -> None:
    async with cluster(2, start=False, args=setting(FEW_CLIENTS, MAJORITY[0]), more=MAJORITY[1]) as c:
        for node in c:
            node.launch()
        await advises(c[0], "2 of the 3 nodes of `bootstrap_expect` have started: start the others")
        assert await c[0].get_status_code("/readyz") == 503
        if remedy == "start":
            await c.add()
        elif remedy == "reload":
            for node in c:
                await reload(node, node.config_path.read_text().replace(MAJORITY[1], "bootstrap_expect=2"))
        else:
            await follow(c[0], "nodes of `bootstrap_expect` have started")
        await ends_healthy(c[0])


async def test_all_replicas_of_some_slots_are_lost() -> None:
    async with with_values(5) as c:
        await ends_healthy(c[0])
        for node in c.nodes[3:]:
            node.pause()
        for node in c.nodes[3:]:
            node.kill()
        await advises(c[0], "orbweb forget n4", "orbweb forget n5")

        async def has_claimed() -> bool:
            return sum((await c.slots()).values()) == 256

        await eventually(has_claimed)
        await follow(c[0], "are unavailable and waiting for")
        for name in ("n4", "n5"):
            assert (await run(c[0], "forget", name))[0] == 0
        await ends_healthy(c[0])
        assert await kept(c[0]) > len(KEYS) / 2


@pytest.mark.parametrize("fault", ["kill", "stop"])
async def test_nodes_with_disks_start_again_in_any_order(fault: str) -> None:
    # After a kill, only the default of `data_sync` leaves complete disks.
    settings = [] if fault == "kill" else ["data_sync=100ms"]
    async with with_values(3, *MAJORITY, *settings, disks=True) as c:
        await ends_healthy(c[0])
        for node in c:
            node.kill() if fault == "kill" else await stop(node)
        c[0].launch()
        await advises(c[0], "there is no quorum without", "start them with their data")
        await start(c[2])
        assert await kept(c[0]) == len(KEYS)
        await start(c[1])
        await ends_healthy(c[0])


@pytest.mark.parametrize("dead", [0, 1, 2])
async def test_any_two_disks_serve_after_all_nodes_were_stopped_one_after_the_other(dead: int) -> None:
    async with with_values(3, disks=True) as c:
        await ends_healthy(c[0])
        for node in c:
            node.terminate()
            await asyncio.sleep(0.3)
        assert [await node.exit_code() for node in c] == [0] * 3

        rest = [node for node in c if node is not c[dead]]
        await start(*rest)
        assert await kept(rest[0]) == len(KEYS)


async def test_two_nodes_serve_after_the_cluster_has_shrunk_to_one() -> None:
    async with with_values(3, *MAJORITY, disks=True) as c:
        await ends_healthy(c[0])
        await stop(c[1])
        await stop(c[2])
        await start(c[2])
        await ends_healthy(c[0])
        code, said = await run(c[0], "members")
        assert code == 0 and re.search(r"n2 +missing +yes", said), said
        c[2].kill()
        await start(c[1])
        assert await kept(c[1]) == len(KEYS)


async def test_a_forgotten_seed_delays_no_restart() -> None:
    async with with_values(3, "partition=majority", disks=True, peers=True) as c:
        c[2].kill()
        await advises(c[0], "orbweb forget n3")
        assert (await run(c[0], "forget", "n3"))[0] == 0
        new = await c.add(join=c.nodes[:3], args=[*c[2].args, *setting(f"data_dir={c.directory}/n4")])
        nodes = [c[0], c[1], new]
        await eventually(lambda: all_count(c, "2 of 3 members"))
        await stop(*nodes)
        await start(*nodes)
        assert await kept(new) == len(KEYS)
        await stops_saying(new, "status", "give-up-values")


@pytest.mark.parametrize("stop_node", [Node.kill, Node.terminate])
async def test_a_node_that_never_reached_its_seed_waits_after_a_restart(stop_node: Callable[[Node], None]) -> None:
    async with with_values(2, disks=True) as c:
        await stop(*c)
        new = c.node(join=[c[0]], args=[*c[0].args, *setting(f"data_dir={c.directory}/new")])
        for _ in range(2):
            new.launch()
            await new.wait_for_log("node.listening")
            assert "error" in await new.post("value_get", key=KEYS[0])
            stop_node(new)
            await new.exit_code()

        await start(*c)
        assert await kept(new) == len(KEYS)


async def test_a_node_that_lost_its_disk_and_reaches_no_other_does_not_serve() -> None:
    async with with_values(3, *MAJORITY, disks=True) as c:
        c[0].kill()
        shutil.rmtree(c.directory / "n1")
        c[0].move()
        c[0].launch()
        await advises(c[0], "1 of the 3 nodes of `bootstrap_expect`")
        assert "error" in await c[0].post("value_set", key=KEYS[0], value="again", if_absent=True)


@pytest.mark.upgrade
async def test_a_majority_survives_an_upgrade_and_a_rollback(released: str) -> None:
    async with with_values(3, "partition=majority", disks=True, peers=True, binary=released) as c:
        for binary in (BINARY, pathlib.Path(released)):
            for node in c:
                node.binary = binary
                await restart(node)
                assert await kept(node) == len(KEYS)
                other = c[c.nodes.index(node) - 1]
                other.kill()
                assert await kept(node) == len(KEYS)
                await other.start()
            await stop(*c)
            await start(*c)
            assert await kept(c[0]) == len(KEYS)
            assert not any("data.damaged" in node.log for node in c)


async def test_copied_disks_are_refused_until_they_are_detached() -> None:
    async with with_values(3, *MAJORITY, disks=True) as c:
        originals = list(c)
        await stop(*originals)
        directories = [shutil.copytree(c.directory / node.name, c.directory / f"copy-{node.name}") for node in c]
        await start(*originals)

        copies: list[Node] = []
        for directory in directories:
            copies.append(c.node(directory.name, join=copies[:1], args=[*c[0].args, *setting(f"data_dir={directory}")]))
        copies[0].join = list(c[1].join)
        copies[0].launch()
        assert await copies[0].exit_code() != 0
        assert "is a copy of that of the running node n1" in copies[0].log

        copies[0].join = []
        for directory in directories:
            orbweb("data", "detach", str(directory))
        await start(*copies)
        assert await kept(copies[0]) == len(KEYS)
        await copies[0].call("value_delete", key=KEYS[0])
        assert await kept(c[0]) == len(KEYS)
        assert sorted(await c[0].members()) == ["n1", "n2", "n3"]


async def test_a_merge_after_a_recovery_keeps_the_writes_of_both_sides_and_counts_conflicts() -> None:
    async with with_values(3, *MAJORITY, "data_sync=0s", "copies=3", disks=True) as c:
        await ends_healthy(c[0])
        c[0].kill()
        for key in KEYS:
            await eventually(lambda key=key: c[1].call("value_set", key=key, value="later"))
        for node in c.nodes[1:]:
            node.kill()

        c[0].launch()
        await follow(c[0], "there is no quorum without")
        await eventually(lambda: c[0].call("value_set", key=KEYS[0], value=KEYS[0]))
        await start(c[1], c[2])

        async def has_counted() -> bool:
            return "keys in conflict: 1" in (await run(c[0], "status"))[1]

        await eventually(has_counted)
        await ends_healthy(c[0])
        assert {(await c[0].call("value_get", key=key))["value"] for key in KEYS[1:]} == {"later"}


@pytest.mark.parametrize("has_witness", [False, True])
async def test_the_machine_with_the_casting_vote_dies(has_witness: bool) -> None:
    async with with_values(2, disks=True, peers=True) as c:
        await ends_healthy(c[0])
        said = (await run(c[0], "members"))[1]
        [name] = re.findall(r"with (\w+), which has the casting vote", said)
        other, holder = sorted(c, key=lambda node: node.name == name)
        if has_witness:
            witness = await c.add(args=[*other.args, *setting(f"data_dir={c.directory}/witness", "weight=0")])
            await eventually(lambda: all_count(c, "2 of 3 members"))
            assert (await c.slots())[witness.name] == 0

        holder.kill()
        await eventually(lambda: other.call("send", users=["ann"], data="hello"))
        if not has_witness:
            assert "error" in await other.post("value_get", key=KEYS[0])
            await follow(other, "there is no quorum without")
        assert await kept(other) == len(KEYS)
