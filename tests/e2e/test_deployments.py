"""Every listener and every outgoing connection works in the image, the compose file, the chart, the unit and the
package. `.ci/release/check` runs these tests on the files of a release."""

import asyncio
import contextlib
import json
import os
import pathlib
import re
import socket
import ssl
import subprocess
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, field

import aiohttp
import pytest
from aiohttp import web
from harness import API_KEY, DEADLINE_S, Raw, eventually, token
from harness import deployments as shipped
from harness.deployments import (
    BACKEND,
    BACKEND_ADDRESS,
    DEPLOYMENTS,
    LOCAL,
    PORTS,
    REDIS_PASSWORD,
    Deployment,
)
from harness.gatewayworker import HANDSHAKE, SECRET, Browser, Worker
from harness.hosts import hosts
from harness.node import orbweb
from harness.redis import RedisClient
from harness.workerman import php_frame

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]
HTTPS, POSTGRES, REGISTER = 8443, 5432, 1238
WWW_DATA = 33
CONFIG = f"""
slots = 64
token.jwks_url = "https://{BACKEND}:{HTTPS}/token.jwks_url"
traces.url = "https://{BACKEND}:{HTTPS}/traces.url"
traces.one_in = 1
outbox.database = "postgres://orbweb@{BACKEND}:{POSTGRES}/shop?sslmode=require"
events.hook = "events"
gatewayworker.registers = ["{BACKEND_ADDRESS}:{REGISTER}"]
gatewayworker.listeners = [{{ listen = "0.0.0.0:{PORTS["gatewayworker.listeners"]}", protocol = "text" }}]
hooks = [
  {{ name = "events", url = "https://{BACKEND}:{HTTPS}/hooks" }},
  {{ name = "pusher", url = "https://{BACKEND}:{HTTPS}/pusher.apps" }},
]
pusher.apps = [{{ id = "1", key = "key-1", secret = "secret-1", namespace = "shop", webhooks = "pusher" }}]
namespaces.shop = {{ presence = true, join_leave = true }}
namespaces.chat = {{ history_size = 9, history_ttl = "5m", allow_subscribe = true, allow_publish = true }}
"""


@dataclass
class Application:
    """The clients and the servers around a cluster."""

    cluster: Deployment
    stack: contextlib.AsyncExitStack
    # The settings whose servers a node has reached.
    reached: set[str] = field(default_factory=set)

    async def connect(self, setting: str, node: int = 0) -> Streams:
        assert setting in self.cluster.offered, "nobody can reach this listener"
        machine = self.cluster.machines[node]
        if setting in LOCAL and self.cluster.socket_directory:
            path = f"{machine.root}{self.cluster.socket_directory}/{setting}"
            streams = await asyncio.open_unix_connection(sock=connect_as_php(machine.root, path))
        else:
            streams = await asyncio.open_connection(machine.host.address, PORTS[setting])
        self.stack.callback(streams[1].close)
        return streams

    def url(self, setting: str, node: int = 0) -> str:
        assert setting in self.cluster.offered, "nobody can reach this listener"
        return f"//{self.cluster.hosts[node].address}:{PORTS[setting]}"

    async def call(self, method: str, node: int = 0, **body: object) -> dict:
        url = f"http:{self.url('admin_listen', node)}/api/{method}"
        async with aiohttp.request("POST", url, json=body, headers={"X-API-Key": API_KEY}) as response:
            return (await response.json()).get("result", {})

    async def worker(self) -> None:
        """Starts a BusinessWorker that echoes messages, and connects it to all gateways that the Register lists."""
        reader, writer = await self.connect("gatewayworker.workers_listen")
        writer.write(json.dumps({"event": "worker_connect", "secret_key": SECRET}).encode() + b"\n")
        while len(addresses := json.loads(await reader.readline())["addresses"]) < len(self.cluster.hosts):
            pass
        worker = Worker(one_address=False)
        for number, address in enumerate(addresses):
            await worker.connect_gateway(number, address)
            self.stack.callback(worker.gateways[-1].close)
            self.stack.callback(worker.readers[-1].cancel)


def connect_as_php(root: pathlib.Path, path: str) -> socket.socket:
    """Connects as the user of PHP-FPM, who must not be able to read the cluster's secrets."""
    groups = [line.split(":") for line in (root / "etc/group").read_text().splitlines()]
    client, before = socket.socket(socket.AF_UNIX), os.getgroups()
    os.setgroups([int(number) for _, _, number, members in groups if "www-data" in members.split(",")])
    os.setegid(WWW_DATA)
    os.seteuid(WWW_DATA)
    try:
        client.connect(path)
        assert not os.access(f"{root}{shipped.CONFIG_PATH}", os.R_OK, effective_ids=True)
    finally:
        os.seteuid(0)
        os.setegid(0)
        os.setgroups(before)
    return client


