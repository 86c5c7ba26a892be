"""Webhook events report connects and disconnects to the backend, despite node failures and backend outages."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from aiohttp import web
from harness import Cluster, call, cluster, connect, eventually, token
from harness.backend import Backend

AWAY_S = 1
SETTINGS = (
    "events.hook=news",
    "events.connections=true",
    'events.namespaces=["chat"]',
    'events.publications=["chat"]',
    f"session.offline_after={AWAY_S}s",
)


@asynccontextmanager
async def backend_and_cluster(*more: str) -> AsyncIterator[tuple[Backend, Cluster]]:
    """Starts a backend that receives all event types, and three nodes."""
    backend = Backend()
    await backend.start()
    hook = f'[[hooks]]\nname = "news"\nurl = "http://127.0.0.1:{backend.port}/news"\ntimeout = "4s"\n'
    settings = [arg for setting in (*SETTINGS, *more) for arg in ("--set", setting)]
    try:
        async with cluster(3, args=settings, more=hook) as c:
            yield backend, c
    finally:
        await backend.stop()


def events(backend: Backend, name: str) -> list[dict[str, Any]]:
    """The received events of a user or channel, deduplicated."""
    received: dict[str, Any] = {}
    for event in (event for body in backend.received("news") for event in body["events"]):
        what = {key: value for key, value in event.items() if key != "time_ms"}
        assert received.setdefault(event["id"], what) == what, "different events share an id"
    of = [event for event in received.values() if name == (event.get("channel") or event.get("user"))]
    assert [event["id"] for event in of] == sorted(event["id"] for event in of), "events are out of order"
    return of


def event_types(backend: Backend, name: str) -> list[str]:
    return [event["type"] for event in events(backend, name)]


async def test_disconnected_offline_and_vacated_are_sent_once_when_the_clients_node_dies() -> None:
    async with backend_and_cluster() as (backend, c):
        alice = await connect("python", c[0], token=token("alice"))
        await alice.subscribe("chat:room")
        await alice.publish("chat:room", {"text": "Hello"})
        here, room = ["online", "connected"], ["occupied", "published"]
        await eventually(lambda: event_types(backend, "alice")[:2] == here, what="alice is online")
        await eventually(lambda: event_types(backend, "chat:room") == room, what="the room is occupied")
        published = events(backend, "chat:room")[1]
        client = events(backend, "alice")[1]["client"]
        assert (published["data"], published["offset"]) == ({"text": "Hello"}, 1)
        assert (published["user"], published["client"]) == ("alice", client)
        c[0].kill()
        here, room = [*here, "disconnected", "offline"], [*room, "vacated"]
        await eventually(lambda: event_types(backend, "alice") == here, what="alice is offline")
        assert events(backend, "alice")[2]["client"] == client
        await eventually(lambda: event_types(backend, "chat:room") == room, what="the room is empty")
        await alice.close()


async def test_a_backend_receives_the_events_that_it_missed_during_an_outage() -> None:
    async with backend_and_cluster() as (backend, c):
        backend.responses["news"] = lambda _: web.Response(status=503)
        async with await connect("python", c[1], token=token("bob")):
            await eventually(lambda: event_types(backend, "bob")[:1] == ["online"], what="a first try")
            c.named(await c[0].owner("bob")).kill()
            backend.calls.clear()
            backend.responses["news"] = lambda _: web.Response(status=204)
            await eventually(lambda: event_types(backend, "bob")[:1] == ["online"], what="told again by the next owner")


async def test_only_a_message_that_no_device_received_is_reported_even_if_the_owner_dies() -> None:
    async with backend_and_cluster("session.offline_messages=true", "events.undelivered_after=3s") as (backend, c):
        owner = c.named(await c[0].owner("bob"))
        node = next(it for it in c if it is not owner)

        async def is_confirmed() -> bool:
            return await call(node, "session_inbox", user="bob") == {"undelivered": 0}

        async with await connect("python", node, token=token("bob")):
            await call(node, "send", users=["bob"], data="seen")
            await eventually(is_confirmed)
        for data in ("first", "second"):
            await call(node, "send", users=["bob"], data=data)
        assert await call(node, "session_inbox", user="bob") == {"undelivered": 2}

        owner.kill()
        await eventually(lambda: len(events(backend, "#bob")) >= 2, what="both messages are reported")
        reported = [(it["type"], it["user"], it["offset"], it["data"]) for it in events(backend, "#bob")]
        assert reported == [("undelivered", "bob", 2, "first"), ("undelivered", "bob", 3, "second")]

        async with await connect("python", node, token=token("bob")) as bob:
            assert [it["data"] for it in await bob.events.count(2, "publication")] == ["first", "second"]
            await eventually(is_confirmed)
