"""Full cluster restarts: with `data_dir`, no data is lost."""

import asyncio
import contextlib
import math
import pathlib
import shutil
import subprocess
from collections.abc import AsyncIterator

import pytest
from cent import PublishRequest, SubscribeRequest
from harness import TcpRelay, api, assert_timing, call, cluster, connect, eventually, token
from harness.cluster import Cluster
from harness.cluster_crash import WRITE_LAG_S_MAX, rounds
from harness.cluster_crash import with_disks as disks_of_all
from harness.feed import Feed, resumed
from harness.node import Node, orbweb

# Wrapper commands for a node. The first limits files to 64 KiB. The second makes the data directory read-only.
SMALL_FILES = ["bash", "-c", 'trap "" XFSZ && ulimit -f 64 && exec "$@"', "small-files"]
READ_ONLY = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" "$0" && mount -o remount,bind,ro "$0" && exec "$@"']


@contextlib.asynccontextmanager
async def with_disks(nodes: int, disks: int | None = None) -> AsyncIterator[Cluster]:
    """Starts a cluster in which all nodes have a data directory, or only the first `disks` nodes."""
    async with cluster(nodes, start=False, disk=False) as c:
        for node in list(c)[:disks]:
            node.args += ["--set", f"data_dir={c.directory}/{node.name}"]
        await start_all(c)
        yield c


async def start_all(c: Cluster) -> None:
    for node in c:
        node.launch()
    await asyncio.gather(*(node.ready() for node in c))


async def stop_all(c: Cluster) -> None:
    for node in c:
        node.terminate()
    assert [await node.exit_code() for node in c] == [0] * len(c)


async def test_clients_resume_after_all_nodes_were_stopped(sdk: str) -> None:
    async with (
        with_disks(3) as c,
        TcpRelay(c[0]) as relay,
        await connect(sdk, relay, token=token("alice")) as alice,
    ):
        async with api(c[1]) as server:
            await server.subscribe(SubscribeRequest(user="alice", channel="chat:news"))
            await alice.events.next("subscribed", channel="chat:news")
            feed = Feed(server, "chat:news", "#alice")
            await feed.publish()
            await feed.reached(alice)
            await call(c[2], "session_set", user="alice", key="theme", value="dark")
            once = PublishRequest(channel="chat:other", data="once", idempotency_key="k")
            first = await server.publish(once)
            await relay.cut()
            await feed.publish()
        await stop_all(c)
        assert "complete     yes" in orbweb("data", "inspect", str(c.directory / "n2")).stdout
        await start_all(c)
        await relay.restore()
        await resumed(alice, "chat:news", "#alice")
        async with api(c[1]) as server:
            feed._server = server
            await feed.reached_exactly(alice)
            assert (await server.publish(once)).offset == first.offset
        found = await call(c[0], "session_get", user="alice")
        assert found["attributes"] == {"theme": "dark"}


async def publish(c: Cluster, channels: list[str], size: int = 1) -> list[int]:
    """Publishes to each channel. Returns the offsets."""
    async with api(c[0]) as server:
        reported = [await server.publish(PublishRequest(channel=it, data="x" * size)) for it in channels]
    return [it.offset for it in reported]


CHANNELS = [f"chat:{number}" for number in range(60)]


async def test_nodes_that_are_stopped_one_after_the_other_all_keep_the_data() -> None:
    async with with_disks(3) as c:
        assert set(await publish(c, CHANNELS)) == {1}
        for node in c:
            node.terminate()
            assert await node.exit_code() == 0
        shutil.rmtree(c.directory / "n3")  # the last one
        await start_all(c)
        assert set(await publish(c, CHANNELS)) == {2}


async def test_nodes_serve_without_one_whose_disk_fails() -> None:
    async with disks_of_all(3) as c:
        assert set(await publish(c, CHANNELS, size=4_000)) == {1}
        for node in c:
            node.kill()
        c[2].prefix = SMALL_FILES
        for node in c:
            node.launch()
        await asyncio.gather(*(node.ready() for node in c[:2]))
        assert set(await publish(c, CHANNELS)) == {2}
        assert await c[2].get_status_code("/readyz") == 503
        output = orbweb("status", "--ready", "--node", f"{c[2].host}:{c[2].port}", check=False)
        assert "`data_dir` can't be written: File too large" in output.stdout + output.stderr
        c[2].kill()
        c[2].prefix = []
        await c[2].start()


