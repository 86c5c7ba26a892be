"""A slot with no live replica refuses commands on values; the cluster reports it."""

import asyncio
import contextlib
import json
import pathlib
import time
from typing import Any

import pytest
import websockets
from harness import API_KEY, Cluster, Node, backup, eventually, token
from harness.advice import advises
from harness.layouts import SHARDED
from harness.node import orbweb
from harness.redis import RedisClient, RedisError, redis_cluster

# With a replication factor of 2 on five nodes, one key in ten has both replicas on a given pair.
KEYS = [f"key:{n}" for n in range(200)]
COMMAND = "orbweb give-up-values"
USERS = [f"user{number}" for number in range(80)]


@pytest.mark.parametrize("partition", ["majority", "serve"])
async def test_slots_wait_for_their_replicas_until_these_return_or_are_abandoned(partition: str) -> None:
    async with redis_cluster(5, peers=True, more=SHARDED, args=("--set", f"partition={partition}")) as c:
        queried, rest, stopped = c[0], c.nodes[:3], c.nodes[3:]

        async def all_written() -> bool:
            return await send(queried, [("SET", key, key) for key in KEYS]) == ["OK"] * len(KEYS)

        await eventually(all_written)
        assert "no slot waits" in await run(queried, "give-up-values")

        refused = await stop(c, stopped)
        for args in (("MGET", *KEYS), ("KEYS", "*"), ("DBSIZE",), ("SCAN", 0, "COUNT", 1000)):
            [response] = await send(queried, [args])
            assert is_refusal(response), (args[0], response)
        [response] = await send(queried, [("SET", refused[0], "another", "NX")])
        assert is_refusal(response), response
        assert (await queried.post("value_get", key=refused[0]))["error"]["code"] == 509

        async def has_reported() -> bool:
            slots = sum([int(await node.counter("orbweb_slot_values_waiting")) for node in rest])
            for command in ("status", "doctor"):
                output = await run(queried, command)
                assert (
                    f"the values of {slots} slots are unavailable and waiting for n4, n5" in output
                    and COMMAND in output
                ), output
            return any("values.waiting" in line and "n4, n5" in line and COMMAND in line for line in logs(rest))

        await eventually(has_reported, what="metrics, status, doctor and log report the slots")

        for node in stopped:
            node.resume()
        for node in c:
            await eventually(lambda node=node: has_all(node), what=f"{node.name} has all values")
        await eventually(lambda: any("values.resolved" in line for line in logs(rest)))
        await c.wait_healthy()
        assert COMMAND not in await run(queried, "status")

        refused = await stop(c, stopped)
        output = await run(queried, "give-up-values")
        assert "waited for n4, n5: the latest values are lost unless a replica returns" in output, output

        async def has_recovered() -> bool:
            values = dict(zip(KEYS, await send(queried, [("GET", key) for key in KEYS]), strict=True))
            for key, value in values.items():
                assert value == key.encode() or (value is None and key in refused), (key, value)
            return COMMAND not in await run(queried, "status")

        await eventually(has_recovered, what="the slots go on")
        assert await send(queried, [("SET", refused[0], "new")]) == ["OK"]


async def test_a_backup_replaces_the_values_of_lost_replicas(tmp_path: pathlib.Path) -> None:
    async with redis_cluster(5, peers=True, more=SHARDED + "slots = 256") as c:

        async def all_written() -> bool:
            return await send(c[0], [("SET", key, key) for key in KEYS]) == ["OK"] * len(KEYS)

        async def has_resumed() -> bool:
            await run(c[0], "give-up-values")
            [size] = await send(c[0], [("DBSIZE",)])
            return not is_refusal(size)

        await eventually(all_written)
        await backup.run("backup", tmp_path / "backup", c[0])
        for node in c.nodes[3:]:
            node.kill()
        await eventually(has_resumed, 60)
        assert (await send(c[0], [("DBSIZE",)]))[0] < len(KEYS)
        await backup.run("restore", tmp_path / "backup", c[0], "--merge")
        assert await has_all(c[0])


@pytest.mark.parametrize("has_revoked", [False, True])
async def test_users_without_replicas_are_kept_out_only_if_the_cluster_has_revoked_a_token(has_revoked: bool) -> None:
    async with redis_cluster(5, peers=True, args=("--set", "values.replica_wait=5s")) as c:
        await c.wait_healthy()
        for user in USERS * has_revoked:
            await c[0].call("invalidate_user_tokens", user=user)
        for node in c.nodes[3:]:
            node.pause()
        if not has_revoked:
            await eventually(lambda: outcomes_are(c[0], {None}), what="all users get in")
            return

        async def asks_for_new_tokens() -> bool:
            codes = await outcomes(c[0])
            if None in codes:
                pytest.fail("a revoked token has got in")
            return codes == {109, 3500}

        await eventually(asks_for_new_tokens)

        async def all_get_in_with_new_tokens() -> bool:
            return await outcomes(c[0], iat=int(time.time())) == {None}

        await eventually(all_get_in_with_new_tokens)
        await run(c[0], "give-up-values")
        await eventually(lambda: outcomes_are(c[0], {None, 3500}), what="the lost revocations no longer count")


