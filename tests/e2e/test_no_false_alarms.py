"""Ordinary bad traffic and the recipe for nodes leave a cluster without a finding above `info`."""

import contextlib
import json
import pathlib
import socket
import struct
import subprocess

import jwt
from aiohttp import web
from aiohttp.test_utils import TestServer
from cryptography.hazmat.primitives.asymmetric import ec
from harness import Node, cluster, eventually, settings, token
from harness.advice import FEW_CLIENTS, advises, ends_healthy, reload, run, setting
from harness.node import BINARY, free_port
from harness.raw import Raw
from harness.redis import open_redis
from harness.terminal import commands, terminal
from websockets import ConnectionClosed

RECIPE = commands(pathlib.Path(__file__).parents[2] / "docs/recipes/nodes.md")
SMALL = setting(FEW_CLIENTS, "slots=256")


def make_certificate(directory: pathlib.Path) -> None:
    key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout privkey.pem"
    command = f"openssl req -x509 -days 6 {key} -subj /CN=localhost -out fullchain.pem"
    subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)


def scan(port: int) -> None:
    for probe in (b"", b"GET /.env HTTP/1.0\r\n\r\n", b"\x16\x03\x01\x00\x01\x00"):
        with socket.create_connection(("127.0.0.1", port)) as scanner:
            scanner.sendall(probe)
            scanner.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


async def has_counted(node: Node, cause: str) -> bool:
    return f"orbweb_gateway_refused_{cause}_total 0" not in await node.metrics()


async def be_a_slow_phone(node: Node) -> None:
    async with await Raw.dial(node.ws) as phone:
        await phone.connect(token=token("carol", channels=["news"]))
        phone.socket.transport.pause_reading()
        while not await has_counted(node, "slow"):
            for _ in range(20):
                await node.call("publish", channel="news", data="x" * 60_000)


async def test_bad_traffic_is_only_info(tmp_path: pathlib.Path) -> None:
    ours, staging = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
    key = jwt.algorithms.ECAlgorithm.to_jwk(ours.public_key(), as_dict=True)
    (tmp_path / "jwks").write_text(json.dumps({"keys": [key | {"kid": "ours"}]}))
    site = web.Application()
    site.router.add_static("/", tmp_path)
    make_certificate(tmp_path)

    async with TestServer(site) as server, cluster(2, start=False, args=SMALL) as c:
        for node in c:
            node.args += setting(f"token.jwks_url={server.make_url('/jwks')}", "namespaces.chat.publications_per_second=1")
            node.args += setting(f"redis.tls.cert={tmp_path}/fullchain.pem", f"redis.tls.key={tmp_path}/privkey.pem")
            await open_redis(node).start()
        await ends_healthy(node := c[0])

        await be_a_slow_phone(node)
        for port in (node.port, node.redis_port, node.mesh_port):
            scan(port)
        assert await node.get_status_code("/api/status", **{"X-API-Key": "a-guess"}) == 401
        foreign = jwt.encode({"sub": "ann"}, staging, "ES256", {"kid": "staging"})
        for wrong in ("nonsense", foreign, token("ann", ttl=-3600), token("ann", secret="x" * 32)):
            async with await Raw.dial(node.ws) as client:
                with contextlib.suppress(ConnectionClosed):
                    assert "error" in await client.call(connect={"token": wrong})
        async with await Raw.dial(node.ws) as page:
            await page.connect(token=token("bob"))
            while "error" not in await page.call(publish={"channel": "chat:a", "data": 1}):
                pass

        await advises(node, "user bob", "`tls` at the redis port", "API calls were refused")

        # A busy machine may stall a node for a moment. The refusals must still be listed when that is over.
        async def is_only_info() -> bool:
            code, said = await run(c[1], "doctor")
            assert code == 0 and "user carol" in said, said
            return True

        await eventually(is_only_info, poll=0.2)


async def test_a_node_is_added_without_a_reload_and_a_seed_is_removed_with_one() -> None:
    def config(members: list[Node]) -> str:
        seeds = json.dumps([node.mesh_address for node in members])
        return settings.config(f"join = {seeds}")

    async with cluster(0, args=SMALL) as c:
        *old, new = [c.node(join=[]) for _ in range(4)]
        for node in c:
            node.config_path.write_text(config(old))
        for node in old:
            node.launch()
        await ends_healthy(c[0])

        await new.start()
        await ends_healthy(new)

        # A seed that has never answered is reported at once.
        await reload(new, config([*old, c.node(join=[])]))
        await advises(new, f"seen from n4: {c[4].mesh_address}")

        c[0].terminate()
        assert await c[0].exit_code() == 0
        await run(new, "forget", "n1")
        for node in c.running:
            await reload(node, config(c.running))
        await ends_healthy(new)


async def test_a_single_node_keeps_serving_when_it_gets_its_first_seed() -> None:
    async with cluster(0, args=[*SMALL, *setting("degraded=refuse")]) as c:
        first, second = await c.add(), c.node()
        await reload(first, settings.config(f'join = ["{second.mesh_address}"]'))
        await advises(first, f"seen from n1: {second.mesh_address}")
        await first.call("publish", channel="chat:a", data=1)

        await second.start()
        await ends_healthy(first)


async def test_only_one_node_in_production(tmp_path: pathlib.Path) -> None:
    make_certificate(tmp_path)
    (tmp_path / "orbweb").symlink_to(BINARY.resolve())
    mesh, clients, admin = (f"127.0.0.1:{free_port()}" for _ in range(3))
    addresses = [f"ORBWEB_MESH_LISTEN={mesh}", f"ORBWEB_LISTEN={clients}", f"ORBWEB_ADMIN_LISTEN={admin}"]

    async with terminal(["env", "-i", f"--chdir={tmp_path}", f"PATH={tmp_path}:/usr/bin:/bin", *addresses]) as reader:
        await reader.type(RECIPE["Run only one node"].replace("10.0.0.1", mesh))
        await reader.type("sed -i 's|/etc/orbweb/||; s|/var/lib/orbweb|data|' orbweb.toml; export ORBWEB_CONFIG=orbweb.toml")
        await reader.type(f"orbweb serve --set {FEW_CLIENTS} >log 2>&1 & orbweb status --wait ready")
        await reader.type("orbweb publish chat:lobby Hello")

        async def has_counted_the_message() -> bool:
            return json.loads(await reader.type("orbweb status --json"))["nodes"][0]["slots_under_replicated"] > 0

        await eventually(has_counted_the_message)
        await reader.type("orbweb doctor")
