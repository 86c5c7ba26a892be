"""GatewayWorker applications on real nodes: a worker and a GatewayClient in PHP, written from the protocol."""

import asyncio
import contextlib
import json
import re
from collections.abc import Awaitable, Callable

import pytest
import websockets
from harness import DEADLINE_S, Raw, call, cluster, eventually, token
from harness.backend import Backend
from harness.cluster import Cluster
from harness.gatewayworker import HANDSHAKE, SECRET, gateways
from harness.node import free_port
from harness.php import Json, Socket, browser, call_in_callback, php, receive, wait_for_addresses, worker
from websockets.typing import Origin

Call = Callable[..., Awaitable[Json]]
# With an address for each node, workers reach all nodes. With one address, each worker reaches only its local node.
both_address_modes = pytest.mark.parametrize("one_address", [False, True], ids=["own-addresses", "one-address"])


async def test_events_of_a_client_arrive_in_order_with_its_session() -> None:
    async with gateways(1) as c, worker(c) as app:
        async with browser(c[0], "chat?room=5") as ann:
            connected, opened = await app.events("onConnect", "onWebSocketConnect")
            reported = opened[2]
            assert reported["get"] == {"room": "5"}
            assert reported["server"]["REQUEST_URI"] == "/chat?room=5"
            assert "HTTP_SEC_WEBSOCKET_KEY" in reported["server"]
            assert await call_in_callback(ann, ["session", {"name": "Ann"}]) == [{"name": "Ann"}]
            # The worker writes the session after the callback returns.
            assert await call_in_callback(ann, ["getSession", "$me"]) == [{"name": "Ann"}]
            for number in range(100):
                await ann.send(f"message {number}")
        messages = await app.events(*["onMessage"] * 100)
        assert [event[1:] for event in messages] == [
            [connected[1], f"message {number}", {"name": "Ann"}] for number in range(100)
        ]
        assert await app.events("onClose") == [["onClose", connected[1], "", {"name": "Ann"}]]


class Caller:
    """Calls methods and records their names."""

    def __init__(self, call: Call) -> None:
        self.call = call
        self.called: set[str] = set()

    def __getattr__(self, method: str) -> Call:
        self.called.add(method)

        async def call(*arguments: Json) -> Json:
            return await self.call(method, *arguments)

        return call


@both_address_modes
async def test_all_methods_with_three_nodes(one_address: bool) -> None:
    async with (
        gateways(3, one_address) as c,
        worker(c) as _,
        php("client.php", c[1]) as client,
        browser(c[2]) as requester,
    ):

        async def by_worker(method: str, *arguments: Json) -> Json:
            return (await call_in_callback(requester, [method, *arguments]))[0]

        called = set()
        for gateway in (Caller(by_worker), Caller(client.call)):
            async with browser(c[0]) as ann, browser(c[1]) as bob, browser(c[2]) as eve:
                people = {(await call_in_callback(it, ["id"]))[0]: it for it in (ann, bob, eve)}
                await check_users(gateway, *people)
                await check_groups(gateway, *people)
                await check_sessions(gateway, *people)
                await check_messages(gateway, people)
                await check_disconnects(gateway, people)
            called |= gateway.called
        called |= await check_current_client(c)
        assert len(called) == 42, called


async def check_users(gateway: Caller, ann: str, bob: str, eve: str) -> None:
    for who, uid in ((ann, "ann"), (bob, 5), (eve, "ann")):
        await gateway.bindUid(who, uid)
    assert [await gateway.isUidOnline(uid) for uid in ("ann", 5, "nobody")] == [1, 1, 0]
    assert sorted(await gateway.getClientIdByUid("ann")) == sorted([ann, eve])
    assert await gateway.getUidByClientId(bob) == "5"
    assert sorted(await gateway.getAllUidList()) == ["5", "ann"]
    assert await gateway.getAllUidCount() == 2
    await gateway.unbindUid(eve, "ann")
    assert await gateway.getClientIdByUid("ann") == [ann]
    assert await gateway.getUidByClientId(eve) is None


