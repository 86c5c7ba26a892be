"""SDK clients and lightweight clients that publish and subscribe, spread over nodes and channels. One recorder
tracks everything that they send and receive."""

import asyncio
import contextlib
import itertools
import time

from centrifuge.exceptions import ClientDisconnectedError

from .clients import SdkError, connect
from .recorder import ACKNOWLEDGED, CUT, REFUSED, Resumption
from .recovering_client import RecoveringClient
from .relay import TcpRelay
from .settings import token
from .waiting import DEADLINE_S

# The interval at which lightweight publishers send what is due. They skip a `PublisherLog` that has
# `PUBLISHER_PENDING_MAX` publications in flight.
TICK_S = 0.02
PUBLISHER_PENDING_MAX = 8
# The default delay of SDK publishers between a response and the next publish.
SDK_PAUSE_S = 0.05
SDK_CHANNELS = 3
# How long a publication may still arrive after a later one of the same channel.
LATE_DELIVERY_S = 5.0
# The JavaScript SDK's error codes for a connection that closed before the response: transport closed, client
# disconnected or closed, write failed, connection closed.
JS_CUT = {2, 3, 4, 10, 11}


class SdkClient:
    """One SDK connection through a `TcpRelay`, and what it sends and receives."""

    def __init__(self, sdk, relay, client, subscriber_log):
        self.name, self.relay, self.client, self.subscriber_log = subscriber_log.name, relay, client, subscriber_log
        self.session = 0
        # Descriptions of the failed publishes.
        self.failures = []
        client.events.watch(self._handle)

    @property
    def node(self):
        return self.relay.node

    async def publish(self, publisher_log):
        """Sends one publication and records the result."""
        number = publisher_log.send(self.session)
        try:
            await self.client.publish(publisher_log.channel, [publisher_log.number, number])
        except asyncio.CancelledError:
            raise
        except Exception as error:  # whatever the SDK raises: it wasn't acknowledged
            self.failures.append(f"{publisher_log.channel} {number}: {error!r}")
            publisher_log.record_result(number, CUT if was_cut(error) else REFUSED)
        else:
            publisher_log.record_result(number, ACKNOWLEDGED)

    def _handle(self, event):
        kind, channel = event["kind"], event.get("channel")
        if kind == "publication":
            self.subscriber_log.received(channel, event["data"])
        elif kind == "connecting":
            self.session += 1
        elif channel in self.subscriber_log.channels and kind == "subscribed":
            self.subscriber_log.subscribed(channel, bool(event["recovered"]))
        elif channel in self.subscriber_log.channels and kind == "unsubscribed":
            self.subscriber_log.ended(channel, f"unsubscribed {event['code']}")


def was_cut(error):
    """Whether a publish failed because its connection closed."""
    if isinstance(error, SdkError):
        return error.code in JS_CUT
    return isinstance(error, ClientDisconnectedError)


