"""Each advice of `orbweb status` and `orbweb doctor` leads to a healthy cluster. A test is named after its rule."""

import asyncio
import contextlib
import pathlib
import resource
import signal
import subprocess
from collections.abc import AsyncIterator

import pytest
from harness import Cluster, cluster
from harness.advice import FEW_CLIENTS, advises, ends_healthy, restart, run, setting
from harness.hosts import Host, hosts
from harness.hosts import run as run_as_root
from harness.node import BINARY
from harness.redis import RedisClient, open_redis

# A wrapper command with which writes beyond 64 KiB of a file fail, until the limit is raised.
FULL_DISK = ["bash", "-c", 'trap "" XFSZ && ulimit -S -f 64 && exec "$@"', "full-disk"]


@contextlib.asynccontextmanager
async def nodes(*each: str, all_have: tuple[str, ...] = (), start: bool = True) -> AsyncIterator[Cluster]:
    """A cluster with a node for each string of settings. It must be healthy at the end of the block."""
    async with cluster(0, args=setting(FEW_CLIENTS, "slots=256", "drain_notice=0s", *all_have)) as c:
        for settings in each:
            node = c.node()
            node.args += setting(*settings.replace("DISK", f"data_dir={c.directory}/{node.name}").split())
        if start:
            await start_all(c)
        yield c
        await ends_healthy(c[0])


async def start_all(c: Cluster) -> None:
    await asyncio.gather(*(node.start() for node in c if not node.running))


async def test_unresponsive() -> None:
    # With rare heartbeats, a paused node stays a member for long.
    async with nodes("", "", all_have=("gossip_interval=2s",)) as c:
        c[1].pause()
        await advises(c[0], "n2 doesn't respond", "check that its process is running")
        c[1].resume()


async def test_missing_nodes_and_not_serving() -> None:
    async with nodes("", "", all_have=("degraded=refuse",)) as c:
        await ends_healthy(c[0])
        c[1].kill()
        await advises(c[0], "n2 disappeared without leaving the cluster: restart it", "start the missing nodes")
        await c[1].start()


async def test_standalone_degraded_and_under_replicated() -> None:
    async with nodes("") as c:
        await c[0].call("value_set", key="key", value="value")
        await advises(c[0], "n1 is standalone", "start more nodes")
        second = await c.add()
        await ends_healthy(c[0])
        second.terminate()
        await advises(c[0], "n1 is degraded", "add nodes")
        await c.add()


async def test_orphaned_replicas() -> None:
    async with nodes("DISK", "", start=False) as c:
        await c[0].start()
        for number in range(20):
            await c[0].call("value_set", key=f"key:{number}", value="value")
        c[0].terminate()
        await c[0].exit_code()
        for node in c:
            node.args += setting("partition=majority", "bootstrap_expect=3")
            node.launch()
        await advises(c[0], "don't stop this node until that data is replicated")
        await c.add(args=c[1].args)


@pytest.mark.parametrize(("sync", "advice"), [("100ms", "free up space"), ("0s", "repair or replace its disk")])
async def test_disk_lag_and_impaired(sync: str, advice: str) -> None:
    async with nodes("", "", f"DISK data_sync={sync}", start=False) as c:
        c[2].prefix = FULL_DISK
        await start_all(c)
        await asyncio.gather(*(c[0].post("value_set", key=f"key:{n}", value="x" * 60_000) for n in range(20)))
        await advises(c[0], advice)
        resource.prlimit(c[2].pid, resource.RLIMIT_FSIZE, resource.getrlimit(resource.RLIMIT_FSIZE))


async def test_low_memory() -> None:
    async with nodes("DISK copies=1 memory_max=1GiB", start=False) as c:
        await open_redis(c[0]).start()
        with contextlib.closing(await RedisClient.connect(c[0].redis_port)) as client:
            for number in range(130):
                assert await client.pipeline([("SET", number, b"x" * (1 << 20))]) == ["OK"]
        await restart(c[0], "memory_max=128MiB")
        await advises(c[0], "add memory")
        await restart(c[0], "memory_max=1GiB")


async def test_single_zone_uneven_zones_and_missing_zones() -> None:
    async with nodes("zone=a", "zone=a", "zone=a") as c:
        await advises(c[0], "start nodes in another zone")
        await c.add(args=[*c[0].args, *setting("zone=b")])
        await advises(c[0], "give each zone about the same number of nodes")
        last = await c.add()
        await advises(c[0], "set `zone` on every node")
        await restart(last, "zone=b")


async def test_dial_failures() -> None:
    async with nodes("", "", "", start=False) as c:
        c[1].join.append(c[2])
        await c[0].start()
        await c[1].start()
        await advises(c[0], "seen from n2", "start the node there")
        await c[2].start()


async def test_copies_mismatch_and_settings_mismatch() -> None:
    async with nodes("", "", "copies=3 session.ttl=1h") as c:
        await advises(c[0], "set the same value on all nodes", "warning: `session` differs between nodes")
        c[2].args = list(c[0].args)
        await restart(c[2])


async def test_another_layout_is_a_settings_mismatch_but_changes_no_value() -> None:
    async with nodes("DISK", "DISK", "DISK") as c:
        await c[0].call("value_set", key="shop:1", value="kept")
        without = list(c[2].args)
        await restart(c[2], 'values.sharded=["*"]', 'values.groups=["shop:*"]')
        await advises(c[0], "`values` differs between nodes")
        assert (await c[2].call("value_get", key="shop:1"))["value"] == "kept"
        assert not (await c[2].call("value_set", key="shop:1", value="another", if_absent=True))["done"]
        c[2].args = without
        await restart(c[2])


