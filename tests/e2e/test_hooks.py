"""Hooks: the node calls a backend about its clients, in the format of Centrifugo's HTTP proxies."""

import asyncio
import base64
import hashlib
import hmac
import json
import pathlib
import ssl
import subprocess
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from harness import Cluster, Raw, SdkError, cluster, connect, eventually, start_client, token
from harness.backend import ALLOW, Backend

SECRET = "h-e2e-0123456789abcdef0123456789abcdef"
# The hooks that are set under `client`. The others are set for the namespace `chat`.
CLIENT_EVENTS = ("connect", "refresh", "rpc", "send")


@asynccontextmanager
async def served(*events: str, **options: dict[str, Any]) -> AsyncIterator[tuple[Backend, Cluster]]:
    """Starts a backend, and a node that calls it for these events."""
    backend = Backend()
    await backend.start()
    keys = {
        event: f"client.{event}_hook" if event in CLIENT_EVENTS else f"namespaces.chat.{event}_hook" for event in events
    }
    settings = [arg for event, key in keys.items() for arg in ("--set", f"{key}={event}")]
    try:
        async with cluster(1, args=settings, more=backend.hooks(**options)) as c:
            yield backend, c
    finally:
        await backend.stop()


async def test_the_connect_hook_authenticates_a_client(sdk: str) -> None:
    async with served("connect") as (backend, c):
        backend.responses["connect"] = {
            "result": {
                "user": "56",
                "info": {"name": "Ann"},
                "data": {"hello": "Ann"},
                "channels": ["chat:index"],
                "meta": {"plan": "gold"},
            }
        }
        async with await connect(sdk, c[0], data={"page": 1}) as ann:
            [request] = backend.received("connect")
            assert request.pop("client") == ann.events.seen("connected")[0]["client"]
            assert request.pop("name") and request == {
                "transport": "websocket",
                "protocol": "json",
                "encoding": "json",
                "data": {"page": 1},
            }
            assert ann.events.seen("connected")[0]["data"] == {"hello": "Ann"}
            await ann.events.next("subscribed", channel="chat:index", server=True)
            [present] = (await c[0].call("presence", channel="chat:index"))["presence"].values()
            assert (present["user"], present["conn_info"]) == ("56", {"name": "Ann"})
            [known] = (await c[0].call("connections", user="56"))["connections"].values()
            assert known["state"]["meta"] == {"plan": "gold"}
        # A client with a token doesn't trigger the hook.
        async with await connect(sdk, c[0], token=token("bob")):
            assert len(backend.received("connect")) == 1


async def test_a_sites_session_cookie_authenticates_without_tokens() -> None:
    every = {
        "http_headers": ["Cookie", "X-Forwarded-For"],
        "emulated_headers": ["Authorization"],
        "static_headers": {"X-Key": "k"},
    }
    async with served("connect", every=every | {"secret": SECRET}) as (backend, c):
        cookie = {"additional_headers": {"Cookie": "session=7", "X-Other": "1", "X-Forwarded-For": "203.0.113.7"}}
        async with await Raw.dial(c[0].ws, **cookie) as client:
            await client.connect(headers={"authorization": "Bearer x", "x-user": "root"})
        [(request, body)] = backend.requests
        headers = request.headers
        assert (headers["Cookie"], headers["Authorization"], headers["X-Key"]) == ("session=7", "Bearer x", "k")
        assert "X-Other" not in headers and "X-User" not in headers
        assert headers["X-Forwarded-For"] == "127.0.0.1", "an address that the client supplies must be ignored"
        # Verifies the signature as the manual shows it.
        signed = dict(part.split("=") for part in headers["X-Orbweb-Signature"].split(","))
        expected = hmac.new(SECRET.encode(), f"{signed['t']}.".encode() + body, hashlib.sha256).hexdigest()
        assert hmac.compare_digest(signed["v1"], expected) and abs(time.time() - int(signed["t"])) < 60