async def check_groups(gateway: Caller, ann: str, bob: str, eve: str) -> None:
    for who, group in ((ann, "g"), (bob, "g"), (eve, "g"), (bob, 12)):
        await gateway.joinGroup(who, group)
    members = sorted([ann, bob, eve])
    assert {str(group) for group in await gateway.getAllGroupIdList()} == {"g", "12"}
    assert await gateway.getClientIdCountByGroup("g") == 3
    assert await gateway.getClientCountByGroup(12) == 1
    assert sorted(await gateway.getClientIdListByGroup("g")) == members
    assert sorted(await gateway.getUidListByGroup("g")) == ["5", "ann"]
    assert await gateway.getUidCountByGroup("g") == 2
    uids = await gateway.getAllGroupUidList()
    assert {group: sorted(it) for group, it in uids.items()} == {"g": ["5", "ann"], "12": ["5"]}
    assert await gateway.getAllGroupUidCount() == {"g": 2, "12": 1}
    clients = await gateway.getAllGroupClientIdList()
    assert {group: sorted(it) for group, it in clients.items()} == {"g": members, "12": [bob]}
    assert await gateway.getAllGroupClientIdCount() == {"g": 3, "12": 1}


async def check_sessions(gateway: Caller, ann: str, bob: str, eve: str) -> None:
    await gateway.setSession(ann, {"n": 1, "at": {"x": 1}})
    await gateway.updateSession(ann, {"at": {"y": 2}})
    merged = {"n": 1, "at": {"x": 1, "y": 2}}
    assert await gateway.getSession(ann) == merged
    await gateway.setSocketSession(bob, 'a:1:{s:1:"b";i:1;}')
    await gateway.updateSession(eve, {"new": True})
    sessions = {ann: merged, bob: {"b": 1}, eve: {"new": True}}
    for of_group in (
        await gateway.getAllClientInfo("g"),
        await gateway.getClientInfoByGroup("g"),
        await gateway.getClientSessionsByGroup("g"),
    ):
        assert of_group == sessions
    # This includes the client that sends the calls to the worker.
    everybody = await gateway.getAllClientSessions()
    assert len(everybody) == 4 and everybody.items() >= sessions.items()
    assert sorted(await gateway.getAllClientIdList()) == sorted(everybody)
    assert [await gateway.getAllClientIdCount(), await gateway.getAllClientCount()] == [4, 4]


async def check_messages(gateway: Caller, people: dict[str, Socket]) -> None:
    ann, bob, eve = people
    await gateway.sendToAll("to all")
    await gateway.sendToAll("to two", [ann, bob])
    await gateway.sendToAll("to all but Ann", None, [ann])
    await gateway.sendToClient(ann, "to Ann")
    await gateway.sendToClient(ann, {"an": "array"})
    await gateway.sendToUid("ann", "to uid")
    await gateway.sendToUid(["ann", 5], "to uids")
    await gateway.sendToGroup("g", "to group")
    await gateway.sendToGroup(["g", 12], "to groups", [ann])
    await gateway.leaveGroup(bob, 12)
    await gateway.sendToGroup(12, "to nobody")
    await gateway.ungroup("g")
    await gateway.sendToGroup("g", "to nobody")
    assert await gateway.getAllGroupIdList() == []
    await gateway.sendToAll("end")
    expected = {
        ann: ["to all", "to two", "to Ann", '{"an":"array"}', "to uid", "to uids", "to group", "end"],
        bob: [
            *("to all", "to two", "to all but Ann", "to uids", "to group"),
            *("to groups", "to groups", "end"),
        ],
        eve: ["to all", "to all but Ann", "to group", "to groups", "end"],
    }
    for who, messages in expected.items():
        assert [await receive(people[who]) for _ in messages] == messages


async def check_disconnects(gateway: Caller, people: dict[str, Socket]) -> None:
    ann, bob, _ = people
    await gateway.closeClient(ann, "bye")
    await gateway.destoryClient(bob)
    assert [await gateway.isOnline(who) for who in people] == [0, 0, 1]
    assert await receive(people[ann]) == "bye"
    for who in (ann, bob):
        with contextlib.suppress(websockets.ConnectionClosed):
            raise AssertionError(await receive(people[who]))


