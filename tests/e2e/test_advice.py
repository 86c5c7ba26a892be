"""Causes the findings of each health rule on real nodes. They appear in the commands and in the metric, and following
their advice clears them."""

import asyncio
import collections
import contextlib
import functools
import json
import os
import re
import resource
import signal
import subprocess
from collections.abc import AsyncIterator, Awaitable, Callable

import pytest
from harness import API_KEY, Cluster, Node, cluster, eventually
from harness.advice import FEW_CLIENTS, LOSS_TTL_S, advises, ends_healthy, reload, restart, run, setting
from harness.hosts import Host, hosts
from harness.hosts import run as run_as_root
from harness.node import BINARY, free_port
from harness.postgres import postgres
from harness.redis import RedisClient, open_redis
from test_outbox import with_table

# A wrapper command with which writes beyond 64 KiB of a file fail, until the limit is raised.
FULL_DISK = ["bash", "-c", 'trap "" XFSZ && ulimit -S -f 64 && exec "$@"', "full-disk"]


async def in_metric(node: Node) -> collections.Counter[str]:
    """The number of findings of each rule."""
    series = re.findall(r'(?m)^orbweb_findings\{rule="(\w+)".* (\d+)$', await node.metrics())
    return collections.Counter({rule: int(count) for rule, count in series})


class Operator:
    """Collects the rules whose findings have appeared."""

    def __init__(self, request: pytest.FixtureRequest) -> None:
        self.request = request
        self.rules: set[str] = set()

    async def sees(self, node: Node, *texts: str) -> None:
        """Waits until the commands say these texts, and the metric and the admin page's call have the same findings."""

        async def all_agree() -> bool:
            await advises(node, *texts)
            in_status = json.loads((await run(node, "status", "--json"))[1])["findings"]
            counts = +await in_metric(node)
            for findings in (in_status, (await node.call("overview"))["findings"]):
                assert collections.Counter(it["rule"] for it in findings) == counts
            self.rules |= set(counts)
            return True

        await eventually(all_agree, poll=0.2)


@contextlib.asynccontextmanager
async def nodes(*each: str, all_have: tuple[str, ...] = (), start: bool = True) -> AsyncIterator[Cluster]:
    """A cluster with a node for each string of settings. It must be healthy at the end of the block."""
    async with cluster(0, args=setting(FEW_CLIENTS, "slots=256", "drain_notice=0s", *all_have)) as c:
        for settings in each:
            node = c.node()
            node.args += setting(*settings.split())
        if start:
            await start_all(c)
        yield c
        await ends_healthy(c[0])

        async def is_clear() -> bool:
            assert set(+await in_metric(c[0])) <= ({"two_members"} if len(c.running) == 2 else set())
            return True

        await eventually(is_clear, LOSS_TTL_S, poll=0.5)


async def start_all(c: Cluster) -> None:
    await asyncio.gather(*(node.start() for node in c if not node.running))


async def unresponsive(operator: Operator) -> None:
    # With rare heartbeats, a paused node stays a member for long.
    async with nodes("", "", all_have=("gossip_interval=2s",)) as c:
        c[1].pause()
        await operator.sees(c[0], "n2 doesn't respond", "check that its process is running")
        c[1].resume()


async def missing_nodes_and_not_serving(operator: Operator) -> None:
    async with nodes("", "", all_have=("degraded=refuse",)) as c:
        await ends_healthy(c[0])
        # n2 has the casting vote.
        c[0].kill()
        await operator.sees(c[1], "n1 disappeared without leaving the cluster: restart it", "start the missing nodes")
        await c[0].start()


async def standalone_degraded_and_under_replicated(operator: Operator) -> None:
    async with nodes("") as c:
        await c[0].call("value_set", key="key", value="value")
        await operator.sees(c[0], "n1 is standalone")
        assert (await run(c[0], "doctor"))[0] == 0
        second = await c.add()
        await ends_healthy(c[0])
        second.terminate()
        await operator.sees(c[0], "n1 is degraded", "add nodes", "start more nodes")
        await c.add()


async def orphaned_replicas(operator: Operator) -> None:
    async with nodes("", "", "", all_have=("partition=majority",)) as c:
        for number in range(20):
            await c[0].call("value_set", key=f"key:{number}", value="value")
        await ends_healthy(c[0])
        for node in c.nodes[1:]:
            node.kill()
        c.node().launch()
        await operator.sees(c[0], "don't stop this node until that data is replicated", "there is no quorum without")
        await asyncio.gather(c[1].start(), c[2].start())


