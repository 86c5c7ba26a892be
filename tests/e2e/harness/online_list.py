"""The PHP application `php/online_list.php` on three hosts: with nodes, or with GatewayWorker's Register and Gateways.

With `WORKERMAN_ORIGINALS=DIR`, the workers are GatewayWorker's own, which Composer has installed there.
"""

import asyncio
import contextlib
import json
import os
import pathlib
import signal
import subprocess
import tempfile
from collections.abc import AsyncIterator

import websockets

from .cluster import Cluster, cluster
from .gatewayworker import SECRET
from .hosts import Host, hosts
from .php import PHP
from .waiting import eventually

ORIGINALS = os.environ.get("WORKERMAN_ORIGINALS")
HAS_ORIGINALS = bool(ORIGINALS)


class Part:
    """A PHP process of the application with its children: a Register, a Gateway or a worker."""

    def __init__(self, kind: str, host: Host, registers: list[str], directory: pathlib.Path) -> None:
        self.files = directory / f"{host.name}-{kind}"
        script = "online_list_original.php" if HAS_ORIGINALS else "online_list_worker.php"
        # Workerman locks its start file, so each part needs its own.
        self.files.with_suffix(".php").write_text(f"<?php require '{PHP / script}';")
        self.command = [*host.prefix, "php", str(self.files.with_suffix(".php")), "start"]
        part = {"installed": ORIGINALS, "files": str(self.files), "kind": kind, "address": host.address}
        part_json = json.dumps({**part, "registers": registers, "secret": SECRET})
        self.environment = {**os.environ, "PART": part_json, "ONLINE_LIST": str(directory / "online")}
        self.launch()

    def launch(self) -> None:
        self.files.with_suffix(".pid").unlink(missing_ok=True)
        with self.files.with_suffix(".log").open("ab") as log:
            self.process = subprocess.Popen(
                self.command,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def pause(self) -> None:
        # Workerman's master would replace a stopped child, so it stops first and continues last.
        self.process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED)
        os.killpg(self.process.pid, signal.SIGSTOP)

    def resume(self) -> None:
        for status in pathlib.Path("/proc").glob("[0-9]*/status"):
            with contextlib.suppress(OSError):
                if f"PPid:\t{self.process.pid}\n" in status.read_text():
                    os.kill(int(status.parent.name), signal.SIGCONT)
        self.process.send_signal(signal.SIGCONT)

    def kill(self) -> None:
        if self.process.returncode is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()

    def terminate(self) -> None:
        self.process.terminate()

    async def exit_code(self) -> int:
        return await asyncio.to_thread(self.process.wait)


class Page:
    """A page that logs in. When it loses its connection, it tries the next machine at once, unless its user leaves."""

    def __init__(self, uid: str, machines: list[Host], at: int, returns: bool) -> None:
        self.uid, self.machines, self.at, self.returns = uid, machines, at, returns
        self.socket: websockets.ClientConnection | None = None
        self.logins = 0
        self.ticks = 0
        self.received: list[str] = []
        self.task = asyncio.create_task(self.run())

    async def run(self) -> None:
        while self.returns or not self.logins:
            with contextlib.suppress(OSError, websockets.WebSocketException):
                url = f"ws://{self.machines[self.at].address}:8282"
                async with websockets.connect(url, proxy=None, ping_interval=None, close_timeout=0) as socket:
                    await socket.send(f"login {self.uid}")
                    await self.read(socket)
            self.socket = None
            if self.logins:
                self.at = (self.at + 1) % len(self.machines)
            else:
                await asyncio.sleep(0.1)

    async def read(self, socket: websockets.ClientConnection) -> None:
        async for message in socket:
            if self.socket is None:
                self.socket, self.logins = socket, self.logins + 1
            if message == "tick":
                self.ticks += 1
            else:
                self.received.append(str(message))

    async def send(self, message: str) -> None:
        assert self.socket, f"{self.uid} isn't connected"
        await self.socket.send(message)


class Application:
    """`gateways` has a node or a PHP Gateway for each machine, and `workers` a worker."""

    def __init__(self, machines: list[Host], directory: pathlib.Path) -> None:
        self.machines, self.directory = machines, directory
        self.nodes: Cluster | None = None
        self.gateways: list = []
        self.workers: list[Part] = []
        self.pages: list[Page] = []

    async def open_page(self, uid: str, at: int, returns: bool = True) -> Page:
        page = Page(uid, self.machines, at, returns)
        self.pages.append(page)
        await eventually(lambda: page.logins, what=f"{uid} is logged in")
        return page

    def online(self) -> set[str]:
        """The application's online list."""
        return {row.name for row in (self.directory / "online").iterdir() if row.read_text() == "online"}

    async def has_workers(self, at: int) -> None:
        """Waits until the gateway of a machine is ready, and has the workers that it should have."""
        if self.nodes is None:
            # The Gateway's connections from the three workers.
            command = [*self.machines[at].prefix, "ss", "-Htn", "state", "established", "sport = :2900"]

            def count_hosts() -> int:
                lines = subprocess.check_output(command, text=True).splitlines()
                return len({line.split()[-1].rpartition(":")[0] for line in lines})

            await eventually(lambda: count_hosts() == len(self.workers), what="all workers are connected")
        else:
            node = self.gateways[at]
            await node.ready()
            shared = not any("workers_listen" in argument for argument in node.args)
            count = 1 if shared else len(self.workers)
            await eventually(lambda: node.log.count("gatewayworker.worker_came") >= count, what="its workers")


@contextlib.asynccontextmanager
async def application(original: bool = False, own_addresses: bool = False, *settings: str) -> AsyncIterator[Application]:
    """Starts the application. `settings` are those of the nodes, such as `partition=majority`."""
    async with contextlib.AsyncExitStack() as stack:
        machines = stack.enter_context(hosts(3))
        directory = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="orbweb-php-")))
        (directory / "online").mkdir()
        app = Application(machines, directory)
        registers = [f"{machines[0].address if original or own_addresses else '127.0.0.1'}:1236"]

        def start(kind: str, host: Host) -> Part:
            part = Part(kind, host, registers, directory)
            stack.callback(part.kill)
            return part

        if original:
            start("register", machines[0])
            app.gateways = [start("gateway", host) for host in machines]
        else:
            app.nodes = nodes = await stack.enter_async_context(cluster(0))
            for host in machines:
                own = ["gatewayworker.listen=0.0.0.0:8282", f"gatewayworker.secret={SECRET}", *settings]
                own += [f"gatewayworker.workers_listen={host.address}:1236"] * own_addresses
                nodes.node(host.name, host=host.address, prefix=host.prefix, args=[f"--set={it}" for it in own])
            nodes.seed_with_all_peers()
            app.gateways = [node.launch() for node in nodes]
            await nodes.wait_healthy()
            await nodes.wait_for_liveness_connections()
        app.workers = [start("worker", host) for host in machines]
        try:
            for at in range(len(machines)):
                await app.has_workers(at)
            yield app
        except BaseException:
            for log in sorted(directory.glob("*.log")):
                print(f"--- {log.name}\n{log.read_text()[-2000:]}")
            raise
        finally:
            for page in app.pages:
                page.task.cancel()
            await asyncio.gather(*(page.task for page in app.pages), return_exceptions=True)
