"""Every SDK that the manual lists, in both wire formats and over every transport."""

import asyncio
import base64
import contextlib

import pytest
from harness import Load, SdkError, TcpRelay, cluster, connect, token
from harness.old_sdk import OldClient, install

JS = [
    {},
    {"protobuf": True},
    {"version": "5.5"},
    {"version": "5.5", "protobuf": True},
    {"version": "5.4"},
    {"version": "5.4", "protobuf": True},
    {"transport": "http_stream"},
    {"transport": "http_stream", "protobuf": True},
    {"transport": "sse"},
    {"version": "5.5", "transport": "http_stream"},
    {"version": "5.5", "transport": "http_stream", "protobuf": True},
    {"version": "5.5", "transport": "sse"},
    {"version": "5.4", "transport": "http_stream"},
    {"version": "5.4", "transport": "http_stream", "protobuf": True},
    {"version": "5.4", "transport": "sse"},
]
# Neither JSON nor valid UTF-8.
BYTES = b"\xff\x00\n{"


async def test_every_sdk_receives_everything_even_if_a_node_is_killed() -> None:
    """Each new connection and each request goes to another node, as behind a load balancer."""
    install("0.6")
    async with cluster(3) as c, TcpRelay(*c) as relay, contextlib.AsyncExitStack() as stack:
        channels = [await c.key(node, "long:") for node in c]
        load = await stack.enter_async_context(Load(channels, pause=0.05))
        old = []
        for protobuf in (False, True):
            client = OldClient("0.6", relay.ws, token("old"), *channels, protobuf=protobuf)
            old.append(await stack.enter_async_context(client))
            load.listeners[f"python 0.6 {protobuf}"] = client
        turns = asyncio.Semaphore(4)

        async def start(options: dict) -> None:
            # Each client is a process. If all started at once, they would be too slow on a busy machine.
            async with turns:
                await load.listen(f"js {options}", relay, "js", **options)

        async with asyncio.TaskGroup() as group:
            for options in JS:
                group.create_task(start(options))
            for protobuf in (False, True):
                group.create_task(load.listen(f"python {protobuf}", relay, protobuf=protobuf))
        for client in old:
            for channel in channels:
                await client.events.next("subscribed", channel=channel)
        await load.publish_on(c[1], c[2])
        await load.wait_for_progress()
        c[0].kill()
        await load.wait_for_progress()
        await load.stop()
        await load.check()


async def test_all_wire_formats_interoperate() -> None:
    async with cluster(1) as c, contextlib.AsyncExitStack() as stack:
        clients = {}
        for sdk in ("js", "python"):
            for protobuf in (False, True):
                name = f"{sdk} {protobuf}"
                client = await connect(sdk, c[0], token=token(name), protobuf=protobuf)
                clients[name] = await stack.enter_async_context(client)
                await client.subscribe("chat:room")
        await asyncio.gather(
            *(client.publish("chat:room", [name, n]) for name, client in clients.items() for n in range(9))
        )
        received = []
        for client in clients.values():
            events = await client.events.count(36, "publication")
            received.append([event["data"] for event in events])
            history = await client.history("chat:room", limit=100)
            assert [pub["data"] for pub in history["publications"]] == received[0]
            assert len(await client.presence("chat:room")) == 4
        assert all(one == received[0] for one in received)
        for name in clients:
            assert [n for who, n in received[0] if who == name] == list(range(9))


async def test_binary_payloads_reach_protobuf_clients_unchanged() -> None:
    text = base64.b64encode(BYTES).decode()
    async with (
        cluster(1) as c,
        await connect("python", c[0], token=token("alice"), protobuf=True) as alice,
        await connect("js", c[0], token=token("bob")) as bob,
    ):
        await alice.subscribe("chat:room")
        await bob.subscribe("chat:room")
        await alice.publish("chat:room", BYTES)
        await c[0].call("publish", channel="chat:room", b64data=text)
        for client, data in ((alice, BYTES), (bob, text)):
            received = await client.events.count(2, "publication")
            assert [event["data"] for event in received] == [data, data]


async def test_a_sender_learns_at_once_that_its_message_is_far_too_large() -> None:
    """Requests also go to the node that doesn't have the connection."""
    async with cluster(2) as c, TcpRelay(*c) as relay, contextlib.AsyncExitStack() as stack:
        for options in JS:
            if "version" not in options:
                client = await connect("js", relay, token=token("alice"), **options)
                await stack.enter_async_context(client)
                await client.subscribe("chat:room")
                with pytest.raises(SdkError):
                    await client.publish("chat:room", "x" * 2_200_000)
                reported = await client.events.next("connecting", code=3100)
                assert "too big" in reported["reason"]