async def check_current_client(c: Cluster) -> set[str]:
    """Calls the methods that act on the callback's current client, and returns their names."""
    async with browser(c[0]) as ann, browser(c[1]) as bob, browser(c[2]) as eve:
        [other] = await call_in_callback(bob, ["id"])
        await ann.send(json.dumps([["setBusinessWorker", other], ["sendToCurrentClient", "hi"]]))
        assert await receive(bob) == "hi"
        await bob.send(json.dumps([["closeCurrentClient", "bye"]]))
        assert await receive(bob) == "bye"
        await eve.send(json.dumps([["destoryCurrentClient"]]))
        for socket in (bob, eve):
            with contextlib.suppress(websockets.ConnectionClosed):
                raise AssertionError(await receive(socket))
    return {"setBusinessWorker", "sendToCurrentClient", "closeCurrentClient", "destoryCurrentClient"}


@both_address_modes
async def test_queries_and_group_messages_are_ordered_with_joins_and_leaves(
    one_address: bool,
) -> None:
    async with gateways(2, one_address) as c, worker(c) as _, browser(c[0]) as ann, browser(c[1]) as bob:
        [other] = await call_in_callback(bob, ["id"])
        for number in range(100):
            results = await call_in_callback(
                ann,
                ["sendToGroup", "g", "too early"],
                ["joinGroup", other, "g"],
                ["getClientIdCountByGroup", "g"],
                ["sendToGroup", "g", str(number)],
                ["leaveGroup", other, "g"],
                ["getClientIdCountByGroup", "g"],
                ["sendToGroup", "g", "too late"],
            )
            assert [results[2], results[5]] == [1, 0]
            assert await receive(bob) == str(number)


async def test_clients_stay_connected_while_their_worker_restarts() -> None:
    async with gateways(1) as c:
        async with worker(c) as app:
            ann = await browser(c[0])
            [[_, who, *_], _] = await app.events("onConnect", "onWebSocketConnect")
            assert await call_in_callback(ann, ["session", {"n": 1}], ["joinGroup", "$me", "g"]) == [{"n": 1}, None]
            assert await call_in_callback(ann, ["getSession", "$me"]) == [{"n": 1}]
        async with worker(c) as app:
            await ann.send("again")
            assert await app.events("onMessage") == [["onMessage", who, "again", {"n": 1}]]
            assert await call_in_callback(ann, ["getClientIdCountByGroup", "g"]) == [1]
            await ann.close()
            assert await app.events("onClose") == [["onClose", who, "", {"n": 1}]]


async def test_a_dead_node_leaves_the_list_and_its_clients_are_closed_once() -> None:
    """A client without a uid gets no `onClose`, because its user may be back."""
    async with (
        gateways(3) as c,
        worker(c) as app,
        browser(c[0]) as ann,
        browser(c[1]) as bob,
        browser(c[1]),
    ):
        for _ in range(6):
            # The events of the two nodes arrive in any order.
            assert (await app.next())[0] in ("onConnect", "onWebSocketConnect")
        gone, *_ = await call_in_callback(bob, ["id"], ["bindUid", "$me", "bob"], ["session", {"n": 1}])
        kept = re.compile(r"gatewayworker\.kept.* sessions=[1-9]")
        await eventually(lambda: any(kept.search(node.log) for node in c))
        c[1].kill()
        assert await app.events("onClose") == [["onClose", gone, "", {"n": 1}]]
        assert await call_in_callback(ann, ["isOnline", gone], ["getAllClientIdCount"]) == [0, 1]
        await ann.send("still here")
        await app.events("onMessage")


async def test_a_client_that_connects_before_the_first_worker_waits_for_it() -> None:
    async with gateways(1) as c:
        early = asyncio.create_task(asyncio.wait_for(browser(c[0]), DEADLINE_S))
        # The node accepts connections in order, so it has seen the client when it responds here.
        async with php("client.php", c[0]) as client:
            assert await client.call("getAllClientIdCount") == 0
        async with worker(c) as app, await early:
            await app.events("onConnect", "onWebSocketConnect")


