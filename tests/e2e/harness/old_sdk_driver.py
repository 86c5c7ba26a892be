"""Runs one connection with the Python SDK that is installed for this interpreter.

It connects, subscribes, and prints each event as a JSON line. `old_sdk.py` starts it. It doesn't depend on the rest
of the harness.
"""

import asyncio
import json
import sys

import centrifuge


def emit(kind: str, **fields: str | int) -> None:
    print(json.dumps({"kind": kind, **fields}), flush=True)


def number(payload: bytes | int | dict[str, int]) -> int:
    """The number in a payload, which is bytes with Protobuf."""
    content = json.loads(payload) if isinstance(payload, bytes) else payload
    return content["number"] if isinstance(content, dict) else content


class Connection(centrifuge.ClientEventHandler):
    """Prints the events of the connection and of its server-side subscriptions."""

    async def on_connecting(self, ctx: centrifuge.ConnectingContext) -> None:
        emit("connecting", code=ctx.code)

    async def on_connected(self, ctx: centrifuge.ConnectedContext) -> None:
        emit("connected", client=ctx.client)

    async def on_disconnected(self, ctx: centrifuge.DisconnectedContext) -> None:
        emit("disconnected", code=ctx.code, reason=ctx.reason)

    async def on_subscribed(self, ctx: centrifuge.ServerSubscribedContext) -> None:
        emit("subscribed", channel=ctx.channel)

    async def on_publication(self, ctx: centrifuge.ServerPublicationContext) -> None:
        emit("publication", channel=ctx.channel, data=number(ctx.pub.data))


class Subscription(centrifuge.SubscriptionEventHandler):
    """Prints the events of a client-side subscription."""

    def __init__(self, channel: str) -> None:
        self.channel = channel

    async def on_subscribed(self, ctx: centrifuge.SubscribedContext) -> None:
        emit("subscribed", channel=self.channel)

    async def on_publication(self, ctx: centrifuge.PublicationContext) -> None:
        emit("publication", channel=self.channel, data=number(ctx.pub.data))


async def main(protocol: str, url: str, token: str, *channels: str) -> None:
    client = centrifuge.Client(
        url,
        events=Connection(),
        token=token,
        use_protobuf=protocol == "protobuf",
        timeout=30,
        min_reconnect_delay=0.05,
        max_reconnect_delay=0.5,
    )
    for channel in channels:
        await client.new_subscription(channel, events=Subscription(channel)).subscribe()
    await client.connect()
    await asyncio.get_running_loop().create_future()


asyncio.run(main(*sys.argv[1:]))
