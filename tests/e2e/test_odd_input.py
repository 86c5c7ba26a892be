"""Unusual input fails only the command that contains it. No client loses its connection."""

import asyncio
import json
import re
import time
from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager

import pytest
from centrifuge.exceptions import ClientDisconnectedError
from harness import DEADLINE_S, Node, Raw, SdkError, cluster, connect, eventually, start_client, token

ROOM = "chat:room"
HALF_EMOJI = "\ud83e"
BIG = 18446744073709551616


@asynccontextmanager
async def a_node_and_its_subscribers() -> AsyncIterator[Node]:
    """Yields a node with a subscriber of each SDK. Checks that both stay connected and get a later publication."""
    async with (
        cluster(1) as c,
        await connect("js", c[0], token=token("js")) as js,
        await connect("python", c[0], token=token("python")) as python,
    ):
        for client in (js, python):
            await client.subscribe(ROOM)
        yield c[0]
        await c[0].call("publish", channel=ROOM, data="the last")
        for client in (js, python):
            await client.events.next("publication", data="the last")
            assert len(client.events.seen("connected")) == 1
            assert client.events.seen("disconnected") == []


async def refused(call: Awaitable[object]) -> str:
    """Returns the text of the error with which an SDK call fails."""
    with pytest.raises(SdkError) as error:
        await call
    assert error.value.code == 107, error.value
    return str(error.value)


async def test_a_payload_that_other_parsers_reject_is_not_delivered() -> None:
    async with a_node_and_its_subscribers() as node, await Raw.dial(node.ws) as raw:
        await raw.connect(token=token("eve"))
        await raw.call(subscribe={"channel": ROOM})
        for number, payload in enumerate(("[" * 1000 + "]" * 1000, "7" * 5000, "NaN"), 50):
            publish = f'{{"channel":"{ROOM}","data":{payload}}}'
            await raw.socket.send(f'{{"id":{number},"publish":{publish}}}')
            while (response := await raw.receive()).get("id") != number:
                assert "push" in response
            assert response["error"]["code"] == 107
        deep = json.loads("[" * 200 + "]" * 200)
        assert "error" not in await raw.call(publish={"channel": ROOM, "data": deep})


async def test_a_lone_surrogate_fails_only_its_command(sdk: str) -> None:
    async with (
        a_node_and_its_subscribers() as node,
        await connect(sdk, node, token=token("alice")) as alice,
    ):
        assert "emoji" in await refused(alice.subscribe(f"room {HALF_EMOJI}"))
        await alice.subscribe(ROOM)
        # A payload may contain one: that is up to the application, and every SDK can parse it.
        await alice.publish(ROOM, {"cut": f"a {HALF_EMOJI}"})
        await alice.events.next("publication", data={"cut": f"a {HALF_EMOJI}"})
        assert alice.events.seen("disconnected") == []


async def test_an_oversized_publication_is_an_error_and_the_client_continues(sdk: str) -> None:
    async with (
        a_node_and_its_subscribers() as node,
        await connect(sdk, node, token=token("alice")) as alice,
    ):
        await alice.subscribe(ROOM)
        with pytest.raises(SdkError) as error:
            await alice.publish(ROOM, "x" * 70_000)
        assert error.value.code == 106
        assert alice.events.seen("disconnected") == []
        # The node doesn't read a message of this size at all. The client reconnects automatically.
        with pytest.raises((SdkError, ClientDisconnectedError)):
            await alice.publish(ROOM, "x" * 1_100_000)
        await eventually(lambda: len(alice.events.seen("connected")) == 2)
        await alice.publish(ROOM, "small")


async def test_nan_from_python_and_a_limit_of_null_are_errors() -> None:
    async with (
        a_node_and_its_subscribers() as node,
        await connect("python", node, token=token("alice")) as python,
        await connect("js", node, token=token("bob")) as js,
    ):
        for client in (python, js):
            await client.subscribe(ROOM)
        assert "NaN" in await refused(python.publish(ROOM, {"mean": float("nan")}))
        assert "history.limit" in await refused(js.history(ROOM, limit=None))
        for client in (python, js):
            await client.publish(ROOM, f"still here: {client.sdk}")
            assert client.events.seen("disconnected") == []


