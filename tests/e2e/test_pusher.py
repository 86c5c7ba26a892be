"""Pusher clients and backends, with their own libraries, on several nodes."""

import asyncio
import contextlib
import hmac
import json
from collections.abc import AsyncIterator, Callable

import aiohttp
import pusher
import pysher
import pytest
import yarl
from aiohttp import web
from harness import API_KEY, DEADLINE_S, Raw, cluster, connect, eventually, token
from harness.backend import Backend
from harness.events import Events
from harness.node import Node, orbweb
from harness.pusher import APP, CONFIG, Page, page, signed


def server_sdk(node: Node) -> pusher.Pusher:
    address = {"ssl": False, "host": node.host, "port": node.port}
    return pusher.Pusher(APP["id"], APP["key"], APP["secret"], timeout=int(DEADLINE_S), **address)


async def joined(client: Page, channel: str) -> dict:
    await client.subscribe(channel)
    return await client.events.next("subscribed", channel=channel)


async def test_clients_on_three_nodes_share_presence_even_if_a_node_is_killed() -> None:
    async with cluster(3, peers=True, more=CONFIG) as c, contextlib.AsyncExitStack() as stack:
        enter = stack.enter_async_context
        ann = await enter(page(c[0], "ann", "laravel-echo"))
        await ann.subscribe("presence-room")
        assert (await ann.events.next("here"))["users"] == ["ann"]
        bo = await enter(page(c[1], "bo"))
        assert (await joined(bo, "presence-room"))["members"] == ["ann", "bo"]
        await ann.events.next("joined", user="bo")
        # A second connection of a user who is already a member.
        other = await enter(page(c[2], "ann"))
        assert (await joined(other, "presence-room"))["members"] == ["ann", "bo"]
        await ann.publish("presence-room", {"n": 1})
        for client in (bo, other):
            assert (await client.events.next("event", name="client-said"))["data"] == {"n": 1}
        # Laravel's toOthers.
        api = server_sdk(c[2])
        event = "App\\Events\\Made"
        await asyncio.to_thread(api.trigger, "presence-room", event, {"n": 2}, other.socket)
        assert (await ann.events.next("event", name="Made"))["data"] == {"n": 2}
        assert (await bo.events.next("event", name=event))["data"] == {"n": 2}
        c[1].kill()
        for client in (ann, other):
            await client.events.next("left", user="bo")
        await c[1].start()
        for client in (ann, other):
            await client.events.next("joined", user="bo")
        assert (await bo.events.next("subscribed"))["members"] == ["ann", "bo"]
        await asyncio.to_thread(api.trigger, "presence-room", event, {"n": 3})
        for client, name in ((ann, "Made"), (bo, event), (other, event)):
            assert (await client.events.next("event", name=name))["data"] == {"n": 3}
        for client in (ann, other):
            assert [len(client.events.seen(kind, user="bo")) for kind in ("joined", "left")] in ([2, 1], [1, 1])
            assert not client.events.seen("left", user="ann")


async def test_backends_use_the_pusher_library() -> None:
    async with cluster(2, more=CONFIG) as c, page(c[0], "7") as ann, page(c[1], "8") as bo:
        api = server_sdk(c[1])

        async def request(call: Callable[..., dict], *arguments: object) -> dict:
            return await asyncio.to_thread(call, *arguments)

        for channel in ("news", "private-a", "presence-a"):
            await joined(ann, channel)
        await joined(bo, "presence-a")
        await request(api.trigger, ["news", "private-a"], "hi", "bare text")
        for channel in ("news", "private-a"):
            assert (await ann.events.next("event", channel=channel))["data"] == "bare text"
        batch = [{"channel": "news", "name": "n", "data": {"n": n}} for n in range(10)]
        with pytest.raises(pusher.errors.PusherBadRequest):
            await request(api.trigger_batch, [batch[0], {**batch[1], "name": "pusher:own"}])
        await request(api.trigger_batch, batch)
        received = await ann.events.count(10, "event", name="n")
        assert [event["data"]["n"] for event in received] == list(range(10))
        assert set((await request(api.channels_info))["channels"]) == {"news", "private-a", "presence-a"}
        counted = await request(api.channels_info, "presence-", ["user_count"])
        assert counted == {"channels": {"presence-a": {"user_count": 2}}}
        about = await request(api.channel_info, "presence-a", ["user_count", "subscription_count"])
        assert about == {"occupied": True, "user_count": 2, "subscription_count": 2}
        assert not (await request(api.channel_info, "empty"))["occupied"]
        assert await request(api.users_info, "presence-a") == {"users": [{"id": "7"}, {"id": "8"}]}
        # In a cache channel, a new subscriber gets the last event.
        await joined(ann, "cache-a")
        await ann.events.next("cache miss")
        await request(api.trigger, "cache-a", "state", {"on": True})
        await joined(bo, "cache-a")
        assert (await bo.events.next("event", name="state"))["data"] == {"on": True}
        await ann.sign_in()
        await asyncio.wait_for(signed_in(c[1], "7"), DEADLINE_S)
        await request(api.send_to_user, "7", "hello", {"n": 1})
        assert (await ann.events.next("event", channel="user"))["data"] == {"n": 1}
        await request(api.terminate_user_connections, "7")
        assert (await ann.events.next("refused"))["code"] == 4009


