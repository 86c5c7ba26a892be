"""nginx, HAProxy and Caddy in front of a cluster, configured by the examples in docs/deploy/proxies."""

import asyncio
import contextlib
import dataclasses
import itertools
import os
import pathlib
import subprocess
from collections.abc import AsyncIterator, Callable

from .cluster import Cluster
from .node import free_port
from .programs import program
from .waiting import DEADLINE_S, ProcessExited, eventually

EXAMPLES = pathlib.Path(__file__).parents[3] / "docs" / "deploy" / "proxies"
HOST = "127.0.0.1"


@dataclasses.dataclass(frozen=True)
class Proxy:
    """A running proxy."""

    name: str
    port: int
    # 0 = none.
    api_port: int
    directory: pathlib.Path

    @property
    def ws(self) -> str:
        return f"wss://localhost:{self.port}/connection/websocket"

    @property
    def http(self) -> str:
        """The base URL of the server API, which `api` and `call` use."""
        return f"http://{HOST}:{self.api_port}"

    @property
    def ca_file(self) -> str:
        """The CA certificate that clients must trust."""
        return str(self.directory / "cert.pem")

    @property
    def log_path(self) -> pathlib.Path:
        return self.directory / f"{self.name}.log"


@dataclasses.dataclass(frozen=True)
class Kind:
    """How to start one proxy, and what the tests replace in its example configuration besides the node addresses."""

    program: str
    example: str
    arguments: Callable[[pathlib.Path, pathlib.Path], list[str]]
    replaced: Callable[[Proxy], dict[str, str]]
    # Whether the example has a listener for the server API.
    has_api_listener: bool = True


def nginx(proxy: Proxy) -> dict[str, str]:
    kept = "\n".join(f"    {kind}_temp_path {proxy.directory}/{kind};" for kind in TEMPORARY)
    return {
        "listen 443 ssl": f"listen {HOST}:{proxy.port} ssl",
        "listen 127.0.0.1:8000": f"listen {HOST}:{proxy.api_port}",
        "/etc/ssl/orbweb": str(proxy.directory),
        "/var/log/nginx": str(proxy.directory),
        "http {": f"http {{\n{kept}",
    }


def haproxy(proxy: Proxy) -> dict[str, str]:
    return {
        "bind :443": f"bind {HOST}:{proxy.port}",
        "bind 127.0.0.1:8000": f"bind {HOST}:{proxy.api_port}",
        "/etc/ssl/orbweb": str(proxy.directory),
        "maxconn 50000": "maxconn 2000",
        # This user and group may not exist here, and only root can switch to them.
        "    user haproxy\n    group haproxy\n": "",
    }


def balancer(proxy: Proxy) -> dict[str, str]:
    return {**haproxy(proxy), "retries 3": "retries 0", "retry-on conn-failure": "retry-on none"}


def caddy(proxy: Proxy) -> dict[str, str]:
    # Without these options, Caddy also listens on port 80 and on an admin port.
    options = "{\n\tadmin off\n\tauto_https disable_redirects\n}\n"
    own = f"\tbind {HOST}\n\ttls {proxy.directory}/cert.pem {proxy.directory}/key.pem"
    return {"chat.example.org {": f"{options}\nlocalhost:{proxy.port} {{\n{own}"}


def run_haproxy(config: pathlib.Path, _directory: pathlib.Path) -> list[str]:
    return ["-db", "-f", str(config)]


# The kinds of temporary files that nginx writes.
TEMPORARY = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
# The proxies that have an example configuration.
PROXIES = ("nginx", "haproxy", "caddy")
KINDS = {
    "nginx": Kind(
        "nginx",
        "nginx.conf",
        lambda config, directory: [
            *("-e", "stderr", "-p", str(directory), "-c", str(config)),
            *("-g", f"daemon off; pid {directory}/nginx.pid; error_log stderr;"),
        ],
        nginx,
    ),
    "haproxy": Kind("haproxy", "haproxy.cfg", run_haproxy, haproxy),
    # Like many load balancers, it only does health checks, and never retries.
    "balancer": Kind("haproxy", "haproxy.cfg", run_haproxy, balancer),
    "caddy": Kind(
        "caddy",
        "Caddyfile",
        lambda config, _: ["run", "--adapter", "caddyfile", "--config", str(config)],
        caddy,
        has_api_listener=False,
    ),
}


def certificate(directory: pathlib.Path) -> None:
    """A certificate for localhost, in the formats that the proxies need."""
    args = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=localhost"
    names = ["-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1"]
    files = ["-keyout", str(directory / "key.pem"), "-out", str(directory / "cert.pem")]
    subprocess.run(["openssl", *args.split(), *names, *files], check=True, capture_output=True)
    both = (directory / "cert.pem").read_text() + (directory / "key.pem").read_text()
    (directory / "cert-and-key.pem").write_text(both)


def configure(proxy: Proxy, kind: Kind, nodes: Cluster, more: dict[str, str]) -> pathlib.Path:
    """The example configuration, with the test's ports, paths and other replacements."""
    text = (EXAMPLES / kind.example).read_text()
    behind = (f"{node.host}:{node.port}" for node in itertools.cycle(nodes))
    replaced = dict(zip((f"10.0.0.{number}:8000" for number in (1, 2, 3)), behind))
    for written, wanted in {**replaced, **kind.replaced(proxy), **more}.items():
        assert written in text, f"{kind.example} no longer has {written!r}"
        text = text.replace(written, wanted)
    assert "10.0.0." not in text, "an address of another machine is left"
    path = proxy.directory / kind.example
    path.write_text(text)
    return path


def start(proxy: Proxy, kind: Kind, nodes: Cluster, more: dict[str, str]) -> subprocess.Popen[bytes]:
    path = program(kind.program)
    assert path, f"{kind.program} is missing: `.ci/test setup` brings it"
    args = kind.arguments(configure(proxy, kind, nodes, more), proxy.directory)
    with proxy.log_path.open("wb") as log:
        return subprocess.Popen(
            [path, *args],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=subprocess.STDOUT,
            # Caddy stores its state there.
            env={**os.environ, "XDG_DATA_HOME": str(proxy.directory), "XDG_CONFIG_HOME": str(proxy.directory)},
            start_new_session=True,
        )


@contextlib.asynccontextmanager
async def proxied(name: str, nodes: Cluster, more: dict[str, str] | None = None) -> AsyncIterator[Proxy]:
    """Runs a proxy in front of a cluster's nodes. `more` are further replacements in its example configuration."""
    directory = nodes.directory / name
    directory.mkdir()
    certificate(directory)
    kind = KINDS[name]
    proxy = Proxy(name, free_port(), free_port() if kind.has_api_listener else 0, directory)
    process = start(proxy, kind, nodes, more or {})

    async def listens() -> bool:
        if process.poll() is not None:
            raise ProcessExited(f"{name} exited with {process.returncode}")
        _, writer = await asyncio.open_connection(HOST, proxy.port)
        writer.close()
        return True

    try:
        await eventually(listens, what=f"{name} listens")
        yield proxy
    except BaseException:
        print(f"--- {name}\n{proxy.log_path.read_text(errors='replace')[-4000:]}")
        raise
    finally:
        process.terminate()
        await asyncio.to_thread(process.wait, DEADLINE_S)
