"""Pusher clients and backends, using the standard Pusher libraries."""

import contextlib
import hashlib
import hmac
import time
from collections.abc import AsyncIterator

from .js_client import JsClient
from .node import Node

APP = {"id": "1", "key": "key-1", "secret": "secret-1"}
CONFIG = """
[[pusher.apps]]
id = "1"
key = "key-1"
secret = "secret-1"
namespace = "shop"
client_events = true

[namespaces.shop]
presence = true
join_leave = true
history_size = 1
history_ttl = "30m"
"""


def signed(method: str, path: str, body: bytes = b"", **parameters: str) -> str:
    """A request path with the application's signature, as the PHP libraries compute it."""
    parameters |= {"auth_key": APP["key"], "auth_timestamp": str(int(time.time()))}
    if body:
        parameters["body_md5"] = hashlib.md5(body).hexdigest()
    query = "&".join(f"{name}={value}" for name, value in sorted(parameters.items()))
    text = f"{method}\n{path}\n{query}"
    signature = hmac.new(APP["secret"].encode(), text.encode(), hashlib.sha256).hexdigest()
    return f"{path}?{query}&auth_signature={signature}"


class Page(JsClient):
    """A user's Pusher client. `library`: `pusher-js` or `laravel-echo`."""

    driver = "pusher.js"

    def __init__(self, node: Node, user: str, library: str = "pusher-js") -> None:
        super().__init__("")
        self._arguments = [library]
        self._options = {"host": node.host, "port": node.port, "app": APP, "user": user}
        self.socket = ""

    async def sign_in(self) -> None:
        await self._call("sign_in")

    async def trigger(self, node: Node, channel: str, name: str, data: object) -> None:
        """Sends an event as the backend, with the Node.js library."""
        await self._call("trigger", host=node.host, port=node.port, channel=channel, name=name, data=data)


@contextlib.asynccontextmanager
async def page(node: Node, user: str, library: str = "pusher-js") -> AsyncIterator[Page]:
    """A connected Pusher client."""
    async with Page(node, user, library) as client:
        await client.start()
        client.socket = (await client.events.next("connected"))["socket"]
        yield client