async def test_the_info_claim_of_a_token_is_forwarded_unchanged() -> None:
    async with a_node_and_its_subscribers() as node, await Raw.dial(node.ws) as raw:
        info = {"name": f"a {HALF_EMOJI}", "id": BIG}
        await raw.connect(token=token("alice", info=info))
        await raw.call(subscribe={"channel": ROOM})
        await raw.send({"id": 9, "publish": {"channel": ROOM, "data": 1}})
        async with asyncio.timeout(DEADLINE_S):
            while "conn_info" not in (text := await raw.socket.recv()) or '"pub"' not in text:
                pass
        assert '"id":18446744073709551616' in text.replace(": ", ":"), text


async def test_a_page_that_mounts_twice_resubscribes_without_an_error() -> None:
    async with a_node_and_its_subscribers() as node:
        async with await connect("js", node, token=token("alice")) as alice:
            first = asyncio.ensure_future(alice.subscribe("long:page"))
            ended = asyncio.ensure_future(alice.unsubscribe("long:page"))
            again = asyncio.ensure_future(alice.subscribe("long:page"))
            assert (await again)["recoverable"]
            await asyncio.gather(first, ended, return_exceptions=True)
            await alice.publish("long:page", "heard")
            await alice.events.next("publication", data="heard")
            assert alice.events.seen("error") == []
        async with await Raw.dial(node.ws) as raw:
            await raw.connect(token=token("bob"))
            page = {"channel": "long:page"}
            await raw.send(
                {"id": 2, "subscribe": page},
                {"id": 3, "unsubscribe": page},
                {"id": 4, "subscribe": page},
            )
            responses = {}
            while len(responses) < 3:
                response = await raw.receive()
                responses[response.get("id")] = response
            assert responses[2]["subscribe"] == responses[4]["subscribe"], responses


@pytest.mark.parametrize("user", ["Ng, Alice", "CN=Alice,OU=Staff"])
async def test_a_user_id_may_have_commas(sdk: str, user: str) -> None:
    async with cluster(1) as c, await connect(sdk, c[0], token=token(user)) as alice:
        inbox = (await alice.events.next("subscribed"))["channel"]
        assert inbox == "#" + user.replace(",", "&comma;")
        await c[0].call("publish", channel=inbox, data="for you")
        await alice.events.next("publication", channel=inbox, data="for you")
        await alice.subscribe(ROOM)
        assert list((await alice.presence(ROOM)).values()) == [user]


@pytest.mark.parametrize("claim", ["nbf", "iat"])
async def test_a_token_from_a_clock_that_is_ahead_is_replaced(sdk: str, claim: str) -> None:
    ahead = token("alice", **{claim: int(time.time()) + 3600})
    async with (
        cluster(1) as c,
        await start_client(sdk, c[0], token=ahead, tokens=[token("alice")]) as alice,
    ):
        await alice.events.next("token asked")
        await alice.events.next("connected")


async def test_the_reason_for_a_refusal_is_sent_to_the_client_and_logged_once(sdk: str) -> None:
    async with cluster(1) as c:
        forged = token("alice", secret="another-secret-0123456789abcdef0123456789")
        for _ in range(3):
            async with await start_client(sdk, c[0], token=forged) as alice:
                reported = await alice.events.next("error")
                await alice.events.next("disconnected")
            assert "another secret" in reported["reason"], reported
        assert await c[0].counter("orbweb_gateway_refused_token_secret_total") == 3
        async with await Raw.dial(c[0].ws) as raw:
            await raw.connect(token=token("bob"))
            await raw.socket.send('{"id":7,"publish":{"\x1b[31m\u2028":tru}}')
            assert (await raw.receive())["error"]["code"] == 107
        # The node replies before it writes its log.
        await eventually(lambda: 'cause="command"' in c[0].log, what="the log tells the last refusal")
        lines = [line for line in c[0].log.splitlines() if "client.refused" in line]
        assert len([line for line in lines if "token_secret" in line]) == 1, lines
        assert len(lines) == 2 and not re.search("[\x00-\x1f\u2028]", "".join(lines)), lines
