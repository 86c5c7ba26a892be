"""`INFO`: the fields that exporters and admin pages read."""

import redis
from harness import eventually
from harness.redis import redis_cluster, redis_server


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
