"""A common interface to the maintained SDKs, so that one test runs against each of them."""

from .errors import SdkError
from .js_client import JsClient
from .python_client import PythonClient

SDKS = {"js": JsClient, "python": PythonClient}

__all__ = ["SDKS", "SdkError", "connect", "start_client"]


async def start_client(sdk, to, **options):
    """Returns an SDK client that has started to connect. `to` is a node, a `TcpRelay` or a URL.

    Options: `user` (development mode), `token`, `tokens` (what getToken returns, in order), `data`, `protobuf`, and
    those of the client's class.
    """
    client = SDKS[sdk](to if isinstance(to, str) else to.ws, **options)
    await client.start()
    return client


async def connect(sdk, to, **options):
    """Returns a connected SDK client."""
    client = await start_client(sdk, to, **options)
    await client.events.next("connected")
    return client
