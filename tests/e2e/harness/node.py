"""One node: a real process with its ports and log, and an HTTP client for it."""

import asyncio
import os
import pathlib
import random
import secrets
import shutil
import signal
import socket
import subprocess

import aiohttp

from . import settings
from .waiting import DEADLINE_S, POLL_S, ProcessExited, eventually

BINARY = pathlib.Path(os.environ.get("ORBWEB_BINARY", "target/debug/orbweb")).resolve()
# Error codes after which a publish may be retried.
TEMPORARY = (100, 111)
# Below Linux's ephemeral port range, so that no other socket takes a port before its node binds it.
ALL_PORTS = range(12_000, 32_768)
# Each worker of pytest-xdist ("gw0", "gw1", …) has its own ports: a port is unbound until its node starts, and
# between two starts.
WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
PORTS = ALL_PORTS[WORKER :: int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))]
_given_ports = set()


def free_port(host="127.0.0.1"):
    """A port that is free for TCP and UDP, and not assigned to another node of this run."""
    while True:
        port = random.SystemRandom().choice(PORTS)
        with (
            socket.socket(socket.AF_INET, socket.SOCK_STREAM) as tcp,
            socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp,
        ):
            try:
                tcp.bind((host, port))
                udp.bind((host, port))
            except OSError:
                continue
        if port not in _given_ports:
            _given_ports.add(port)
            return port


def orbweb(*arguments, within=DEADLINE_S, env=None, check=True):
    """Runs a subcommand of the binary to completion and returns the finished process."""
    done = subprocess.run(
        [str(BINARY), *arguments],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=within,
        env={**clean_environment(), **(env or {})},
    )
    if check:
        assert done.returncode == 0, f"orbweb {arguments}: {done.stdout}{done.stderr}"
    return done


def clean_environment():
    """The environment without node settings, except a drain notice of zero: no load balancer needs one here."""
    kept = {key: value for key, value in os.environ.items() if not key.startswith("ORBWEB_")}
    kept.pop("STATE_DIRECTORY", None)
    return {**kept, "RUST_BACKTRACE": "1", "NO_COLOR": "1", "ORBWEB_DRAIN_NOTICE": "0s"}