async def signed_in(node: Node, user: str) -> None:
    while not (await node.call("user_status", user=user))["online"]:
        await asyncio.sleep(0.05)


async def test_events_wait_for_a_user_whose_node_has_died_until_one_page_has_them() -> None:
    async with cluster(3, peers=True, more=CONFIG, args=("--set", "session.offline_messages=true")) as c:
        owner = c.named(await c[0].owner("7"))
        others = [node for node in c if node is not owner]
        api = server_sdk(others[0])
        for number in range(3):
            await asyncio.to_thread(api.send_to_user, "7", "hello", {"n": number})
        owner.kill()

        async def is_confirmed() -> bool:
            return await others[0].call("session_inbox", user="7") == {"undelivered": 0}

        for node, numbers in zip(others, ([0, 1, 2, 3], [4]), strict=True):
            async with page(node, "7") as ann:
                await ann.sign_in()
                await asyncio.to_thread(api.send_to_user, "7", "hello", {"n": numbers[-1]})
                received = await ann.events.count(len(numbers), "event", channel="user")
                assert [it["data"]["n"] for it in received] == numbers
                await eventually(is_confirmed)


def webhook_events(backend: Backend, path: str = "webhooks") -> list[dict]:
    """Returns the webhook events received at a path. Pusher's library validates each request."""
    events = []
    for request, body in backend.requests:
        if request.path == f"/{path}":
            key, signature = (request.headers[f"X-Pusher-{name}"] for name in ("Key", "Signature"))
            library = pusher.Pusher(APP["id"], APP["key"], APP["secret"])
            assert not library.validate_webhook(key, signature, f"{body.decode()} ")
            webhook = library.validate_webhook(key, signature, body.decode())
            assert webhook and webhook["time_ms"], body
            events += webhook["events"]
    return events


@contextlib.asynccontextmanager
async def application(*paths: str) -> AsyncIterator[tuple[Backend, str]]:
    """Starts a backend with an endpoint for each path. Yields it and the hook configuration."""
    backend = Backend()
    await backend.start()
    site = f"http://127.0.0.1:{backend.port}"
    # The longest timeout allowed for events, because a webhook that times out is sent again.
    hooks = [f'[[hooks]]\nname = "{path}"\nurl = "{site}/{path}"\ntimeout = "4s"\n' for path in paths]
    try:
        yield backend, "".join(hooks) + '[session]\noffline_after = "1s"\n'
    finally:
        await backend.stop()


