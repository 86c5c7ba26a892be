"""GatewayWorker applications with several gateways: Workerman's protocols, TLS, and the guards of each listener."""

import asyncio
import contextlib
import json
import pathlib
import ssl
import struct
from collections.abc import AsyncIterator

import pytest
import websockets
from harness import DEADLINE_S, eventually
from harness.backend import Backend
from harness.gatewayworker import gateways
from harness.node import free_port, orbweb
from harness.php import Json, browser, call_in_callback, php, receive, worker
from test_client_tls import client_context, create_certificate

HOST = "127.0.0.1"
ENCODINGS = {
    "tcp": lambda message: message,
    "text": lambda message: message + b"\n",
    "frame": lambda message: struct.pack("!I", 4 + len(message)) + message,
}


def listener(port: int, protocol: str, more: str = "", tls: dict[str, str] | None = None) -> str:
    files = "".join(f'tls.{key} = "{path}"\n' for key, path in (tls or {}).items())
    return f'[[gatewayworker.listeners]]\nlisten = "{HOST}:{port}"\nprotocol = "{protocol}"\n{files}{more}\n'


@contextlib.asynccontextmanager
async def device(port: int, tls: ssl.SSLContext | None = None) -> AsyncIterator[tuple]:
    reader, writer = await asyncio.open_connection(HOST, port, ssl=tls)
    try:
        async with asyncio.timeout(DEADLINE_S):
            yield reader, writer
    finally:
        writer.transport.abort()


@pytest.mark.parametrize("uses_tls", [False, True], ids=["plain", "tls"])
async def test_devices_and_pages_share_a_group(uses_tls: bool, tmp_path: pathlib.Path) -> None:
    files = create_certificate(tmp_path) if uses_tls else None
    ports = {protocol: free_port() for protocol in ENCODINGS}
    file = "".join(listener(port, protocol, tls=files) for protocol, port in ports.items())
    async with (
        gateways(1, file=file) as c,
        worker(c) as app,
        php("client.php", c[0]) as client,
        browser(c[0]) as page,
    ):
        await app.events("onConnect", "onWebSocketConnect")
        await call_in_callback(page, ["joinGroup", "$me", "g"])
        for protocol, encode in ENCODINGS.items():
            async with device(ports[protocol], files and client_context(files)) as (reader, writer):
                writer.write(encode(b"21 degrees"))
                [[_, who, *_], message] = await app.events("onConnect", "onMessage")
                assert message[1:3] == [who, "21 degrees"]
                await client.call("joinGroup", who, "g")
                await client.call("sendToGroup", "g", "hello")
                assert await receive(page) == "hello"
                long = "x" * 500_000
                await client.call("sendToClient", who, long)
                # Each call has its own connection, so the next one could overtake it.
                first = encode(b"hello") + encode(long.encode())
                assert await reader.readexactly(len(first)) == first
                await client.call("sendToClient", who, "as it is", True)
                assert await reader.readexactly(8) == b"as it is"
                await client.call("closeClient", who, "bye")
                assert await reader.read() == encode(b"bye")
            await app.events("onClose")


async def test_pages_connect_with_wss_and_get_a_renewed_certificate(tmp_path: pathlib.Path) -> None:
    files = create_certificate(tmp_path)
    async with gateways(1, **{f"tls.{key}": path for key, path in files.items()}) as c, worker(c) as app:
        url = f"wss://{HOST}:{c[0].php_clients}/?room=5"
        async with websockets.connect(url, ssl=client_context(files), max_size=None) as page:
            assert (await app.events("onConnect", "onWebSocketConnect"))[1][2]["get"] == {"room": "5"}
            long = "x" * 900_000
            await page.send(json.dumps([["sendToCurrentClient", long]]))
            assert [await receive(page), await receive(page)] == [long, '{"results":[null]}']
            with pytest.raises(websockets.InvalidStatus) as refused:
                await browser(c[0])
            assert b"wss://" in refused.value.response.body
            create_certificate(tmp_path)
            await c[0].wait_for_log("client_certificate.renewed", "a plaintext request arrived on a TLS port")
            async with websockets.connect(url, ssl=client_context(files)):
                assert await call_in_callback(page, ["getAllClientIdCount"]) == [2]


async def test_each_listener_has_its_own_heartbeat_and_refuses_bad_input() -> None:
    text, frame = free_port(), free_port()
    pings = 'ping_interval = "1s"\nping_message = "ping"\npings_unanswered_max = 1'
    async with gateways(1, file=listener(text, "text", pings) + listener(frame, "frame")) as c, worker(c) as app:
        async with device(frame) as (quiet, writer), device(text) as (pinged, _):
            assert await pinged.read() == b"ping\n"
            await app.events("onConnect", "onConnect", "onClose")
            writer.write(struct.pack("!I", 1 << 30))
            assert await quiet.read() == b""
        await c[0].wait_for_log("invalid frame length 1073741824")


async def test_limits_and_the_connect_hook_guard_every_listener_and_status_counts_its_clients() -> None:
    backend, allowed, denied = Backend(), free_port(), free_port()

    async def decide(request: Json) -> Json:
        server = request["data"]["server"]
        assert server["REMOTE_ADDR"] == HOST
        return {"error": {"code": 403, "message": "no"}} if server["SERVER_PORT"] == str(denied) else {"result": {}}

    backend.responses["connect"] = decide
    await backend.start()
    file = f"{backend.hooks()}\n{listener(allowed, 'text')}{listener(denied, 'tcp')}[client]\nconnections_max = 2"
    try:
        async with gateways(1, file=file, connect_hook="connect") as c, worker(c) as app:

            async def counts(clients: int) -> bool:
                [node] = (await c[0].status())["nodes"]
                assert node["connections"] == node["gatewayworker_clients"] == clients
                return await c[0].counter("orbweb_gatewayworker_clients") == clients

            async with device(denied) as (refused, _):
                assert await refused.read() == b""
            async with browser(c[0]):
                await app.events("onConnect", "onWebSocketConnect")

                async def is_admitted() -> bool:
                    """The refused client has its permit until the node has seen it disconnect."""
                    reader, writer = await stack.enter_async_context(device(allowed))
                    writer.write(b'[["id"]]\n')
                    return bool(await reader.readline())

                async with contextlib.AsyncExitStack() as stack:
                    await eventually(is_admitted)
                    async with device(allowed) as (surplus, _):
                        assert await surplus.read() == b""
                    await c[0].wait_for_log("client.connections_max")
                    assert await counts(2)
                    target = ("--node", f"{HOST}:{c[0].port}", "--config", str(c[0].config_path))
                    flags = {"ORBWEB_GATEWAYWORKER_LISTEN": f"{HOST}:{c[0].php_clients}"}
                    status = await asyncio.to_thread(orbweb, "status", *target, env=flags)
                    header, row = status.stdout[status.stdout.index("NAME") :].splitlines()[:2]
                    assert row.split()[header.split().index("CONNS")] == "2", status.stdout
            await eventually(lambda: counts(0))
    finally:
        await backend.stop()