async def forms_a_cluster(app: Application) -> None:
    async def is_complete(node: int) -> bool:
        nodes = (await app.call("status", node)).get("nodes", [])
        is_linked = [it["serving"] == "full" and it["checkup"]["lifelines"] == it["links"] for it in nodes]
        return is_linked == [True] * len(app.cluster.hosts) and all(it["state"] == "up" for it in nodes)

    for node in range(len(app.cluster.hosts)):
        await eventually(lambda node=node: is_complete(node), DEADLINE_S, poll=0.2)


async def serves_the_api(app: Application) -> None:
    await eventually(lambda: app.call("value_set", key="greeting", value="hello"), DEADLINE_S)
    assert (await app.call("value_get", 1, key="greeting"))["value"] == "hello"


async def passes_a_message(app: Application) -> None:
    urls = [f"ws:{app.url('listen', node)}/connection/websocket" for node in range(2)]
    alice, bob = [await app.stack.enter_async_context(await Raw.dial(url)) for url in urls]
    await alice.connect(token=token("alice"))
    await bob.connect(token=token("bob"))
    for client in (alice, bob):
        assert "error" not in await client.call(subscribe={"channel": "chat:lobby"})
    assert "error" not in await bob.call(publish={"channel": "chat:lobby", "data": "hello"})
    while (await alice.receive())["push"].get("pub", {}).get("data") != "hello":
        pass
    pusher = await app.stack.enter_async_context(await Raw.dial(f"ws:{app.url('listen')}/app/key-1?protocol=7"))
    await pusher.send({"event": "pusher:subscribe", "data": {"channel": "news"}})
    while "subscription_succeeded" not in (await pusher.receive())["event"]:
        pass


async def serves_redis(app: Application) -> None:
    one, other = [RedisClient(*await app.connect("redis.listen", node)) for node in range(2)]
    assert await one.pipeline([["AUTH", REDIS_PASSWORD], ["SET", "a", 1]]) == ["OK", "OK"]
    assert await other.pipeline([["AUTH", REDIS_PASSWORD], ["GET", "a"]]) == ["OK", b"1"]


async def serves_channel(app: Application) -> None:
    (reader, worker), (_, sender) = [await app.connect("workerman.channel_listen", node) for node in range(2)]
    worker.write(php_frame(type=b"watch", channels=[b"mail"]) + php_frame(type=b"reserve"))
    sender.write(php_frame(type=b"enqueue", channels=[b"mail"], data=b"a job"))
    await reader.readuntil(b"a job")


async def serves_global_data(app: Application) -> None:
    reader, writer = await app.connect("workerman.global_data_listen")
    writer.write(php_frame(cmd=b"set", key=b"k", value=b"a variable") + php_frame(cmd=b"get", key=b"k"))
    await reader.readuntil(b"a variable")


async def serves_gatewayworker_clients(app: Application) -> None:
    browser = Browser(*await app.connect("gatewayworker.listen", 1))
    browser.writer.write(HANDSHAKE.encode())
    await browser.reader.readuntil(b"\r\n\r\n")
    browser.send("hello")
    assert await browser.next() == "hello"


async def serves_devices(app: Application) -> None:
    reader, writer = await app.connect("gatewayworker.listeners", 1)
    writer.write(b"hello\n")
    assert await reader.readline() == b"hello\n"


def reaches(setting: str) -> Callable[[Application], Awaitable[None]]:
    async def check(app: Application) -> None:
        await eventually(lambda: setting in app.reached, DEADLINE_S, "a node reaches this server")

    return check


OUTGOING = ("hooks", "pusher.apps", "token.jwks_url", "traces.url", "outbox.database", "gatewayworker.registers")
# Each setting that opens a listener or names a server, with its check. They run in this order.
FEATURES: dict[str, Callable[[Application], Awaitable[None]]] = {
    "join": forms_a_cluster,
    "mesh_listen": forms_a_cluster,
    "admin_listen": serves_the_api,
    "listen": passes_a_message,
    "redis.listen": serves_redis,
    "workerman.channel_listen": serves_channel,
    "workerman.global_data_listen": serves_global_data,
    "gatewayworker.workers_listen": Application.worker,
    "gatewayworker.listen": serves_gatewayworker_clients,
    "gatewayworker.listeners": serves_devices,
    **{setting: reaches(setting) for setting in OUTGOING},
}


def test_the_table_has_each_setting_with_an_address() -> None:
    rows = re.findall(r"(?m)^\| `([\w.]+)` \| ([^|]*)\|", pathlib.Path("docs/reference/configuration.md").read_text())
    has_address = r"IP address(es)? with|HOST:PORT|a URL|`url`|`listen`"
    found = {name for name, allowed in rows if re.search(has_address, allowed) or name.endswith(".database")}
    # These only announce an address.
    found -= {"client_url", "mesh_advertise", "redis.advertise", "gatewayworker.workers_advertise"}
    assert found | {"pusher.apps"} == set(FEATURES)


