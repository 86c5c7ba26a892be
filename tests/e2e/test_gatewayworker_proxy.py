"""GatewayWorker clients behind nginx, configured with the manual's example."""

import pathlib
import re
import ssl

import websockets
from harness.gatewayworker import gateways
from harness.node import free_port
from harness.php import call_in_callback, worker
from harness.proxies import proxied

MANUAL = pathlib.Path(__file__).parents[2] / "docs" / "reference" / "gatewayworker.md"


async def test_clients_behind_nginx_keep_their_addresses() -> None:
    (example,) = re.findall(r"```nginx\n(.*?)```", MANUAL.read_text(), re.DOTALL)
    async with gateways(3, proxies="127.0.0.1") as c, worker(c) as app:
        port = free_port()
        for number, node in enumerate(c, 1):
            example = example.replace(f"10.0.0.{number}:8283", f"127.0.0.1:{node.php_clients}")
        example = example.replace("listen 8282", f"listen 127.0.0.1:{port}")
        example = example.replace("/etc/ssl/orbweb", str(c.directory / "nginx"))
        async with proxied("nginx", c, {"    proxy_http_version": f"{example}\n    proxy_http_version"}) as proxy:
            trusted = ssl.create_default_context(cafile=proxy.ca_file)
            address = ("127.0.0.2", 0)
            async with websockets.connect(f"wss://localhost:{port}", ssl=trusted, local_addr=address) as ann:
                _, opened = await app.events("onConnect", "onWebSocketConnect")
                assert opened[2]["server"]["REMOTE_ADDR"] == "127.0.0.2"
                (client,) = await call_in_callback(ann, ["id"])
                assert await call_in_callback(ann, ["isOnline", client]) == [1]
