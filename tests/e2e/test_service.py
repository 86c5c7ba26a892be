"""A node notifies systemd, here a mock socket, of its state, and systemd accepts the unit file."""

import asyncio
import contextlib
import pathlib
import re
import shutil
import signal
import socket
import subprocess
from collections.abc import Iterator

import pytest
from harness import DEADLINE_S, cluster, connect, token
from harness.node import BINARY
from harness.skips import NO_SYSTEMD

UNIT = pathlib.Path(__file__).parents[2] / "docs" / "deploy" / "orbweb.service"


class Manager:
    """A mock service manager that only receives notifications."""

    def __init__(self, address: str) -> None:
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.socket.bind(address)
        self.socket.setblocking(False)

    async def receive(self, pattern: str, within: float = DEADLINE_S) -> re.Match[str]:
        """Returns the next message that matches, and skips the others."""
        async with asyncio.timeout(within):
            while True:
                message = (await asyncio.get_running_loop().sock_recv(self.socket, 4096)).decode()
                if found := re.fullmatch(pattern, message):
                    return found


@contextlib.contextmanager
def manager(monkeypatch: pytest.MonkeyPatch, name: str, **more: str) -> Iterator[Manager]:
    """Starts a mock service manager for all nodes of the test. `name` is a path, or `@` and an abstract name."""
    listener = Manager("\0" + name[1:] if name.startswith("@") else name)
    for variable, value in {"NOTIFY_SOCKET": name, **more}.items():
        monkeypatch.setenv(variable, value)
    with listener.socket:
        yield listener


async def test_a_node_notifies_systemd_of_its_lifecycle(
    monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path
) -> None:
    with manager(monkeypatch, str(tmp_path / "notify"), WATCHDOG_USEC="1000000") as systemd:
        async with cluster(1, mesh=False) as c:
            await systemd.receive(r"READY=1\nSTATUS=1 node, 0 clients")
            await systemd.receive("WATCHDOG=1")
            async with await connect("python", c[0], token=token("alice")):
                await systemd.receive("STATUS=1 node, 1 client")
            c[0].process.send_signal(signal.SIGHUP)
            await systemd.receive(r"RELOADING=1\nMONOTONIC_USEC=\d+")
            await systemd.receive("READY=1")
            c[0].terminate()
            await systemd.receive("STOPPING=1")
            assert await c[0].exit_code() == 0


async def test_a_starting_node_reports_what_it_waits_for(
    monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path
) -> None:
    with manager(monkeypatch, f"@orbweb-{tmp_path.name}-{id(tmp_path)}") as systemd:
        async with cluster(2, start=False) as c:
            c[1].launch()
            await systemd.receive(r"STATUS=isn't ready: .*sees too few nodes to serve.*")
            c[0].launch()
            await systemd.receive(r"READY=1\nSTATUS=2 nodes, 0 clients")


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason=NO_SYSTEMD)
def test_systemd_accepts_the_unit(tmp_path: pathlib.Path) -> None:
    unit = tmp_path / UNIT.name
    unit.write_text(UNIT.read_text().replace("/usr/local/bin/orbweb", str(BINARY)))
    for args in (["verify", "--man=no"], ["security", "--offline=true", "--threshold=20", "--no-pager"]):
        checked = subprocess.run(["systemd-analyze", *args, str(unit)], capture_output=True, text=True, check=False)
        assert (checked.returncode, checked.stderr) == (0, ""), checked