async def test_a_backend_gets_every_webhook_despite_a_node_failure_and_its_own_outage() -> None:
    config = CONFIG.replace("client_events = true", 'client_events = true\nwebhooks = "webhooks"')
    async with application("webhooks") as (backend, hooks), contextlib.AsyncExitStack() as stack:
        c = await stack.enter_async_context(cluster(3, more=hooks + config))
        ann = await stack.enter_async_context(page(c[0], "ann"))
        bo = await stack.enter_async_context(page(c[1], "bo"))
        for client in (ann, bo):
            await joined(client, "presence-a")
        await joined(ann, "cache-a")
        await ann.publish("presence-a", {"n": 1})

        def names(*wanted: str) -> list[str]:
            """Returns the events in order, without duplicates: webhooks are delivered at least once."""
            received = [json.dumps(event) for event in webhook_events(backend) if event["name"] in wanted]
            events = [json.loads(event) for event in dict.fromkeys(received)]
            return [f"{event['channel']} {event.get('user_id', '')}".strip() for event in events]

        everybody = ["presence-a ann", "presence-a bo"]
        await eventually(lambda: names("member_added") == everybody, what="both have come")
        await eventually(lambda: len(names("channel_occupied")) == 2, what="two channels are occupied")
        await eventually(lambda: names("cache_miss") == ["cache-a"], what="the cache is empty")
        await eventually(lambda: len(names("client_event")) == 1, what="a client's event")
        event_sent = next(event for event in webhook_events(backend) if event["name"] == "client_event")
        assert event_sent == {
            "name": "client_event",
            "channel": "presence-a",
            "event": "client-said",
            "data": '{"n":1}',
            "socket_id": ann.socket,
            "user_id": "ann",
        }
        assert not names("member_removed") and not names("channel_vacated")
        # The backend is unavailable while a node dies.
        backend.responses["webhooks"] = lambda _: web.Response(status=503)
        c[1].kill()
        await bo.close()
        await eventually(lambda: names("member_removed") == ["presence-a bo"], what="a first try")
        backend.requests.clear()
        backend.responses["webhooks"] = lambda _: web.Response(status=200)
        await eventually(lambda: names("member_removed") == ["presence-a bo"], what="it is told again")
        await ann.close()
        await eventually(lambda: len(names("channel_vacated")) == 2, what="both channels are empty")
        assert names("member_removed") == ["presence-a bo", "presence-a ann"]


async def test_webman_has_its_own_event_names_and_two_webhook_endpoints() -> None:
    more = 'client_events = true\nwebhooks = "channels"\nuser_webhooks = "users"\nwebman_names = true'
    config = CONFIG.replace("client_events = true", more)
    async with application("channels", "users") as (backend, hooks), cluster(1, more=hooks + config) as c:
        async with page(c[0], "ann") as ann:
            await joined(ann, "presence-a")
            await eventually(
                lambda: webhook_events(backend, "channels") and webhook_events(backend, "users"),
                what="somebody is there",
            )
        channel = {"channel": "presence-a"}
        user = channel | {"user_id": "ann"}
        expected = {
            "channels": [channel | {"name": "channel_added"}, channel | {"name": "channel_removed"}],
            "users": [user | {"name": "user_added"}, user | {"name": "user_removed"}],
        }
        for path, events in expected.items():
            await eventually(
                lambda path=path, events=events: webhook_events(backend, path) == events, what=f"all about {path}"
            )


async def test_pusher_and_centrifuge_clients_share_a_channel() -> None:
    """The migration path: Centrifuge clients get plain payloads and recovery in an app's channels."""
    config = CONFIG.replace("history_size = 1", "history_size = 100\nrecovery = true")
    name, event = "shop:private-orders.1", "App\\Events\\OrderShipped"
    async with cluster(3, peers=True, more=config) as c:
        owner = c.named(await c[0].owner(name))
        away = next(node for node in c if node is not owner)
        async with page(owner, "ann") as old, await connect("js", away, token=token("bo")) as new:
            await joined(old, "private-orders.1")
            await new.subscribe(name, token=token("bo", channel=name))
            await asyncio.to_thread(server_sdk(away).trigger, "private-orders.1", event, {"n": 1})
            received = await new.events.next("publication")
            assert (received["data"], received["tags"]) == ({"n": 1}, {"event": event})
            await old.publish("private-orders.1", {"typing": True})
            assert (await new.events.next("publication"))["data"] == {"typing": True}
            away.kill()
            await owner.publish_until_acknowledged(name, {"n": 2})
            await asyncio.to_thread(server_sdk(owner).trigger, "private-orders.1", event, {"n": 3})
            received = await old.events.count(3, "event")
            assert [(it["name"], it["data"]["n"]) for it in received] == [(event, 1), ("message", 2), (event, 3)]
            await away.start()
            assert [(await new.events.next("publication"))["data"]["n"] for _ in range(2)] == [2, 3]