def make_certificate(directory: pathlib.Path) -> ssl.SSLContext:
    """Creates `ca.pem`, and returns a server context with a certificate of that CA."""
    new = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes"
    server = f"-subj /CN={BACKEND} -addext subjectAltName=DNS:{BACKEND} -addext basicConstraints=CA:FALSE"
    for args in ("-subj /CN=CA -keyout ca.key -out ca.pem", f"{server} -CA ca.pem -CAkey ca.key -keyout key -out cert"):
        subprocess.run(["openssl", *f"{new} {args}".split()], cwd=directory, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(directory / "cert", directory / "key")
    return context


async def start_servers(app: Application, tls: ssl.SSLContext) -> None:
    """Mocks that record a request once it has arrived, which is after the node has accepted the certificate."""

    async def http(request: web.Request) -> web.Response:
        app.reached.add(request.path[1:])
        return web.json_response({"keys": []})

    async def postgres(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError, asyncio.CancelledError):
            await reader.readexactly(8)
            writer.write(b"S")
            await writer.start_tls(tls)
            await reader.readuntil(b"database\0shop")
            app.reached.add("outbox.database")
            await reader.read()

    async def register(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError, asyncio.CancelledError):
            await reader.readuntil(b"gateway_connect")
            app.reached.add("gatewayworker.registers")
            await reader.read()

    routes = web.Application()
    routes.router.add_route("*", "/{setting}", http)
    runner = web.AppRunner(routes, shutdown_timeout=0)
    await runner.setup()
    app.stack.push_async_callback(runner.cleanup)
    await web.TCPSite(runner, BACKEND_ADDRESS, HTTPS, ssl_context=tls).start()
    for handler, port in ((postgres, POSTGRES), (register, REGISTER)):
        app.stack.callback((await asyncio.start_server(handler, BACKEND_ADDRESS, port)).close)


@contextlib.asynccontextmanager
async def deployed(deploy: Callable[[Deployment], None], directory: pathlib.Path) -> AsyncIterator[Application]:
    tls = make_certificate(directory)
    with hosts(3) as machines, contextlib.ExitStack() as processes:
        async with contextlib.AsyncExitStack() as stack:
            app = Application(Deployment(machines, CONFIG, directory / "ca.pem", processes), stack)
            await start_servers(app, tls)
            await asyncio.to_thread(deploy, app.cluster)
            yield app


@pytest.mark.image
@pytest.mark.parametrize("deploy", DEPLOYMENTS, ids=lambda deploy: deploy.__name__)
async def test_each_feature_works(deploy: Callable[[Deployment], None], tmp_path: pathlib.Path) -> None:
    async with deployed(deploy, tmp_path) as app:
        for setting, check in FEATURES.items():
            print(f"checking {setting}")
            async with asyncio.timeout(2 * DEADLINE_S):
                await check(app)
        for node in app.cluster.machines:
            assert list((node.root / "var/lib/orbweb").glob("*.orbweb")), "a node keeps its data without being told"


@pytest.mark.image
async def test_the_chart_takes_backups_on_a_schedule_and_through_a_pipe(tmp_path: pathlib.Path) -> None:
    async with deployed(shipped.chart, tmp_path) as app:
        await forms_a_cluster(app)
        await serves_the_api(app)
        job, command = shipped.backup_job(app.cluster)
        older = ["orbweb-20250101T000000Z.orbweb", "orbweb-20250102T000000Z.orbweb", "orbweb-by-hand.orbweb"]
        for name in (*older, older[0] + ".partial"):
            job.write(f"/backups/{name}", "")
        assert await asyncio.to_thread(job.start(command).wait) == 0
        kept, new, other = sorted((job.root / "backups").iterdir())
        assert [kept.name, other.name] == older[1:] and "1 value" in orbweb("restore", "--check", str(new)).stdout

        # As with `kubectl exec`: the root directory is read-only.
        pod, env = app.cluster.machines[0], {"ORBWEB_NODE": f"127.0.0.1:{PORTS['admin_listen']}"}
        backup, restore = (
            pod.container_command(["orbweb", *words.split()], app.cluster.secrets | env)
            for words in ("backup -", "restore - --merge")
        )
        piped = await asyncio.to_thread(subprocess.check_output, backup)
        await app.call("value_delete", key="greeting")
        await asyncio.to_thread(subprocess.check_output, restore, input=piped)
        assert (await app.call("value_get", key="greeting"))["value"] == "hello"