async def test_older_tokens_can_be_accepted_again_after_the_replicas_have_restarted_empty() -> None:
    async with redis_cluster(3, on_disk=False, peers=True) as c:
        await c.wait_healthy()
        await c[0].call("invalidate_user_tokens", user="revoked")
        for node in c.nodes[1:]:
            node.kill()
        await asyncio.gather(*(node.start() for node in c.nodes[1:]))
        await c.wait_healthy()
        await eventually(lambda: outcomes_are(c[0], {None, 109}), what="tokens without `iat` are refused")

        assert "no slot waits" in await run(c[0], "give-up-values")
        await eventually(lambda: outcomes_are(c[0], {None}), what="all users get in")


async def test_no_revoked_token_gets_in_after_a_recovery() -> None:
    async with redis_cluster(3, peers=True, args=("--set", "partition=majority")) as c:
        await c.wait_healthy()
        for user in USERS:
            await c[0].call("invalidate_user_tokens", user=user)
        for node in c.nodes[1:]:
            node.kill()
        await advises(c[0], "there is no quorum without")

        assert "the cluster serves" in await run(c[0], "recover", "--yes")
        await eventually(lambda: outcomes_are(c[0], {109, 3500}), what="SDKs are asked for new tokens")

        async def all_get_in_with_new_tokens() -> bool:
            return await outcomes(c[0], iat=int(time.time())) == {None}

        await eventually(all_get_in_with_new_tokens)


async def outcomes(node: Node, **claims: int) -> set[int | None]:
    """The error and close codes with which the users' connects end. `None` means success."""

    async def outcome(user: str) -> int | None:
        async with websockets.connect(node.ws, proxy=None) as socket:
            await socket.send(json.dumps({"id": 1, "connect": {"token": token(user, **claims)}}))
            try:
                return json.loads((await socket.recv()).splitlines()[0]).get("error", {}).get("code")
            except websockets.ConnectionClosed:
                return socket.close_code

    return set(await asyncio.gather(*map(outcome, USERS)))


async def outcomes_are(node: Node, expected: set[int | None]) -> bool:
    return await outcomes(node) == expected


async def stop(c: Cluster, nodes: list[Node]) -> list[str]:
    """Pauses the nodes. Returns the keys that are unavailable without them, once all other keys are served."""

    async def all_have_replicas() -> bool:
        # DBSIZE reads every slot, and an owner replies only after it has registered the slot's replicas.
        return await send(c[0], [("DBSIZE",)]) == [len(KEYS)]

    await c.wait_healthy()
    await eventually(all_have_replicas)
    keys = [await c.key(node) for node in nodes]
    for node in nodes:
        node.pause()

    async def taken_over() -> bool:
        owners = {await other.owner(key) for other in c if other not in nodes for key in keys}
        return not owners & {node.name for node in nodes}

    await eventually(taken_over, what="the stopped nodes are out of all views")
    last = []

    async def same_refusals() -> bool:
        values = await read(c[0])
        before, last[:] = list(last), [key for key in KEYS if is_refusal(values[key])]
        are_waiting = all("replicas" in values[key].text for key in last)
        return are_waiting and before == last and 0 < len(last) < len(KEYS) / 2

    await eventually(same_refusals, what="only some keys are refused", poll=1)
    return last


async def read(node: Node) -> dict[str, Any]:
    """Reads all keys. A wrong value fails the test at once."""
    values = dict(zip(KEYS, await send(node, [("GET", key) for key in KEYS]), strict=True))
    wrong = {key: value for key, value in values.items() if value != key.encode() and not is_refusal(value)}
    if wrong:
        pytest.fail(f"{node.name} answers {wrong}")
    return values


async def has_all(node: Node) -> bool:
    return not any(is_refusal(value) for value in (await read(node)).values())


async def send(node: Node, commands: list[tuple[str | int, ...]]) -> list[Any]:
    with contextlib.closing(await RedisClient.connect(node.redis_port)) as client:
        return await client.pipeline(commands)


async def run(node: Node, *command: str) -> str:
    done = await asyncio.to_thread(orbweb, *command, "--node", node.http, "--api-key", API_KEY, check=False)
    return done.stdout + done.stderr


def is_refusal(response: object) -> bool:
    return isinstance(response, RedisError) and response.text.startswith("TRYAGAIN ")


def logs(nodes: list[Node]) -> list[str]:
    return [line for node in nodes for line in node.log.splitlines()]
