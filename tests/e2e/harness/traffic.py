"""SDK clients and lightweight clients that publish and subscribe, spread over nodes and channels. One recorder
tracks everything that they send and receive."""

import asyncio
import contextlib
import itertools
import time

from centrifuge.exceptions import ClientDisconnectedError

from .cable import Cable
from .clients import SdkError, connect
from .keeper import Keeper
from .recorder import ACKNOWLEDGED, CUT, REFUSED
from .settings import token
from .waiting import DEADLINE_S

# The interval at which lightweight publishers send what is due. They skip a `Line` that has `LINE_PENDING_MAX`
# publications in flight.
TICK_S = 0.02
LINE_PENDING_MAX = 8
# The default delay of SDK publishers between a response and the next publish.
SDK_PAUSE_S = 0.05
SDK_CHANNELS = 3
# How long a publication may still arrive after a later one of the same channel.
STRAGGLERS_S = 5.0
# The JavaScript SDK's error codes for a connection that closed before the response: transport closed, client
# disconnected or closed, write failed, connection closed.
JS_CUT = {2, 3, 4, 10, 11}


class SdkClient:
    """One SDK connection through a `Cable`, and what it sends and receives."""

    def __init__(self, sdk, cable, client, account):
        self.name, self.cable, self.client, self.account = account.name, cable, client, account
        self.session = 0
        # Descriptions of the failed publishes.
        self.failures = []
        client.events.watch(self._handle)

    @property
    def node(self):
        return self.cable.node

    async def publish(self, line):
        """Sends one publication and records the result."""
        number = line.send(self.session)
        try:
            await self.client.publish(line.channel, [line.number, number])
        except asyncio.CancelledError:
            raise
        except Exception as error:  # whatever the SDK raises: it wasn't acknowledged
            self.failures.append(f"{line.channel} {number}: {error!r}")
            line.answer(number, CUT if was_cut(error) else REFUSED)
        else:
            line.answer(number, ACKNOWLEDGED)

    def _handle(self, event):
        kind, channel = event["kind"], event.get("channel")
        if kind == "publication":
            self.account.received(channel, event["data"])
        elif kind == "connecting":
            self.session += 1
        elif channel in self.account.channels and kind == "subscribed":
            self.account.subscribed(channel, bool(event["recovered"]))
        elif channel in self.account.channels and kind == "unsubscribed":
            self.account.ended(channel, f"unsubscribed {event['code']}")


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
        keepers=8,
        sdks=("js", "python"),
        seed=0,
        sdk_pause_s=SDK_PAUSE_S,
    ):
        self.cluster, self.recorder = c, recorder
        self.channels, self.rate, self.seed = channels, rate, seed
        self.keepers = []
        self.sdk_clients = []
        self._sizes, self._sdk_pause_s = (keepers, sdks), sdk_pause_s
        self._tasks = []
        self._stack = contextlib.AsyncExitStack()

    async def __aenter__(self):
        """Subscribes all clients before anything is sent."""
        await self._stack.__aenter__()
        try:
            keepers, sdks = self._sizes
            await asyncio.gather(*(self._add_keeper(number) for number in range(keepers)))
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
        return [*self.keepers, *self.sdk_clients]

    @property
    def failures(self):
        """Descriptions of the SDK clients' failed publishes."""
        return [words for client in self.sdk_clients for words in client.failures]

    async def stop(self):
        """Stops publishing, and waits for the pending publishes to finish."""
        self._publishing = False
        async with asyncio.timeout(DEADLINE_S):
            await asyncio.gather(*self._tasks)
        self._tasks = []
        await asyncio.gather(*(keeper.all_answered(DEADLINE_S) for keeper in self.keepers))

    async def arrived(self, within=DEADLINE_S):
        """Waits until every subscriber has caught up: first with a final publication in each channel, then with all
        other acknowledged ones. Returns `Account` → permanently missing publications."""
        lasts = await asyncio.gather(*(self._publish_last(name) for name in self.channels))
        own = {account: self._of_own_channels(account, lasts) for account in self.recorder.accounts}
        behind = {name: lacks for name, lacks in (await self._get(own, within)).items() if lacks}
        assert not behind, f"not caught up within {within} s: {behind}"
        lacking = {account: account.lacks() for account in self.recorder.accounts}
        return await self._get(lacking, STRAGGLERS_S)

    async def _get(self, wanted, within):
        """Waits for the publications that each `Account` must receive. Returns `Account` → those missing at the
        timeout."""
        found = await asyncio.gather(*(x.gets(items, within) for x, items in wanted.items()))
        return dict(zip(wanted, found, strict=True))

    def _of_own_channels(self, account, items):
        lines = self.recorder.lines
        return [item for item in items if lines[item[0]].channel in account.channels]

    async def _publish_last(self, channel):
        keeper = next(keeper for keeper in self.keepers if channel in keeper.channels)
        line = self.recorder.line(channel, f"{keeper.name} last")
        return line.number, await keeper.publish_until_acknowledged(line)

    async def _add_keeper(self, number):
        """Gives each node a `Keeper` for the even channels, then one for the odd channels, and so on. With no more
        clients than nodes, even and odd alternate."""
        nodes, (keepers, _) = self._nodes_from(number), self._sizes
        turn = number // len(nodes) if keepers > len(nodes) else number
        channels = self.channels[turn % 2 :: 2]
        account = self.recorder.account(f"keeper-{number}", "keeper", channels)
        learns = (number // 2) % 2 == 0
        keeper = Keeper(account.name, nodes, account, learns, self.seed)
        self.keepers.append(await self._stack.enter_async_context(keeper))

    async def _add_sdk(self, number, sdk):
        cable = await self._stack.enter_async_context(Cable(*self._nodes_from(number)))
        channels = self._few_channels(number)
        account = self.recorder.account(f"{sdk}-{number}", sdk, channels)
        client = await connect(sdk, cable, token=token(account.name))
        await self._stack.enter_async_context(client)
        self.sdk_clients.append(SdkClient(sdk, cable, client, account))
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
        share = self.rate / max(1, len(self.keepers))
        for keeper in self.keepers:
            lines = [self.recorder.line(channel, keeper.name) for channel in keeper.channels]
            self._tasks.append(asyncio.ensure_future(self._publish_light(keeper, lines, share)))
        for client in self.sdk_clients:
            channel = sorted(client.account.channels)[0]
            line = self.recorder.line(channel, client.name)
            self._tasks.append(asyncio.ensure_future(self._publish_by_sdk(client, line)))

    async def _publish_light(self, keeper, lines, rate):
        turn = itertools.cycle(lines)
        due, then = 0.0, time.monotonic()
        while self._publishing:
            await asyncio.sleep(TICK_S)
            now = time.monotonic()
            # Publications that an outage delayed are skipped, not sent later.
            due, then = min(due + (now - then) * rate, rate * TICK_S * 3 + 1), now
            batch = list(itertools.islice(turn, int(due)))
            due -= len(batch)
            await keeper.publish([line for line in batch if line.pending < LINE_PENDING_MAX])

    async def _publish_by_sdk(self, client, line):
        while self._publishing:
            await client.publish(line)
            await asyncio.sleep(self._sdk_pause_s)