async def two_members(operator: Operator) -> None:
    async with nodes("", "") as c:
        await operator.sees(c[0], "without a witness, values wait if the machine of")
        await c.add(args=[*c[0].args, *setting("weight=0")])


async def full_disk(operator: Operator, sync: str, advice: str) -> None:
    async with nodes("", "", f"data_sync={sync}", start=False) as c:
        c[2].prefix = FULL_DISK
        await start_all(c)
        await asyncio.gather(*(c[0].post("value_set", key=f"key:{n}", value="x" * 60_000) for n in range(20)))
        await operator.sees(c[0], advice)
        resource.prlimit(c[2].pid, resource.RLIMIT_FSIZE, resource.getrlimit(resource.RLIMIT_FSIZE))


async def low_memory(operator: Operator) -> None:
    async with nodes("copies=1 memory_max=1GiB", start=False) as c:
        await open_redis(c[0]).start()
        with contextlib.closing(await RedisClient.connect(c[0].redis_port)) as client:
            for number in range(130):
                assert await client.pipeline([("SET", number, b"x" * (1 << 20))]) == ["OK"]
        await restart(c[0], "memory_max=128MiB")
        await operator.sees(c[0], "add memory")
        await restart(c[0], "memory_max=1GiB")


async def single_zone_uneven_zones_and_missing_zones(operator: Operator) -> None:
    async with nodes("zone=a", "zone=a", "zone=a") as c:
        await operator.sees(c[0], "start nodes in another zone")
        await c.add(args=[*c[0].args, *setting("zone=b")])
        await operator.sees(c[0], "give each zone about the same number of nodes")
        last = await c.add()
        await operator.sees(c[0], "set `zone` on every node")
        await restart(last, "zone=b")


async def dial_failures(operator: Operator) -> None:
    async with nodes("", "", "", start=False) as c:
        c[1].join.append(c[2])
        await c[0].start()
        await c[1].start()
        await operator.sees(c[0], "seen from n2", "start the node there")
        await c[2].start()


async def copies_mismatch_and_settings_mismatch(operator: Operator) -> None:
    async with nodes("", "", "copies=3 session.ttl=2h") as c:
        await operator.sees(c[0], "set the same value on all nodes", "warning: `session` differs between nodes")
        c[2].args = list(c[0].args)
        await restart(c[2])


async def another_layout_is_a_settings_mismatch_but_changes_no_value(operator: Operator) -> None:
    async with nodes("", "", "") as c:
        await c[0].call("value_set", key="shop:1", value="kept")
        without = list(c[2].args)
        await restart(c[2], 'values.sharded=["*"]', 'values.groups=["shop:*"]')
        await operator.sees(c[0], "`values` differs between nodes")
        assert (await c[2].call("value_get", key="shop:1"))["value"] == "kept"
        assert not (await c[2].call("value_set", key="shop:1", value="another", if_absent=True))["done"]
        c[2].args = without
        await restart(c[2])


async def cross_slot(operator: Operator) -> None:
    async with nodes("", "", all_have=('values.sharded=["*"]',), start=False) as c:
        open_redis(c[0])
        await start_all(c)
        with contextlib.closing(await RedisClient.connect(c[0].redis_port)) as client:
            script = ["EVAL", "return redis.call('mset', KEYS[1], 1, KEYS[2], 2)", 2, "a", "b"]
            assert await client(*script) == "OK"
            await operator.sees(c[0], "`orbweb layout --whole DATABASE`")
            assert (await run(c[0], "layout", "--whole", "0"))[0] == 0
            assert await client(*script) == "OK"
        assert "orbweb layout" not in (await run(c[0], "doctor"))[1]


async def large_database(operator: Operator) -> None:
    async with nodes("", "", "", "", all_have=("values.memory_max=16MiB",), start=False) as c:
        open_redis(c[0])
        await start_all(c)
        await ends_healthy(c[0])
        with contextlib.closing(await RedisClient.connect(c[0].redis_port)) as client:
            for number in range(130):
                assert await client("SET", f"page:{number}", b"x" * 100_000) == "OK"
            await operator.sees(c[0], "warning: database 0 uses", "`orbweb layout --shard 0:PREFIX`")
            code, said = await run(c[0], "layout", "--shard", "0:page:")
            assert code == 0 and await client("DBSIZE") == 130, said


