"""Rolling restarts under load, as in an upgrade. No client notices."""

import contextlib
import itertools
import math
import pathlib
import re
import shutil

import pytest
from harness import TcpRelay, assert_timing, call, cluster, connect, eventually, start_client, token
from harness.advice import setting
from harness.members import MemberList
from harness.node import BINARY
from harness.recorder import REFUSED, UNANSWERED, Recorder
from harness.redis import RedisClient, open_redis, start_all, wait_until_serving
from harness.traffic import Traffic

CHANNELS = [f"long:{number}" for number in range(8)]
SDKS = ("js", "python", "js", "python")
BETWEEN = 300
LARGE_BYTES = 64 << 10
# A node with this prefix also offers the next protocol version, if its build has debug assertions.
NEXT_PROTOCOL = ["env", "ORBWEB_NEXT_PROTOCOL=1"]
# `tests/integration/processes/releases.rs` says what these directories have.
GOLDEN = pathlib.Path(__file__).parents[1] / "fixtures/golden"
INCREMENT_BOTH = "return redis.call('INCR', KEYS[1]) + redis.call('INCR', KEYS[2])"


@pytest.mark.has_timing
@pytest.mark.parametrize("nodes", [2, 3])
async def test_a_rolling_restart_causes_no_error_loss_or_duplicate(nodes):
    await roll(nodes, BINARY, BINARY)


@pytest.mark.upgrade
@pytest.mark.has_timing
@pytest.mark.parametrize("mode", ["up", "down"])
async def test_a_rolling_upgrade_from_a_release_and_a_rolling_downgrade_to_it(mode, released):
    before, after = (released, BINARY) if mode == "up" else (BINARY, released)
    await roll(3, before, after)


@pytest.mark.upgrade
@pytest.mark.parametrize("raised", [False, True], ids=["this_protocol", "next_protocol"])
async def test_values_of_all_types_survive_an_upgrade_and_a_rollback(released, raised):
    async with cluster(0) as c:
        for zone in "aab":
            node = open_redis(c.node(binary=released))
            node.args += ["--set", f"zone={zone}", "--set", f"data_dir={c.directory}/{node.name}"]
        c.seed_with_all_peers()
        await start_all(c)
        values = Values()
        await values.write_and_check(c)
        old = await protocol_of(c[0])
        for upgrades, node in itertools.product((True, False), c):
            node.binary = BINARY if upgrades else released
            node.prefix = NEXT_PROTOCOL if upgrades and raised else []
            await restart(c, node)
            await values.write_and_check(c)
            upgraded = [each for each in c if each.binary == BINARY]
            is_complete = len(upgraded) == len(c.nodes)
            expected = await protocol_of(node) + raised if is_complete else old
            for each in upgraded:
                assert await each.counter("orbweb_protocol_version") == expected, each
            assert [member["zone"] for _, member in sorted((await node.members()).items())] == list("aab")
            for each in c:
                assert "link.refused" not in each.log and "link.invalid" not in each.log, each.log


@pytest.mark.upgrade
@pytest.mark.parametrize("survivor", ["released", "current"])
async def test_a_mixed_cluster_survives_the_loss_of_a_zone(released, survivor):
    last, others = (released, BINARY) if survivor == "released" else (BINARY, released)
    async with cluster(0) as c:
        for zone, binary in (("a", others), ("a", others), ("b", last), ("b", last)):
            node = open_redis(c.node(binary=binary))
            node.args += ["--set", f"zone={zone}"]
            node.prefix = NEXT_PROTOCOL if binary == BINARY else []
        c.seed_with_all_peers()
        await start_all(c)
        values = Values()
        await values.write_and_check(c)
        c[0].kill()
        c[1].kill()
        await c.settled()
        await eventually(lambda: values.check(c[2]), what="zone b has all values")
        await values.write_and_check(c)


@pytest.mark.upgrade
async def test_sessions_and_member_lists_work_through_an_upgrade_and_a_rollback(released):
    settings = setting("session.offline_messages=true", "session.push_attributes=true", 'client.readable_attributes=["*"]')
    users = [f"user{number}" for number in range(8)]
    async with cluster(3, peers=True, binary=released, args=settings) as c, TcpRelay(*c) as relay:
        for step, (upgrades, node) in enumerate(itertools.product((True, False), c)):
            node.binary = BINARY if upgrades else released
            await restart(c, node)
            for user, each in zip(users, itertools.cycle(c), strict=False):
                await call(each, "subscribe", user=user, channel=f"chat:{step}")
                await call(each, "session_set", user=user, key="step", value=step)
                await call(each, "send", users=[user], data=step)
                async with await connect("python", relay, token=token(user)) as page:
                    await page.events.count(step + 2, "subscribed")
                    await page.events.next("publication", data=step)
                    await page.events.next("publication", data={"attributes": {"step": step}})
                    await call(each, "send", users=[user], data="live")
                    await page.events.next("publication", data="live")
                assert await call(node, "session_get", user=user) == {"attributes": {"step": step}}
            await call(node, "invalidate_user_tokens", user=f"dismissed{step}")
            for each, earlier in itertools.product(c, range(step + 1)):
                async with await start_client("python", each, token=token(f"dismissed{earlier}")) as page:
                    await page.events.next("disconnected", code=3500)
            for each in c:
                assert "link.refused" not in each.log and "link.invalid" not in each.log, each.log

        c[0].binary = BINARY
        await restart(c, c[0])
        room = await c.key(c[2], "chat:room")
        async with (
            await connect("python", c[0], token=token("watcher")) as watcher,
            await connect("python", c[2], token=token("dies")) as dies,
        ):
            members = await MemberList(watcher, room).start()
            await dies.subscribe(room)
            await members.becomes("watcher", "dies")
            c[2].kill()
            await members.becomes("watcher")


