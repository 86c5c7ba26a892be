"""The server API, called through the PyPI package `cent`."""

import hashlib
import signal

import aiohttp
import pytest
from cent import (
    BroadcastRequest,
    CentApiResponseError,
    CentUnauthorizedError,
    HistoryRequest,
    InfoRequest,
    PresenceRequest,
    PublishRequest,
    StreamPosition,
)
from harness import API_KEY, Node, api, cluster, connect, eventually, token


async def test_publish_broadcast_and_history():
    async with cluster(1) as c, api(c[0]) as server:
        async with await connect("python", c[0], token=token("alice")) as alice:
            await alice.subscribe("chat:a")
            await alice.subscribe("chat:b")
            one = await server.publish(PublishRequest(channel="chat:a", data={"n": 1}, tags={"t": "x"}))
            assert one.offset == 1 and one.epoch
            got = await alice.events.next("publication", channel="chat:a")
            assert (got["data"], got["tags"], got["user"]) == ({"n": 1}, {"t": "x"}, None)
            many = await server.broadcast(BroadcastRequest(channels=["chat:a", "chat:b"], data={"n": 2}))
            assert [response.result.offset for response in many.responses] == [2, 1]
            assert all(response.error is None for response in many.responses)
            for channel in ("chat:a", "chat:b"):
                await alice.events.next("publication", channel=channel, data={"n": 2})
            history = await server.history(HistoryRequest(channel="chat:a", limit=10))
            assert [pub.data for pub in history.publications] == [{"n": 1}, {"n": 2}]
            assert (history.offset, history.epoch) == (2, one.epoch)
            since = StreamPosition(offset=1, epoch=one.epoch)
            history = await server.history(HistoryRequest(channel="chat:a", limit=10, since=since))
            assert [pub.offset for pub in history.publications] == [2]
            history = await server.history(HistoryRequest(channel="chat:a", limit=1, reverse=True))
            assert [pub.offset for pub in history.publications] == [2]


async def test_broadcast_returns_a_result_for_each_channel():
    async with cluster(1) as c, api(c[0]) as server:
        many = await server.broadcast(BroadcastRequest(channels=["chat:a", "nowhere:b"], data=1))
        good, bad = many.responses
        assert good.result.offset == 1 and good.error is None
        assert bad.error.code == 102


async def test_presence_and_info():
    async with cluster(1) as c, api(c[0]) as server:
        async with await connect("python", c[0], token=token("alice", info={"name": "Alice"})) as alice:
            await alice.subscribe("chat:room")
            here = (await server.presence(PresenceRequest(channel="chat:room"))).presence
            assert [(info.user, info.conn_info) for info in here.values()] == [("alice", {"name": "Alice"})]
            (node,) = (await server.info(InfoRequest())).nodes
            assert (node.name, node.num_clients) == (c[0].name, 1)


async def test_without_the_key_nothing_is_served():
    async with cluster(1) as c:
        for key in ("", "wrong"):
            async with api(c[0], key) as server:
                with pytest.raises(CentUnauthorizedError):
                    await server.publish(PublishRequest(channel="chat:a", data=1))


async def test_without_a_configured_key_the_api_is_closed():
    async with cluster(1, config="", mesh=False) as c:
        async with api(c[0]) as server:
            with pytest.raises(CentUnauthorizedError):
                await server.publish(PublishRequest(channel="a", data=1))
        assert await c[0].get_status_code("/healthz") == 200


async def test_health_readiness_and_metrics():
    async with cluster(1) as c, await connect("python", c[0], token=token("alice")) as alice:
        await alice.subscribe("chat:room")
        assert await c[0].get_status_code("/healthz") == 200
        assert await c[0].get_status_code("/readyz") == 200
        lines = (await c[0].metrics()).splitlines()
        assert lines[-1] == "# EOF"
        names = {line.split("{")[0].split(" ")[0] for line in lines if not line.startswith("#")}
        assert names and all(name.startswith("orbweb_") for name in names), names


async def test_a_request_with_invalid_json_is_refused():
    async with cluster(1) as c, aiohttp.ClientSession() as session:
        headers = {"X-API-Key": "k-e2e-7f3a9c52d1"}
        async with session.post(c[0].http + "/api/publish", data=b"{", headers=headers) as response:
            assert response.status == 400 or (await response.json())["error"]["code"] == 107
        assert await c[0].get_status_code("/healthz") == 200


async def test_a_stale_version_is_not_published_even_after_a_failover():
    async with cluster(3) as c:
        channel = await c.key(c[1])

        async def publish(node: Node, version: int, epoch: str = "") -> int:
            fields = {"version": version, "version_epoch": epoch, "data": version}
            return (await node.call("publish", channel=channel, **fields))["offset"]

        assert [await publish(c[0], version) for version in (3, 5, 4, 5)] == [1, 2, 2, 2]
        c[1].kill()
        assert [await publish(c[2], version) for version in (5, 1, 6)] == [2, 2, 3]
        assert await publish(c[0], 1, "restarted") == 4
        kept = (await c[0].call("history", channel=channel, limit=10))["publications"]
        assert [publication["data"] for publication in kept] == [3, 5, 6, 1]


async def test_an_api_key_has_only_its_permissions_and_is_rotated_without_a_restart():
    old, new = "old-0123456789abcdef", "new-0123456789abcdef"

    def table(secret: str) -> str:
        hashed = hashlib.sha256(secret.encode()).hexdigest()
        return f'{{ name = "shop", rights = ["publish"], sha256 = "{hashed}" }}'

    async with cluster(1) as c:
        node, text = c[0], c[0].config_path.read_text()

        async def reload(*secrets: str) -> None:
            log_count = node.log.count("config.reloaded")
            tables = "".join(f", {table(secret)}" for secret in secrets)
            node.config_path.write_text(text.replace(f'"{API_KEY}"', f'"{API_KEY}"{tables}'))
            node.process.send_signal(signal.SIGHUP)
            await eventually(lambda: node.log.count("config.reloaded") > log_count, what="a reload")

        await reload(old)
        async with api(node, old) as server:
            await server.publish(PublishRequest(channel="chat:a", data=1))
            with pytest.raises(CentApiResponseError, match="`shop` lacks the right `read`") as error:
                await server.info(InfoRequest())
            assert error.value.code == 103
            await reload(old, new)
            await server.publish(PublishRequest(channel="chat:a", data=2))
            await reload(new)
            with pytest.raises(CentUnauthorizedError):
                await server.publish(PublishRequest(channel="chat:a", data=3))
        async with api(node, new) as server:
            await server.publish(PublishRequest(channel="chat:a", data=4))
        assert await node.counter("orbweb_api_calls_total", method="publish", code="0", key="shop") == 3
        assert old not in node.log and new not in node.log