async def test_operators_see_pusher_clients_like_all_others() -> None:
    """`find` and `top` are what the admin page shows."""
    config = CONFIG.replace("client_events = true", 'user_prefix = "shop-"')
    async with cluster(2, more=config) as c, page(c[0], "7") as ann, page(c[1], "8") as bo:
        for client in (ann, bo):
            await joined(client, "presence-a")
        await ann.sign_in()
        await asyncio.wait_for(signed_in(c[1], "shop-7"), DEADLINE_S)
        await asyncio.to_thread(server_sdk(c[1]).trigger, "presence-a", "made", {"n": 1})
        await ann.events.next("event", name="made")
        args = ("top", "--node", c[0].http, "--once", "--json")
        top = json.loads((await asyncio.to_thread(orbweb, *args, env={"ORBWEB_API_KEY": API_KEY})).stdout)
        assert top["top"]["rooms"] == [{"channel": "shop:presence-a", "clients": 2}]
        found = json.dumps(await c[0].call("find", name="shop:presence-a"))
        assert '"shop-7"' in found and '"shop-8"' in found, found
        (described,) = (await c[1].call("connections", user="shop-7"))["connections"].values()
        assert (described["protocol"], described["app_name"]) == ("pusher", "pusher js")
        assert await c[0].counter("orbweb_gateway_connections") == 1
        assert await c[0].counter("orbweb_gateway_deliveries_total") >= 1
        assert await c[1].counter("orbweb_api_calls_total", method="broadcast", code="0", key="pusher") == 1


async def test_two_apps_share_nothing() -> None:
    other = CONFIG.replace("shop", "blog").replace('"1"', '"2"').replace("-1", "-2")
    apps = [it.replace("client_events = true", f'user_prefix = "{n}-"') for n, it in enumerate((CONFIG, other))]
    async with cluster(1, more="".join(apps)) as c, page(c[0], "7") as ann:
        blog = pusher.Pusher("2", "key-2", "secret-2", ssl=False, host=c[0].host, port=c[0].port)
        await joined(ann, "presence-a")
        await ann.sign_in()
        await asyncio.wait_for(signed_in(c[0], "0-7"), DEADLINE_S)
        assert await asyncio.to_thread(blog.channels_info) == {"channels": {}}
        assert await asyncio.to_thread(blog.users_info, "presence-a") == {"users": []}
        await asyncio.to_thread(blog.trigger, "presence-a", "other", {})
        await asyncio.to_thread(blog.send_to_user, "7", "hello", {})
        await asyncio.to_thread(blog.terminate_user_connections, "7")
        await asyncio.to_thread(server_sdk(c[0]).trigger, "presence-a", "own", {})
        assert (await ann.events.next("event"))["name"] == "own"
        assert not ann.events.seen("refused")


async def test_the_node_js_library_sends_end_to_end_encrypted_events() -> None:
    async with cluster(2, more=CONFIG) as c, page(c[0], "7") as ann:
        channel = "private-encrypted-cache-a"
        await joined(ann, channel)
        await ann.trigger(c[1], channel, "secret", {"pin": 4711})
        assert (await ann.events.next("event", name="secret"))["data"] == {"pin": 4711}
        (kept,) = (await c[0].call("history", channel=f"shop:{channel}", limit=1))["publications"]
        assert set(kept["data"]) == {"nonce", "ciphertext"}


async def request(node: Node, method: str, path: str, body: object = None, **parameters: str) -> tuple[int, object]:
    """Sends a request with the headers and body of the PHP library. Returns the status and the response."""
    sent = b"" if body is None else json.dumps(body, separators=(",", ":")).replace("/", "\\/").encode()
    headers = {"Content-Type": "application/json", "X-Pusher-Library": "pusher-http-php 7.2.7"}
    async with aiohttp.ClientSession(node.http) as session:
        url = yarl.URL(signed(method, path, sent, **parameters), encoded=True)
        async with session.request(method, url, data=sent or None, headers=headers) as response:
            text = await response.text()
            return response.status, json.loads(text) if text.startswith("{") else text


