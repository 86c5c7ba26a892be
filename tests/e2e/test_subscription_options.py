"""Subscription options that reduce traffic: delta compression and tag filters."""

import pytest
from harness import TcpRelay, cluster, connect, token

OPTIONS = ("--set", "namespaces.chat.delta=true", "--set", "namespaces.chat.allow_tags_filter=true")
PRICES = [{"name": "Zürich 𝄞 a long name of a share", "price": price} for price in (100, 101, 99)]


@pytest.mark.parametrize("protobuf", [False, True])
async def test_the_sdk_reconstructs_payloads_from_deltas(protobuf: bool) -> None:
    """This includes recovered publications and those that follow them."""
    async with (
        cluster(2, args=OPTIONS) as c,
        TcpRelay(c[0]) as relay,
        await connect("js", relay, token=token("alice"), protobuf=protobuf) as client,
    ):
        await client.subscribe("chat:prices", delta="fossil")
        for away in (False, True, False):
            if away:
                await relay.cut()
            for price in PRICES:
                await c[1].call("publish", channel="chat:prices", data=price)
            if away:
                await relay.restore()
            for price in PRICES:
                assert (await client.events.next("publication"))["data"] == price
        await client.unsubscribe("chat:prices")


@pytest.mark.parametrize("protobuf", [False, True])
async def test_the_sdk_gets_only_publications_that_match_its_tag_filter(protobuf: bool) -> None:
    wanted = {"key": "lang", "cmp": "in", "vals": ["en", "fr"]}
    async with (
        cluster(2, args=OPTIONS) as c,
        await connect("js", c[0], token=token("alice"), protobuf=protobuf) as client,
    ):
        await client.subscribe("chat:news", tagsFilter=wanted)
        for number, lang in enumerate(("de", "en", "it", "fr")):
            await c[1].call("publish", channel="chat:news", data=number, tags={"lang": lang})
        received = [(await client.events.next("publication"))["data"] for _ in range(2)]
        assert received == [1, 3]
