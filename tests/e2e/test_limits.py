"""Input that exceeds a limit gets its error code; the node and the other connections are unaffected."""

import asyncio
import contextlib
import json
import os

import pytest
import websockets
from cent import PublishRequest
from harness import Raw, TcpRelay, api, assert_timing, cluster, connect, eventually, time_limit, token
from harness.bulk import BATCH_MAX, Bulk
from harness.latency import latency

# The number of channels on one node. `ORBWEB_MANY_CHANNELS=100000` takes half a minute in a debug build;
# `tests/bench/measure memory` uses that many.
MANY_CHANNELS = int(os.environ.get("ORBWEB_MANY_CHANNELS", "20000"))
# The maximum p99 latency from publish to delivery, for a debug build on a shared machine.
P99_S_MAX = 0.5


@contextlib.asynccontextmanager
async def node_with_a_bystander(**options):
    """Starts one node with a bystander connection, which must survive whatever the test does."""
    async with cluster(1, **options) as c:
        async with await connect("python", c[0], token=token("witness")) as bystander:
            await bystander.subscribe("chat:witness")
            yield c[0]
            await bystander.publish("chat:witness", "unharmed")
            await bystander.events.next("publication", channel="chat:witness", data="unharmed")
            assert len(bystander.events.seen("connected")) == 1
        assert c[0].running


async def test_a_command_of_64_kib_passes_and_a_longer_one_is_refused():
    async with node_with_a_bystander() as node:
        async with await Raw.dial(node.ws) as raw:
            await raw.connect(token=token("alice"))
            await raw.call(subscribe={"channel": "chat:room"})
            shell = len(json.dumps({"id": 3, "publish": {"channel": "chat:room", "data": ""}}))
            response = await raw.call(publish={"channel": "chat:room", "data": "x" * (65536 - shell)})
            assert "error" not in response
            response = await raw.call(publish={"channel": "chat:room", "data": "x" * 65536})
            assert response["error"]["code"] == 106
            await raw.send({"id": 9, "publish": {"channel": "chat:room", "data": "x" * (16 * 65536)}})
            assert await raw.close_code() == 3100


async def test_channel_names_have_at_most_255_bytes():
    async with node_with_a_bystander() as node, await Raw.dial(node.ws) as raw:
        await raw.connect(token=token("alice"))
        assert "error" not in await raw.call(subscribe={"channel": "x" * 255})
        response = await raw.call(subscribe={"channel": "x" * 256})
        assert response["error"]["code"] in (106, 107)
        # Bytes, not characters.
        response = await raw.call(subscribe={"channel": "ü" * 128})
        assert response["error"]["code"] in (106, 107)


@pytest.mark.has_timing
async def test_a_client_that_does_not_authenticate_in_time_is_closed():
    async with node_with_a_bystander(more='client.auth_timeout = "1s"\n') as node:
        async with await Raw.dial(node.ws) as raw:
            with time_limit(5):
                assert await raw.close_code() == 3101


@pytest.mark.has_timing
async def test_a_slow_consumer_is_closed_with_3008():
    async with node_with_a_bystander() as node, api(node) as server:
        flood = PublishRequest(channel="chat:flood", data="x" * 60_000)
        async with await Raw.dial(node.ws, max_queue=1) as raw:
            await raw.connect(token=token("alice"))
            await raw.call(subscribe={"channel": "chat:flood"})
            raw.socket.transport.pause_reading()
            before = node.memory_bytes()
            # The kernel's socket buffers absorb the first publications, so these don't count toward the backlog.
            for _ in range(400):
                await server.publish(flood)
                if await node.counter("orbweb_gateway_closed_slow_total") == 1:
                    break
            raw.socket.transport.resume_reading()
            assert await node.counter("orbweb_gateway_closed_slow_total") == 1
            # The close frame is queued behind the unread data, and the node drops the connection after half a second.
            code = await raw.close_code()
            assert code in (3008, None)
            assert_timing(code == 3008, "the close frame didn't arrive")
            assert node.memory_bytes() - before < 64 * 1024 * 1024


