"""`INFO`, `CONFIG` and `CLIENT INFO`: what exporters, admin pages and libraries read about a node."""

import pytest
import redis
from harness import eventually
from harness.programs import program
from harness.redis import NEW_REDIS, RedisClient, redis_cluster, redis_server
from harness.skips import NO_CONDA


async def test_info_has_the_fields_of_redis_in_their_sections() -> None:
    async with redis_cluster(1) as c, redis_server() as server:
        node, reference = (redis.Redis("127.0.0.1", port) for port in (c[0].redis_port, server.port))
        for client in (node, reference):
            client.eval("return 1", 0)
        for section in ("server", "clients", "memory", "persistence", "stats", "replication", "cpu", "cluster"):
            ours, theirs = node.info(section), reference.info(section)
            assert ours and set(ours) - set(theirs) <= {"orbweb_version"}, section
        info = node.info("all")
        assert (info["tcp_port"], info["process_id"], len(info["run_id"])) == (c[0].redis_port, c[0].pid, 40)
        assert info["number_of_cached_scripts"] == 1 and info["used_memory_human"].endswith("M")
        assert info["used_cpu_user"] + info["used_cpu_sys"] <= c[0].cpu_seconds() + 0.01
        assert info["cmdstat_eval"] == {"calls": 1, "usec": 0, "usec_per_call": 0}


async def test_the_keyspace_section_counts_the_keys_of_the_cluster() -> None:
    async with redis_cluster(2) as c:
        writer = redis.Redis("127.0.0.1", c[0].redis_port, db=3)
        writer.mset({f"k{n}": n for n in range(20)})
        writer.eval("return redis.call('expire', KEYS[1], 1000)", 1, "k0")
        reader = redis.Redis("127.0.0.1", c[1].redis_port)
        # The section is empty until all slots have registered their replicas, which the first write starts.
        await eventually(lambda: bool(reader.info("keyspace")), what="the keyspace section has lines")
        assert reader.info("keyspace") == {"db3": {"keys": 20, "expires": 1, "avg_ttl": 0}}


async def test_the_eviction_policy_is_that_of_the_clients_database() -> None:
    async with redis_cluster(1, more='values.caches = ["1", "2:page:"]') as c:
        for database, policy in enumerate(["noeviction", "allkeys-lru", "volatile-lru"]):
            client = redis.Redis("127.0.0.1", c[0].redis_port, db=database)
            assert client.info("memory")["maxmemory_policy"] == policy
            assert client.config_get("maxmemory-policy") == {"maxmemory-policy": policy}
            assert client.config_set("maxmemory-policy", policy.upper())
            with pytest.raises(redis.ResponseError, match=f"it is '{policy}'.*`values.caches`"):
                client.config_set("maxmemory-policy", "allkeys-lfu")


@pytest.mark.parametrize("notifies", [True, False])
async def test_config_set_succeeds_only_for_what_is_already_so(notifies: bool) -> None:
    async with redis_cluster(1, more=f'memory_max = "128MiB"\nvalues.notify_expired = {str(notifies).lower()}') as c:
        client = await RedisClient.connect(c[0].redis_port)
        settings = await client("CONFIG", "GET", "*")
        assert await client("CONFIG", "SET", *settings) == await client("CONFIG", "SET", "MAXMEMORY", "128mb") == "OK"
        for flags, is_so in [("Ex", notifies), ("xKE", notifies), ("", not notifies), ("KEA", False), ("?", False)]:
            reply = await client("CONFIG", "SET", "notify-keyspace-events", flags)
            assert reply == "OK" if is_so else "`values.notify_expired`" in reply.text, flags
        for args, cause in [
            (["timeout", 0, "maxmemory", "1gb"], "`memory_max`"),
            (["maxmemory", "much"], "`memory_max`"),
            (["appendonly", "yes"], "`data_dir`"),
            (["timeout", 0, "timeout", 0], "duplicate parameter"),
            (["timeout", 0, "save"], "syntax error"),
            (["dir", "data"], "Unknown option"),
        ]:
            assert cause in (await client("CONFIG", "SET", *args)).text
        assert await client("CONFIG", "GET", "*") == settings


def parse_clients(lines: bytes) -> list[dict[str, str]]:
    return [dict(field.split("=") for field in line.split()) for line in lines.decode().splitlines()]


async def describe_clients(port: int) -> list[dict[str, str]]:
    """`CLIENT INFO` of one client, and `CLIENT LIST` for a subscriber, an open transaction and a blocked client."""
    observer, subscriber, queuing, blocked = [await RedisClient.connect(port) for _ in range(4)]
    ids = [await client("CLIENT", "ID") for client in (subscriber, queuing, blocked)]
    await observer.pipeline([["HELLO", 3, "SETNAME", "web"], ["SELECT", 2], ["CLIENT", "SETINFO", "LIB-NAME", "shop"]])
    await subscriber.pipeline([["SUBSCRIBE", "a"], ["PSUBSCRIBE", "b*"], ["SSUBSCRIBE", "c"]])
    await queuing.pipeline([["MULTI"], ["GET", "a"], ["GET", "b"]])
    blocked.send([["BLPOP", "jobs", 0]])

    async def is_blocked() -> bool:
        return b"flags=b" in await observer("CLIENT", "LIST")

    await eventually(is_blocked)
    assert [it["id"] for it in parse_clients(await observer("CLIENT", "LIST", "TYPE", "pubsub"))] == [str(ids[0])]
    (own,) = parse_clients(await observer("CLIENT", "INFO"))
    assert own["addr"] == "{}:{}".format(*observer.writer.get_extra_info("sockname"))
    assert own["laddr"] == f"127.0.0.1:{port}" and int(own["fd"]) > 2
    return [own, *parse_clients(await observer("CLIENT", "LIST", "ID", *ids))]


@pytest.mark.skipif(program(NEW_REDIS) is None, reason=NO_CONDA)
async def test_clients_are_described_as_by_redis() -> None:
    states = ["name", "flags", "db", "sub", "psub", "ssub", "multi", "cmd", "user", "redir", "resp", "lib-name"]
    async with redis_cluster(1) as c, redis_server(name=NEW_REDIS) as new, redis_server() as old:
        ours, theirs = await describe_clients(c[0].redis_port), await describe_clients(new.port)
        assert [[it[name] for name in states] for it in ours] == [[it[name] for name in states] for it in theirs]
        # The library converts the numbers, and fails if one is missing.
        parsed, required = (redis.Redis("127.0.0.1", port).client_info() for port in (c[0].redis_port, old.port))
        assert set(required) <= set(parsed) <= set(theirs[0])
