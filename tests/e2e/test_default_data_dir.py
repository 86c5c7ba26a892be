"""Without any setting, a node finds its data and its name again after a restart."""

import asyncio
import contextlib
import os
import pathlib
import re
import secrets
import signal
import subprocess
from collections.abc import Iterator, Sequence

import aiohttp
import pytest
from harness import API_KEY, DEADLINE_S, cluster, eventually
from harness.node import BINARY, clean_environment, free_port
from harness.restarts import restart_in_place

ANY_PORT = ("--listen", "127.0.0.1:0")


class Shell:
    """Starts nodes in one working directory."""

    def __init__(self, directory: pathlib.Path, stack: contextlib.ExitStack) -> None:
        self.directory, self._stack, self._starts = directory, stack, 0

    def serve(self, *flags: str, prefix: Sequence[str] = (), **variables: str) -> "Process":
        self._starts += 1
        log = self.directory / f"{self._starts}.log"
        env = clean_environment() | {"ORBWEB_API_KEYS": API_KEY, "ORBWEB_SLOTS": "16"} | variables
        with log.open("wb") as file:
            child = subprocess.Popen([*prefix, BINARY, "serve", *flags], cwd=self.directory, env=env, stdout=file, stderr=file)
        self._stack.callback(child.wait)
        self._stack.callback(child.kill)
        return Process(child, log)


class Process:
    def __init__(self, child: subprocess.Popen[bytes], log: pathlib.Path) -> None:
        self.child, self.log = child, log

    async def logged(self, pattern: str) -> str:
        return (await eventually(lambda: re.search(pattern, self.log.read_text()), what=pattern))[1]

    async def name(self) -> str:
        return await self.logged(r"Orbweb \S+, node (\S+)")

    async def call(self, method: str, **body: object) -> dict:
        url = "http://" + await self.logged(r"node\.listening.* clients=(\S+)")

        async def succeeds() -> dict | None:
            async with aiohttp.request("POST", f"{url}/api/{method}", json=body, headers={"X-API-Key": API_KEY}) as response:
                return (await response.json()).get("result")

        return await eventually(succeeds)

    async def store(self, value: str) -> None:
        await self.call("value_set", key="key", value=value)

    async def stored(self) -> str | None:
        return (await self.call("value_get", key="key")).get("value")

    async def exit_code(self) -> int:
        return await asyncio.to_thread(self.child.wait, DEADLINE_S)

    async def stop(self) -> None:
        self.child.terminate()
        assert await self.exit_code() == 0, self.log.read_text()


@pytest.fixture
def shell(tmp_path: pathlib.Path) -> Iterator[Shell]:
    with contextlib.ExitStack() as stack:
        yield Shell(tmp_path, stack)


def listen() -> tuple[str, str]:
    return "--listen", f"127.0.0.1:{free_port()}"


async def test_nodes_in_one_directory_keep_their_own_data_in_any_order_of_starts(shell: Shell) -> None:
    flags = {"first": listen(), "second": listen(), "named": ("--name", "n1", *ANY_PORT)}
    nodes = {value: shell.serve(*own) for value, own in flags.items()}
    for value, node in nodes.items():
        await node.store(value)
    for node in nodes.values():
        await node.stop()

    for value, own in reversed(flags.items()):
        assert await shell.serve(*own).stored() == value


async def test_nodes_without_a_name_and_a_port_get_a_directory_and_a_name_each(shell: Shell) -> None:
    nodes = [shell.serve(*ANY_PORT) for _ in range(2)]
    for node in nodes:
        await node.store(await node.name())
    names = {await node.name() for node in nodes}
    assert len(names) == 2
    for node in nodes:
        await node.stop()

    nodes = [shell.serve(*ANY_PORT) for _ in range(2)]
    assert {await node.name(): await node.stored() for node in nodes} == {name: name for name in names}


async def test_a_node_that_is_given_a_name_keeps_its_data(shell: Shell) -> None:
    address = listen()
    node = shell.serve(*address)
    await node.store("kept")
    await node.stop()

    node = shell.serve(*address, "--name", "n1")
    assert (await node.name(), await node.stored()) == ("n1", "kept")


async def test_a_service_keeps_its_name_at_another_port_and_through_a_reload(shell: Shell) -> None:
    volume = {"STATE_DIRECTORY": str(shell.directory / "volume")}
    node = shell.serve(*listen(), **volume)
    await node.store("kept")
    name = await node.name()
    await node.stop()

    node = shell.serve(*listen(), **volume)
    assert (await node.name(), await node.stored()) == (name, "kept")
    reloaded = await asyncio.to_thread(subprocess.check_output, [BINARY, "reload", str(node.child.pid)], text=True)
    assert reloaded == "reloaded\n"
    assert not (shell.directory / "orbweb-data").exists()


@pytest.mark.hosts
@pytest.mark.parametrize("has_volume", [False, True], ids=["shell", "container"])
async def test_a_node_keeps_its_name_and_its_data_under_another_host_name(shell: Shell, has_volume: bool) -> None:
    variables = {"STATE_DIRECTORY": str(shell.directory / "volume")} if has_volume else {}
    for host, stored in (("first", None), ("second", "first")):
        prefix = ["unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', host]
        node = shell.serve(*ANY_PORT, prefix=prefix, **variables)
        assert (await node.name(), await node.stored()) == ("first-0", stored)
        await node.store(host)
        await node.stop()


@pytest.mark.parametrize("flag", ["--dev", "--set=data_dir=none"])
async def test_a_node_that_is_told_so_writes_nothing(shell: Shell, flag: str) -> None:
    node = shell.serve(*ANY_PORT, flag)
    await node.store("lost")
    await node.stop()
    assert os.listdir(shell.directory) == ["1.log"]


@pytest.mark.parametrize("address", [ANY_PORT, ("--name", "n1", *ANY_PORT)], ids=["unnamed", "named"])
async def test_a_node_exits_if_it_cannot_use_its_default_directory(shell: Shell, address: Sequence[str]) -> None:
    (shell.directory / "orbweb-data").touch()
    node = shell.serve(*address)
    assert await node.exit_code() == 2
    last_line = node.log.read_text().splitlines()[-1]
    assert "orbweb-data/" in last_line and '`data_dir = "none"`' in last_line


async def test_a_node_does_not_restart_in_place_into_a_directory_that_it_cannot_use() -> None:
    async with cluster(1, mesh=False, more='data_dir = "none"') as (node,):
        node.data_dir.touch()
        node.config_path.write_text(node.config_path.read_text().replace('data_dir = "none"', ""))
        node.process.send_signal(signal.SIGUSR2)
        await node.wait_for_log("node.not_restarted", str(node.data_dir))

        node.data_dir.unlink()
        await restart_in_place(node)
        assert (node.data_dir / "lock").exists()


@pytest.mark.parametrize("typo", ["cluster=another", "slots=32", "secret"])
async def test_a_node_that_was_refused_joins_once_its_settings_are_corrected(typo: str, tmp_path: pathlib.Path) -> None:
    async with cluster(1) as c:
        node = c.node()
        secret, args = node.secret, list(node.args)
        if typo == "secret":
            node.secret = tmp_path / "secret"
            node.secret.write_text(secrets.token_hex(32))
        else:
            node.args += ["--set", typo]
        node.launch()
        await node.wait_for_log("link.refused")
        node.terminate()
        await node.exit_code()

        node.secret, node.args = secret, args
        await node.start()
        await c.settled()