async def test_a_client_that_no_worker_can_serve_is_closed() -> None:
    async with gateways(1) as c:
        with pytest.raises(websockets.InvalidMessage):
            await browser(c[0])
        refused = re.compile(r"client\.refused.*no worker of GatewayWorker")
        await eventually(lambda: refused.search(c[0].log))


async def test_a_node_that_leaves_closes_its_clients() -> None:
    async with gateways(2) as c, worker(c) as app, browser(c[1]) as bob:
        await app.events("onConnect", "onWebSocketConnect")
        [gone] = await call_in_callback(bob, ["id"])
        c[1].terminate()
        with contextlib.suppress(websockets.ConnectionClosed):
            raise AssertionError(await receive(bob))
        assert bob.close_code == 1001
        assert (await app.events("onClose"))[0][1] == gone
        assert await c[1].exit_code() == 0


async def test_rejected_clients_receive_no_messages() -> None:
    backend, waits, proceed = Backend(), asyncio.Event(), asyncio.Event()

    async def decide(request: Json) -> Json:
        if request["data"]["get"]["token"] == "valid":
            return {"result": {}}
        waits.set()
        await proceed.wait()
        return {"error": {"code": 403, "message": "log in first"}}

    backend.responses["connect"] = decide
    await backend.start()
    file = f"""{backend.hooks()}
[client]
allowed_origins = ["https://chat.example.org"]"""
    try:
        async with (
            gateways(1, file=file, connect_hook="connect") as c,
            worker(c) as app,
            php("client.php", c[0]) as client,
        ):
            with pytest.raises(websockets.InvalidStatus) as refused:
                await browser(c[0], "?token=valid", origin="https://other.example.org")
            response = refused.value.response
            assert response.status_code == 403 and b"client.allowed_origins" in response.body
            assert backend.calls == []
            await app.events("onConnect", "onClose")
            async with browser(c[0], "?token=valid", origin="https://chat.example.org") as ann:
                [[_, who, *_], [*_, reported, _]] = await app.events("onConnect", "onWebSocketConnect")
                [request] = backend.received("connect")
                assert request["client"] == who and request["data"]["get"] == reported["get"] == {"token": "valid"}
                assert request["data"]["server"] == reported["server"]
                reader, writer = await asyncio.open_connection("127.0.0.1", c[0].php_clients)
                writer.write(HANDSHAKE.replace("/ ", "/?token=wrong ", 1).encode())
                async with asyncio.timeout(DEADLINE_S):
                    await waits.wait()
                    assert await client.call("getAllClientIdCount") == 2
                    await client.call("sendToAll", "for friends")
                    assert await receive(ann) == "for friends"
                    proceed.set()
                    response = (await reader.read()).decode()
                assert response.startswith("HTTP/1.1 403 ") and response.endswith("\r\n\r\nlog in first\n"), response
                writer.close()
                await app.events("onConnect", "onClose")
    finally:
        await backend.stop()


@pytest.mark.parametrize("is_listed", [False, True], ids=["no-origins", "listed"])
async def test_another_site_cannot_log_in_with_the_cookies_of_its_visitors(is_listed: bool) -> None:
    def decide(request: Json) -> Json:
        is_known = request["data"]["cookie"] == {"login": "ann"} or request["data"]["get"] == {"token": "valid"}
        return {"result": {}} if is_known else {"error": {"code": 403, "message": "log in first"}}

    backend, other = Backend(), "https://other.example.org"
    backend.responses["connect"] = decide
    await backend.start()
    file = backend.hooks() + (f'\n[client]\nallowed_origins = ["{other}"]' if is_listed else "")
    try:
        async with gateways(1, file=file, connect_hook="connect") as c, worker(c) as app:

            async def cookies_of(origin: str, query: str = "") -> Json:
                """Connects with a cookie. Returns the cookies that the worker gets."""
                url, headers = f"ws://127.0.0.1:{c[0].php_clients}/{query}", {"Cookie": "login=ann"}
                async with websockets.connect(url, origin=Origin(origin), additional_headers=headers):
                    [_, [*_, reported, _]] = await app.events("onConnect", "onWebSocketConnect")
                await app.events("onClose")
                assert ("HTTP_COOKIE" in reported["server"]) == bool(reported["cookie"])
                return reported["cookie"]

            if is_listed:
                assert await cookies_of(other) == {"login": "ann"}
                return
            assert await cookies_of("http://127.0.0.1") == {"login": "ann"}
            assert not await cookies_of(other, "?token=valid")
            with pytest.raises(websockets.InvalidStatus) as refused:
                await cookies_of(other)
            response = refused.value.response
            assert response.status_code == 403 and b"client.allowed_origins" in response.body
    finally:
        await backend.stop()