def thread_settings(one_thread):
    """With ORBWEB_E2E_CORES, every node has that many shards, and half as many worker threads, like a large machine."""
    if cores := int(os.environ.get("ORBWEB_E2E_CORES", "0")):
        return {"ORBWEB_CLIENT_SHARDS": str(cores), "ORBWEB_WORKER_THREADS": str(cores // 2)}
    return {"ORBWEB_CLIENT_SHARDS": "1"} if one_thread else {}


class Node:
    """A node, running or not. Each start is a new incarnation."""

    # Set by `open_redis`.
    redis_port: int

    def __init__(
        self,
        name,
        directory,
        secret=None,
        join=(),
        host="127.0.0.1",
        listen_host=None,
        args=(),
        more="",
        config=None,
        prefix=(),
        mesh=True,
        lifelines=True,
        one_thread=False,
        binary=BINARY,
        disk=True,
    ):
        self.name = name
        self.directory = pathlib.Path(directory)
        self.host = host
        self.port = free_port()
        self.mesh_port = free_port()
        self.listen_host = listen_host or host
        self.secret = secret
        self.join = list(join)
        self.args = list(args)
        self.prefix = list(prefix)
        self.mesh = mesh
        self.lifelines = lifelines
        self.one_thread = one_thread
        # A test may replace it between two starts, as an upgrade does.
        self.binary = pathlib.Path(binary)
        # The default of `data_dir`, as under systemd. Without a disk, the node forgets everything when it exits.
        self.data_dir = self.directory / f"{name}.{self.port}.data"
        self.disk = disk
        self._tcp_blocker = None
        self.full_args = None
        self.process = None
        self.starts = 0
        self.config_path = self.directory / f"{name}.toml"
        self.config_path.write_text(settings.config(more) if config is None else config)

    def __repr__(self):
        return f"<{self.name} {self.host}:{self.port} mesh {self.mesh_port}>"

    @property
    def http(self):
        return f"http://{self.host}:{self.port}"

    @property
    def ws(self):
        return f"ws://{self.host}:{self.port}/connection/websocket"

    @property
    def mesh_address(self):
        return f"{self.host}:{self.mesh_port}"

    @property
    def log_path(self):
        # The file name includes the port, so that two nodes with the same name have separate logs.
        return self.directory / f"{self.name}.{self.port}.{self.starts}.log"

    @property
    def log(self):
        return self.log_path.read_text(errors="replace") if self.log_path.exists() else ""

    async def wait_for_log(self, *fragments):
        """Waits until the log contains these strings. A node responds before it writes its log."""
        await eventually(lambda: all(fragment in self.log for fragment in fragments), what=f"the log has {fragments}")

    @property
    def pid(self):
        return self.process.pid

    @property
    def running(self):
        return self.process is not None and self.process.poll() is None

    def move(self):
        """Assigns new ports to the node, effective at its next start."""
        self.port, self.mesh_port = free_port(), free_port()

    def wipe(self):
        """Deletes the data directory of a stopped node, as if its machine were replaced."""
        assert not self.running, f"{self} runs"
        if self.data_dir.exists():
            shutil.rmtree(self.data_dir)
        return self

    def storage_settings(self):
        if self.disk:
            return {"STATE_DIRECTORY": str(self.data_dir)}
        # Release 0.7 would take "none" for a path, and has no directory by default.
        return {} if self.binary.parent.name == "released" else {"ORBWEB_DATA_DIR": "none"}

    def command(self):
        if self.full_args is not None:
            return [*self.prefix, str(self.binary), *self.full_args]
        args = [*self.prefix, str(self.binary), "serve", "--name", self.name]
        args += ["--listen", f"{self.listen_host}:{self.port}", "--config", str(self.config_path)]
        if self.mesh:
            args += ["--mesh-listen", self.mesh_address]
            if self.secret is not None:
                args += ["--secret-file", str(self.secret)]
            for seed in self.join:
                args += ["--join", seed if isinstance(seed, str) else seed.mesh_address]
        return args + self.args

    def launch(self):
        """Starts the process and doesn't wait for it."""
        assert not self.running, f"{self} runs already"
        self.starts += 1
        if not self.lifelines and self._tcp_blocker is None:
            self._occupy_tcp_port()
        with self.log_path.open("wb") as log:
            self.process = subprocess.Popen(
                self.command(),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                env=clean_environment() | thread_settings(self.one_thread) | self.storage_settings(),
                start_new_session=True,
            )
        return self

    def _occupy_tcp_port(self):
        """Binds the TCP port with the mesh port's number without listening on it, so that the node runs without
        liveness connections."""
        self._tcp_blocker = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
        self._tcp_blocker.bind((self.host, self.mesh_port))

    async def start(self, within=DEADLINE_S):
        """Starts the process and waits until it is ready to serve."""
        self.launch()
        await self.ready(within)
        return self

    async def ready(self, within=DEADLINE_S, poll=POLL_S):
        async def is_ready():
            if not self.running:
                raise ProcessExited(f"{self} exited with {self.process.returncode}:\n{self.log}")
            return await self.get_status_code("/readyz") == 200

        await eventually(is_ready, within, f"{self.name} ready", poll)

    def kill(self):
        """SIGKILL: the node can't react to it."""
        self.process.send_signal(signal.SIGKILL)
        # With a timeout, Python would poll, and the poll interval would add to the times that tests measure.
        self.process.wait()

    def terminate(self):
        """SIGTERM: the node is asked to drain."""
        self.process.send_signal(signal.SIGTERM)

    def pause(self):
        """SIGSTOP: the process is suspended, but its kernel still responds on its sockets."""
        self.process.send_signal(signal.SIGSTOP)
        if self.running:
            # The other threads go on until the one that gets the signal is scheduled.
            os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def resume(self):
        self.process.send_signal(signal.SIGCONT)

    async def exit_code(self, within=DEADLINE_S):
        """Waits for the process to exit."""
        try:
            return await asyncio.to_thread(self.process.wait, within)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"{self} still runs after {within} s:\n{self.log[-4000:]}") from None

    async def get_status_code(self, path, **headers):
        async with aiohttp.ClientSession() as session:
            timeout = aiohttp.ClientTimeout(total=DEADLINE_S)
            async with session.get(self.http + path, headers=headers, timeout=timeout) as response:
                await response.read()
                return response.status

    async def get(self, path, **params):
        """The result of a GET request to the server API."""
        async with aiohttp.ClientSession(headers={"X-API-Key": settings.API_KEY}) as session:
            timeout = aiohttp.ClientTimeout(total=DEADLINE_S)
            async with session.get(self.http + path, params=params, timeout=timeout) as response:
                assert response.status == 200, f"{path}: {response.status} {await response.text()}"
                return (await response.json())["result"]

    async def post(self, method, /, **body):
        """The response to a server API call: a result or an error."""
        async with aiohttp.ClientSession(headers={"X-API-Key": settings.API_KEY}) as session:
            timeout = aiohttp.ClientTimeout(total=DEADLINE_S)
            url = f"{self.http}/api/{method}"
            async with session.post(url, json=body, timeout=timeout) as response:
                assert response.status == 200, f"{url}: {response.status} {await response.text()}"
                return await response.json()

    async def call(self, method, /, **body):
        """The result of a server API call."""
        response = await self.post(method, **body)
        assert "error" not in response, response
        return response["result"]

    async def publish_until_acknowledged(self, channel, data, within=DEADLINE_S):
        """Publishes and returns the result. Retries on temporary errors. All attempts have the same idempotency
        key, so the data is published once."""
        key = secrets.token_hex(8)

        async def acknowledged():
            response = await self.post("publish", channel=channel, data=data, idempotency_key=key)
            assert response.get("error", {}).get("code") in (None, *TEMPORARY), response
            return response.get("result")

        return await eventually(acknowledged, within, f"{self.name} acknowledges")

    async def metrics(self):
        """The text of /metrics."""
        async with aiohttp.ClientSession() as session:
            async with session.get(self.http + "/metrics") as response:
                assert response.status == 200
                return await response.text()

    async def counter(self, name, **labels):
        """The value of one metric, or 0 if it is absent."""
        wanted = {f'{label}="{value}"' for label, value in labels.items()}
        for line in (await self.metrics()).splitlines():
            written, _, value = line.rpartition(" ")
            found, _, rest = written.partition("{")
            if found == name and set(rest.rstrip("}").split(",")) - {""} == wanted:
                return float(value)
        return 0

    async def status(self):
        return await self.get("/api/status")

    async def members(self):
        """Name → status as this node reports it, for each node in its view."""
        nodes = (await self.status())["nodes"]
        return {node["name"]: node for node in nodes if node["state"] == "up"}

    async def owner(self, key):
        """The name of a key's owner, in this node's view."""
        return (await self.placement(key))[0]

    async def placement(self, key):
        """The names of a key's owner and followers, in this node's view."""
        found = await self.get("/api/owner", key=key)
        return [node["name"] for node in [found["owner"], *found["successors"]]]

    async def incarnation(self, name):
        """Another node's incarnation as this node knows it, or `None` if that node isn't up."""
        return (await self.members()).get(name, {}).get("incarnation")

    def cpu_seconds(self):
        """CPU time that the process has used."""
        fields = pathlib.Path(f"/proc/{self.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def memory_bytes(self):
        """Resident memory of the process."""
        pages = int(pathlib.Path(f"/proc/{self.pid}/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE")

    def anonymous_bytes(self):
        """Resident memory without file-backed pages, such as the binary, which the kernel can reclaim."""
        _, resident, shared, *_ = pathlib.Path(f"/proc/{self.pid}/statm").read_text().split()
        return (int(resident) - int(shared)) * os.sysconf("SC_PAGE_SIZE")

    def pss_bytes(self):
        """Proportional set size (PSS): resident memory, with shared pages counted proportionally."""
        lines = pathlib.Path(f"/proc/{self.pid}/smaps_rollup").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith("Pss:")) * 1024