async def test_an_emulated_header_never_passes_for_one_of_the_handshake() -> None:
    every = {"http_headers": ["X-User", "Authorization"], "emulated_headers": ["Authorization", "X-Theme"]}
    claimed = {"x-user": "root", "Authorization": "claimed", "x-theme": "claimed"}
    async with served("connect", every=every) as (backend, c):
        for real, expected in (
            ({}, [[], ["claimed"], ["claimed"]]),
            (dict.fromkeys(claimed, "real"), [["real"], ["real"], ["claimed"]]),
        ):
            async with await Raw.dial(c[0].ws, additional_headers=real) as client:
                await client.connect(headers=claimed)
            headers = backend.requests[-1][0].headers
            assert [headers.getall(name, []) for name in claimed] == expected


def create_certificate(directory: pathlib.Path) -> tuple[str, ssl.SSLContext]:
    """Generates a certificate for localhost. Returns its path and a server TLS context that uses it."""
    key, certificate = str(directory / "key.pem"), str(directory / "cert.pem")
    args = f"req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {key} -out {certificate} -days 2"
    names = ("-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost")
    limits = ("-addext", "basicConstraints=critical,CA:FALSE")
    subprocess.run(["openssl", *args.split(), *names, *limits], check=True, capture_output=True)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(certificate, key)
    return certificate, tls


