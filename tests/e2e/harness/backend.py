"""A mock application backend that receives the nodes' hook requests and webhook events over HTTP."""

import asyncio
import json
import ssl
from collections.abc import Callable
from typing import Any

from aiohttp import web

from .node import free_port

# The events for which a node calls a hook.
EVENTS = ("connect", "refresh", "subscribe", "sub_refresh", "publish", "rpc", "send")
ALLOW: dict[str, Any] = {"result": {}}

Response = dict[str, Any] | Callable[[dict[str, Any]], Any]


class Backend:
    """The mock backend, with a URL for each event. It records every request."""

    def __init__(self) -> None:
        self.responses: dict[str, Response] = {"connect": {"result": {"user": "56"}}}
        self.calls: list[tuple[str, dict[str, Any]]] = []
        self.requests: list[tuple[web.Request, bytes]] = []
        self.port = free_port()
        self._runner: web.AppRunner | None = None

    async def start(self, tls: ssl.SSLContext | None = None) -> None:
        app = web.Application()
        app.router.add_post("/{event}", self._respond)
        self._runner = web.AppRunner(app)
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", self.port, ssl_context=tls).start()

    async def stop(self) -> None:
        if self._runner is not None:
            await self._runner.cleanup()
            self._runner = None

    async def _respond(self, request: web.Request) -> web.StreamResponse:
        event, body = request.match_info["event"], await request.read()
        requested = json.loads(body)
        self.calls.append((event, requested))
        self.requests.append((request, body))
        response = self.responses.get(event, ALLOW)
        if callable(response):
            response = response(requested)
            if asyncio.iscoroutine(response):
                response = await response
        return response if isinstance(response, web.StreamResponse) else web.json_response(response)

    def received(self, event: str) -> list[dict[str, Any]]:
        """All requests received for an event."""
        return [body for name, body in self.calls if name == event]

    def hooks(self, **options: dict[str, Any]) -> str:
        """The hook configuration for all events. `options` are the settings of individual hooks."""
        tables = []
        for event in EVENTS:
            # The timeout for `connect` must be shorter than `client.auth_timeout`, 10 s.
            hook = {"name": event, "url": f"http://127.0.0.1:{self.port}/{event}", "timeout": "9s"}
            hook |= options.get("every", {}) | options.get(event, {})
            tables.append("[[hooks]]\n" + "\n".join(f"{key} = {toml(value)}" for key, value in hook.items()))
        return "\n".join(tables)


def toml(value: object) -> str:
    if isinstance(value, dict):
        return "{ " + ", ".join(f'"{key}" = {toml(it)}' for key, it in value.items()) + " }"
    return json.dumps(value)