class Traffic:
    """Steady traffic from publishers to subscribers over the channels of a cluster."""

    def __init__(
        self,
        c,
        recorder,
        channels,
        rate,
        recovering_clients=8,
        sdks=("js", "python"),
        seed=0,
        sdk_pause_s=SDK_PAUSE_S,
    ):
        self.cluster, self.recorder = c, recorder
        self.channels, self.rate, self.seed = channels, rate, seed
        self.recovering_clients = []
        self.sdk_clients = []
        self._sizes, self._sdk_pause_s = (recovering_clients, sdks), sdk_pause_s
        self._tasks = []
        self._stack = contextlib.AsyncExitStack()

    async def __aenter__(self):
        """Subscribes all clients before anything is sent."""
        await self._stack.__aenter__()
        try:
            recovering_clients, sdks = self._sizes
            await asyncio.gather(*(self._add_recovering_client(number) for number in range(recovering_clients)))
            await asyncio.gather(*(self._add_sdk(n, sdk) for n, sdk in enumerate(sdks)))
        except BaseException:
            await self._stack.aclose()
            raise
        self._publish()
        return self

    async def __aexit__(self, *_):
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._stack.aclose()

    @property
    def clients(self):
        return [*self.recovering_clients, *self.sdk_clients]

    @property
    def failures(self):
        """Descriptions of the SDK clients' failed publishes."""
        return [failure for client in self.sdk_clients for failure in client.failures]

    async def resumed(self):
        """Waits until every subscriber has received a new publication in each of its channels. One whose channel has
        lost its history subscribes again, and can't recover what was published before that."""
        logs = [client.subscriber_log for client in self.clients]
        for channel in self.channels:
            await Resumption([log for log in logs if channel in log.channels], [channel]).worst(DEADLINE_S)

    async def stop(self):
        """Stops publishing, and waits for the pending publishes to finish."""
        self._publishing = False
        async with asyncio.timeout(DEADLINE_S):
            await asyncio.gather(*self._tasks)
        self._tasks = []
        await asyncio.gather(*(client.wait_for_responses(DEADLINE_S) for client in self.recovering_clients))

    async def arrived(self, within=DEADLINE_S):
        """Waits until every subscriber has caught up: first with a final publication in each channel, then with all
        other acknowledged ones. Returns `SubscriberLog` → permanently missing publications."""
        lasts = await asyncio.gather(*(self._publish_last(name) for name in self.channels))
        own = {
            subscriber_log: self._of_own_channels(subscriber_log, lasts)
            for subscriber_log in self.recorder.subscriber_logs
        }
        behind = {name: missing for name, missing in (await self._get(own, within)).items() if missing}
        assert not behind, f"not caught up within {within} s: {behind}"
        undelivered = {subscriber_log: subscriber_log.missing() for subscriber_log in self.recorder.subscriber_logs}
        return await self._get(undelivered, LATE_DELIVERY_S)

    async def _get(self, wanted, within):
        """Waits for the publications that each `SubscriberLog` must receive. Returns `SubscriberLog` → those missing
        at the timeout."""
        found = await asyncio.gather(*(x.wait_for(items, within) for x, items in wanted.items()))
        return dict(zip(wanted, found, strict=True))

    def _of_own_channels(self, subscriber_log, items):
        publisher_logs = self.recorder.publisher_logs
        return [item for item in items if publisher_logs[item[0]].channel in subscriber_log.channels]

    async def _publish_last(self, channel):
        client = next(client for client in self.recovering_clients if channel in client.channels)
        publisher_log = self.recorder.publisher_log(channel, f"{client.name} last")
        return publisher_log.number, await client.publish_until_acknowledged(publisher_log)

    async def _add_recovering_client(self, number):
        """Gives each node a `RecoveringClient` for the even channels, then one for the odd channels, and so on.
        With no more clients than nodes, even and odd alternate."""
        nodes, (recovering_clients, _) = self._nodes_from(number), self._sizes
        turn = number // len(nodes) if recovering_clients > len(nodes) else number
        channels = self.channels[turn % 2 :: 2]
        subscriber_log = self.recorder.subscriber_log(f"recovering-{number}", "recovering", channels)
        adopts_epochs = (number // 2) % 2 == 0
        client = RecoveringClient(subscriber_log.name, nodes, subscriber_log, adopts_epochs, self.seed)
        self.recovering_clients.append(await self._stack.enter_async_context(client))

    async def _add_sdk(self, number, sdk):
        relay = await self._stack.enter_async_context(TcpRelay(*self._nodes_from(number)))
        channels = self._few_channels(number)
        subscriber_log = self.recorder.subscriber_log(f"{sdk}-{number}", sdk, channels)
        client = await connect(sdk, relay, token=token(subscriber_log.name))
        await self._stack.enter_async_context(client)
        self.sdk_clients.append(SdkClient(sdk, relay, client, subscriber_log))
        await asyncio.gather(*(client.subscribe(channel) for channel in channels))

    def _few_channels(self, number):
        turn = itertools.islice(itertools.cycle(self.channels), number * 2, None)
        return list(dict.fromkeys(itertools.islice(turn, SDK_CHANNELS)))

    def _nodes_from(self, number):
        nodes = list(self.cluster)
        start = number % len(nodes)
        return nodes[start:] + nodes[:start]

    def _publish(self):
        self._publishing = True
        share = self.rate / max(1, len(self.recovering_clients))
        for recovering_client in self.recovering_clients:
            publisher_logs = [
                self.recorder.publisher_log(channel, recovering_client.name) for channel in recovering_client.channels
            ]
            self._tasks.append(asyncio.ensure_future(self._publish_light(recovering_client, publisher_logs, share)))
        for client in self.sdk_clients:
            channel = sorted(client.subscriber_log.channels)[0]
            publisher_log = self.recorder.publisher_log(channel, client.name)
            self._tasks.append(asyncio.ensure_future(self._publish_by_sdk(client, publisher_log)))

    async def _publish_light(self, client, publisher_logs, rate):
        turn = itertools.cycle(publisher_logs)
        due, then = 0.0, time.monotonic()
        while self._publishing:
            await asyncio.sleep(TICK_S)
            now = time.monotonic()
            # Publications that an outage delayed are skipped, not sent later.
            due, then = min(due + (now - then) * rate, rate * TICK_S * 3 + 1), now
            batch = list(itertools.islice(turn, int(due)))
            due -= len(batch)
            await client.publish(
                [publisher_log for publisher_log in batch if publisher_log.pending < PUBLISHER_PENDING_MAX]
            )

    async def _publish_by_sdk(self, client, publisher_log):
        while self._publishing:
            await client.publish(publisher_log)
            await asyncio.sleep(self._sdk_pause_s)