async def test_a_client_that_never_reads_uses_no_more_memory_than_its_backlog():
    async with node_with_a_bystander() as node, api(node) as server:
        flood = PublishRequest(channel="chat:flood", data="x" * 60_000)
        async with await Raw.dial(node.ws, max_queue=1) as raw:
            await raw.connect(token=token("alice"))
            await raw.call(subscribe={"channel": "chat:flood"})
            raw.socket.transport.pause_reading()
            before = node.memory_bytes()
            for _ in range(400):
                await server.publish(flood)
            assert node.memory_bytes() - before < 64 * 1024 * 1024

            async def dropped():
                return await node.counter("orbweb_gateway_connections") == 1

            # The close frame can't reach the client, so the node doesn't wait for that.
            await eventually(dropped, what="only the witness is connected")
            assert await node.counter("orbweb_gateway_closed_slow_total") == 1


async def test_a_connection_has_at_most_128_channels():
    async with node_with_a_bystander() as node, await Raw.dial(node.ws) as raw:
        await raw.connect(token=token("alice"))
        responses = [await raw.call(subscribe={"channel": f"c{number}"}) for number in range(130)]
        refused = [number for number, response in enumerate(responses) if "error" in response]
        # The inbox may count as one.
        assert refused in (list(range(127, 130)), list(range(128, 130)))
        assert responses[-1]["error"]["code"] == 106


async def receive_replies(raw, count):
    """Receives the next `count` replies, and discards pushes."""
    found = []
    while len(found) < count:
        response = await raw.receive()
        if "id" in response:
            found.append(response)
    return found


async def test_requests_beyond_256_in_flight_wait_until_earlier_ones_complete():
    async with cluster(3) as c, await Raw.dial(c[0].ws) as raw:
        channel, other = await c.key(c[2]), await c.key(c[1])
        async with await connect("python", c[0], token=token("witness")) as bystander:
            await bystander.subscribe(other)
            await raw.connect(token=token("alice"))
            await raw.call(subscribe={"channel": channel})
            publish = {"channel": channel, "data": 1}
            numbers = list(range(1000, 1300))
            c[2].pause()
            try:
                await raw.send(*({"id": number, "publish": publish} for number in numbers))
                await bystander.publish(other, "unharmed")
            finally:
                c[2].resume()
            assert await receive_replies(raw, 300) == [{"id": number, "publish": {}} for number in numbers]
            await bystander.events.next("publication", channel=other, data="unharmed")
            assert len(bystander.events.seen("connected")) == 1


async def test_many_concurrent_publishers_within_their_limits_all_get_replies():
    async def publish_to(raw, channel):
        publish = {"channel": channel, "data": 1}
        await raw.send(*({"id": number, "publish": publish} for number in range(1000, 1256)))
        pushed = 0
        for _ in range(2 * 256):
            message = await raw.receive()
            assert "error" not in message
            pushed += "push" in message
        assert pushed == 256

    async with node_with_a_bystander() as node, contextlib.AsyncExitStack() as stack:
        publishers = {}
        for number in range(60):
            raw = await stack.enter_async_context(await Raw.dial(node.ws))
            await raw.connect(token=token(f"u{number}"))
            await raw.call(subscribe={"channel": f"c{number}"})
            publishers[f"c{number}"] = raw
        await asyncio.gather(*(publish_to(raw, channel) for channel, raw in publishers.items()))


async def fill(node, channel, count):
    """Publishes 1, 2, 3, … through the server API."""
    async with Bulk([node]) as bulk:
        await bulk.broadcast([channel], data=1)
        commands = [{"publish": {"channel": channel, "data": n}} for n in range(2, count + 1)]
        await bulk.call("batch", commands=commands)


