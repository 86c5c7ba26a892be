"""The CLI commands, as an operator runs them."""

import asyncio
import contextlib
import json
import re
import signal
import subprocess

import aiohttp
import pytest
from harness import DEADLINE_S, cluster, connect, eventually
from harness.node import BINARY, clean_environment, free_port, orbweb
from harness.settings import API_KEY


@contextlib.asynccontextmanager
async def demo(*arguments):
    """Runs the demo without a terminal and collects its output in `.text`."""
    process = await asyncio.create_subprocess_exec(
        str(BINARY),
        "demo",
        *arguments,
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
        env=clean_environment(),
    )
    process.text = ""

    async def read():
        async for line in process.stdout:
            process.text += line.decode()

    reader = asyncio.ensure_future(read())
    try:
        yield process
        await reader
    finally:
        reader.cancel()
        if process.returncode is None:
            process.send_signal(signal.SIGTERM)
            await process.wait()


async def wait_for_output(process, pattern, within=DEADLINE_S):
    """Waits until the process's output matches `pattern`."""
    return await eventually(lambda: re.search(pattern, process.text), within, f"{pattern!r}, in:\n{process.text}")


@pytest.mark.xdist_group("demo")
async def test_demo_runs_a_cluster_without_a_terminal_until_it_is_stopped():
    async with demo() as process:
        key = (await wait_for_output(process, r"--api-key (\S+)"))[1]
        urls = re.findall(r"(http://\S+)/demo", process.text)
        assert len(urls) == 3
        assert "press k" not in process.text, "it prompts for a key without a terminal"
        sockets = [url.replace("http", "ws") + "/connection/websocket" for url in urls]
        async with (
            await connect("python", sockets[0], user="alice") as alice,
            await connect("js", sockets[1], user="bob") as bob,
        ):
            await alice.subscribe("chat:demo")
            await bob.subscribe("chat:demo")
            await alice.publish("chat:demo", "over there")
            await bob.events.next("publication", data="over there")
        text = await asyncio.to_thread(orbweb, "status", "--node", urls[2], "--api-key", key)
        assert all(f"demo-{number}" in text.stdout for number in (1, 2, 3)), text.stdout
        process.send_signal(signal.SIGTERM)
        assert await asyncio.wait_for(process.wait(), DEADLINE_S) == 0
        async with aiohttp.ClientSession() as session:
            for url in urls:
                with pytest.raises(aiohttp.ClientConnectionError):
                    await session.get(url)


async def test_without_arguments_it_runs_one_node_and_prints_its_address(tmp_path):
    port = free_port()
    process = await asyncio.create_subprocess_exec(
        str(BINARY),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        env={**clean_environment(), "ORBWEB_LISTEN": f"127.0.0.1:{port}"},
        cwd=tmp_path,
    )
    try:
        output = b""
        async with asyncio.timeout(DEADLINE_S):
            while b"peers" not in output:
                output += await process.stdout.readline()
        assert f"ws://127.0.0.1:{port}/connection/websocket" in output.decode()
        await eventually(lambda: asyncio.to_thread(ready, f"http://127.0.0.1:{port}"), what="it is ready")
    finally:
        process.send_signal(signal.SIGINT)
        assert await process.wait() == 0


def ready(url):
    return orbweb("status", "--ready", "--node", url, check=False).returncode == 0


async def test_status_and_its_exit_codes():
    async with cluster(2) as c:

        def status(*arguments, env=None):
            return orbweb("status", *arguments, env=env, check=False)

        node, env = ["--node", c[0].http], {"ORBWEB_API_KEY": API_KEY}
        whole = await asyncio.to_thread(status, *node, env=env)
        assert whole.returncode == 0 and "n1" in whole.stdout and "n2" in whole.stdout
        keyless = await asyncio.to_thread(status, *node)
        assert keyless.returncode == 0 and "ready" in keyless.stdout and "n2" not in keyless.stdout
        wrong = await asyncio.to_thread(status, *node, "--api-key", "0123456789abcdef0")
        assert wrong.returncode != 0 and "key" in wrong.stderr
        assert (await asyncio.to_thread(status, "--ready", *node)).returncode == 0
        c[0].pause()
        try:
            late = await asyncio.to_thread(status, "--ready", *node)
            assert late.returncode != 0
        finally:
            c[0].resume()


async def test_a_command_at_the_wrong_address_of_a_node_explains_the_error(tmp_path):
    admin, cert, key = free_port(), tmp_path / "cert.pem", tmp_path / "key.pem"
    made = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=localhost"]
    subprocess.run([*made, "-keyout", key, "-out", cert], check=True, capture_output=True)
    tls = ["--set", f"client.tls.cert={cert}", "--set", f"client.tls.key={key}"]
    admin_port_args = ["--set", f"admin_listen=127.0.0.1:{admin}"]
    async with cluster(0) as c:
        for arguments, output in (
            (admin_port_args, "is the client listener of an Orbweb node"),
            (tls, "requires TLS: use https://"),
        ):
            node = c.node(mesh=False, args=arguments).launch()

            async def has_reported(node=node, output=output):
                for command in (["status"], ["owner", "alice"]):
                    args = [*command, "--node", node.http, "--api-key", API_KEY]
                    done = await asyncio.to_thread(orbweb, *args, check=False)
                    assert done.returncode == 1 and output in done.stderr, done
                return True

            await eventually(has_reported, what=output)


