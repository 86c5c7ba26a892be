"""PyPI centrifuge-python, with the common SDK interface of `clients.py`."""

import asyncio
import json

import centrifuge
from centrifuge import exceptions

from .errors import SdkError
from .events import Events
from .waiting import SDK_TIMEOUT_S


def outgoing(payload):
    """Encodes a payload for the SDK, which takes bytes with Protobuf."""
    return payload if isinstance(payload, bytes) else json.dumps(payload).encode()


def incoming(payload):
    """Decodes a payload. With Protobuf it arrives as bytes, which may not be JSON."""
    if not isinstance(payload, bytes):
        return payload
    try:
        return json.loads(payload) if payload else None
    except ValueError:
        return payload


def publication(pub, channel, server):
    return {
        "channel": channel,
        "data": incoming(pub.data),
        "offset": pub.offset,
        "user": pub.info.user if pub.info else None,
        "tags": dict(pub.tags or {}),
        "server": server,
    }


def subscribed(ctx, channel, server):
    position = ctx.stream_position
    return {
        "channel": channel,
        "recoverable": ctx.recoverable,
        "positioned": ctx.positioned,
        "was_recovering": ctx.was_recovering,
        "recovered": ctx.recovered,
        "offset": position.offset if position else None,
        "epoch": position.epoch if position else None,
        "data": incoming(ctx.data),
        "server": server,
    }


class Subscription(centrifuge.SubscriptionEventHandler):
    """Records the events of one channel."""

    def __init__(self, channel, events):
        self.channel, self.events = channel, events

    async def on_subscribed(self, ctx):
        self.events.record(kind="subscribed", **subscribed(ctx, self.channel, False))

    async def on_unsubscribed(self, ctx):
        self.events.record(kind="unsubscribed", channel=self.channel, code=ctx.code, reason=ctx.reason)

    async def on_publication(self, ctx):
        self.events.record(kind="publication", **publication(ctx.pub, self.channel, False))

    async def on_join(self, ctx):
        info = ctx.info
        self.events.record(kind="join", channel=self.channel, user=info.user, client=info.client)

    async def on_leave(self, ctx):
        info = ctx.info
        self.events.record(kind="leave", channel=self.channel, user=info.user, client=info.client)


class Connection(centrifuge.ClientEventHandler):
    """Records the events of the connection and of its server-side subscriptions."""

    def __init__(self, events):
        self.events = events

    async def on_connecting(self, ctx):
        self.events.record(kind="connecting", code=ctx.code, reason=ctx.reason)

    async def on_connected(self, ctx):
        self.events.record(kind="connected", client=ctx.client, data=incoming(ctx.data))

    async def on_disconnected(self, ctx):
        self.events.record(kind="disconnected", code=ctx.code, reason=ctx.reason)

    async def on_error(self, ctx):
        self.events.record(kind="error", code=ctx.code, reason=str(ctx.error))

    async def on_subscribed(self, ctx):
        self.events.record(kind="subscribed", **subscribed(ctx, ctx.channel, True))

    async def on_unsubscribed(self, ctx):
        self.events.record(kind="unsubscribed", channel=ctx.channel, code=None, server=True)

    async def on_publication(self, ctx):
        self.events.record(kind="publication", **publication(ctx.pub, ctx.channel, True))


def call(method):
    """Converts the SDK's errors into `SdkError`."""

    async def called(*arguments, **options):
        try:
            return await method(*arguments, **options)
        except exceptions.ReplyError as error:
            raise SdkError(error.code, error.message) from error

    return called


class PythonClient:
    """One connection of the Python SDK."""

    sdk = "python"

    def __init__(self, url, user=None, token="", tokens=None, data=None, protobuf=False):
        self.events = Events()
        self._outgoing = outgoing if protobuf else lambda payload: payload
        left = list(tokens or [])

        async def get_token():
            self.events.record(kind="token asked")
            return left.pop(0) if len(left) > 1 else left[0]

        self._client = centrifuge.Client(
            f"{url}?user={user}" if user else url,
            events=Connection(self.events),
            token=token,
            get_token=get_token if tokens else None,
            data=data and self._outgoing(data),
            use_protobuf=protobuf,
            proxy=None,
            timeout=SDK_TIMEOUT_S,
            min_reconnect_delay=0.05,
            max_reconnect_delay=0.5,
        )

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        await self.close()

    async def start(self):
        await self._client.connect()

    async def close(self):
        await self._client.disconnect()

    async def subscribe(self, channel, **options):
        options = {{"joinLeave": "join_leave"}.get(key, key): on for key, on in options.items()}
        options.setdefault("min_resubscribe_delay", 0.05)
        options.setdefault("max_resubscribe_delay", 0.5)
        sub = self._client.get_subscription(channel) or self._client.new_subscription(
            channel, events=Subscription(channel, self.events), **options
        )
        await sub.subscribe()
        responses = [
            asyncio.ensure_future(self.events.next(kind, channel=channel)) for kind in ("subscribed", "unsubscribed")
        ]
        done, others = await asyncio.wait(responses, return_when=asyncio.FIRST_COMPLETED)
        for other in others:
            other.cancel()
        response = done.pop().result()
        if response["kind"] == "unsubscribed":
            raise SdkError(response["code"], response["reason"])
        return response

    async def unsubscribe(self, channel):
        await self._client.get_subscription(channel).unsubscribe()

    async def publish(self, channel, data):
        await call(self._client.publish)(channel, self._outgoing(data))

    async def presence(self, channel):
        found = await call(self._client.presence)(channel)
        return {client: info.user for client, info in found.clients.items()}

    async def presence_stats(self, channel):
        found = await call(self._client.presence_stats)(channel)
        return {"clients": found.num_clients, "users": found.num_users}

    async def history(self, channel, limit=0, since=None, reverse=False):
        since = centrifuge.StreamPosition(**since) if since else None
        found = await call(self._client.history)(channel, limit=limit, since=since, reverse=reverse)
        publications = [publication(pub, channel, False) for pub in found.publications]
        return {"publications": publications, "offset": found.offset, "epoch": found.epoch}

    async def rpc(self, method, data):
        return incoming((await call(self._client.rpc)(method, self._outgoing(data))).data)
