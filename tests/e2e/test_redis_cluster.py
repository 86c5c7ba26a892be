"""Clients for Redis Cluster: they connect to any node, and fail over when their master is killed."""

import pathlib

import redis
from harness import DEADLINE_S, Cluster, Node, eventually
from harness.js_client import MODULES
from harness.node import free_port
from harness.redis import RedisClient, RedisError, redis_cluster, redis_server
from harness.redis_differential import ConnectionPair
from harness.subprocesses import run_through_fault

HOST = "127.0.0.1"
NODE = ["node", MODULES / "redis_libraries.js"]
PHP = ["php", pathlib.Path(__file__).parent / "php" / "redis_libraries.php"]
DISABLED = RedisError("ERR This instance has cluster support disabled")


async def connect(node: Node, library: str = "shop") -> RedisClient:
    client = await RedisClient.connect(node.redis_port)
    assert await client("CLIENT", "SETINFO", "LIB-NAME", library) == "OK"
    return client


async def agreed_master(c: Cluster) -> Node:
    """Waits until all running nodes name exactly the running nodes, and the same master."""
    clients, by_port = [await connect(node) for node in c.running], {node.redis_port: node for node in c.running}

    async def master() -> Node:
        replies = [await client("CLUSTER", "SLOTS") for client in clients]
        assert all(reply == replies[0] and isinstance(reply, list) for reply in replies), replies
        ((first, last, *nodes),) = replies[0]
        assert (first, last, sorted(port for _, port, *_ in nodes)) == (0, 16383, sorted(by_port))
        return by_port[nodes[0][1]]

    return await eventually(master)


async def test_libraries_connect_to_any_node_and_fail_over_after_a_kill() -> None:
    async with redis_cluster(3) as c:
        master = await agreed_master(c)
        seeds = [node.redis_port for node in c]
        clients = [
            redis.RedisCluster(HOST, port, protocol=protocol, socket_timeout=DEADLINE_S)
            for port in seeds
            for protocol in (2, 3)
        ]
        for number, client in enumerate(clients):
            assert client.get_default_node().port == master.redis_port
            assert client.set(f"py:{number}", number) and client.dbsize() == number + 1
        scenarios = [[*it, port] for it in ([*PHP, "cluster_sessions"], [*NODE, "ioredis by cluster"]) for port in seeds]
        await run_through_fault(master.kill, *scenarios)
        for number, client in enumerate(clients):
            assert client.incr(f"py:{number}") == number + 1
            assert client.eval("return redis.call('get', KEYS[1])", 1, f"py:{number}") == b"%d" % (number + 1)
        assert sorted(clients[0].scan_iter("py:*", count=10_000)) == [b"py:%d" % n for n in range(len(clients))]
        assert await agreed_master(c) is not master


async def test_all_commands_describe_one_topology() -> None:
    async with redis_cluster(2) as c:
        master = await agreed_master(c)
        (replica,) = [node for node in c if node is not master]
        client = redis.RedisCluster(HOST, replica.redis_port, decode_responses=True)
        at_replica = client.get_node(HOST, replica.redis_port)
        nodes = client.execute_command("CLUSTER NODES", target_nodes=at_replica)
        first, second = (nodes[f"{HOST}:{node.redis_port}"] for node in (master, replica))
        assert (first["flags"], first["slots"], second["flags"]) == ("master", [["0", "16383"]], "myself,slave")
        assert (second["master_id"], second["node_id"]) == (first["node_id"], client.cluster_myid(at_replica))
        assert list(client.cluster_replicas(first["node_id"])) == [f"{HOST}:{replica.redis_port}"]
        info = client.cluster_info()
        assert (info["cluster_state"], info["cluster_known_nodes"], info["cluster_slots_ok"]) == ("ok", "2", "16384")
        ((_, slots, _, members),) = await (await connect(replica))("CLUSTER", "SHARDS")
        members = [dict(zip(member[::2], member[1::2], strict=True)) for member in members]
        assert slots == [0, 16383]
        assert [(it[b"id"].decode(), it[b"port"], it[b"role"]) for it in members] == [
            (first["node_id"], master.redis_port, b"master"),
            (second["node_id"], replica.redis_port, b"replica"),
        ]

        # The library adds up the counts of all nodes.
        subscriber = await connect(replica)
        await subscriber("SUBSCRIBE", "news")
        strategy = redis.cluster.LoadBalancingStrategy.ROUND_ROBIN
        reader = redis.RedisCluster(HOST, master.redis_port, load_balancing_strategy=strategy)
        assert reader.pubsub_numsub("news", target_nodes="all") == [(b"news", 1)]
        subscriber.close()


async def test_a_library_that_would_switch_to_cluster_mode_by_itself_sees_one_redis() -> None:
    queries = [["CLUSTER", it] for it in ("NODES", "SLOTS", "SHARDS", "INFO")]
    async with redis_cluster(1) as c:
        for library in ("SE.Redis", "rueidis", "valkey"):
            assert await (await connect(c[0], library)).pipeline(queries) == [DISABLED] * len(queries)
        assert await (await connect(c[0])).pipeline([["SELECT", 1], queries[0]]) == ["OK", DISABLED]


async def test_a_node_without_a_quorum_names_no_master() -> None:
    async with redis_cluster(2, args=("--set", "partition=majority", "--set", "bootstrap_expect=2")) as c:
        client = await connect(c[0])
        c[1].kill()

        async def is_down() -> bool:
            return await client("CLUSTER", "SLOTS") == RedisError("CLUSTERDOWN The cluster is down")

        await eventually(is_down)
        assert b"cluster_state:fail" in await client("CLUSTER", "INFO")


async def test_hash_slots_and_the_keys_of_commands_are_those_of_redis() -> None:
    in_cluster_mode = ("--cluster-enabled", "yes", "--cluster-port", free_port())
    async with redis_cluster(1) as c, redis_server(*in_cluster_mode) as reference:
        pair = await ConnectionPair.connect(reference.port, c[0].redis_port)
        keys = ["", "a", "123456789", "{a}b", "x{a}{b}", "{}a", "{{a}}", "a{", "}a{b}", b"\xff\0"]
        await pair.assert_same_replies([["CLUSTER", "KEYSLOT", key] for key in keys])
        requests = """GET a; MSET a 1 b 2; BLPOP a b 0; EVAL x 2 a b c; EVAL x 0; ZUNIONSTORE a 2 b c WEIGHTS 1 2
            BLMPOP 0 2 a b LEFT; SINTERCARD 1 a; LMOVE a b LEFT LEFT; ZUNION 3 a; PING a; NOTHING a; GET a b"""
        commands = [it.split() for line in requests.splitlines() for it in line.split(";")]
        await pair.assert_same_replies([["COMMAND", "GETKEYS", *command] for command in commands])
        await pair.assert_same_replies([["READONLY"], ["READWRITE"], ["ASKING"], ["CLUSTER", "REPLICAS", "nobody"]])
