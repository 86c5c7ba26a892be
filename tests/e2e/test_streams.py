"""HTTP streaming and SSE, for clients that can't use WebSocket. Any node accepts their commands."""

import asyncio
import contextlib
import functools
import json
import ssl
from collections.abc import AsyncIterator
from typing import Any, Self

import aiohttp
import pytest
from harness import DEADLINE_S, Load, Node, SdkError, TcpRelay, cluster, connect, eventually, token
from harness.proxies import PROXIES, proxied

# The prefix and suffix of each message.
KINDS = {"http_stream": (b"", b"\n"), "sse": (b"data: ", b"\n\n"), "uni_sse": (b"data: ", b"\n\n")}


class Feed:
    """A client without an SDK. It receives from one node and sends its commands to any node."""

    def __init__(self, kind: str, response: aiohttp.ClientResponse, session: aiohttp.ClientSession) -> None:
        self._before, self._behind = KINDS[kind]
        self._response = response
        self._session = session
        self._address: dict[str, str] = {}
        self._id = 1

    @classmethod
    @contextlib.asynccontextmanager
    async def open(cls, kind: str, to: str, tls_context: ssl.SSLContext | bool = True) -> AsyncIterator[Self]:
        request = json.dumps({"id": 1, "connect": {"token": token("alice")}})
        connector = aiohttp.TCPConnector(ssl=tls_context)
        async with (
            aiohttp.ClientSession(connector=connector) as session,
            session.post(f"{to}/connection/{kind}", data=request) as response,
        ):
            assert response.status == 200, await response.text()
            feed = cls(kind, response, session)
            reply = (await feed.next())["connect"]
            feed._address = {name: reply[name] for name in ("node", "session")}
            yield feed

    async def next(self, within: float = DEADLINE_S) -> dict[str, Any]:
        """Returns the next message. Raises `EOFError` when the stream is closed."""
        async with asyncio.timeout(within):
            try:
                frame = await self._response.content.readuntil(self._behind)
            except aiohttp.ClientPayloadError:
                frame = b""
        if not frame:
            raise EOFError
        return json.loads(frame.removeprefix(self._before))

    async def send(self, to: str, *commands: dict[str, Any]) -> int:
        """Sends commands in a separate request. Returns its status."""
        data = "\n".join(json.dumps(command) for command in commands)
        body = json.dumps({**self._address, "data": data})
        async with self._session.post(f"{to}/emulation", data=body) as response:
            return response.status

    async def call(self, to: str, **command: dict[str, Any]) -> dict[str, Any]:
        """Sends a command and returns its reply, which must be the next message."""
        self._id += 1
        assert await self.send(to, {"id": self._id, **command}) == 204
        reply = await self.next()
        assert reply["id"] == self._id, reply
        return reply


async def test_any_node_accepts_the_commands_and_a_client_recovers_on_another_node() -> None:
    async with cluster(3) as c, contextlib.AsyncExitStack() as stack:
        channels = {kind: await c.key(c[1], f"long:{kind}") for kind in ("http_stream", "sse")}
        feeds, positions = {}, {}
        for kind, channel in channels.items():
            feed = feeds[kind] = await stack.enter_async_context(Feed.open(kind, c[0].http))
            reply = await feed.call(c[1].http, subscribe={"channel": channel})
            positions[kind] = {"recover": True, "epoch": reply["subscribe"]["epoch"], "offset": 1}
            publish = {"id": 9, "publish": {"channel": channel, "data": 1}}
            assert await feed.send(c[2].http, publish) == 204
            responses = [await feed.next(), await feed.next()]
            assert {"id": 9, "publish": {}} in responses
            assert [it["push"]["pub"]["data"] for it in responses if "push" in it] == [1]
        c[0].kill()
        for feed in feeds.values():
            with pytest.raises(EOFError):
                await feed.next()
        # The other nodes may not have detected the failure yet, and then wait for a response.
        assert await feeds["sse"].send(c[1].http, {}) in (404, 504)
        for kind, channel in channels.items():
            await c[1].publish_until_acknowledged(channel, 2)
            async with Feed.open(kind, c[2].http) as feed:
                reply = await feed.call(c[1].http, subscribe={"channel": channel, **positions[kind]})
                assert reply["subscribe"]["recovered"]
                assert [it["data"] for it in reply["subscribe"]["publications"]] == [2]


async def test_a_draining_node_sends_a_disconnect_to_its_http_streams() -> None:
    async with (
        cluster(2) as c,
        Feed.open("http_stream", c[0].http) as feed,
        Feed.open("sse", c[0].http) as other,
    ):
        c[0].terminate()
        for stream in (feed, other):
            end = await stream.next()
            assert end["push"]["disconnect"] == {"code": 3001, "reason": "shutdown"}
            with pytest.raises(EOFError):
                await stream.next()
        assert await c[0].exit_code() == 0


