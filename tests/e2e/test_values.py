"""Values through the server API, on three nodes."""

import asyncio

import redis
from harness import DEADLINE_S, eventually
from harness.redis import owner_first, redis_cluster


async def test_the_server_api_and_redis_clients_share_values_that_survive_a_node_failure() -> None:
    async with redis_cluster(3) as c:
        owner, second, third = await owner_first(c)
        client = redis.Redis("127.0.0.1", second.redis_port, socket_timeout=DEADLINE_S)
        await owner.call("value_set", key="from the api", b64value="AP8=", ttl_ms=6_000_000)
        assert client.get("from the api") == b"\0\xff" and 5000 < client.ttl("from the api") <= 6000
        client.set("from redis", "ä")
        assert await third.call("value_get", key="from redis") == {"found": True, "value": "ä"}

        tries = [c[n % 3].call("value_set", key="lock", value=str(n), if_absent=True) for n in range(12)]
        [winner] = [n for n, result in enumerate(await asyncio.gather(*tries)) if result["done"]]
        keys = [f"count:{n}" for n in range(40)]
        add = [{"value_add": {"key": key, "by": 1}} for key in keys]
        await asyncio.gather(*(node.post("batch", commands=add, parallel=True) for node in c))

        owner.kill()
        assert (await second.post("batch", commands=add))["replies"] == [{"value_add": {"number": 4}}] * len(keys)
        assert await third.call("value_delete", key="lock", if_value="another") == {"done": False}
        assert await third.call("value_delete", key="lock", if_value=str(winner)) == {"done": True}

        await second.call("value_set", key="brief", value="", ttl_ms=50)
        await eventually(lambda: not client.exists("brief"), what="the end of a value")
        assert await third.call("value_get", key="brief") == {"found": False}
