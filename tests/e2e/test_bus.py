"""The message bus between processes: with a paused node, and in a namespace that is shared with SDK clients."""

import asyncio
import json

from harness.clients import connect
from harness.node import Node
from harness.redis import RedisClient, redis_cluster
from harness.settings import token
from harness.waiting import eventually
from harness.workerman import frames, serialized

SHARED = ("--set", "processes.shared_namespace=chat")


async def subscriber(node: Node, command: str, name: str) -> RedisClient:
    client = await RedisClient.connect(node.redis_port)
    assert (await client(command, name))[2] == 1
    return client


async def payloads(client: RedisClient, count: int) -> list[bytes]:
    return [frame.value[-1] for frame in await client.frames(count)]


async def test_messages_are_queued_for_a_paused_node_and_its_subscribers_still_count():
    async with redis_cluster(3) as c:
        listener = await subscriber(c[2], "PSUBSCRIBE", "*")
        counted = await subscriber(c[2], "SUBSCRIBE", "quiet")
        publisher = await RedisClient.connect(c[0].redis_port)
        assert await publisher("PUBLISH", "a", 0) == 1
        c[2].pause()
        try:
            await publisher.pipeline([("PUBLISH", "ab"[n % 2], n) for n in range(1, 100)])
            assert await publisher("PUBSUB", "NUMSUB", "quiet") == [b"quiet", 1]

            async def is_missed() -> bool:
                return len(await c[0].members()) == 2

            await eventually(is_missed, what="the node is taken for dead")
            await publisher.pipeline([("PUBLISH", "ab"[n % 2], n) for n in range(100, 200)])
        finally:
            c[2].resume()
        assert await payloads(listener, 200) == [b"%d" % n for n in range(200)]
        for client in (listener, counted, publisher):
            client.close()


async def test_processes_and_clients_share_a_namespace_and_get_each_message_once():
    async with (
        redis_cluster(3, args=SHARED) as c,
        await connect("python", c[1], token=token("alice")) as alice,
    ):
        await alice.subscribe("chat:room")
        await alice.subscribe("long:room")
        near, far = [await subscriber(node, "SUBSCRIBE", "chat:room") for node in (c[0], c[2])]
        pattern = await subscriber(c[2], "PSUBSCRIBE", "chat:*")
        publisher = await RedisClient.connect(c[0].redis_port)

        # More than the node publishes at once. One message is too large for a channel, and one isn't JSON.
        texts = [b"%d" % n for n in range(600)]
        long = b'"%s"' % (b"x" * 70_000)
        assert await publisher("PUBLISH", "long:room", "1") == 0
        sent = [*texts, long, b"\xff"]
        assert set(await publisher.pipeline([("PUBLISH", "chat:room", text) for text in sent])) == {3}
        seen = await alice.events.count(601, "publication")
        assert [event["data"] for event in seen] == [*range(600), "/w=="]
        assert {event["tags"]["via"] for event in seen} == {"redis"}
        assert await c[0].counter("orbweb_bus_unshared_total") == 1
        await c[0].wait_for_log("bus.not_shared", "`message_max`")
        for client in (near, far, pattern):
            assert await payloads(client, len(sent)) == sent

        # A duplicate of any message above would arrive before these.
        await alice.publish("chat:room", {"from": "alice"})
        await c[2].call("publish", channel="chat:room", data={"from": "api"})
        for client in (near, far):
            assert [json.loads(text) for text in await payloads(client, 2)] == [
                {"from": "alice"},
                {"from": "api"},
            ]
        await publisher("PUBLISH", "chat:room", "null")
        assert await asyncio.gather(*(payloads(client, 1) for client in (near, far, pattern))) == [[b"null"]] * 3
        seen = await alice.events.count(604, "publication")
        assert [event["data"] for event in seen[601:]] == [{"from": "alice"}, {"from": "api"}, None]
        for client in (near, far, pattern, publisher):
            client.close()


async def test_workerman_and_redis_clients_share_a_channel_without_history():
    args = ("--set", "processes.shared_namespace=readonly", "--set", "workerman.channel_listen=0")
    name = "readonly:room"

    def event(data: object) -> bytes:
        return serialized({"type": "event", "channel": name, "data": data})

    async with redis_cluster(2, args=args) as c, frames(c[0], "channel") as php:
        redis = await subscriber(c[1], "SUBSCRIBE", name)
        publish = {"type": "publish", "channels": [name]}
        php.send({"type": "subscribe", "channels": [name]}, publish | {"data": [1]}, publish | {"data": "[2]"})
        assert [await php.next(), await php.next()] == [event([1]), event("[2]")]
        assert await payloads(redis, 1) == [b"[2]"]
        await c[1].call("publish", channel=name, data=3)
        assert (await php.next(), await payloads(redis, 1)) == (event("3"), [b"3"])
        redis.close()
