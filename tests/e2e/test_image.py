"""The image of a release, as a container engine runs it. `.ci/release/check` runs these tests in their own network
namespace, so that port 8000 is free."""

import asyncio
import contextlib
import os
import pathlib
import shlex
import signal
import subprocess

import aiohttp
import pytest
from harness import ProcessExited, connect, eventually
from harness.machines import image_config
from harness.node import orbweb
from harness.settings import token

pytestmark = pytest.mark.image

TOKEN_SECRET = "t-image-0123456789abcdef0123456789abcdef"


def in_container(*args, **env):
    """The command line that runs `args` in the container, with the image's user and environment."""
    run = shlex.split(os.environ["ORBWEB_CONTAINER_RUN"])
    return [
        *run,
        *(f"--env={key}={value}" for key, value in env.items()),
        os.environ["ORBWEB_CONTAINER"],
        "--",
        *args,
    ]


async def status_code(url):
    async with aiohttp.ClientSession() as session, session.get(url) as response:
        return response.status


def pid_of(name):
    """The pid of the live process with this name. The test runs in its own PID namespace, which may have zombies."""
    for directory in pathlib.Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            _, comm, state, *_ = (directory / "stat").read_text().split()
            if comm == f"({name})" and state != "Z":
                return int(directory.name)
    raise LookupError(f"no process {name}")


def test_the_image_is_not_root_and_declares_entrypoint_ports_and_health_check():
    config = image_config()
    assert config["User"].split(":")[0] not in ("", "0", "root")
    assert config["Entrypoint"] == ["orbweb"] and config["Cmd"] == ["serve"]
    assert set(config["ExposedPorts"]) == {"8000/tcp", "7400/udp", "7400/tcp"}
    assert config["Healthcheck"]["Test"][:2] == ["CMD", "orbweb"]


async def test_a_container_serves_a_client_is_healthy_and_stops_gracefully():
    config = image_config()
    env = {"ORBWEB_TOKEN_HMAC_SECRET": TOKEN_SECRET}
    health = in_container(*config["Healthcheck"]["Test"][1:], **env)
    assert subprocess.run(health, capture_output=True).returncode != 0, "healthy before the start"
    process = subprocess.Popen(in_container(*config["Entrypoint"], *config["Cmd"], **env), stdin=subprocess.DEVNULL)
    try:

        async def ready():
            if process.poll() is not None:
                raise ProcessExited(f"the container ended with {process.returncode}")
            return await status_code("http://127.0.0.1:8000/readyz") == 200

        await eventually(ready, 15, "the container is ready")
        done = await asyncio.to_thread(subprocess.run, health, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
        who = token("alice", secret=TOKEN_SECRET)
        url = "ws://127.0.0.1:8000/connection/websocket"
        async with await connect("python", url, token=who) as alice:
            await alice.events.next("subscribed", channel="#alice", server=True)
            pid = pid_of("orbweb")
            owner = pathlib.Path(f"/proc/{pid}").stat().st_uid
            assert owner == int(config["User"].split(":")[0])
            os.kill(pid, signal.SIGTERM)
            await alice.events.next("connecting", code=3001)
        assert await asyncio.to_thread(process.wait, 15) == 0
    finally:
        process.kill()


def test_the_image_has_a_data_directory_that_its_user_can_write():
    config = image_config()
    assert "STATE_DIRECTORY=/var/lib/orbweb" in config["Env"] and list(config["Volumes"]) == ["/var/lib/orbweb"]
    subprocess.run(in_container("test", "-w", "/var/lib/orbweb"), check=True)


async def test_a_node_that_waits_for_its_peers_is_healthy():
    """Docker Swarm resolves only the names of healthy containers."""
    config = image_config()
    env = {"ORBWEB_SECRET": orbweb("secret").stdout.strip(), "ORBWEB_JOIN": "127.0.0.1:7401"}
    health = in_container(*config["Healthcheck"]["Test"][1:], **env)
    process = subprocess.Popen(in_container(*config["Entrypoint"], *config["Cmd"], **env), stdin=subprocess.DEVNULL)
    try:
        await eventually(lambda: subprocess.run(health, capture_output=True).returncode == 0, what="it is healthy")
        assert await status_code("http://127.0.0.1:8000/readyz") == 503
    finally:
        os.kill(pid_of("orbweb"), signal.SIGKILL)
        process.wait()


def test_the_image_and_the_archive_have_the_licence_notices():
    image, assets = (pathlib.Path(os.environ[it]) for it in ("ORBWEB_IMAGE_ROOT", "ORBWEB_ASSETS"))
    for directory in (image / "usr/local/share/doc/orbweb", assets / "unpacked"):
        assert "MIT" in (directory / "LICENSE").read_text() and "\nquinn" in (directory / "NOTICES").read_text()