async def test_the_sdk_misses_nothing_when_the_node_of_its_stream_drains() -> None:
    async with cluster(3) as c, TcpRelay(*c) as relay, contextlib.AsyncExitStack() as stack:
        load = await stack.enter_async_context(Load([await c.key(c[1], "long:")], pause=0.02))
        for transport in ("http_stream", "sse"):
            relay.to(c[0])
            client = await connect("js", relay, token=token("alice"), transport=transport)
            load.listeners[transport] = await stack.enter_async_context(client)
            # The SDK's commands reach other nodes from now on.
            relay.to(c[1], c[2])
            await client.subscribe(load.channels[0])
        await load.publish_on(c[1])
        await load.wait_for_progress()
        c[0].terminate()
        for client in load.listeners.values():
            assert (await client.events.next("connecting", code=3001))["reason"] == "shutdown"
            await client.events.next("connected")
        await load.wait_for_progress()
        await load.stop()
        await load.check()
        assert await c[0].exit_code() == 0


async def test_a_large_publication_full_of_quotes_arrives_by_http_post() -> None:
    """A POST request carries its commands in a JSON string, so each quote is escaped."""
    data = [{"a": "b"}] * 24_600
    async with (
        cluster(1, args=("--set", "message_max=256KiB")) as c,
        await connect("js", c[0], token=token("alice"), transport="http_stream") as alice,
    ):
        await alice.subscribe("long:x")
        await alice.publish("long:x", data)
        assert (await alice.events.next("publication", channel="long:x"))["data"] == data
        with pytest.raises(SdkError) as refused:
            await alice.publish("long:x", data + data[:3_000])
        assert refused.value.code == 106


async def test_proxies_forward_each_message_without_buffering() -> None:
    async def is_served(kind: str, to: str, tls_context: ssl.SSLContext) -> bool:
        try:
            async with Feed.open(kind, to, tls_context) as feed:
                for _ in range(5):
                    await feed.call(to, rpc={"method": "orbweb.node"})
        except EOFError:
            # For HTTP/1 clients, Go's proxies sometimes truncate a response that starts right after the request has
            # ended (golang/go#40747). Browsers use HTTP/2 with Caddy.
            return False
        return True

    async with cluster(3) as c:
        for name in PROXIES:
            async with proxied(name, c) as proxy:
                to = f"https://localhost:{proxy.port}"
                tls_context = ssl.create_default_context(cafile=proxy.ca_file)
                for kind in ("http_stream", "sse"):
                    if name == "caddy":
                        await eventually(functools.partial(is_served, kind, to, tls_context))
                    else:
                        assert await is_served(kind, to, tls_context), f"{kind} through {name}"


class Curl:
    """`curl -N`, which prints events without buffering."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process

    @classmethod
    async def start(cls, node: Node, request: dict[str, Any]) -> Self:
        args = ["curl", "-sSN", "--noproxy", "*", "--get", f"{node.http}/connection/uni_sse"]
        args += ["--data-urlencode", f"cf_connect={json.dumps(request)}"]
        pipe = asyncio.subprocess.PIPE
        return cls(await asyncio.create_subprocess_exec(*args, stdout=pipe, stderr=pipe))

    async def event(self) -> dict[str, Any]:
        assert self._process.stdout
        async with asyncio.timeout(DEADLINE_S):
            # Skip events that carry only an id.
            while not (event := await self._process.stdout.readuntil(b"\n\n")).startswith(b"data: "):
                pass
        return json.loads(event.removeprefix(b"data: "))

    async def ended(self) -> None:
        async with asyncio.timeout(DEADLINE_S):
            output = await self._process.communicate()
        assert (output, self._process.returncode) == ((b"", b""), 0)


async def test_curl_subscribes_with_only_a_token() -> None:
    async with cluster(2) as c:
        secret = token("alice", channels=["long:news"])
        curl = await Curl.start(c[0], {"token": secret})
        position = (await curl.event())["connect"]["subs"]["long:news"]
        await c[1].publish_until_acknowledged("long:news", "a")
        event = await curl.event()
        assert (event["channel"], event["pub"]["data"]) == ("long:news", "a")
        c[0].terminate()
        assert (await curl.event())["disconnect"]["code"] == 3001
        await curl.ended()
        last = {"recover": True, "epoch": position["epoch"], "offset": 0}
        curl = await Curl.start(c[1], {"token": secret, "subs": {"long:news": last}})
        missed = (await curl.event())["connect"]["subs"]["long:news"]["publications"]
        assert [publication["data"] for publication in missed] == ["a"]
        c[1].terminate()
        assert (await curl.event())["disconnect"]["code"] == 3001
        await curl.ended()


async def test_curl_subscribes_to_the_channels_that_it_requests() -> None:
    async with cluster(1) as c:
        request = {"token": token("alice"), "subs": {"long:news": {}, "none:x": {}}}
        curl = await Curl.start(c[0], request)
        assert (await curl.event())["connect"]["subs"].keys() == {"#alice", "long:news"}
        refused = await curl.event()
        assert refused["channel"] == "none:x"
        assert refused["unsubscribe"]["reason"].startswith("unknown channel"), refused
        await c[0].publish_until_acknowledged("long:news", "a")
        assert (await curl.event())["pub"]["data"] == "a"
        c[0].terminate()
        assert (await curl.event())["disconnect"]["code"] == 3001
        await curl.ended()