async def test_php_gateways_are_registered_on_all_nodes() -> None:
    async with gateways(3) as c, contextlib.AsyncExitStack() as stack:

        async def register(node: int, line: Json) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
            reader, writer = await asyncio.open_connection("127.0.0.1", c[node].php_workers)
            stack.callback(writer.close)
            writer.write(json.dumps({"secret_key": SECRET, **line}).encode() + b"\n")
            return reader, writer

        worker, _ = await register(1, {"event": "worker_connect"})

        async def wait_for_gateways(*gateways: str) -> None:
            """Waits until the worker's address list has exactly these gateways and the running nodes."""
            wanted = sorted([*gateways, *(node.php_address for node in c.running)])
            async with asyncio.timeout(DEADLINE_S):
                while sorted(json.loads(await worker.readline())["addresses"]) != wanted:
                    pass

        await wait_for_gateways()
        servers = [await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0) for _ in range(2)]
        for server in servers:
            stack.callback(server.close)
        one, other = (f"127.0.0.1:{server.sockets[0].getsockname()[1]}" for server in servers)
        _, first = await register(0, {"event": "gateway_connect", "address": one})
        await wait_for_gateways(one)
        await register(0, {"event": "gateway_connect", "address": other})
        await wait_for_gateways(one, other)
        first.close()
        await wait_for_gateways(other)
        # A registration outlives its node, as long as the gateway runs.
        c[0].kill()
        await wait_for_gateways(other)
        servers[1].close()
        await wait_for_gateways()


async def test_a_wrong_secret_is_rejected() -> None:
    async with gateways(1) as c:
        async with php("worker.php", c[0], "App:0", secret="wrong") as unauthenticated:
            assert await unauthenticated.next() == ["refused"]
        async with php("client.php", c[0], secret="wrong") as unauthenticated:
            assert "error" in await unauthenticated.call("getAllClientIdCount")
        await eventually(lambda: "wrong secret key" in c[0].log)
        assert SECRET not in c[0].log


async def pushed(raw: Raw, kind: str) -> tuple[str, Json]:
    """Receives an SDK client's next push of this kind, and returns its channel and content."""
    while kind not in (push := (await raw.receive()).get("push", {})):
        pass
    return push["channel"], push[kind]


async def next_php_publication(raw: Raw) -> tuple[str, Json]:
    """The channel and the data of the next publication that is tagged as coming from GatewayWorker."""
    while True:
        channel, publication = await pushed(raw, "pub")
        if publication.get("tags") == {"from": "gatewayworker"}:
            return channel, publication["data"]


