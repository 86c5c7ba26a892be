"""A backend takes Pusher clients out of channels, and they recover nothing from their time outside."""

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator

import aiohttp
from harness import DEADLINE_S, Node, cluster
from harness.pusher import APP, CONFIG
from test_pusher import request, server_sdk

RECOVERING = CONFIG.replace("history_size = 1", "history_size = 100\nrecovery = true")
POSITION = "pusher_internal:position"


class Socket:
    """A client without a library, which sends whatever position it likes."""

    def __init__(self, node: Node, socket: aiohttp.ClientWebSocketResponse) -> None:
        self.node = node
        self.socket = socket
        self.id = ""

    async def next(self, *names: str) -> tuple[str, dict]:
        """Skips to the next event with one of these names."""
        while True:
            message = await self.socket.receive_json(timeout=DEADLINE_S)
            if message["event"] in names:
                data = message["data"]
                return message["event"], json.loads(data) if isinstance(data, str) else data

    async def join(self, channel: str, user: str | None = None, last_seen: dict | None = None) -> tuple[str, dict]:
        """Subscribes, and returns the first position or the gap."""
        signed = server_sdk(self.node).authenticate(channel, self.id, {"user_id": user} if user else None)
        data = {"channel": channel, "resume": {"last_seen": last_seen}, **signed}
        await self.socket.send_json({"event": "pusher:subscribe", "data": data})
        return await self.next(POSITION, "pusher:gap")

    async def close_code(self) -> int:
        """Skips to the node's close frame."""
        while (message := await self.socket.receive(DEADLINE_S)).type == aiohttp.WSMsgType.TEXT:
            pass
        return message.data


@contextlib.asynccontextmanager
async def connected(node: Node) -> AsyncIterator[Socket]:
    async with aiohttp.ClientSession() as session, session.ws_connect(f"{node.http}/app/{APP['key']}") as socket:
        client = Socket(node, socket)
        client.id = (await client.next("pusher:connection_established"))[1]["socket_id"]
        yield client


async def publish(node: Node, channel: str, number: int) -> None:
    await asyncio.to_thread(server_sdk(node).trigger, channel, "made", {"number": number})


async def first_after_resuming(node: Node, channel: str, user: str | None, last_seen: dict) -> int | str:
    """The number of the first missed event, or "gap"."""
    async with connected(node) as client:
        if (await client.join(channel, user, last_seen))[0] != POSITION:
            return "gap"
        return (await client.next("made"))[1]["number"]


async def test_a_removed_user_recovers_nothing_on_any_node_even_if_the_page_was_offline() -> None:
    async with cluster(3, peers=True, more=RECOVERING) as c:
        positions = {}
        for user in ("ann", "bo", "cy"):
            async with connected(c[0]) as client:
                _, positions[user] = await client.join("presence-a", user)

        await c[1].call("unsubscribe", user="ann", channel="shop:presence-a")
        assert await request(c[1], "POST", "/apps/1/users/bo/terminate_connections", {}) == (200, {})
        await publish(c[1], "presence-a", 1)

        await c.wait_healthy()
        c[0].kill()
        found = [await first_after_resuming(c[2], "presence-a", *each) for each in positions.items()]
        assert found == ["gap", "gap", 1]


async def test_an_unidentified_page_that_was_offline_recovers_nothing_after_terminate() -> None:
    async with cluster(1, more=RECOVERING) as c:
        async with connected(c[0]) as client:
            _, position = await client.join("private-a", None)

        assert await request(c[0], "POST", "/apps/1/users/ann/terminate_connections", {}) == (200, {})
        await publish(c[0], "private-a", 1)
        assert await first_after_resuming(c[0], "private-a", None, position) == "gap"


async def test_unsubscribe_reaches_a_page_whose_user_is_unknown_and_terminate_admits_that_it_cannot() -> None:
    async with cluster(2, more=RECOVERING) as c, connected(c[0]) as unknown, connected(c[0]) as member:
        _, position = await unknown.join("private-a")
        await member.join("presence-a", "7")

        status, reason = await request(c[1], "POST", "/apps/1/users/7/terminate_connections", {})
        assert status == 409
        assert "`unsubscribe`" in reason
        assert await member.close_code() == 4009
        assert await c[1].call("disconnect", user="7") == {"connections": 0, "unidentified": 1}

        await c[1].call("unsubscribe", user="7", channel="shop:private-a")
        assert await unknown.close_code() == 4200
        assert await request(c[1], "POST", "/apps/1/users/7/terminate_connections", {}) == (200, {})

        await publish(c[1], "private-a", 1)
        assert await first_after_resuming(c[1], "private-a", None, position) == "gap"


async def test_terminate_waits_for_a_page_that_is_about_to_name_its_user() -> None:
    async with cluster(1, more=RECOVERING) as c, connected(c[0]) as late, connected(c[0]) as member:
        await late.join("private-a")
        await member.join("presence-a", "7")

        call = asyncio.create_task(request(c[0], "POST", "/apps/1/users/7/terminate_connections", {}))
        assert await member.close_code() == 4009
        await late.join("presence-a", "7")
        assert await late.close_code() == 4009
        assert await call == (200, {})
