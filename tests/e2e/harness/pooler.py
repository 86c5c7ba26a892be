"""PgBouncer in front of a PostgreSQL server, for one test."""

import contextlib
import pathlib
import subprocess
import tempfile
from collections.abc import AsyncIterator

from .node import free_port
from .postgres import AS_USER, DATABASE, HOST, USER, Postgres
from .programs import program
from .waiting import eventually


def launch(directory: pathlib.Path, port: int, server: Postgres, mode: str) -> subprocess.Popen[bytes]:
    path = program("pgbouncer")
    assert path, "there is no pgbouncer: run .ci/test setup"
    (directory / "users").write_text(f'"{USER}" ""\n')
    settings = {
        "listen_addr": HOST,
        "listen_port": port,
        "unix_socket_dir": "",
        "auth_type": "trust",
        "auth_file": directory / "users",
        "pool_mode": mode,
    }
    lines = ["[databases]", f"{DATABASE} = host={HOST} port={server.port}", "[pgbouncer]"]
    lines += [f"{key} = {value}" for key, value in settings.items()]
    (directory / "ini").write_text("\n".join(lines))
    with (directory / "log").open("wb") as log:
        return subprocess.Popen([*AS_USER, path, str(directory / "ini")], stdout=log, stderr=log)


@contextlib.asynccontextmanager
async def pooled(server: Postgres, mode: str) -> AsyncIterator[str]:
    """The URL of the database through a pooler in this mode, `session` or `transaction`."""
    with tempfile.TemporaryDirectory(prefix="orbweb-pooler-") as name:
        directory, port = pathlib.Path(name), free_port()
        process = launch(directory, port, server, mode)
        try:
            await eventually(lambda: "process up" in (directory / "log").read_text(), what="PgBouncer listens")
            yield f"postgres://{USER}@{HOST}:{port}/{DATABASE}"
        finally:
            process.kill()
            process.wait()