@both_address_modes
async def test_gatewayworker_and_sdk_clients_share_a_room(one_address: bool) -> None:
    async with (
        gateways(3, one_address, namespace="chat") as c,
        worker(c) as _,
        php("client.php", c[1]) as client,
        browser(c[0]) as ann,
        browser(c[1]) as bob,
        await Raw.dial(c[2].ws) as eve,
    ):
        await eve.connect(token=token("eve"))
        assert "error" not in await eve.call(subscribe={"channel": "chat:lobby"})
        for old, uid in ((ann, "ann"), (bob, "bob")):
            await call_in_callback(old, ["joinGroup", "$me", "lobby"], ["bindUid", "$me", uid])

        async def present() -> bool:
            presence = (await eve.call(presence={"channel": "chat:lobby"}))["presence"]["presence"]
            assert sorted(it["user"] for it in presence.values()) == ["ann", "bob", "eve"]
            return True

        await eventually(present, what="all are seen in the room")
        # A duplicate would arrive instead of the next expected message.
        for number in range(20):
            await client.call("sendToGroup", "lobby", f"old {number}")
            assert [await receive(ann), await receive(bob)] == [f"old {number}"] * 2
            assert await next_php_publication(eve) == ("chat:lobby", f"old {number}")
            message = {"say": number}
            assert "error" not in await eve.call(publish={"channel": "chat:lobby", "data": message})
            assert [json.loads(await receive(old)) for old in (ann, bob)] == [message, message]
        await client.call("sendToGroup", "lobby", {"an": "array"})
        assert await next_php_publication(eve) == ("chat:lobby", {"an": "array"})
        await call(c[0], "publish", channel="chat:lobby", data="plain")
        for old in (ann, bob):
            assert [await receive(old), await receive(old)] == ['{"an":"array"}', "plain"]


async def test_each_room_still_has_a_publishing_node_after_a_node_dies() -> None:
    rooms = [f"room{number}" for number in range(12)]
    async with (
        gateways(3, namespace="readonly") as c,
        worker(c, at=0) as first,
        worker(c, "App:1", at=2) as second,
        await Raw.dial(c[0].ws) as eve,
    ):
        await eve.connect(token=token("eve"))
        for room in rooms:
            assert "error" not in await eve.call(subscribe={"channel": f"readonly:{room}"})
        for turn in ("before", "after"):
            # A GatewayClient caches the list of nodes for a while.
            async with php("client.php", c[0]) as client:
                for room in rooms:
                    assert await client.call("sendToGroup", room, turn) is None
            output = [await next_php_publication(eve) for _ in rooms]
            assert sorted(output) == sorted((f"readonly:{room}", turn) for room in rooms)
            if turn == "before":
                c[1].kill()
                await asyncio.gather(wait_for_addresses(first, c), wait_for_addresses(second, c))
                await c.settled()


async def test_a_uid_is_the_same_user_for_gatewayworker_and_sdk_clients() -> None:
    async with (
        gateways(2, namespace="chat") as c,
        worker(c) as _,
        php("client.php", c[1]) as client,
        browser(c[0]) as old,
        await Raw.dial(c[1].ws) as new,
    ):
        await new.connect(token=token("ann"))
        [who, _] = await call_in_callback(old, ["id"], ["bindUid", "$me", "ann"])

        async def connected() -> dict[str, Json]:
            connections = (await call(c[1], "connections", user="ann"))["connections"]
            assert len(connections) == 2, connections
            return {it["app_name"]: it for it in connections.values()}

        described = (await eventually(connected, what="both are connections of the user"))["gatewayworker"]
        assert described["client"].replace("-", "").endswith(who)
        assert described["node"] == c[0].name and list(described["state"]["channels"]) == ["#ann"]
        await call(c[1], "publish", channel="#ann", data=7)
        # Messages from different senders may be reordered.
        assert await receive(old) == "7"
        await client.call("sendToUid", "ann", "from PHP")
        assert await receive(old) == "from PHP"
        assert [(await pushed(new, "pub"))[1]["data"] for _ in range(2)] == [7, "from PHP"]
        assert (await call(c[1], "disconnect", user="ann"))["connections"] == 2
        with contextlib.suppress(websockets.ConnectionClosed):
            raise AssertionError(await receive(old))
        assert old.close_code == 3503


async def test_the_namespace_for_groups_must_exist() -> None:
    settings = {"listen": f"127.0.0.1:{free_port()}", "namespace": "none"}
    args = [f"--set=gatewayworker.{key}={value}" for key, value in settings.items()]
    async with cluster(1, start=False, args=args) as c:
        c[0].launch()
        assert await c[0].exit_code() != 0
        assert "[namespaces.none]" in c[0].log
