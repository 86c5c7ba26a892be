"""PyPI cent, the maintained client of the server API."""

import aiohttp
import cent

from .errors import SdkError
from .settings import API_KEY
from .waiting import DEADLINE_S


def api(node, key=API_KEY):
    """An async context manager with a client for a node's server API."""
    return cent.AsyncClient(f"{node.http}/api", key, timeout=DEADLINE_S)


async def call(node, method, **body):
    """Calls a method that cent doesn't support. Returns its result."""
    headers = {"X-API-Key": API_KEY}
    async with (
        aiohttp.ClientSession(headers=headers) as session,
        session.post(f"{node.http}/api/{method}", json=body) as response,
    ):
        reply = await response.json()
    if "error" in reply:
        raise SdkError(reply["error"]["code"], reply["error"]["message"])
    return reply["result"]
