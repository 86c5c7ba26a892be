"""WebSocket compression (`permessage-deflate`)."""

from harness import Raw, cluster, connect, token

COMPRESSED = ("--set", "client.compression=true")
# A typical publication: above the compression threshold, and repetitive.
DATA = [{"name": f"player {number}", "score": 0, "alive": True} for number in range(100)]


async def test_clients_send_and_receive_compressed_messages() -> None:
    async with cluster(1, args=COMPRESSED) as c, await connect("js", c[0], token=token("alice")) as alice:
        await alice.subscribe("chat:room")
        async with (
            await Raw.dial(c[0].ws, compression="deflate") as bob,
            await Raw.dial(c[0].ws) as carol,
        ):
            response = bob.socket.response.headers["Sec-WebSocket-Extensions"]
            assert "server_no_context_takeover" in response and "client_no_context_takeover" in response
            assert "Sec-WebSocket-Extensions" not in carol.socket.response.headers
            for client, name in ((bob, "bob"), (carol, "carol")):
                await client.connect(token=token(name))
                await client.call(subscribe={"channel": "chat:room"})
            await bob.call(publish={"channel": "chat:room", "data": DATA})
            await alice.events.next("publication", channel="chat:room", data=DATA)
            sent = await c[0].counter("orbweb_gateway_bytes_out_total")
            await bob.call(publish={"channel": "chat:room", "data": DATA})
            await alice.events.next("publication", channel="chat:room", data=DATA)
            grown = await c[0].counter("orbweb_gateway_bytes_out_total") - sent
            assert grown < 2 * len(str(DATA)), "only one of the three clients should get it uncompressed"


async def test_the_size_limit_applies_to_the_decompressed_message() -> None:
    async with (
        cluster(1, args=COMPRESSED) as c,
        await Raw.dial(c[0].ws, compression="deflate") as client,
    ):
        await client.connect(token=token("alice"))
        await client.socket.send("\n" * 1_100_000)
        assert await client.close_code() == 3100


async def test_compression_is_off_by_default() -> None:
    async with cluster(1) as c, await Raw.dial(c[0].ws, compression="deflate") as client:
        assert "Sec-WebSocket-Extensions" not in client.socket.response.headers
        await client.connect(token=token("alice"))
