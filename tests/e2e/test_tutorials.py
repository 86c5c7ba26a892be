"""Runs the commands of the tutorials as they stand. The chat needs fixed ports, so it runs in its own network
namespace. Production runs on three hosts with systemd, from the Debian package, and continues with the recipes."""

import contextlib
import json
import os
import pathlib
import shutil
import socket
import subprocess
from collections.abc import AsyncIterator

import aiohttp
import pytest
from harness import DEADLINE_S, eventually
from harness.advice import LOSS_TTL_S
from harness.browser import chromium
from harness.deployments import assets
from harness.hosts import MARK, hosts, run
from harness.machines import Machine, machine
from harness.node import BINARY
from harness.terminal import Terminal, commands, terminal
from playwright.async_api import expect
from test_examples import ANSWER, expect_words, log_in, logged_in, open_page

DOCS = pathlib.Path(__file__).parents[2] / "docs"
SITE, NAME = "http://localhost:3000", "chat.example.org"
# A container can't raise its limit of open files, as the unit does on a real machine. And unoptimised nodes that share
# a few cores stall when they take over thousands of slots.
SMALL_NODE = "ORBWEB_CLIENT_CONNECTIONS_MAX=1000 ORBWEB_SLOTS=256"


@pytest.mark.hosts
async def test_a_chat_with_a_login(tmp_path: pathlib.Path) -> None:
    assert os.environ.get(MARK) == "1", "run this by `.ci/test hosts`"
    start, backend, publish, kill, stop = commands(DOCS / "tutorials/chat.md").values()
    (tmp_path / "docs").symlink_to(DOCS)
    (tmp_path / "orbweb").symlink_to(BINARY.resolve())
    prefix = ["env", "-i", f"--chdir={tmp_path}", f"PATH={tmp_path}:{os.environ['PATH']}"]
    async with terminal(prefix) as reader, chromium() as browser:
        status = await reader.type(start)
        assert "\nn1 " in status and "\nn2 " in status
        await reader.type(backend)
        await eventually(lambda: log_in(SITE, "first"))
        ann = await open_page(await logged_in(browser, SITE, "ann"), SITE, 0)
        bob = await open_page(await logged_in(browser, SITE, "bob"), SITE, 1)
        await reader.type(publish)
        for page in (ann, bob):
            await expect(page.locator("#messages")).to_contain_text("curl: Hello")
        await ann.click("#ask")
        await expect_words(ann, 100)
        await reader.type(kill)
        await expect(ann.locator("#node")).to_have_text("n2")
        await expect_words(ann, 1000)
        await expect(ann.locator("#answer")).to_have_text(ANSWER)
        check, stop = stop.strip().rsplit("\n", 1)
        await start_until_healthy(reader, check)
        await reader.type(f"{stop}; wait $n1 $n2")


def prepare(machines: list[Machine]) -> None:
    """Provides what the tutorial lists as needed. The address that a host had before is its public one."""
    home = machines[0].root / "root"
    new = "openssl req -x509 -days 90 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes"
    server = f"-subj /CN={NAME} -addext subjectAltName=DNS:{NAME} -addext basicConstraints=CA:FALSE -CA ca.pem -CAkey ca.key"
    for options in ("-subj /CN=CA -keyout ca.key -out ca.pem", f"{server} -keyout privkey.pem -out fullchain.pem"):
        subprocess.run(f"{new} {options}".split(), cwd=home, check=True, capture_output=True)
    machines[0].trust(home / "ca.pem")
    shutil.copy(*assets().glob("orbweb_*.deb"), home / "orbweb.deb")
    machines[0].write("/root/.ssh/config", "StrictHostKeyChecking accept-new\nLogLevel error\n")
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(home / ".ssh/id_ed25519"))
    for number, it in enumerate(machines, 1):
        run("ip", "-n", it.host.name, "address", "add", f"10.0.0.{number}/24", "dev", "eth0")
        it.write("/root/.ssh/authorized_keys", (home / ".ssh/id_ed25519.pub").read_text())
        # As Debian's installer writes it.
        it.write("/etc/hosts", (it.root / "etc/hosts").read_text() + f"127.0.1.1 n{number}\n")
        it.write("/etc/hostname", f"n{number}\n")
        # The hosts reach no mirror. apt has its lists and the packages already.
        it.write("/etc/apt/apt.conf.d/offline", 'Acquire::Retries "0";\n')
        it.write("/etc/systemd/system/orbweb.service.d/small.conf", f"[Service]\nEnvironment={SMALL_NODE}\n")
        it.boot()
        it.shell("systemctl start ssh")


@contextlib.asynccontextmanager
async def three_machines() -> AsyncIterator[tuple[Terminal, list[Machine]]]:
    with hosts(3) as network, contextlib.ExitStack() as stack:
        names = {NAME: [host.address for host in network]}
        machines = [stack.enter_context(machine(host, "ORBWEB_TUTORIAL_ROOT", names)) for host in network]
        prepare(machines)
        async with terminal(machines[0].enter()) as reader:
            await reader.type(f"export HOME=/root {SMALL_NODE} && cd")
            yield reader, machines


async def says(reader: Terminal, command: str, text: str) -> None:
    async def has_said() -> bool:
        return text in await reader.type(f"{command} || true")

    await eventually(has_said, LOSS_TTL_S + DEADLINE_S, what=f"{command} says {text}", poll=1)