async def test_a_backend_needs_a_certificate_that_the_system_trusts(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    certificate, tls = create_certificate(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", certificate)
    backend = Backend()
    await backend.start(tls)
    settings = ("--set", "client.connect_hook=connect")
    try:
        for host, is_accepted in (("localhost", True), ("127.0.0.1", False)):
            url = {"url": f"https://{host}:{backend.port}/connect"}
            async with cluster(1, args=settings, more=backend.hooks(connect=url)) as c:
                async with await Raw.dial(c[0].ws) as client:
                    response = await client.call(connect={})
                assert ("connect" in response) == is_accepted, response
                if is_accepted:
                    assert "certificate" not in c[0].log
                else:
                    await c[0].wait_for_log("certificate")
    finally:
        await backend.stop()


async def test_the_backend_refuses_clients(sdk: str) -> None:
    async with served("connect") as (backend, c):
        backend.responses["connect"] = {"disconnect": {"code": 4501, "reason": "unauthorized"}}
        async with await start_client(sdk, c[0]) as client:
            reported = await client.events.next("disconnected")
            assert (reported["code"], reported["reason"]) == (4501, "unauthorized")
        backend.responses["connect"] = {"error": {"code": 403, "message": "not today"}}
        async with await start_client(sdk, c[0]) as client:
            assert (await client.events.next("disconnected"))["code"] == 403


async def test_the_backend_decides_who_subscribes(sdk: str) -> None:
    def decide(request: dict[str, Any]) -> dict[str, Any]:
        if request["channel"] != "chat:open":
            return {"error": {"code": 403, "message": "permission denied"}}
        return {"result": {"info": {"role": request["data"]["as"]}, "data": {"topic": "tea"}}}

    async with served("subscribe") as (backend, c):
        backend.responses["subscribe"] = decide
        async with await connect(sdk, c[0], token=token("ann", meta={"m": 1})) as ann:
            begun = await ann.subscribe("chat:open", data={"as": "host"})
            assert begun["data"] == {"topic": "tea"}
            [request] = backend.received("subscribe")
            assert (request["user"], request["channel"], "meta" in request) == ("ann", "chat:open", False)
            [present] = (await c[0].call("presence", channel="chat:open"))["presence"].values()
            assert present["chan_info"] == {"role": "host"}
            with pytest.raises(SdkError) as refused:
                await ann.subscribe("chat:closed")
            assert refused.value.code == 403
            # A subscription token authorizes without the hook.
            await ann.subscribe("chat:third", token=token("ann", channel="chat:third"))
            assert len(backend.received("subscribe")) == 2


async def test_the_backend_modifies_or_rejects_publications(sdk: str) -> None:
    def decide(request: dict[str, Any]) -> dict[str, Any]:
        if "spam" in request["data"]["text"]:
            return {"error": {"code": 1000, "message": "no spam"}}
        return {"result": {"data": {"text": request["data"]["text"].upper()}, "tags": {"by": request["user"]}}}

    async with served("publish") as (backend, c), await connect(sdk, c[0], token=token("ann")) as ann:
        backend.responses["publish"] = decide
        await ann.subscribe("chat:a")
        with pytest.raises(SdkError) as refused:
            await ann.publish("chat:a", {"text": "spam"})
        assert str(refused.value) == "1000: no spam"
        await ann.publish("chat:a", {"text": "tea"})
        got = await ann.events.next("publication")
        assert (got["data"], got["tags"], got["user"]) == ({"text": "TEA"}, {"by": "ann"}, "ann")


@pytest.mark.parametrize("channel", ["room", "chat:room"])
async def test_an_idempotency_key_from_the_backend_works_without_history(channel: str) -> None:
    backend = Backend()
    await backend.start()
    settings = ("--set", "channels.publish_hook=publish", "--set", "namespaces.chat.publish_hook=publish")
    try:
        async with (
            cluster(1, args=settings, more=backend.hooks()) as c,
            await connect("python", c[0], token=token("ann")) as ann,
        ):
            await ann.subscribe(channel)
            backend.responses["publish"] = lambda request: {
                "result": {"idempotency_key": request["data"]["key"], "skip_history": True},
            }
            for number, key in enumerate("aab"):
                await ann.publish(channel, {"key": key, "number": number})
            await ann.events.next("publication", data={"key": "b", "number": 2})
            assert [got["data"]["number"] for got in ann.events.seen("publication")] == [0, 2]
    finally:
        await backend.stop()


async def test_the_backend_handles_rpcs_and_receives_messages(sdk: str) -> None:
    async with served("rpc", "send") as (backend, c):
        backend.responses["rpc"] = lambda request: {"result": {"data": [request["method"], request["data"]]}}
        async with await connect(sdk, c[0], token=token("ann")) as ann:
            assert await ann.rpc("price", {"of": "tea"}) == ["price", {"of": "tea"}]
            assert (await ann.rpc("orbweb.node", {}))["node"] == c[0].name
            assert len(backend.received("rpc")) == 1
        response = await c[0].call("rpc", method="price", params={"of": "tea"})
        assert response == {"data": ["price", {"of": "tea"}]}
        async with await Raw.dial(c[0].ws) as client:
            await client.connect(token=token("ann"))
            await client.send({"send": {"data": {"seen": 7}}})
            # The next command is executed after it.
            await client.call(rpc={"method": "price", "data": 1})
        assert [event for event, _ in backend.calls][-2:] == ["send", "rpc"]
        assert backend.received("send")[0]["data"] == {"seen": 7}


async def test_payloads_may_be_any_bytes() -> None:
    sent, answered = b"\x08\x01\xff", base64.b64encode(b"\xfe\x02").decode()
    async with served("rpc", "publish", every={"binary_encoding": True}) as (backend, c):
        backend.responses["rpc"] = backend.responses["publish"] = {"result": {"b64data": answered}}
        async with await connect("python", c[0], token=token("ann"), protobuf=True) as ann:
            await ann.subscribe("chat:a")
            assert await ann.rpc("price", sent) == b"\xfe\x02"
            await ann.publish("chat:a", sent)
            assert (await ann.events.next("publication"))["data"] == b"\xfe\x02"
        for _, request in backend.calls:
            assert (request["protocol"], request["encoding"]) == ("protobuf", "binary")
            assert base64.b64decode(request["b64data"]) == sent


async def test_a_slow_backend_slows_only_its_client_and_keeps_the_order() -> None:
    released = asyncio.Event()

    async def wait(request: dict[str, Any]) -> dict[str, Any]:
        if request["user"] == "ann":
            await released.wait()
        return ALLOW

    async with served("subscribe") as (backend, c), await Raw.dial(c[0].ws) as ann:
        backend.responses["subscribe"] = wait
        await ann.connect(token=token("ann"))
        # The second command depends on the first.
        await ann.send(
            {"id": 2, "subscribe": {"channel": "chat:a"}},
            {"id": 3, "publish": {"channel": "chat:a", "data": 1}},
        )
        await ann.send({"id": 4, "publish": {"channel": "chat:a", "data": 2}})
        await eventually(lambda: backend.received("subscribe"))
        async with await connect("js", c[0], token=token("bob")) as bob:
            await bob.subscribe("chat:b")
            await bob.publish("chat:b", "quick")
            await bob.events.next("publication", data="quick")
        # Meanwhile she still receives messages from others.
        await c[0].call("send", users=["ann"], data="hello")
        assert (await ann.receive())["push"]["pub"]["data"] == "hello"
        released.set()
        responses, published = [], []
        while len(responses) < 3 or len(published) < 2:
            message = await ann.receive()
            if "id" in message:
                assert "error" not in message, message
                responses.append(message["id"])
            elif "pub" in message["push"]:
                published.append(message["push"]["pub"]["data"])
        assert (responses, published) == ([2, 3, 4], [1, 2])


async def test_a_page_subscribes_to_many_channels_at_once(sdk: str) -> None:
    channels = [f"chat:{number}" for number in range(20)]
    async with served("subscribe") as (backend, c), await connect(sdk, c[0], token=token("ann")) as ann:

        async def wait_for_others(_: dict[str, Any]) -> dict[str, Any]:
            await eventually(lambda: len(backend.received("subscribe")) >= 4)
            return ALLOW

        backend.responses["subscribe"] = wait_for_others
        await asyncio.gather(*map(ann.subscribe, channels))


@pytest.mark.timing  # its backend must answer within 500 ms
async def test_a_page_with_many_channels_waits_for_a_single_threaded_backend() -> None:
    channels, worker = [f"chat:{number}" for number in range(30)], asyncio.Lock()

    async def work(_: dict[str, Any]) -> dict[str, Any]:
        async with worker:
            await asyncio.sleep(0.03)
        return ALLOW

    # If all requests were sent at once, the last responses would take twice the timeout.
    async with served("subscribe", subscribe={"timeout": "500ms"}) as (backend, c), await Raw.dial(c[0].ws) as ann:
        backend.responses["subscribe"] = work
        await ann.connect(token=token("ann"))
        await ann.send(*({"id": 2 + at, "subscribe": {"channel": name}} for at, name in enumerate(channels)))
        responses: list[dict[str, Any]] = []
        while len(responses) < len(channels):
            responses += [message for message in [await ann.receive()] if "id" in message]
        assert all("subscribe" in response for response in responses), responses
        assert len(backend.received("subscribe")) == len(channels)


async def test_each_invalid_response_of_a_backend_is_logged() -> None:
    mistakes: list[tuple[Any, str]] = [
        (web.Response(status=500), "status 500"),
        (web.json_response({"error": {"message": "no"}}), "`error.code` must be"),
        (web.json_response({"result": {"tags": {"price": 5}}}), "tags must be"),
        (web.Response(text="<html>"), "it isn't a JSON object"),
    ]
    async with served("publish") as (backend, c), await Raw.dial(c[0].ws) as ann:
        await ann.connect(token=token("ann"))
        await ann.call(subscribe={"channel": "chat:a"})
        for mistake, why in mistakes:
            backend.responses["publish"] = lambda _, mistake=mistake: mistake
            assert "error" in await ann.call(publish={"channel": "chat:a", "data": 1})
            await c[0].wait_for_log(why)


async def test_hooks_also_apply_to_http_transports() -> None:
    cookies = {"http_headers": ["Cookie"]}
    async with served("connect", "publish", every=cookies) as (backend, c):
        backend.responses["connect"] = {"result": {"user": "56", "channels": ["chat:a"], "data": {"hello": 1}}}
        async with await connect("js", c[0], transport="http_stream") as streaming:
            await streaming.publish("chat:a", 1)
            await streaming.events.next("publication", channel="chat:a", data=1)
        # A unidirectional client is subscribed to the channels that the backend returns.
        url, cookie = f"{c[0].http}/connection/uni_sse", {"Cookie": "session=7"}
        async with aiohttp.ClientSession() as session, session.get(url, headers=cookie) as events:
            line = (await events.content.readline()).decode()
        connected = json.loads(line.removeprefix("data: "))["connect"]
        assert (connected["data"], "chat:a" in connected["subs"]) == ({"hello": 1}, True)
        transports = [(event, request["transport"]) for event, request in backend.calls]
        assert transports == [("connect", "http_stream"), ("publish", "http_stream"), ("connect", "uni_sse")]
        assert backend.requests[-1][0].headers["Cookie"] == "session=7"


@pytest.mark.parametrize(
    ("response", "why"),
    [
        (web.Response(status=302, headers={"Location": "/other"}), "status 302"),
        (web.Response(text="<html>"), "invalid response"),
        (web.Response(body=b" " * (2 << 20)), "larger than"),
        (None, "didn't respond within 500ms"),
    ],
)
async def test_without_a_valid_response_clients_are_refused(response: web.Response | None, why: str) -> None:
    hook = {"timeout": "500ms"} if response is None else {}
    too_late = asyncio.Event()
    async with served("publish", publish=hook) as (backend, c), await Raw.dial(c[0].ws) as ann:
        backend.responses["publish"] = lambda _: too_late.wait() if response is None else response
        await ann.connect(token=token("ann"))
        refused = await ann.call(publish={"channel": "chat:a", "data": 1})
        too_late.set()
        assert (refused["error"]["code"], refused["error"]["temporary"]) == (100, True)
        await eventually(lambda: backend.calls)
        # The request is neither retried nor redirected.
        assert [event for event, _ in backend.calls] == ["publish"]
        await c[0].wait_for_log("hook.failed", why)
        assert await c[0].counter("orbweb_hook_calls_total", hook="publish", result="failed") == 1


async def test_clients_connect_again_after_a_backend_outage(sdk: str) -> None:
    async with served("connect") as (backend, c):
        await backend.stop()
        async with await start_client(sdk, c[0]) as client:
            await eventually(lambda: "hook.failed" in c[0].log)
            unsent = {"hook": "connect", "result": "unsent"}
            left_alone = c[0].counter

            async def is_backing_off() -> bool:
                return await left_alone("orbweb_hook_calls_total", **unsent) > 0

            await eventually(is_backing_off, what="the node leaves the backend alone")
            await backend.start()
            await client.events.next("connected")
            await c[0].wait_for_log("hook.answers_again")


async def test_an_invalid_channel_in_a_response_is_a_temporary_error() -> None:
    wrong, right = ({"result": {"user": "56", "channels": [name]}} for name in ("none:x", "chat:a"))
    async with served("connect") as (backend, c):
        responses = iter([wrong])
        backend.responses["connect"] = lambda _: next(responses, right)
        async with await start_client("js", c[0]) as client:
            assert (await client.events.next("error"))["code"] == 100
            await client.events.next("connected")


def soon(_: dict[str, Any]) -> dict[str, Any]:
    """A result that expires soon, but only after the node has read it."""
    return {"result": {"user": "56", "expire_at": int(time.time()) + 5}}


async def test_without_a_refresh_hook_expiry_calls_the_original_hook_again() -> None:
    async with served("connect", "subscribe") as (backend, c):
        backend.responses["subscribe"] = soon
        async with await connect("js", c[0]) as page:
            await page.subscribe("chat:a")
            # The page has no tokens, and the node requests none.
            await eventually(lambda: len(backend.received("subscribe")) > 1)
            assert len(backend.received("connect")) == 1
        backend.responses["connect"] = soon
        async with await connect("js", c[0]):
            await eventually(lambda: len(backend.received("connect")) > 2)


async def test_the_backend_refreshes_connections_and_subscriptions() -> None:
    def renew(request: dict[str, Any]) -> dict[str, Any]:
        over = len(backend.received("refresh")) > 1 and backend.received("sub_refresh")
        return {"result": {"expired": True}} if over else soon(request)

    events = ("connect", "refresh", "subscribe", "sub_refresh")
    async with served(*events) as (backend, c):
        backend.responses |= {"connect": soon, "subscribe": soon, "refresh": renew}
        async with await Raw.dial(c[0].ws) as client:
            connected = await client.connect()
            assert "ttl" not in connected and "expires" not in connected
            begun = await client.call(subscribe={"channel": "chat:a"})
            assert "ttl" not in begun["subscribe"]
            assert await client.close_code() == 3005
        assert backend.received("sub_refresh")[0]["channel"] == "chat:a"
        assert len(backend.received("refresh")) > 1
        assert {request["user"] for request in backend.received("refresh")} == {"56"}
