"""Released versions of the Python SDK, each in its own venv, driven by `old_sdk_driver.py`."""

import asyncio
import fcntl
import json
import pathlib
import shutil
import subprocess
import sys
from typing import Self

from .events import Events

E2E = pathlib.Path(__file__).parents[1]
VENVS = pathlib.Path("target/e2e/old").resolve()


def interpreter(version: str) -> str:
    """The Python interpreter that has this version of the SDK."""
    return str(VENVS / version / "bin" / "python")


def install(version: str) -> None:
    """Installs a version if it is missing. Parallel test processes install one at a time."""
    wanted = E2E / f"requirements-python-sdk-{version}.txt"
    venv = VENVS / version
    installed = venv / "installed.txt"
    VENVS.mkdir(parents=True, exist_ok=True)
    with (VENVS / f"{version}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if installed.exists() and installed.read_text() == wanted.read_text():
            return
        shutil.rmtree(venv, ignore_errors=True)
        pip = [interpreter(version), "-m", "pip", "install", "--quiet", "--no-input", "--no-deps"]
        for command in ([sys.executable, "-m", "venv", str(venv)], [*pip, "-r", str(wanted)]):
            done = subprocess.run(command, check=False, capture_output=True, text=True)
            assert done.returncode == 0, f"{wanted.name} can't be installed: {done.stdout}{done.stderr}"
        shutil.copy(wanted, installed)


class OldClient:
    """One connection of a released SDK. `events` has its events."""

    def __init__(self, version: str, url: str, token: str, *channels: str, protobuf: bool = False) -> None:
        self.events = Events()
        self._command = [interpreter(version), str(E2E / "harness" / "old_sdk_driver.py")]
        self._command += ["protobuf" if protobuf else "json", url, token, *channels]

    async def __aenter__(self) -> Self:
        pipe = asyncio.subprocess.PIPE
        self._process = await asyncio.create_subprocess_exec(*self._command, stdout=pipe)
        self._reader = asyncio.ensure_future(self._read())
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes the connection by stopping its process."""
        if self._process.returncode is None:
            self._process.kill()
        await self._process.wait()
        await self._reader

    async def _read(self) -> None:
        assert self._process.stdout is not None
        async for line in self._process.stdout:
            self.events.record(**json.loads(line))
