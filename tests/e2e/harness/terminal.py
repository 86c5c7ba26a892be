"""A reader of the manual, who types the commands of a page into one shell."""

import asyncio
import contextlib
import os
import pathlib
import re
import shlex
import textwrap
from collections.abc import AsyncIterator, Sequence

from .machines import kill_group

END = b"--- the commands have ended\n"


def commands(page: pathlib.Path) -> dict[str, str]:
    """The shell commands of each section that has some, by its heading, in the order of the page."""
    sections = {}
    for section in re.split(r"(?m)^## |\A# ", page.read_text())[1:]:
        if blocks := re.findall(r"(?s)```sh\n(.*?) *```", section):
            sections[section.partition("\n")[0]] = "".join(map(textwrap.dedent, blocks))
    return sections


class Terminal:
    def __init__(self, shell: asyncio.subprocess.Process) -> None:
        self._shell = shell

    async def type(self, text: str, answer: str = "") -> str:
        """Runs commands with `answer` as their input, and returns their output. Fails if one of them does."""
        assert self._shell.stdin and self._shell.stdout
        line = f"eval {shlex.quote(text)} <<<{shlex.quote(answer)}\nprintf %s {shlex.quote(END.decode())}\n"
        self._shell.stdin.write(line.encode())
        try:
            output = (await self._shell.stdout.readuntil(END)).removesuffix(END).decode()
        except asyncio.IncompleteReadError as error:
            raise AssertionError(f"{text}\nfailed with:\n{error.partial.decode()}") from None
        print(f"$ {text}\n{output}")
        return output


def reap_group(pid: int) -> None:
    """As process 1 of its namespace, this process inherits orphans. A machine can't stop until they are reaped."""
    with contextlib.suppress(ChildProcessError):
        while True:
            os.waitpid(-pid, 0)


@contextlib.asynccontextmanager
async def terminal(prefix: Sequence[str]) -> AsyncIterator[Terminal]:
    """Starts bash after this command prefix. Its background jobs end with it."""
    pipe, merged = asyncio.subprocess.PIPE, asyncio.subprocess.STDOUT
    shell = await asyncio.create_subprocess_exec(
        *prefix, "bash", "-e", stdin=pipe, stdout=pipe, stderr=merged, start_new_session=True, limit=1 << 20
    )
    try:
        yield Terminal(shell)
    finally:
        kill_group(shell.pid)
        await shell.wait()
        reap_group(shell.pid)