async def test_a_node_whose_last_write_fails_reports_it_on_exit() -> None:
    async with with_disks(1) as c:
        c[0].terminate()
        assert await c[0].exit_code() == 0
        c[0].args += ["--set", "data_sync=100ms"]
        c[0].prefix = SMALL_FILES
        await start_all(c)
        await publish(c, CHANNELS, size=4_000)
        await eventually(lambda: "data.failed" in c[0].log, what="the disk is full")
        c[0].terminate()
        assert await c[0].exit_code() == 1
        assert f"`data_dir` {c.directory}/n1 is missing the latest changes" in c[0].log


@pytest.mark.hosts  # needs root
async def test_a_read_only_data_directory_is_loaded() -> None:
    async with with_disks(1) as c:
        assert set(await publish(c, CHANNELS)) == {1}
        await stop_all(c)
        c[0].prefix = [*READ_ONLY, str(c.directory / "n1")]
        # By default, it would acknowledge nothing without its disk.
        c[0].args += ["--set", "data_sync=100ms"]
        await start_all(c)
        assert set(await publish(c, CHANNELS)) == {2}
        await eventually(lambda: "data.failed" in c[0].log, 10, "it says that it can't write")
        await stop_without_persisting(c)
        # An empty read-only directory may be the wrong one.
        for path in (c.directory / "n1").iterdir():
            path.unlink()
        c[0].launch()
        assert await c[0].exit_code() == 2
        assert "Read-only file system" in c[0].log


async def stop_without_persisting(c: Cluster) -> None:
    c[0].terminate()
    assert await c[0].exit_code() == 1


async def test_a_stop_while_nodes_wait_for_each_other_loses_nothing() -> None:
    async with with_disks(2) as c:
        async with api(c[0]) as server:
            before = await server.publish(PublishRequest(channel="chat:a", data=1))

        async def is_old() -> bool:
            return (await c[0].members())["n1"]["lived_ms"] >= 2_000

        await eventually(is_old, what="the cluster has an age")
        await stop_all(c)
        for node in c:
            node.launch()
            await eventually(lambda node=node: "data.waits" in node.log, what="it waits for the other")
            assert await node.counter("orbweb_data_behind_seconds") == 0, "the disk should be up to date"
            node.terminate()
            assert await node.exit_code() == 0
        await start_all(c)
        async with api(c[0]) as server:
            after = await server.publish(PublishRequest(channel="chat:a", data=2))
        assert after.offset == before.offset + 1


async def test_a_single_node_restarts_with_its_data() -> None:
    async with with_disks(1) as c:
        async with api(c[0]) as server:
            before = await server.publish(PublishRequest(channel="chat:a", data=1))
        await stop_all(c)
        await start_all(c)
        async with api(c[0]) as server:
            after = await server.publish(PublishRequest(channel="chat:a", data=2))
        assert after.offset == before.offset + 1


async def test_data_is_restored_even_if_a_node_without_a_disk_starts_first() -> None:
    async with with_disks(2, disks=1) as c:
        async with api(c[0]) as server:
            before = await server.publish(PublishRequest(channel="chat:a", data=1))
        await stop_all(c)
        c[0].join, c[1].join = [c[1]], []  # the node without a disk has no seed to wait for
        for node in reversed(list(c)):
            node.launch()
            await node.ready()
        async with api(c[1]) as server:
            after = await server.publish(PublishRequest(channel="chat:a", data=2))
        assert after.offset == before.offset + 1


@pytest.mark.has_timing
async def test_clients_resume_after_all_nodes_were_killed_at_once(sdk: str) -> None:
    async def client(c: Cluster, of: str) -> object:
        return await connect(sdk, c[0], token=of)

    [result] = await rounds(1, loaded_s=1.5, client=client)
    assert (result.lost, result.lost_late) == (0, 0)