@pytest.mark.upgrade
@pytest.mark.parametrize("golden", ["data-0.5", "data-0.6", "data-0.7"])
async def test_the_golden_disks_survive_an_upgrade_and_a_rollback(released, golden):
    async with cluster(0, args=setting("slots=16", "partition=majority", "bootstrap_expect=3", "data_sync=0s")) as c:
        for name in ("n1", "n2", "n3"):
            # The file `cluster` ties a directory to the secret of its cluster.
            disk = f"{c.directory}/{name}"
            shutil.copytree(GOLDEN / golden / name, disk, ignore=shutil.ignore_patterns("cluster"))
            open_redis(c.node(name, binary=released)).args += setting(f"data_dir={disk}")
        c.seed_with_all_peers()
        await start_all(c)

        for counter, (binary, node) in enumerate(itertools.product((BINARY, released), c), start=43):
            node.binary = binary
            await restart(c, node)
            await wait_until_serving(node.redis_port)
            with contextlib.closing(await RedisClient.connect(node.redis_port)) as client:
                assert await client("INCR", "counter") == counter
                assert await client("DBSIZE") == 9
            assert (await call(node, "layout"))["sharded"] == [str(database) for database in range(1, 16)]


class Values:
    """Values of each type in several slots, and in a key group. Each write adds one to all of them."""

    PREFIXES = (*(f"key{number}" for number in range(8)), "app_queues")

    def __init__(self):
        self.writes = 0

    async def write_and_check(self, c):
        for node in c.running:
            await self.write(node)
        for node in c.running:
            await self.check(node)

    async def write(self, node):
        await wait_until_serving(node.redis_port)
        number = self.writes = self.writes + 1
        with contextlib.closing(await RedisClient.connect(node.redis_port)) as client:
            for key in self.PREFIXES:
                assert await client("INCR", f"{key}:string") == number
                assert await client("HSET", f"{key}:hash", number, number) == 1
                assert await client("SADD", f"{key}:set", number) == 1
                assert await client("RPUSH", f"{key}:list", number) == number
                assert await client("ZADD", f"{key}:zset", number, number) == 1
            # A string of this size is replicated and stored as patches.
            assert await client("SETRANGE", "patched", LARGE_BYTES + number, "x") == LARGE_BYTES + number + 1
            # The script runs on the node that owns the group.
            assert await client("EVAL", INCREMENT_BOTH, 2, "app_queues:a", "app_queues:b") == 2 * number

    async def check(self, node):
        members = [b"%d" % number for number in range(1, self.writes + 1)]
        with contextlib.closing(await RedisClient.connect(node.redis_port)) as client:
            for key in self.PREFIXES:
                assert await client("GET", f"{key}:string") == members[-1]
                assert await client("HMGET", f"{key}:hash", *members) == members
                assert await client("SMISMEMBER", f"{key}:set", *members) == [1] * len(members)
                assert await client("LRANGE", f"{key}:list", 0, -1) == members
                assert await client("ZRANGE", f"{key}:zset", 0, -1) == members
            assert await client("GET", "patched") == bytes(LARGE_BYTES + 1) + b"x" * self.writes
            assert await client("DBSIZE") == 5 * len(self.PREFIXES) + 3
        return True


async def protocol_of(node):
    """The newest protocol version of a node's binary, without `NEXT_PROTOCOL`."""
    return int(re.search(r'^orbweb_build_info{.*protocol="(\d+)"', await node.metrics(), re.MULTILINE)[1])


async def roll(nodes, before, after):
    """Starts a cluster with the binary `before`, and restarts each node with `after`, under load."""
    recorder = Recorder()
    async with cluster(nodes, peers=True, binary=before) as c:
        async with Traffic(c, recorder, CHANNELS, rate=300, recovering_clients=4, sdks=SDKS) as traffic:
            for node in c:
                await recorder.reaches(recorder.acknowledged + BETWEEN)
                node.binary = after
                await restart(c, node)
            await recorder.reaches(recorder.acknowledged + BETWEEN)
            await traffic.stop()
            missing = await traffic.arrived()
    assert recorder.count(REFUSED) + recorder.count(UNANSWERED) == 0, traffic.failures
    taken = recorder.accepted_without_response(in_flight_s=math.inf)
    assert not taken, {recorder.name(item): how for item, how in taken.items()}
    # A long wait before the close also shows that the node had read the publish.
    waited = recorder.accepted_without_response()
    assert_timing(not waited, {recorder.name(item): how for item, how in waited.items()})
    assert not any(missing.values()), missing
    for subscriber_log in recorder.subscriber_logs:
        assert subscriber_log.gaps == [], subscriber_log
        assert subscriber_log.never_sent == [], subscriber_log
        assert subscriber_log.duplicates == [], subscriber_log
        assert subscriber_log.out_of_order() == [], subscriber_log


async def restart(c, node):
    """Drains and restarts a node. Returns as soon as every node reports that it is ready."""
    node.terminate()
    assert await node.exit_code() == 0
    # Release 0.7 waits for a moment without requests, which may not come while the others wait for their disks.
    assert "drain.timed_out" not in node.log or "Orbweb 0.7." in node.log, node.log
    await node.start()
    for each in c:
        await each.ready()
