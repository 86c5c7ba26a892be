"""Ordering guarantees of the server API behind a load balancer: each call may go to a different node, and must see the
effects of all calls that have returned."""

import asyncio
import contextlib
import itertools
import time
from collections.abc import AsyncIterator, Iterator

from cent import AsyncClient, PresenceRequest, PublishRequest, SubscribeRequest, UnsubscribeRequest
from harness import DEADLINE_S, Cluster, api, cluster, connect, token
from harness.python_client import PythonClient

# The number of concurrent backends. Each makes its calls sequentially.
BACKENDS = 9


@contextlib.asynccontextmanager
async def apis(c: Cluster) -> AsyncIterator[dict[str, AsyncClient]]:
    """The server API of each node, by the node's name."""
    async with contextlib.AsyncExitStack() as until_end:
        yield {node.name: await until_end.enter_async_context(api(node)) for node in c}


def balanced(servers: dict[str, AsyncClient]) -> Iterator[tuple[AsyncClient, ...]]:
    """Simulates a load balancer: consecutive calls go to different nodes."""
    return itertools.cycle(itertools.permutations(servers.values()))


async def arrived(clients: list[PythonClient], wanted: int) -> None:
    """Waits until each client has received `wanted` publications, or until the deadline."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(DEADLINE_S):
            while any(len(one.events.seen("publication")) < wanted for one in clients):
                await asyncio.sleep(0.05)


def received(client: PythonClient) -> list[object]:
    """The received payloads, in order of arrival."""
    return [event["data"] for event in client.events.seen("publication")]


async def test_sequential_publications_through_different_nodes_arrive_in_order():
    """Uses channels without history, whose messages have no offsets. The second message takes the shorter path: its
    node owns the channel."""
    rounds = 34
    async with cluster(3) as c, apis(c) as servers:
        listeners = [await connect("python", node, token=token("listener")) for node in c]
        for listener, backend in itertools.product(listeners, range(BACKENDS)):
            await listener.subscribe(f"plain-{backend}")
        for listener in listeners:
            await listener.events.count(BACKENDS, "subscribed", server=False)

        async def publish(backend: int) -> None:
            channel = f"plain-{backend}"
            owner = servers[await c[0].owner(channel)]
            others = itertools.cycle(server for server in servers.values() if server is not owner)
            for n in range(rounds):
                for half, server in enumerate((next(others), owner)):
                    await server.publish(PublishRequest(channel=channel, data=[backend, n, half]))

        started = time.monotonic()
        await asyncio.gather(*(publish(backend) for backend in range(BACKENDS)))
        for listener in listeners:
            await listener.events.count(BACKENDS * rounds * 2, "publication")
        took = time.monotonic() - started
        pairs = [
            (order.index([backend, n, 0]), order.index([backend, n, 1]))
            for order in map(received, listeners)
            for backend, n in itertools.product(range(BACKENDS), range(rounds))
        ]
        swapped = sum(first > second for first, second in pairs)
        summary = f"{swapped} of {len(pairs)} pairs came in the wrong order"
        assert not swapped, f"{summary} ({took:.1f} s)"


async def devices(c: Cluster, users: list[str]) -> list[PythonClient]:
    """Two connected devices of each user, on different nodes."""
    placements = [(user, c[(n + device) % len(c)]) for n, user in enumerate(users) for device in (0, 1)]
    connecting = (connect("python", node, token=token(user)) for user, node in placements)
    return await asyncio.gather(*connecting)


async def present(server: AsyncClient, channel: str) -> int:
    """The number of connections in the channel's presence."""
    return len((await server.presence(PresenceRequest(channel=channel))).presence)


async def test_a_user_is_subscribed_when_the_call_returns():
    rounds = 24
    async with cluster(3) as c, apis(c) as servers:
        balancer = balanced(servers)
        users = [f"user-{n}" for n in range(BACKENDS)]
        connected = await devices(c, users)
        absent = 0

        async def use(user: str) -> None:
            nonlocal absent
            for n in range(rounds):
                # Every second channel has a history and presence.
                channel = f"chat:{user}-{n}" if n % 2 else f"plain-{user}-{n}"
                one, two, three = next(balancer)
                await one.subscribe(SubscribeRequest(user=user, channel=channel))
                await two.publish(PublishRequest(channel=channel, data=n))
                if n % 2:
                    absent += 2 - await present(three, channel)

        started = time.monotonic()
        await asyncio.gather(*(use(user) for user in users))
        await arrived(connected, rounds)
        took = time.monotonic() - started
        sent = len(connected) * rounds
        missed = sent - sum(len(received(device)) for device in connected)
        summary = f"{missed} of {sent} messages never came; presence lacked {absent} of {sent // 2}"
        assert (missed, absent) == (0, 0), f"{summary} ({took:.1f} s)"


async def test_a_user_is_unsubscribed_when_the_call_returns():
    rounds = 24
    async with cluster(3) as c, apis(c) as servers:
        balancer = balanced(servers)
        users = [f"user-{n}" for n in range(BACKENDS)]
        connected = await devices(c, users)
        channels = {user: [f"chat:{user}-{n}" for n in range(rounds)] for user in users}
        server, *_ = next(balancer)
        calls = [SubscribeRequest(user=user, channel=it) for user in users for it in channels[user]]
        await asyncio.gather(*map(server.subscribe, calls))
        for device in connected:
            await device.events.count(rounds, "subscribed", server=True)
        left = 0

        async def use(user: str) -> None:
            nonlocal left
            for channel in channels[user]:
                one, two, three = next(balancer)
                await one.unsubscribe(UnsubscribeRequest(user=user, channel=channel))
                left += await present(two, channel)
                await three.publish(PublishRequest(channel=channel, data="unheard"))

        started = time.monotonic()
        await asyncio.gather(*(use(user) for user in users))
        for device in connected:
            await device.events.count(rounds, "unsubscribed")
        took = time.monotonic() - started
        cases = len(connected) * rounds
        late = sum(len(received(device)) for device in connected)
        summary = f"{late} of {cases} messages still came; presence still had {left} of {cases}"
        assert (late, left) == (0, 0), f"{summary} ({took:.1f} s)"
