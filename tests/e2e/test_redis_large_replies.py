"""A command that removes data and returns it either delivers that data, or changes nothing."""

import contextlib
from typing import Any

import pytest
from harness import eventually
from harness.redis import RedisClient, RedisError, redis_cluster, request

MIB = 1 << 20
# The reply to a write may have 64 MiB on this node.
MEMORY = 'memory_max = "512MiB"\n'
SHARDED = '[values]\nsharded = ["*"]\n'
READ_ALL = ["LRANGE", "events", 0, -1]
DELETE = "return redis.call('DEL', KEYS[1])"
DRAIN = "local all = redis.call('LRANGE', KEYS[1], 0, -1); redis.call('DEL', KEYS[1]); return all"


def events(count: int) -> list[bytes]:
    return [b"%03d" % number + bytes(MIB) for number in range(count)]


async def push(client: RedisClient, elements: list[bytes], command: str = "RPUSH") -> None:
    for count, element in enumerate(elements, start=1):
        assert await client(command, "events", element) in (1, count)


async def transaction(client: RedisClient, *commands: list[Any]) -> list[Any] | RedisError:
    return (await client.pipeline([["MULTI"], *commands, ["EXEC"]]))[-1]


def is_refused(reply: object) -> bool:
    return isinstance(reply, RedisError) and "request less data" in reply.text


def is_skipped(reply: object) -> bool:
    return isinstance(reply, RedisError) and reply.text.startswith("ERR not run")


@pytest.mark.parametrize("way", ["transaction", "transaction_with_script", "script", "LPOP", "LMPOP", "SPOP"])
async def test_a_backlog_above_the_limit_of_reads_is_drained(way: str) -> None:
    async with redis_cluster(1, more=MEMORY) as c:
        client, backlog = await RedisClient.connect(c[0].redis_port), events(33)
        await push(client, backlog, "SADD" if way == "SPOP" else "RPUSH")

        match way:
            case "transaction":
                drained, _ = await transaction(client, READ_ALL, ["DEL", "events"])
            case "transaction_with_script":
                drained, _ = await transaction(client, READ_ALL, ["EVAL", DELETE, 1, "events"])
            case "script":
                drained = await client("EVAL", DRAIN, 1, "events")
            case "LMPOP":
                _, drained = await client("LMPOP", 1, "events", "LEFT", "COUNT", 100)
            case _:
                drained = await client(way, "events", 100)

        is_complete = isinstance(drained, list) and sorted(drained) == backlog
        assert is_complete and await client("EXISTS", "events") == 0


async def test_a_reply_above_the_limit_of_writes_changes_nothing() -> None:
    async with redis_cluster(1, more=MEMORY) as c:
        client = await RedisClient.connect(c[0].redis_port)
        await push(client, events(66))

        assert is_refused(await client("LPOP", "events", 100))
        assert is_refused(await client("LMPOP", 1, "events", "LEFT", "COUNT", 100))
        assert all(map(is_refused, await transaction(client, READ_ALL, ["DEL", "events"])))
        assert is_refused(await transaction(client, READ_ALL, ["EVAL", DELETE, 1, "events"]))
        assert isinstance(await client("EVAL", DRAIN, 1, "events"), RedisError)
        assert await client("LLEN", "events") == 66


async def test_the_writes_of_a_pipeline_do_not_run_after_a_refused_read() -> None:
    async with redis_cluster(1, more=MEMORY) as c:
        client, read = await RedisClient.connect(c[0].redis_port), ["MGET", *["large"] * 4]
        assert await client("SET", "large", bytes(8 * MIB)) == "OK"

        refused, skipped, length = await client.pipeline([read, ["DEL", "large"], ["STRLEN", "large"]])
        assert is_refused(refused) and is_skipped(skipped) and length == 8 * MIB
        *_, executed = await client.pipeline([read, ["PING"], ["MULTI"], ["DEL", "large"], ["EXEC"]])
        assert executed.text.startswith("EXECABORT")
        assert await client("DEL", "large") == 1


async def test_sharded_values_are_drained_and_not_flushed_after_a_refused_read() -> None:
    async with redis_cluster(1, more=MEMORY + SHARDED) as c:
        client, values = await RedisClient.connect(c[0].redis_port), events(33)
        keys = [f"key{number}" for number in range(len(values))]
        for key, value in zip(keys, values, strict=True):
            assert await client("SET", key, value) == "OK"

        assert is_refused(await transaction(client, ["MGET", *keys], ["FLUSHDB"]))
        is_complete = await transaction(client, ["MGET", *keys], ["DEL", *keys]) == [values, len(keys)]
        assert is_complete


async def test_a_write_gets_its_reply_although_the_node_has_no_memory_to_encode_it() -> None:
    async with redis_cluster(1, more='memory_max = "128MiB"\n') as c:
        value, uploads = bytes(7 * MIB), []
        writer = await RedisClient.connect(c[0].redis_port)
        assert await writer("SET", "large", value) == "OK"

        async def is_memory_used_up() -> bool:
            """Starts one more request that never ends. A connection that has had a large reply may keep its buffer."""
            uploads.append(await RedisClient.connect(c[0].redis_port))
            uploads[-1].writer.write(request("ECHO", bytes(4 * MIB))[:MIB])
            with contextlib.closing(await RedisClient.connect(c[0].redis_port)) as reader:
                return isinstance(await reader("GET", "large"), RedisError)

        await eventually(is_memory_used_up)
        with contextlib.closing(await RedisClient.connect(c[0].redis_port)) as client:
            refused, skipped = await client.pipeline([["GET", "large"], ["DEL", "large"]])
            assert is_refused(refused) and is_skipped(skipped)
            is_complete = await client("GETDEL", "large") == value
            assert is_complete and await client("EXISTS", "large") == 0
        for upload in uploads:
            upload.close()