async def bootstrap_expect(operator: Operator) -> None:
    async with nodes("", "", "bootstrap_expect=1") as c:
        await operator.sees(c[0], "is too low on n3", "set `bootstrap_expect = 3`")
        await restart(c[2], "bootstrap_expect=3")


async def certificates_after_a_move_to_an_own_ca(operator: Operator) -> None:
    tmp_path = operator.request.getfixturevalue("tmp_path")

    def issue(name: str, words: str, age_days: int = 0) -> None:
        key = f"-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key -out {name}.pem -subj /CN={name}"
        command = f"faketime -f -{age_days}d openssl req -x509 {key} {words}"
        subprocess.run(command.split(), cwd=tmp_path, check=True, capture_output=True)

    signed = "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE"
    issue("ca", "-days 90")
    issue("node", f"-days 30 {signed}", age_days=27)
    files = (f"tls.ca={tmp_path}/ca.pem", f"tls.cert={tmp_path}/node.pem", f"tls.key={tmp_path}/node.key")
    async with nodes("", "", "") as c:
        await c[0].call("value_set", key="key", value="kept")
        c.seed_with_all_peers()
        for settings in ((*files, "tls.accept_derived=true"), ("tls.accept_derived=false",)):
            for node in c:
                await restart(node, *settings)
        assert (await c[0].call("value_get", key="key"))["value"] == "kept"
        await operator.sees(c[0], "replace its file with a renewed one")
        issue("node", f"-days 6 {signed}")
        for node in c:
            node.process.send_signal(signal.SIGHUP)


async def liveness_connections(operator: Operator) -> None:
    async with nodes("", "", start=False) as c:
        c[1].lifelines = False
        await start_all(c)
        await operator.sees(c[0], "also open the port of `mesh_listen` for TCP")
        c[1].lifelines = True
        c[1].move()
        await restart(c[1])


async def clock_skew(operator: Operator) -> None:
    library = await asyncio.to_thread(subprocess.check_output, ["faketime", "now", "printenv", "LD_PRELOAD"], text=True)
    async with nodes("", "", start=False) as c:
        c[1].prefix = ["env", f"LD_PRELOAD={library.strip()}", "FAKETIME=-30s", "DONT_FAKE_MONOTONIC=1"]
        await start_all(c)
        await operator.sees(c[0], "the clock of n2 is", "synchronize both with NTP")
        c[1].prefix = []
        await restart(c[1])


async def open_files(operator: Operator) -> None:
    async with nodes("", "", start=False) as c:
        c[1].prefix = ["prlimit", "--nofile=900"]
        await start_all(c)
        await operator.sees(c[0], "raise the hard limit of open files")
        c[1].prefix = []
        await restart(c[1])


async def version_mismatch(operator: Operator) -> None:
    released = operator.request.getfixturevalue("released")

    async with nodes("", "", start=False) as c:
        c[1].binary = released
        await start_all(c)
        await operator.sees(c[0], "finish the upgrade")
        c[1].binary = BINARY
        await restart(c[1])


@contextlib.asynccontextmanager
async def on_hosts() -> AsyncIterator[tuple[Cluster, list[Host]]]:
    with hosts(3) as machines:
        async with nodes() as c:
            for host in machines:
                c.node(host=host.address, prefix=host.prefix)
            yield c, machines


async def missing_links(operator: Operator) -> None:
    async with on_hosts() as (c, machines):
        await start_all(c)
        machines[1].cut_peers(machines[2])
        await operator.sees(c[0], "n2 and n3 can't reach each other", "open UDP between")
        machines[1].heal_peers()
        await ends_healthy(c[0])
        machines[1].block_unsolicited_udp()
        await operator.sees(c[0], "let the firewall of n2 accept new UDP packets")
        run_as_root(*machines[1].prefix, "nft", "delete table inet answers")


async def path_mtu(operator: Operator) -> None:
    async with on_hosts() as (c, machines):
        run_as_root("ip", "-n", machines[2].name, "link", "set", "eth0", "mtu", "1260")
        await start_all(c)
        await operator.sees(c[0], "an MTU of at least 1280")
        run_as_root("ip", "-n", machines[2].name, "link", "set", "eth0", "mtu", "1500")
        await restart(c[2])


