"""Upgrades the installed Debian package of release 0.7 under systemd. Its one node has no `data_dir`, so its data is only in
memory. `.ci/release/check` runs these tests on the files of a release."""

import asyncio
import contextlib
import pathlib
import shutil
import subprocess
import time
from collections.abc import AsyncIterator

import aiohttp
import pytest
from harness import API_KEY, DEADLINE_S, Raw, eventually, token
from harness.advice import LOSS_TTL_S
from harness.deployments import CONFIG_PATH, REDIS_PASSWORD, assets
from harness.hosts import hosts
from harness.machines import Machine, machine
from harness.redis import RedisClient
from harness.releases import ROOT, check_out
from harness.settings import TOKEN_SECRET

pytestmark = pytest.mark.image

SESSIONS = [f"session:{number}" for number in range(100)]
# Opens the file that the package has written to this test. A container can't raise its limit of open files.
VARIABLES = f"""[Service]
Environment=ORBWEB_LISTEN=0.0.0.0:8000 ORBWEB_SLOTS=64 ORBWEB_CLIENT_CONNECTIONS_MAX=1000
Environment=ORBWEB_API_KEYS={API_KEY} ORBWEB_TOKEN_HMAC_SECRET={TOKEN_SECRET}
Environment=ORBWEB_REDIS_LISTEN=0.0.0.0:6379 ORBWEB_REDIS_PASSWORD={REDIS_PASSWORD} ORBWEB_REDIS_CONNECTIONS_MAX=100
"""
UPGRADE = "dpkg --install /new.deb 2>&1"


def build_old_package(binary: str, directory: pathlib.Path, package: pathlib.Path) -> None:
    """The binary, the units and the scripts of the last release."""
    deploy, files = check_out(ROOT / "docs/deploy", directory), directory / "files"
    shutil.copytree(deploy / "debian", files / "DEBIAN")
    for script in ("postinst", "prerm", "postrm"):
        (files / "DEBIAN" / script).chmod(0o755)
    control = "Package: orbweb\nVersion: 0.7.0\nArchitecture: all\nMaintainer: a test\nDescription: the last release\n"
    (files / "DEBIAN/control").write_text(control)

    for folder in ("usr/bin", "usr/lib/systemd/system"):
        (files / folder).mkdir(parents=True)
    shutil.copy(binary, files / "usr/bin/orbweb")
    for unit in deploy.glob("orbweb*"):
        (files / "usr/lib/systemd/system" / unit.name).write_text(unit.read_text().replace("/usr/local/bin/", "/usr/bin/"))
    subprocess.run(["dpkg-deb", "--build", "-Znone", "--root-owner-group", files, package], check=True)


class Server:
    def __init__(self, host: Machine) -> None:
        self.machine = host

    async def shell(self, script: str) -> str:
        return await asyncio.to_thread(self.machine.shell, script)

    async def pid(self) -> str:
        return await self.shell("systemctl show --property MainPID --value orbweb")

    async def call(self, method: str, **body: object) -> dict:
        url = f"http://{self.machine.host.address}:8000/api/{method}"
        async with aiohttp.request("POST", url, json=body, headers={"X-API-Key": API_KEY}) as response:
            return (await response.json())["result"]

    async def redis(self) -> RedisClient:
        client = RedisClient(*await asyncio.open_connection(self.machine.host.address, 6379))
        assert await client("AUTH", REDIS_PASSWORD) == "OK"
        return client

    async def refuses(self, user_token: str) -> bool:
        async with await Raw.dial(f"ws://{self.machine.host.address}:8000/connection/websocket") as client:
            await client.send({"id": 1, "connect": {"token": user_token}})
            return await client.close_code() == 3500


@contextlib.asynccontextmanager
async def old_installation(released: str, directory: pathlib.Path, edit: str = "") -> AsyncIterator[Server]:
    """A running node with the file that its package has written, changed by this script for sed."""
    with hosts(1) as (host,), machine(host, "ORBWEB_SYSTEMD_ROOT", {}) as it:
        build_old_package(released, directory, it.root / "old.deb")
        shutil.copy(*assets().glob("orbweb_*.deb"), it.root / "new.deb")
        it.write("/etc/systemd/system/orbweb.service.d/test.conf", VARIABLES)
        it.boot()

        server = Server(it)
        await server.shell(f"dpkg --install /old.deb && sed -i '{edit}' {CONFIG_PATH} && systemctl enable --now orbweb")
        assert not list((it.root / "var/lib/orbweb").iterdir())
        yield server


async def test_a_single_node_keeps_all_that_it_has_acknowledged(released: str, tmp_path: pathlib.Path) -> None:
    async with old_installation(released, tmp_path) as server:
        revoked = token("dismissed", iat=int(time.time()) - 60)
        await server.call("invalidate_user_tokens", user="dismissed")
        await server.call("send", users=["alice"], data="waits")
        position = await server.call("publish", channel="chat:lobby", data="earlier")
        with contextlib.closing(await server.redis()) as client:
            await client.pipeline([*(("SETEX", key, 7200, "in") for key in SESSIONS), ("RPUSH", "jobs", *range(100))])

            # One connection counts through the whole upgrade, and sees no error and no step back.
            upgrade, count = asyncio.create_task(server.shell(UPGRADE)), 0
            while not upgrade.done():
                count += 1
                assert await client("INCR", "invoice") == count
                await asyncio.sleep(0.01)
        assert "doesn't run the new version" not in await upgrade, await upgrade

        async def check() -> None:
            with contextlib.closing(await server.redis()) as client:
                found = await client.pipeline([("EXISTS", *SESSIONS), ("LLEN", "jobs"), ("GET", "invoice")])
            assert found == [100, 100, b"%d" % count]
            for channel, data in (("#alice", "waits"), ("chat:lobby", "earlier")):
                history = await server.call("history", channel=channel, limit=10)
                assert [it["data"] for it in history["publications"]] == [data]
            assert (history["epoch"], history["offset"]) == (position["epoch"], position["offset"])
            assert await server.refuses(revoked)

        await check()
        assert await server.shell("grep -alz '^--stand-in$' /proc/[0-9]*/cmdline || true") == ""
        assert "ORBWEB_JOIN" not in await server.shell(f"cat /proc/{(await server.pid()).strip()}/environ")
        await server.shell("systemctl restart orbweb")
        await check()

        async def is_healthy() -> bool:
            said = await server.shell(f"orbweb status --api-key {API_KEY}")
            assert "warning" not in said and "critical" not in said, said
            return True

        await eventually(is_healthy, LOSS_TTL_S + DEADLINE_S, poll=1)
        assert "moving" not in await server.shell(UPGRADE), "the next upgrade is a plain restart"
        await check()


@pytest.mark.parametrize(
    ("before", "after", "reason"),
    [("/^secret/d", "", "it has no `secret`"), ("", "1i no_such_key = 1", "wouldn't start")],
    ids=["no_peer_can_join", "invalid_file"],
)
async def test_a_node_keeps_running_if_a_restart_would_lose_its_data(
    released: str, tmp_path: pathlib.Path, before: str, after: str, reason: str
) -> None:
    async with old_installation(released, tmp_path, before) as server:
        await server.call("value_set", key="key", value="kept")
        pid = await server.pid()

        said = await server.shell(f"sed -i '{after}' {CONFIG_PATH} && {UPGRADE}")
        assert "the node wasn't restarted" in said and reason in said, said
        assert await server.pid() == pid
        assert (await server.call("value_get", key="key"))["value"] == "kept"
