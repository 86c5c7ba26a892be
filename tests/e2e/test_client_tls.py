"""Clients that connect to nodes over TLS, without a proxy."""

import asyncio
import pathlib
import signal
import socket
import ssl
import subprocess

import pytest
from harness import DEADLINE_S, Node, Raw, eventually, token
from harness.node import free_port, orbweb

HOST = "127.0.0.1"
# The common private key formats: SEC1, PKCS#1 and PKCS#8.
KEYS = {
    "EC PRIVATE KEY": "ecparam -name prime256v1 -genkey -noout -out",
    "RSA PRIVATE KEY": "genrsa -traditional -out",
    "PRIVATE KEY": "genpkey -algorithm ed25519 -out",
}


def openssl(args: str, *more: str) -> None:
    subprocess.run(["openssl", *args.split(), *more], check=True, capture_output=True)


def create_certificate(directory: pathlib.Path, key: str = "EC PRIVATE KEY") -> dict[str, str]:
    """Generates a key and a certificate for localhost, and returns their paths."""
    files = {"cert": str(directory / "cert.pem"), "key": str(directory / "key.pem")}
    openssl(f"{KEYS[key]} {files['key']}")
    assert f"BEGIN {key}" in pathlib.Path(files["key"]).read_text()
    openssl(
        f"req -x509 -key {files['key']} -out {files['cert']}.new -days 2 -subj /CN=localhost",
        *("-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1"),
        *("-addext", "basicConstraints=critical,CA:FALSE"),
    )
    # The node may read the file at any moment, so replace it atomically.
    pathlib.Path(f"{files['cert']}.new").rename(files["cert"])
    return files


def settings(files: dict[str, str], more: str = "") -> str:
    return f'{more}\n[client.tls]\ncert = "{files["cert"]}"\nkey = "{files["key"]}"\n'


def client_context(files: dict[str, str]) -> ssl.SSLContext:
    return ssl.create_default_context(cafile=files["cert"])


class TlsNode(Node):
    """A node that serves clients over TLS. The test queries it on the plaintext admin port."""

    def __init__(self, directory: pathlib.Path, files: dict[str, str]) -> None:
        self.admin_port = free_port()
        more = settings(files, f'admin_listen = "{HOST}:{self.admin_port}"')
        super().__init__("n1", directory, mesh=False, more=more)

    @property
    def http(self) -> str:
        return f"http://{HOST}:{self.admin_port}"

    @property
    def ws(self) -> str:
        return f"wss://localhost:{self.port}/connection/websocket"

    async def reload(self, event: str) -> None:
        output = self.log.count(event)
        self.process.send_signal(signal.SIGHUP)
        await eventually(lambda: self.log.count(event) > output, what=event)


async def http_request(port: int, request: bytes) -> bytes:
    """Sends a request and reads the response until the node closes the connection."""
    reader, writer = await asyncio.open_connection(HOST, port)
    writer.write(request)
    async with asyncio.timeout(DEADLINE_S):
        output = await reader.read()
    writer.close()
    return output


def tls_handshake(port: int, context: ssl.SSLContext) -> None:
    """Performs a TLS handshake. If it fails, the node gets a TLS alert."""
    with socket.create_connection((HOST, port), DEADLINE_S) as io:
        context.wrap_socket(io, server_hostname="localhost").close()


async def test_clients_stay_connected_while_the_certificate_is_replaced(tmp_path: pathlib.Path) -> None:
    files = create_certificate(tmp_path)
    before = client_context(files)
    node = TlsNode(tmp_path, files)
    try:
        await node.start()
        async with await Raw.dial(node.ws, ssl=before) as alice:
            await alice.connect(token=token("alice"))
            create_certificate(tmp_path)
            await node.reload("client_certificate.renewed")
            async with await Raw.dial(node.ws, ssl=client_context(files)) as bob:
                await bob.connect(token=token("bob"))
                with pytest.raises(ssl.SSLCertVerificationError):
                    await asyncio.to_thread(tls_handshake, node.port, before)
                await eventually(lambda: "refuses the certificate" in node.log, what="a line about it")
                await alice.call(subscribe={"channel": "news"})
                # Larger than one TLS record, and in total than the socket buffers.
                text = "x" * 60_000
                for number in range(20):
                    await node.call("publish", channel="news", data=[number, text])
                for number in range(20):
                    data = (await alice.receive())["push"]["pub"]["data"]
                    assert data == [number, text]

            pathlib.Path(files["key"]).write_text("nonsense")
            await node.reload("config.not_reloaded")
            assert f"{files['key']}: the file contains no key" in node.log
            await (await Raw.dial(node.ws, ssl=client_context(files))).socket.close()
        left = await node.counter("orbweb_gateway_certificate_seconds_left", certificate="node")
        assert 86_400 < left <= 2 * 86_400
    finally:
        node.kill()


async def test_clients_of_the_wrong_port_get_an_error(tmp_path: pathlib.Path) -> None:
    node = TlsNode(tmp_path, create_certificate(tmp_path))
    try:
        await node.start()
        output = await http_request(node.port, b"GET /connection/websocket HTTP/1.1\r\nhost: n1\r\n\r\n")
        assert output.startswith(b"HTTP/1.1 400 ") and b"https:// or wss://" in output
        await eventually(lambda: "a plaintext request" in node.log, what="a line about it")
        with pytest.raises((ssl.SSLError, ConnectionError)):
            await asyncio.to_thread(tls_handshake, node.admin_port, ssl.create_default_context())

        async def counted() -> bool:
            return await node.counter("orbweb_gateway_refused_tls_total") == 2

        await eventually(counted, what="both are counted")
    finally:
        node.kill()


async def test_cli_commands_reach_a_tls_only_node(tmp_path: pathlib.Path) -> None:
    files = create_certificate(tmp_path)
    node = Node("n1", tmp_path, mesh=False, more=settings(files))
    config = ["--config", str(node.config_path)]
    listen = {"ORBWEB_LISTEN": f"{HOST}:{node.port}"}
    try:
        node.launch()

        def request_once() -> str:
            done = orbweb("status", *config, env=listen, check=False)
            return done.stdout if done.returncode == 0 else ""

        assert f"https://{HOST}:{node.port}" in await eventually(request_once, what="a status")
        named = ["status", "--node", f"https://localhost:{node.port}", *config]
        assert "n1" in orbweb(*named, env={"SSL_CERT_FILE": files["cert"]}).stdout
        refused = orbweb(*named, check=False)
        assert refused.returncode == 1 and "certificate" in refused.stderr
        assert "has left" in orbweb("drain", *config, env=listen, check=False).stdout
        assert await node.exit_code() == 0
    finally:
        if node.running:
            node.kill()


def test_all_key_formats_are_read_and_errors_name_the_invalid_file(tmp_path: pathlib.Path) -> None:
    config = tmp_path / "orbweb.toml"

    def check(files: dict[str, str]) -> str:
        config.write_text(f'[token]\nhmac_secret = "{"x1" * 20}"\n' + settings(files))
        done = orbweb("config", "check", str(config), check=False)
        return "" if done.returncode == 0 else done.stdout + done.stderr

    for kind in KEYS:
        files = create_certificate(tmp_path, kind)
        assert check(files) == "", kind
    other = tmp_path / "other.pem"
    openssl(f"{KEYS['PRIVATE KEY']} {other}")
    output = check({**files, "key": str(other)})
    assert "client.tls.key" in output and str(other) in output and "not the key" in output
    output = check({**files, "cert": "/nonexistent"})
    assert "client.tls.cert" in output and "/nonexistent" in output