async def pages_of(read):
    """Reads a whole stream, page by page; `read` takes a position."""
    pages, since = [], None
    while not pages or pages[-1]:
        page = await read(since)
        pages.append([pub["data"] for pub in page.get("publications", [])])
        since = {"epoch": page["epoch"], "offset": sum(map(len, pages))}
    return pages[:-1]


async def test_history_is_paginated_at_300_publications():
    async with node_with_a_bystander() as node, await Raw.dial(node.ws) as raw:
        await fill(node, "long:room", 700)
        await raw.connect(token=token("alice"))
        await raw.call(subscribe={"channel": "long:room"})
        more = {"channel": "long:room", "limit": 1000}

        async def by_client(since):
            return (await raw.call(history={**more, "since": since}))["history"]

        async def by_server(since):
            return await node.call("history", **more, since=since)

        for read in (by_client, by_server):
            pages = await pages_of(read)
            assert [len(page) for page in pages] == [300, 300, 100]
            assert sum(pages, []) == list(range(1, 701))


@pytest.mark.parametrize("missed", [300, 301])
async def test_a_client_recovers_at_most_300_missed_publications(missed):
    async with node_with_a_bystander() as node, TcpRelay(node) as relay:
        async with await connect("python", relay, token=token("alice")) as alice:
            await alice.subscribe("long:room")
            await relay.cut()
            await fill(node, "long:room", missed)
            await relay.restore()
            back = await alice.events.next("subscribed", channel="long:room", was_recovering=True)
            assert back["recovered"] == (missed == 300)
            await node.call("publish", channel="long:room", data="now")
            await alice.events.next("publication", channel="long:room", data="now")
            got = [event["data"] for event in alice.events.seen("publication", channel="long:room")]
            assert got == [*(range(1, 301) if missed == 300 else []), "now"]


async def test_a_batch_has_at_most_1000_commands_and_a_broadcast_10000_channels():
    def batch(count):
        command = {"publish": {"channel": "long:batch", "data": 1}}
        return {"commands": [command] * count, "parallel": True}

    def broadcast(count):
        return {"channels": [f"long:{n}" for n in range(count)], "data": 1}

    async with node_with_a_bystander() as node:
        replies = (await node.post("batch", **batch(1000)))["replies"]
        assert sorted(reply["publish"]["offset"] for reply in replies) == list(range(1, 1001))
        responses = (await node.call("broadcast", **broadcast(10_000)))["responses"]
        assert [response["result"]["offset"] for response in responses] == [1] * 10_000
        for method, body in (("batch", batch(1001)), ("broadcast", broadcast(10_001))):
            assert (await node.post(method, **body))["error"]["code"] == 106
        assert (await node.call("history", channel="long:batch"))["offset"] == 1000
        assert (await node.call("history", channel="long:10000"))["offset"] == 0