async def test_a_node_with_a_new_disk_is_not_mistaken_for_a_running_cluster() -> None:
    channels = [f"chat:{number}" for number in range(20)]
    async with disks_of_all(3, "--set", "data_sync=0s") as c:
        async with api(c[0]) as server:
            for channel in channels:
                await server.publish(PublishRequest(channel=channel, data=1))
        for node in c:
            node.kill()
        shutil.rmtree(c.directory / "n1")
        c[0].launch()
        c[1].launch()
        await eventually(lambda: 'missing=["n3"]' in c[1].log, what="the second waits for the third alone")
        ages = {it["name"]: it["lived_ms"] for it in (await c[1].status())["nodes"]}
        assert ages["n1"] <= ages["n2"], "a node with a new disk must not age the data of other nodes"
        c[2].launch()
        await asyncio.gather(*(node.ready() for node in c))
        async with api(c[1]) as server:
            after = [await server.publish(PublishRequest(channel=channel, data=2)) for channel in channels]
        assert [it.offset for it in after] == [2] * len(channels)


async def test_a_node_finds_its_data_under_a_new_name() -> None:
    async with with_disks(1) as c:
        async with api(c[0]) as server:
            await server.publish(PublishRequest(channel="chat:a", data=1))
        await stop_all(c)
        args = c[0].command()[1:]
        args[args.index("--name") + 1] = "renamed"
        c[0].full_args = args
        await start_all(c)
        async with api(c[0]) as server:
            assert (await server.publish(PublishRequest(channel="chat:a", data=2))).offset == 2


@pytest.mark.has_timing
async def test_with_an_interval_a_crash_costs_at_most_that() -> None:
    [result] = await rounds(1, loaded_s=1.5, sync="100ms", write_lag_s_max=math.inf)
    assert result.lost == 0
    assert_timing(result.write_lag_s <= WRITE_LAG_S_MAX, result)


async def test_writes_that_are_acknowledged_after_fsync_are_never_lost() -> None:
    [result] = await rounds(1, loaded_s=1.5, sync="0s", lose_disk=True)
    assert (result.lost, result.lost_late) == (0, 0)


async def test_without_replication_a_lost_disk_loses_data() -> None:
    """The control for the test above: it shows that the check can detect a loss."""
    [result] = await rounds(1, loaded_s=1.5, copies=1, sync="0s", lose_disk=True)
    assert result.lost > 0


# Purges the package on a machine that has only one data file and another package's directory.
PURGE = """
for folder in /etc /run /var/lib; do mount -t tmpfs none "$folder"; done
mkdir /var/lib/orbweb /var/lib/other
cp "$0" /var/lib/orbweb/0000000001.orbweb
sh docs/deploy/debian/postrm purge
ls /var/lib"""


@pytest.mark.hosts  # needs root
def test_a_purge_of_the_package_leaves_no_messages() -> None:
    root = pathlib.Path(__file__).parents[2]
    purge = ["unshare", "--mount", "sh", "-ec", PURGE, __file__]
    left = subprocess.run(purge, cwd=root, capture_output=True, text=True, check=True)
    assert left.stdout.split() == ["other"]


async def start_an_hour_ahead(*nodes: Node) -> None:
    library = await asyncio.to_thread(subprocess.check_output, ["faketime", "now", "printenv", "LD_PRELOAD"], text=True)
    for node in nodes:
        node.prefix = ["env", f"LD_PRELOAD={library.strip()}", "FAKETIME=+1h", "DONT_FAKE_MONOTONIC=1"]
    await asyncio.gather(*(node.start() for node in nodes))


async def test_values_expire_in_an_outage_but_not_by_the_wrong_clock_of_one_node() -> None:
    keys = [f"code:{number}" for number in range(30)]

    async def found(node: Node) -> list[bool]:
        return [bool((await node.call("value_get", key=key)).get("found")) for key in keys]

    async with with_disks(2) as c:
        for key in keys:
            await c[0].call("value_set", key=key, value="1", ttl_ms=600_000)
        await stop_all(c)
        await start_an_hour_ahead(*c)
        assert not any(await eventually(lambda: found(c[0])))

    async with with_disks(2) as c:
        for key in keys:
            await c[0].call("value_set", key=key, value="1", ttl_ms=600_000)
        for node in c:
            node.terminate()
            assert await node.exit_code() == 0
            if node is c[0]:
                await start_an_hour_ahead(node)
        assert all(await eventually(lambda: found(c[0])))