async def test_the_requests_of_laravel_are_served() -> None:
    """Laravel's `reverb` and `pusher` drivers broadcast with the PHP library."""
    async with cluster(2, more=CONFIG) as c, page(c[0], "7") as ann, page(c[1], "8") as bo:
        for client in (ann, bo):
            await joined(client, "private-orders.1")
        data = {"order": {"id": 1, "name": "Käse / <b>"}}
        # `broadcast(new OrderShipped($order))->toOthers()` in a request with the header X-Socket-ID.
        event = {
            "name": "App\\Events\\OrderShipped",
            "data": json.dumps(data),
            "channels": ["private-orders.1"],
            "socket_id": ann.socket,
        }
        version = {"auth_version": "1.0"}
        assert await request(c[1], "POST", "/apps/1/events", event, **version) == (200, {})
        received = await bo.events.next("event", channel="private-orders.1")
        assert (received["name"], received["data"]) == ("App\\Events\\OrderShipped", data)
        status, response = await request(c[1], "GET", "/apps/1/channels", filter_by_prefix="private-", **version)
        assert (status, response) == (200, {"channels": {"private-orders.1": {}}})
        assert (await request(c[1], "GET", "/apps/2/channels", **version))[0] == 404
        path, right = signed("GET", "/apps/1/channels", **version).split("&auth_signature=")
        async with aiohttp.request("GET", f"{c[1].http}{path}&auth_signature=00") as refused:
            assert refused.status == 401 and right not in await refused.text()
        # Laravel puts the response into a BroadcastException.
        status, response = await request(c[1], "POST", "/apps/1/events", event | {"data": "x" * 70_000}, **version)
        assert status == 413 and "65536" in str(response), response
        # A notification to many users, and an event whose request had no X-Socket-ID.
        users = [f"private-App.Models.User.{number}" for number in range(99)]
        event |= {"name": "again", "channels": [*users, "private-orders.1"], "socket_id": None}
        assert await request(c[1], "POST", "/apps/1/events", event, **version) == (200, {})
        assert (await ann.events.next("event"))["name"] == "again", "the first event should have excluded its sender"


async def test_the_webman_push_plugin_needs_only_a_new_address() -> None:
    """Its client sends no query and parses all data as JSON. Its server library knows no version and no app id."""
    async with cluster(1, more=CONFIG) as c, await Raw.dial(f"ws://{c[0].host}:{c[0].port}/app/{APP['key']}") as page:

        async def receive(name: str) -> object:
            event = await page.receive()
            assert event["event"] == name
            return json.loads(event["data"])

        socket = (await receive("pusher:connection_established"))["socket_id"]
        await page.send({"event": "pusher:ping", "data": {}})
        assert await receive("pusher:pong") == {}
        text = f"{socket}:private-a"
        auth = f"{APP['key']}:{hmac.new(APP['secret'].encode(), text.encode(), 'sha256').hexdigest()}"
        await page.send({"event": "pusher:subscribe", "data": {"channel": "private-a", "auth": auth}})
        assert await receive("pusher_internal:subscription_succeeded") == {}
        message = {"name": "message", "data": json.dumps({"from": 2}), "channels": ["private-a"]}
        assert await request(c[0], "POST", "/apps/1024/events", message) == (200, {})
        assert await receive("message") == {"from": 2}
        info = {"info": "subscription_count"}
        expected = {"occupied": True, "subscription_count": 1}
        assert await request(c[0], "GET", "/apps/1024/channels/private-a", **info) == (200, expected)


async def test_the_python_client_library_connects() -> None:
    async with cluster(1, more=CONFIG) as c:
        events, loop = Events(), asyncio.get_running_loop()

        def record(kind: str) -> Callable[[object], object]:
            return lambda data: loop.call_soon_threadsafe(lambda: events.record(kind=kind, data=data))

        client = pysher.Pusher(APP["key"], custom_host=c[0].host, port=c[0].port, secure=False, secret=APP["secret"])

        # Runs on the library's thread, so that no reply is read before the handlers are bound.
        def subscribe(_: object) -> None:
            channel = client.subscribe("private-a")
            channel.bind("pusher_internal:subscription_succeeded", record("subscribed"))
            channel.bind("made", record("made"))

        client.connection.bind("pusher:connection_established", subscribe)
        client.connect()
        try:
            await events.next("subscribed")
            await asyncio.to_thread(server_sdk(c[0]).trigger, "private-a", "made", {"n": 1})
            assert json.loads((await events.next("made"))["data"]) == {"n": 1}
        finally:
            # Without a timeout, `disconnect` blocks until the library's next poll.
            client.disconnect(timeout=0.1)


async def test_a_node_that_stays_cut_off_lets_its_clients_go(sdk: str) -> None:
    async with (
        cluster(3, more=CONFIG) as c,
        page(c[0], "ann") as ann,
        await connect(sdk, c[0], token=token("bo")) as bo,
    ):

        async def cut() -> None:
            async def refuses() -> bool:
                return await c[0].get_status_code("/readyz") == 503

            for node in c.nodes[1:]:
                node.pause()
            await eventually(refuses)

        await cut()
        for node in c.nodes[1:]:
            node.resume()
        await c.wait_healthy()
        assert await c[0].counter("orbweb_gateway_moved_total") == 0, "a short cut closes nobody"

        await cut()
        await bo.events.next("connecting", code=3011)
        await ann.events.next("refused", code=4200)