async def leaving(operator: Operator) -> None:
    async with nodes("", "", "drain_notice=10s") as c:
        c[2].terminate()
        await operator.sees(c[0], "n3 is leaving")
        await c[2].exit_code()


async def late_detection(operator: Operator) -> None:
    async with nodes("gossip_interval=2s", "", "") as c:
        await ends_healthy(c[0])
        c[2].pause()
        await operator.sees(c[1], "nodes disagree on the view")
        c[2].resume()


async def missing_values(operator: Operator) -> None:
    async with nodes("", "", "", all_have=("copies=1", 'values.sharded=["*"]')) as c:
        for number in range(30):
            await c[0].call("value_set", key=f"key:{number}", value="value")
        c[2].pause()
        await operator.sees(c[0], "are unavailable and waiting for n3")
        c[2].resume()


async def typo_in_a_reload(operator: Operator) -> None:
    async with nodes("", "") as c:
        valid, pid = c[1].config_path.read_text(), str(c[1].pid)
        c[1].config_path.write_text(f"{valid}histroy_size = 10\n")
        code, said = await run(c[1], "reload", pid)
        assert code == 1 and "histroy_size" in said, said
        await operator.sees(c[0], "the old configuration, with its keys, still applies on n2")

        c[1].config_path.write_text(f'drain_timeout = "40s"\n{valid}')
        assert (await run(c[1], "reload", pid))[0] == 3
        await operator.sees(c[0], "changed settings need a restart on n2 (drain_timeout")
        c[1].config_path.write_text(valid)
        assert await run(c[1], "reload", pid) == (0, "reloaded\n")


async def typo_in_a_restart(operator: Operator) -> None:
    async with nodes("copies=1") as c:
        valid = c[0].config_path.read_text()
        c[0].config_path.write_text(f"{valid}histroy_size = 10\n")
        c[0].process.send_signal(signal.SIGUSR2)
        await operator.sees(c[0], "the next start would fail on n1", "histroy_size")
        await reload(c[0], valid)


async def removed_key(operator: Operator) -> None:
    async with nodes("copies=1") as c:
        without, old = c[0].config_path.read_text(), "old-key-0123456789abcdef"
        with_old = without.replace(API_KEY, f'{API_KEY}", "{old}')
        await reload(c[0], with_old)
        await reload(c[0], without)
        assert await c[0].get_status_code("/api/status", **{"X-API-Key": "a-guess"}) == 401
        assert (await run(c[0], "doctor"))[0] == 0

        assert await c[0].get_status_code("/api/status", **{"X-API-Key": old}) == 401
        await operator.sees(c[0], "critical: a backend is locked out on n1")
        await c[0].call("publish", channel="chat:a", data=1)
        assert await c[0].get_status_code("/api/status", **{"X-API-Key": old}) == 401
        assert (await run(c[0], "doctor"))[0] == 0
        await reload(c[0], with_old)


async def back_up(node: Node, file: str, *flags: str) -> int:
    return (await run(node, "backup", "--report", f"{node.directory}/{file}", *flags))[0]


async def failed_backup_and_a_rolling_restart(operator: Operator) -> None:
    # Without disks, each node learns of the failure from the other one.
    async with nodes("data_dir=none", "data_dir=none") as c:
        assert await back_up(c[1], "missing/backup") == 1
        c.seed_with_all_peers()
        for node in c:
            await restart(node)
        await operator.sees(c[1], "the last scheduled backup has failed")
        assert await back_up(c[1], "backup") == 0


async def overdue_and_stopped_backups(operator: Operator) -> None:
    async with nodes("copies=1") as c:
        # The job waits for a reader of the pipe.
        os.mkfifo(pipe := c.directory / "pipe")
        flags = ("--report", "--every", "1s", "--node", c[0].http, "--api-key", API_KEY)
        job = await asyncio.create_subprocess_exec(BINARY, "backup", pipe, *flags)
        try:
            await operator.sees(c[0], "no backup has succeeded for")
        finally:
            job.terminate()
        assert await job.wait() == 143
        await operator.sees(c[0], "the job was stopped by SIGTERM")

        assert await back_up(c[0], "monday", "--every", "1s") == 0
        await operator.sees(c[0], "one is due every 1s")
        [last_success] = re.findall(r"orbweb_backup_last_success_timestamp \d{10}", await c[0].metrics())
        await restart(c[0])
        await operator.sees(c[0], "one is due every 1s")
        assert last_success in await c[0].metrics()
        assert await back_up(c[0], "tuesday", "--every", "0s") == 0


