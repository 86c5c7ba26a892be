"""What an operator does at a terminal: reads the reports of a cluster, and follows their advice."""

import asyncio
import subprocess

from .node import BINARY, Node, clean_environment
from .settings import API_KEY
from .waiting import DEADLINE_S, eventually

# With this limit, `orbweb doctor` is content with the open files of any machine.
FEW_CLIENTS = "client.connections_max=1000"
# A loss of data is a finding for this long.
LOSS_TTL_S = 90


def setting(*settings: str) -> list[str]:
    """The flags for these settings, each as KEY=VALUE."""
    return [word for it in settings for word in ("--set", it)]


async def run(node: Node, *words: str, typed: str = "") -> tuple[int, str]:
    """Runs a subcommand against a node. Returns its exit code and its output."""
    done = await asyncio.to_thread(
        subprocess.run,
        [str(BINARY), *words],
        input=typed,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=3 * DEADLINE_S,
        env=clean_environment() | {"ORBWEB_NODE": node.http, "ORBWEB_API_KEY": API_KEY},
    )
    return done.returncode, done.stdout


async def advises(node: Node, *texts: str) -> None:
    """Waits until `orbweb status` and `orbweb doctor` together say all of these."""

    async def has_said() -> bool:
        said = (await run(node, "status"))[1] + (await run(node, "doctor"))[1]
        assert all(text in said for text in texts), said
        return True

    await eventually(has_said, what=f"the advice {texts}", poll=0.2)


async def ends_healthy(node: Node) -> None:
    """Waits until `orbweb status` has no warning, and `orbweb doctor` finds no problem."""

    async def is_healthy() -> bool:
        for command in ("status", "doctor"):
            code, said = await run(node, command)
            assert code == 0 and "warning" not in said and "critical" not in said, said
        return True

    await eventually(is_healthy, LOSS_TTL_S + DEADLINE_S, poll=0.2)


async def restart(node: Node, *settings: str) -> None:
    """Restarts a node gracefully, with these settings added."""
    node.terminate()
    assert await node.exit_code() == 0, node.log
    node.args += setting(*settings)
    await node.start()


async def reload(node: Node, config: str) -> None:
    """Replaces the node's file, and applies all of it without a restart."""
    node.config_path.write_text(config)
    code, said = await run(node, "reload", str(node.pid))
    assert code == 0, said
