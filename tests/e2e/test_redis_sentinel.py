"""The ways in which Sentinel clients find a master, and leave it."""

from harness import Node, eventually
from harness.redis import RedisClient, redis_cluster


async def client_after(node: Node, *commands: list[str]) -> RedisClient:
    client = await RedisClient.connect(node.redis_port)
    await client.pipeline(list(commands))
    return client


async def test_subscribers_hear_of_each_master_that_stops_or_fails() -> None:
    async with redis_cluster(4) as c:
        asker = await client_after(c[0], ["SENTINEL", "get-master-addr-by-name", "mymaster"])

        async def knows_its_peers() -> bool:
            return len(await asker("SENTINEL", "sentinels", "mymaster")) == 3

        await eventually(knows_its_peers)
        jedis = await client_after(c[0], ["SUBSCRIBE", "+switch-master"])
        lettuce = await client_after(c[0], ["CLIENT", "SETINFO", "LIB-NAME", "Lettuce"], ["PSUBSCRIBE", "*"])
        node_redis = await client_after(c[0], ["PSUBSCRIBE", "[-+]sdown"])
        application = await client_after(c[0], ["PSUBSCRIBE", "*"])

        for node, end in ((c[1], Node.terminate), (c[2], Node.kill)):
            end(node)
            gone = b"mymaster 127.0.0.1 %d" % node.redis_port
            switch = [b"+switch-master", b"%s 127.0.0.1 %d" % (gone, c[0].redis_port)]
            assert await jedis.next() == [b"message", *switch]
            assert await lettuce.next() == [b"pmessage", b"*", *switch]
            assert await node_redis.next() == [b"pmessage", b"[-+]sdown", b"+sdown", b"master " + gone]
            await node.exit_code()
        assert await application("PING") == [b"pong", b""]


async def test_only_a_connection_that_starts_as_one_to_a_sentinel_reports_that_mode() -> None:
    async with redis_cluster(1) as c:
        for first, mode in ((["HELLO", "2"], b"sentinel"), (["CONFIG", "GET", "databases"], b"standalone")):
            client = await client_after(c[0], first, ["SENTINEL", "MASTERS"])
            assert b"redis_mode:" + mode in await client("INFO", "server")
