"""An OpenTelemetry collector receives the trace of a publication, from the caller to the sockets."""

import contextlib
from collections.abc import AsyncIterator
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from harness import API_KEY, cluster, connect, eventually, token
from harness.backend import Backend
from harness.node import free_port

TRACE = "0af7651916cd43dd8448eb211c80319c"
CALLER = "b7ad6b7169203331"


class Collector:
    """A mock collector. It stores each span with the name of the node that sent it."""

    def __init__(self) -> None:
        self.port = free_port()
        self.spans: list[dict[str, Any]] = []

    async def take(self, request: web.Request) -> web.Response:
        for resource in (await request.json())["resourceSpans"]:
            about = {it["key"]: it["value"]["stringValue"] for it in resource["resource"]["attributes"]}
            assert about["service.name"] == "orbweb"
            for scope in resource["scopeSpans"]:
                self.spans += [{**span, "node": about["service.instance.id"]} for span in scope["spans"]]
        return web.json_response({})

    def of(self, trace: str) -> list[dict[str, Any]]:
        return [span for span in self.spans if span["traceId"] == trace]


@contextlib.asynccontextmanager
async def collector() -> AsyncIterator[Collector]:
    it, app = Collector(), web.Application()
    app.router.add_post("/v1/traces", it.take)
    runner = web.AppRunner(app)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", it.port).start()
    try:
        yield it
    finally:
        await runner.cleanup()


def settings(port: int, one_in: int) -> tuple[str, ...]:
    return ("--set", f"traces.url=http://127.0.0.1:{port}/v1/traces", "--set", f"traces.one_in={one_in}")


PUBLICATION = {"channel": "chat:a", "data": 1}
CALLS = {"/api/publish": PUBLICATION, "/api": {"method": "publish", "params": PUBLICATION}}


@pytest.mark.parametrize(("path", "body"), CALLS.items(), ids=CALLS)
async def test_the_spans_of_a_publication_form_one_trace_under_the_callers_span(
    path: str, body: dict[str, object]
) -> None:
    async with collector() as it, cluster(3, args=settings(it.port, 0)) as c:
        owner, follower, other = [next(n for n in c if n.name == name) for name in await c[0].placement("chat:a")]
        alice = await connect("python", other, token=token("alice"))
        async with alice:
            await alice.subscribe("chat:a")
            headers = {"X-API-Key": API_KEY, "traceparent": f"00-{TRACE}-{CALLER}-01"}
            async with (
                aiohttp.ClientSession(headers=headers) as session,
                session.post(f"{other.http}{path}", json=body) as response,
            ):
                assert "result" in await response.json()
            await other.call("publish", channel="chat:a", data="nobody asked to follow this")

            def complete() -> bool:
                return {"publish", "own", "copy", "deliver"} <= {span["name"] for span in it.of(TRACE)}

            await eventually(complete)
        spans = {span["name"]: span for span in it.of(TRACE)}
        assert len(it.of(TRACE)) == 4 and len(it.spans) == 4, it.spans
        assert {name: span["node"] for name, span in spans.items()} == {
            "publish": other.name,
            "own": owner.name,
            "copy": follower.name,
            "deliver": other.name,
        }
        publish = spans.pop("publish")
        assert publish["parentSpanId"] == CALLER
        assert {span["parentSpanId"] for span in spans.values()} == {publish["spanId"]}
        assert all(int(span["startTimeUnixNano"]) >= int(publish["startTimeUnixNano"]) for span in spans.values())


async def test_a_publish_hook_receives_the_trace_context():
    backend = Backend()
    backend.responses["publish"] = {"result": {}}
    await backend.start()
    more = backend.hooks() + '\n[namespaces.asked]\npublish_hook = "publish"\nallow_subscribe = true\n'
    try:
        async with (
            collector() as it,
            cluster(1, more=more, args=settings(it.port, 1)) as c,
            await connect("python", c[0], token=token("alice")) as alice,
        ):
            await alice.subscribe("asked:a")
            await alice.publish("asked:a", 1)
            request, _ = await hook_request(backend)
            _, trace, span, _ = request.headers["traceparent"].split("-")
            await eventually(lambda: any(it["spanId"] == span for it in it.of(trace)))
            assert {span["name"] for span in it.of(trace)} >= {"publish", "deliver"}
    finally:
        await backend.stop()


async def test_a_publication_continues_the_trace_that_a_hook_returns():
    backend = Backend()
    traceparent = {"traceparent": f"00-{TRACE}-{CALLER}-01"}
    backend.responses["publish"] = lambda _: web.json_response({"result": {}}, headers=traceparent)
    await backend.start()
    more = backend.hooks() + '\n[namespaces.asked]\npublish_hook = "publish"\nallow_subscribe = true\n'
    try:
        async with (
            collector() as it,
            cluster(1, more=more, args=settings(it.port, 0)) as c,
            await connect("python", c[0], token=token("alice")) as alice,
        ):
            await alice.subscribe("asked:a")
            await alice.publish("asked:a", 1)
            await eventually(lambda: {"publish", "deliver"} <= {span["name"] for span in it.of(TRACE)})
            publish = next(span for span in it.of(TRACE) if span["name"] == "publish")
            assert publish["parentSpanId"] == CALLER
    finally:
        await backend.stop()


async def hook_request(backend: Backend) -> tuple[web.Request, bytes]:
    """Waits for the request to the publish hook, and returns it."""
    return await eventually(lambda: next(it for it in backend.requests if it[0].path == "/publish"))
