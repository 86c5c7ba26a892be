"""A PostgreSQL server from Debian's packages, for one test."""

import contextlib
import os
import pathlib
import signal
import subprocess
import tempfile
from collections.abc import AsyncIterator

from .node import free_port
from .programs import program
from .waiting import ProcessExited, eventually

HOST = "127.0.0.1"
DATABASE = "shop"
USER = "orbweb"
# PostgreSQL refuses to run as root. Its user keeps the capability to use root's files. Containers allow that, but no
# user namespace.
AS_USER = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "--securebits=+no_setuid_fixup", "--inh-caps=+dac_override", "--ambient-caps=+dac_override"] if os.getuid() == 0 else []


def installed(name: str) -> str:
    """The path of a PostgreSQL program. Debian puts none of them on the PATH."""
    kept = pathlib.Path("/usr/lib/postgresql")
    found = program(name) or next(map(str, sorted(kept.glob(f"*/bin/{name}"), reverse=True)), None)
    assert found, f"there is no {name}: run .ci/test setup"
    return found


class Postgres:
    """A running server with an empty database."""

    def __init__(self, directory: pathlib.Path) -> None:
        self.directory = directory
        self.port = free_port()
        self.settings = {"listen_addresses": HOST, "unix_socket_directories": "", "fsync": "off"}
        self.process: subprocess.Popen[bytes] | None = None

    @property
    def url(self) -> str:
        return f"postgres://{USER}@{HOST}:{self.port}/{DATABASE}"

    def run(self, name: str, *args: str, given: str = "") -> subprocess.CompletedProcess[str]:
        command = [*AS_USER, installed(name), *args]
        done = subprocess.run(command, capture_output=True, text=True, check=False, input=given)
        assert done.returncode == 0, f"{name}: {done.stderr}"
        return done

    def launch(self) -> None:
        data = self.directory / "data"
        if not data.exists():
            self.run("initdb", "--no-sync", "--auth=trust", f"--username={USER}", "--locale=C", f"--pgdata={data}")
        settings = {"port": self.port, **self.settings}
        args = [arg for key, value in settings.items() for arg in ("-c", f"{key}={value}")]
        with (self.directory / "postgres.log").open("ab") as log:
            command = [*AS_USER, installed("postgres"), "-D", str(data), *args]
            self.process = subprocess.Popen(command, stdout=log, stderr=log)

    def create_certificate(self) -> pathlib.Path:
        """Creates a server certificate with the commands from PostgreSQL's manual (19.9.5). Returns the CA file."""
        for args in (
            "req -new -nodes -text -out root.csr -keyout root.key -subj /CN=root.yourdomain.com",
            "x509 -req -in root.csr -text -days 3650 -extfile /etc/ssl/openssl.cnf -extensions v3_ca -signkey root.key -out root.crt",
            "req -new -nodes -text -out server.csr -keyout server.key -subj /CN=localhost",
            "x509 -req -in server.csr -text -days 365 -CA root.crt -CAkey root.key -CAcreateserial -out server.crt",
        ):
            subprocess.run(["openssl", *args.split()], cwd=self.directory, check=True, capture_output=True)
        files = {"ssl_cert_file": "server.crt", "ssl_key_file": "server.key"}
        self.settings |= {"ssl": "on"} | {key: str(self.directory / name) for key, name in files.items()}
        return self.directory / "root.crt"

    async def start(self) -> None:
        self.launch()
        await eventually(self._is_ready, what="PostgreSQL answers")

    def _is_ready(self) -> bool:
        assert self.process
        if self.process.poll() is not None:
            raise ProcessExited((self.directory / "postgres.log").read_text())
        return self.sql("SELECT 1", "postgres") == "1"

    def stop(self) -> None:
        """Stops the server and closes all its connections."""
        assert self.process
        self.process.send_signal(signal.SIGINT)
        self.process.wait()

    def sql(self, text: str, database: str = DATABASE) -> str:
        """The output of psql: the rows, with `|` between columns."""
        url = self.url.replace(f"/{DATABASE}", f"/{database}")
        args = ("--no-psqlrc", "--quiet", "--tuples-only", "--no-align", "--set=ON_ERROR_STOP=1")
        return self.run("psql", *args, url, given=text).stdout.strip()


@contextlib.asynccontextmanager
async def postgres() -> AsyncIterator[Postgres]:
    with tempfile.TemporaryDirectory(prefix="orbweb-postgres-") as directory:
        server = Postgres(pathlib.Path(directory))
        await server.start()
        try:
            server.sql(f"CREATE DATABASE {DATABASE}", "postgres")
            yield server
        finally:
            server.stop()