async def stopped_database(operator: Operator) -> None:
    async with postgres() as database, nodes("", "", all_have=with_table(database)[1:]) as c:
        await ends_healthy(c[0])
        database.stop()
        await operator.sees(c[0], "the outbox stands still")
        await database.start()


async def failures_that_the_log_level_hides(operator: Operator) -> None:
    """These end only with their TTL, so they share one wait."""
    port = free_port()
    settings = ("log.level=error", "values.memory_max=16MiB", 'values.sharded=["*"]', "client.rpc_hook=shop")
    async with postgres() as database, nodes("", "", all_have=settings + with_table(database)[1:], start=False) as c:
        for node in c:
            hook = f'[[hooks]]\nname = "shop"\nurl = "http://127.0.0.1:{port}/"\n'
            node.config_path.write_text(hook + node.config_path.read_text())
        await start_all(c)

        for number in range(400):
            await c[1].post("value_set", key=f"key:{number}", value="x" * 60_000)
        database.sql("INSERT INTO orbweb_outbox (payload) VALUES ('{}')")
        await c[1].post("rpc", method="price", params={})
        assert await c[1].get_status_code("/api/status") == 401
        await operator.sees(c[0], "writes are refused", "a hook fails on n2", "rows of the outbox", "API calls were")
        assert "WARN" not in c[1].log


Cause = Callable[[Operator], Awaitable[None]]


def case(cause: Cause, rules: str, *marks: pytest.MarkDecorator) -> tuple:
    return pytest.param(cause, set(rules.split()), id=getattr(cause, "__name__", rules), marks=marks)


CASES = [
    case(unresponsive, "unresponsive"),
    case(missing_nodes_and_not_serving, "missing_nodes not_serving"),
    case(standalone_degraded_and_under_replicated, "standalone degraded under_replicated"),
    case(orphaned_replicas, "orphaned_replicas no_quorum"),
    case(low_memory, "low_memory"),
    case(single_zone_uneven_zones_and_missing_zones, "single_zone uneven_zones missing_zones"),
    case(dial_failures, "dial_failures"),
    case(copies_mismatch_and_settings_mismatch, "copies_mismatch settings_mismatch"),
    case(another_layout_is_a_settings_mismatch_but_changes_no_value, "settings_mismatch"),
    case(cross_slot, "cross_slot"),
    case(large_database, "large_database"),
    case(bootstrap_expect, "bootstrap_expect"),
    case(two_members, "two_members"),
    case(certificates_after_a_move_to_an_own_ca, "certificates"),
    case(liveness_connections, "liveness_connections"),
    case(clock_skew, "clock_skew"),
    case(open_files, "open_files"),
    case(version_mismatch, "version_mismatch", pytest.mark.upgrade),
    case(missing_links, "missing_links", pytest.mark.hosts),
    case(path_mtu, "path_mtu", pytest.mark.hosts),
    case(functools.partial(full_disk, sync="100ms", advice="free up space"), "disk_lag"),
    case(functools.partial(full_disk, sync="0s", advice="repair or replace its disk"), "impaired"),
    case(leaving, "joining_or_leaving"),
    case(late_detection, "view_mismatch"),
    case(missing_values, "missing_values"),
    case(typo_in_a_reload, "reload logged"),
    case(typo_in_a_restart, "reload"),
    case(removed_key, "refusing bad_requests"),
    case(failed_backup_and_a_rolling_restart, "backup"),
    case(overdue_and_stopped_backups, "backup"),
    case(stopped_database, "outbox"),
    case(failures_that_the_log_level_hides, "refusing dependency data_loss bad_requests"),
]


@pytest.mark.parametrize(("cause", "rules"), CASES)
async def test_findings_appear_and_clear(cause: Cause, rules: set[str], request: pytest.FixtureRequest) -> None:
    operator = Operator(request)
    await cause(operator)
    assert rules <= operator.rules


async def test_each_rule_has_a_case() -> None:
    async with cluster(1) as c:
        assert set(await in_metric(c[0])) == {rule for it in CASES for rule in it.values[1]}