async def test_status_shows_the_protocol_version_of_links():
    async with cluster(3) as c:

        async def all_linked():
            whole, table = await statuses(c[0])
            versions = [node["link_versions"] for node in whole["nodes"]]
            assert versions == [{"9": 2}] * 3, versions
            head, *rows = table.splitlines()[1:5]
            at = head.index("PROTOCOL")
            assert [row[at:].split()[0] for row in rows] == ["9"] * 3, table
            return True

        await eventually(all_linked, what="every node has links of version 9 with both others")


async def statuses(node):
    """Queries a node's status concurrently as JSON and as a table."""
    args, env = ("status", "--node", node.http), {"ORBWEB_API_KEY": API_KEY}
    both = (asyncio.to_thread(orbweb, *args, *more, env=env) for more in (["--json"], []))
    whole, table = await asyncio.gather(*both)
    return json.loads(whole.stdout), table.stdout


@pytest.mark.timing  # the state lasts for two seconds
async def test_a_resumed_node_agrees_with_its_peers_that_it_is_on_standby():
    async with cluster(3) as c:
        key = await c.key(c[2])
        c[2].pause()
        try:
            await c.gone(c[2], key, within=5)
        finally:
            c[2].resume()

        # It gets its slots back after two seconds.
        async def agree():
            whole, table = await statuses(c[0])
            views = {node["name"]: node["view_hash"] for node in whole["nodes"]}
            owned = {node["name"]: node["slots_owned"] for node in whole["nodes"]}
            assert views.keys() == {"n1", "n2", "n3"} and len(set(views.values())) == 1, views
            assert owned["n3"] == 0, owned
            assert [node["impairment"] for node in whole["nodes"] if node.get("standby")] == ["flaps"], whole
            assert whole["views_agree"] is True and "disagree" not in table, table
            return True

        await eventually(agree, 2, "all have the same view")
        await c.settled(within=20)
        whole, table = await statuses(c[0])
        assert whole["views_agree"] is True and "disagree" not in table
        assert all(node["slots_owned"] > 0 for node in whole["nodes"])


LISTS = {
    '["0123456789abcdef"]': 1,
    '["0123456789abcdef", "fedcba9876543210"]': 2,
    "0123456789abcdef,fedcba9876543210": 2,
    "0123456789abcdef fedcba9876543210": 2,
    # A compose file passes the quotes on.
    '"0123456789abcdef"': 1,
    '["0123456789abcdef"': None,
    "[0123456789abcdef]": None,
}


@pytest.mark.parametrize("written", LISTS)
def test_a_list_in_a_flag_or_variable_is_parsed_or_rejected(written):
    for arguments, env in (
        (["--set", f"api.keys={written}"], None),
        ([], {"ORBWEB_API_KEYS": written}),
    ):
        shown = orbweb("config", "show", *arguments, env=env, check=False)
        if LISTS[written] is None:
            assert shown.returncode != 0 and "`api.keys`" in shown.stderr, shown
            assert "0123456789" not in shown.stdout + shown.stderr, "the output leaks the key"
        else:
            assert shown.stdout.count('"********"') == LISTS[written], shown


async def test_api_keys_from_a_flag_are_accepted():
    keys = '["0123456789abcdef", "fedcba9876543210"]'
    async with cluster(1, config="", mesh=False, args=["--set", f"api.keys={keys}"]) as c:
        for key in ("0123456789abcdef", "fedcba9876543210"):
            headers = {"X-API-Key": key}
            assert await c[0].get_status_code("/api/status", **headers) == 200
        assert await c[0].get_status_code("/api/status", **{"X-API-Key": keys}) == 401


def test_config_check_names_the_invalid_setting(tmp_path):
    path = tmp_path / "orbweb.toml"
    path.write_text('[client]\nping_intervall = "5s"\n[namespaces.chat]\nhistory_size = 5\n')
    checked = orbweb("config", "check", str(path), check=False)
    assert checked.returncode != 0
    assert "ping_intervall" in checked.stderr and "ping_interval`" in checked.stderr
    path.write_text('[namespaces.chat]\nhistory_size = 5\nhistory_ttl = "5m"\n')
    assert orbweb("config", "check", str(path)).returncode == 0


async def test_a_token_from_the_cli_authenticates_a_user():
    async with cluster(1) as c:
        config = ["--config", str(c[0].config_path)]
        made = await asyncio.to_thread(orbweb, "token", "--user", "alice", *config)
        async with await connect("python", c[0], token=made.stdout.strip()) as alice:
            await alice.events.next("subscribed", channel="#alice", server=True)


def test_generated_secrets_are_unique_and_long():
    one, other = (orbweb("secret").stdout.strip() for _ in range(2))
    assert one != other and len(one) >= 43