async def start_until_healthy(reader: Terminal, start: str) -> None:
    """Repeats the last command, `orbweb doctor`, because it rightly reports the stalls of a busy test machine."""
    *first, doctor = start.splitlines()
    await reader.type("\n".join(first))
    await says(reader, doctor, "no problems found")


async def call(reader: Terminal, method: str, **body: object) -> dict:
    key = "$(sed -n 's/^keys = ..\\(.*\\)..$/\\1/p' orbweb.toml)"
    reply = await reader.type(f"curl -sS -H \"X-API-Key: {key}\" http://10.0.0.1:9000/api/{method} -d '{json.dumps(body)}'")
    return json.loads(reply)["result"]


async def prometheus_watches(first: Machine) -> bool:
    async def query(path: str) -> dict:
        async with aiohttp.request("GET", f"http://{first.host.address}:9090/api/v1/{path}") as response:
            return (await response.json())["data"]

    health = [target["health"] for target in (await query("targets"))["activeTargets"]]
    return health == ["up"] * 3 and "OrbwebNodeDown" in str(await query("rules"))


@pytest.mark.image
async def test_three_machines_in_production() -> None:
    install, configure, start, send, back_up, monitor, upgrade = commands(DOCS / "tutorials/production.md").values()
    recover, restore = commands(DOCS / "recipes/recover.md"), commands(DOCS / "recipes/backup.md")["Restore"]
    keys = [f"key:{number}" for number in range(30)]
    async with three_machines() as (reader, machines):

        async def kept() -> int:
            return sum([(await call(reader, "value_get", key=key)).get("value") == key for key in keys])

        await reader.type(install)
        assert "warning" not in await reader.type(configure)
        await start_until_healthy(reader, start)
        await says(reader, "orbweb status", "zone-c")
        await says(reader, "orbweb members", "quorum: 2 of 3")
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((machines[0].host.address, 9000))
        assert "is in use" in await reader.type("! configure 10.0.0.2 zone-b")
        await reader.type(send)
        for key in keys:
            await call(reader, "value_set", key=key, value=key)
        assert "30 values" in await reader.type(back_up)
        await says(reader, "systemctl list-timers", "orbweb-backup.timer")
        await reader.type(monitor)
        await eventually(lambda: prometheus_watches(machines[0]), poll=1)

        before = [it.shell("systemctl show --property MainPID orbweb") for it in machines]
        assert (await reader.type(upgrade)).count(":9000 is ready") == 3
        assert not {it.shell("systemctl show --property MainPID orbweb") for it in machines} & set(before)
        await says(reader, "orbweb doctor", "no problems found")
        assert await kept() == len(keys)

        for action in ("stop", "start --no-block"):
            await reader.type(f"for node in $nodes; do ssh $node systemctl {action} orbweb; done")
        await start_until_healthy(reader, start)
        assert await kept() == len(keys)

        # The timer keeps seven files.
        await reader.type("cp /var/lib/orbweb-backups/*.orbweb monday.orbweb")
        await reader.type("touch /var/lib/orbweb-backups/orbweb-2020010{1..9}T030000Z.orbweb; systemctl start orbweb-backup")
        left = sorted(path.name for path in (machines[0].root / "var/lib/orbweb-backups").iterdir())
        assert len(left) == 7 and left[0] == "orbweb-20200105T030000Z.orbweb", left

        for it in machines[1:]:
            it.host.unplug()
        await says(reader, "orbweb status", "there is no quorum without n2, n3")
        assert "the cluster serves" in await reader.type(recover["The quorum is lost"], answer="yes")
        # The node may still have replicas of all keys from the restarts.
        await call(reader, "value_delete", key=keys[0])
        assert await kept() < len(keys)
        await reader.type(f"{restore.strip()} --merge")
        assert await kept() == len(keys)

        # New machines take the names and addresses of the lost ones.
        for it in machines[1:]:
            it.shell("systemctl kill --signal KILL orbweb; systemctl disable --now orbweb; rm -r /var/lib/orbweb")
            it.host.plug()
        for it in machines[1:]:
            assert "is ready" in it.shell(commands(DOCS / "recipes/nodes.md")["Add a node"])
        await says(reader, "orbweb members", "quorum: 2 of 3")
        await says(reader, "orbweb doctor", "no problems found")
        machines[2].shell(commands(DOCS / "recipes/nodes.md")["Remove a node"])
        await says(reader, "orbweb members", "missing")
        await reader.type(recover["A node is gone for good"])
        await says(reader, "orbweb members", "quorum: 2 of 2")
        for it in machines[:2]:
            it.shell("""sed -i '/^join/s/, "10.0.0.3[^"]*"//; /^bootstrap_expect/s/3/2/' /etc/orbweb/orbweb.toml""")
            it.shell(commands(DOCS / "recipes/nodes.md")["Change a setting"])
        # Without any variable, `doctor` reads the file of the service.
        await reader.type("sed -i '1i slots = 256' $ORBWEB_CONFIG")
        await says(reader, "env -i /usr/bin/orbweb doctor", "no problems found")
        assert await kept() == len(keys)

        await reader.type("apt-get purge -y orbweb")
        assert not (machines[0].root / "etc/orbweb").exists()
        assert len(list((machines[0].root / "var/lib/orbweb-backups").iterdir())) == 7
        assert "orbweb" not in await reader.type("systemctl list-timers")