@pytest.mark.has_timing
async def test_a_node_has_no_channel_limit_and_serves_very_many_channels():
    channels = [f"long:{n}" for n in range(MANY_CHANNELS)]
    async with node_with_a_bystander() as node, Bulk([node]) as bulk:
        await bulk.broadcast(channels, data="first")
        found = await latency(node, node, "long:many", rate=200, seconds=2)
        assert_timing(found["deliver_us"]["p99"] < P99_S_MAX * 1e6, found)
        await bulk.broadcast(channels, data="second")
        some = channels[:: MANY_CHANNELS // BATCH_MAX][:BATCH_MAX]
        reads = [{"history": {"channel": channel, "limit": 10}} for channel in some]
        replies = (await bulk.call("batch", commands=reads, parallel=True))["replies"]
        histories = [[pub["data"] for pub in reply["history"]["publications"]] for reply in replies]
        assert histories == [["first", "second"]] * BATCH_MAX
        assert await node.counter("orbweb_stream_held") >= MANY_CHANNELS


BROKEN = {
    "a command before connect": ['{"id":1,"subscribe":{"channel":"chat:room"}}'],
    "a second connect": ["CONNECT", '{"id":7,"connect":{}}'],
    "no id": ["CONNECT", '{"id":0,"publish":{"channel":"chat:room","data":1}}'],
    "no JSON": ["CONNECT", "{"],
}


@pytest.mark.parametrize("name", BROKEN)
async def test_a_protocol_violation_closes_the_connection_with_3501(name):
    async with node_with_a_bystander() as node, await Raw.dial(node.ws) as raw:
        for frame in BROKEN[name]:
            if frame == "CONNECT":
                await raw.connect(token=token("alice"))
            else:
                await raw.socket.send(frame)
        assert await raw.close_code() == 3501


async def test_an_unknown_command_is_an_error():
    async with node_with_a_bystander() as node, await Raw.dial(node.ws) as raw:
        await raw.connect(token=token("alice"))
        for unknown in ({}, {"of_a_later_version": {}}):
            response = await raw.call(**unknown)
            assert response["error"]["code"] == 104
        assert "error" not in await raw.call(subscribe={"channel": "chat:room"})


async def test_subscribing_twice_is_an_error():
    async with node_with_a_bystander() as node, await Raw.dial(node.ws) as raw:
        await raw.connect(token=token("alice"))
        await raw.call(subscribe={"channel": "chat:room"})
        response = await raw.call(subscribe={"channel": "chat:room"})
        assert response["error"]["code"] == 105


@pytest.mark.parametrize("owner", ["here", "elsewhere"])
async def test_commands_of_a_frame_are_executed_in_order(owner):
    async with cluster(2) as c, await Raw.dial(c[0].ws) as raw:
        channel = await c.key(c[0] if owner == "here" else c[1])
        await raw.send(
            {"id": 1, "connect": {"token": token("alice")}},
            {"id": 2, "subscribe": {"channel": channel}},
            {"id": 3, "publish": {"channel": channel, "data": 5}},
            {"id": 4, "presence_stats": {"channel": channel}},
            {"id": 5, "history": {"channel": channel, "limit": 10}},
        )
        responses, pushed = {}, []
        while len(responses) < 5 or not pushed:
            response = await raw.receive()
            if "id" in response:
                responses[response["id"]] = response
            elif publication := response["push"].get("pub"):
                pushed.append(publication["data"])
        assert all("error" not in response for response in responses.values()), responses
        assert responses[4]["presence_stats"] == {"num_clients": 1, "num_users": 1}
        assert [pub["data"] for pub in responses[5]["history"]["publications"]] == [5]
        assert pushed == [5]


@pytest.mark.has_timing
async def test_a_client_that_ignores_pings_is_closed_with_3012():
    more = 'client.ping_interval = "6s"\nclient.pong_timeout = "5s"\n'
    async with node_with_a_bystander(more=more) as node:
        async with await Raw.dial(node.ws) as raw:
            reply = await raw.connect(token=token("alice"))
            assert (reply["ping"], reply["pong"]) == (6, True)
            # The client reads, but sends no pong.
            with time_limit(15):
                assert await raw.close_code() == 3012


async def test_other_paths_and_plain_requests_are_refused():
    async with node_with_a_bystander() as node:
        assert await node.get_status_code("/connection/websocket") in (400, 426)
        assert await node.get_status_code("/nothing/here") == 404
        with pytest.raises(websockets.InvalidStatus):
            await Raw.dial(node.http.replace("http", "ws") + "/healthz")


async def test_an_incomplete_handshake_does_not_block_other_requests():
    async with node_with_a_bystander() as node:
        _, writer = await asyncio.open_connection(node.host, node.port)
        writer.write(b"GET /connection/websocket HTTP/1.1\r\nHost: x\r\nUpgr")
        await writer.drain()
        assert await node.get_status_code("/healthz") == 200
        writer.close()