async def test_cross_slot() -> None:
    async with nodes("", "", all_have=('values.sharded=["*"]',), start=False) as c:
        open_redis(c[0])
        await start_all(c)
        with contextlib.closing(await RedisClient.connect(c[0].redis_port)) as client:
            script = ["EVAL", "return redis.call('mset', KEYS[1], 1, KEYS[2], 2)", 2, "a", "b"]
            assert await client(*script) == "OK"
            await advises(c[0], "`orbweb layout --whole DATABASE`")
            assert (await run(c[0], "layout", "--whole", "0"))[0] == 0
            assert await client(*script) == "OK"
        assert "orbweb layout" not in (await run(c[0], "doctor"))[1]


async def test_large_database() -> None:
    async with nodes("", "", "", "", all_have=("values.memory_max=16MiB",), start=False) as c:
        open_redis(c[0])
        await start_all(c)
        await ends_healthy(c[0])
        with contextlib.closing(await RedisClient.connect(c[0].redis_port)) as client:
            for number in range(130):
                assert await client("SET", f"page:{number}", b"x" * 100_000) == "OK"
            await advises(c[0], "warning: database 0 uses", "`orbweb layout --shard 0:PREFIX`")
            code, said = await run(c[0], "layout", "--shard", "0:page:")
            assert code == 0 and await client("DBSIZE") == 130, said


async def test_bootstrap_expect() -> None:
    async with nodes("", "", "bootstrap_expect=1", all_have=("partition=majority",)) as c:
        await advises(c[0], "is missing or too low on n1, n2, n3", "set `bootstrap_expect = 3`")
        code, said = await run(c[0], "config", "check", *setting("partition=majority", f"secret_file={c.secret}"))
        assert code == 0 and "`bootstrap_expect` isn't set" in said, said
        for node in c:
            await restart(node, "bootstrap_expect=3")


async def test_certificates_after_a_move_to_an_own_ca(tmp_path: pathlib.Path) -> None:
    def issue(name: str, words: str) -> None:
        key = f"-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key -out {name}.pem -subj /CN={name}"
        subprocess.run(f"openssl req -x509 {key} {words}".split(), cwd=tmp_path, check=True, capture_output=True)

    signed = "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE"
    issue("ca", "-days 90")
    issue("node", f"-days 3 {signed}")
    files = (f"tls.ca={tmp_path}/ca.pem", f"tls.cert={tmp_path}/node.pem", f"tls.key={tmp_path}/node.key")
    async with nodes("", "", "") as c:
        await c[0].call("value_set", key="key", value="kept")
        c.seed_with_all_peers()
        for settings in ((*files, "tls.accept_derived=true"), ("tls.accept_derived=false",)):
            for node in c:
                await restart(node, *settings)
        assert (await c[0].call("value_get", key="key"))["value"] == "kept"
        await advises(c[0], "replace its file with a renewed one")
        issue("node", f"-days 60 {signed}")
        for node in c:
            node.process.send_signal(signal.SIGHUP)


async def test_liveness_connections() -> None:
    async with nodes("", "", start=False) as c:
        c[1].lifelines = False
        await start_all(c)
        await advises(c[0], "also open the port of `mesh_listen` for TCP")
        c[1].lifelines = True
        c[1].move()
        await restart(c[1])


async def test_clock_skew() -> None:
    library = await asyncio.to_thread(subprocess.check_output, ["faketime", "now", "printenv", "LD_PRELOAD"], text=True)
    async with nodes("", "", start=False) as c:
        c[1].prefix = ["env", f"LD_PRELOAD={library.strip()}", "FAKETIME=-30s", "DONT_FAKE_MONOTONIC=1"]
        await start_all(c)
        await advises(c[0], "the clock of n2 is", "synchronize both with NTP")
        c[1].prefix = []
        await restart(c[1])


async def test_open_files() -> None:
    async with nodes("", "", start=False) as c:
        c[1].prefix = ["prlimit", "--nofile=900"]
        await start_all(c)
        await advises(c[0], "raise the hard limit of open files")
        c[1].prefix = []
        await restart(c[1])


@pytest.mark.upgrade
async def test_version_mismatch(released: str) -> None:
    async with nodes("", "", start=False) as c:
        c[1].binary = released
        await start_all(c)
        await advises(c[0], "finish the upgrade")
        c[1].binary = BINARY
        await restart(c[1])


@contextlib.asynccontextmanager
async def on_hosts() -> AsyncIterator[tuple[Cluster, list[Host]]]:
    with hosts(3) as machines:
        async with nodes() as c:
            for host in machines:
                c.node(host=host.address, prefix=host.prefix)
            yield c, machines


@pytest.mark.hosts
async def test_missing_links() -> None:
    async with on_hosts() as (c, machines):
        await start_all(c)
        machines[1].cut_peers(machines[2])
        await advises(c[0], "n2 and n3 can't reach each other", "open UDP between")
        machines[1].heal_peers()
        await ends_healthy(c[0])
        machines[1].block_unsolicited_udp()
        await advises(c[0], "let the firewall of n2 accept new UDP packets")
        run_as_root(*machines[1].prefix, "nft", "delete table inet answers")


@pytest.mark.hosts
async def test_path_mtu() -> None:
    async with on_hosts() as (c, machines):
        run_as_root("ip", "-n", machines[2].name, "link", "set", "eth0", "mtu", "1260")
        await start_all(c)
        await advises(c[0], "an MTU of at least 1280")
        run_as_root("ip", "-n", machines[2].name, "link", "set", "eth0", "mtu", "1500")
        await restart(c[2])
