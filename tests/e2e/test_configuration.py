"""Nodes with a generated configuration, and with the publicly known example secrets."""

import asyncio
import contextlib
import pathlib

import pytest
from harness import cluster, connect, eventually
from harness.node import clean_environment, free_port, orbweb
from harness.redis import RedisClient, redis_cluster
from harness.settings import API_KEY

PUBLISHED = """
[token]
hmac_secret = "at least 32 bytes, shared with whoever issues tokens"
[api]
keys = ["at-least-16-printable-characters"]
"""


async def test_nodes_that_share_a_new_configuration_form_a_cluster(tmp_path: pathlib.Path) -> None:
    path = str(tmp_path / "orbweb.toml")
    await asyncio.to_thread(orbweb, "config", "new", path)
    await asyncio.to_thread(orbweb, "config", "check", path)

    def token(user: str) -> str:
        return orbweb("token", "--user", user, "--config", path).stdout.strip()

    text = (tmp_path / "orbweb.toml").read_text()
    # The harness uses its own API key.
    key = ["--set", f"api.keys={API_KEY}"]
    async with (
        cluster(2, secret=None, config=text, args=key) as c,
        await connect("python", c[0], token=token("alice")) as alice,
        await connect("js", c[1], token=token("bob")) as bob,
    ):
        await alice.subscribe("chat:lobby")
        await bob.subscribe("chat:lobby")
        await alice.publish("chat:lobby", "hello")
        await bob.events.next("publication", data="hello")


@pytest.mark.parametrize("line_of_release_0_7", ["", "bootstrap_expect = 3\n"])
async def test_a_single_node_with_a_new_configuration_serves_values(line_of_release_0_7: str) -> None:
    text = line_of_release_0_7 + (await asyncio.to_thread(orbweb, "config", "new")).stdout
    async with redis_cluster(1, secret=None, config=text) as c:
        with contextlib.closing(await RedisClient.connect(c[0].redis_port)) as client:
            assert await client("SET", "key", 1) == "OK"


async def test_a_node_with_publicly_known_secrets_runs_and_warns() -> None:
    async with cluster(1, config=PUBLISHED, mesh=False) as c:
        await eventually(lambda: c[0].log.count("config.questionable") >= 2, what="two warnings")
        warnings = [line for line in c[0].log.splitlines() if "config.questionable" in line]
        assert len(warnings) == 2, c[0].log
        assert "`token.hmac_secret` is the example" in warnings[0], warnings
        checked = orbweb("config", "check", str(c[0].config_path), check=False)
        assert checked.returncode != 0 and "publicly known secrets" in checked.stderr, checked


def test_a_node_with_an_unreachable_address_exits_with_a_configuration_error() -> None:
    """systemd restarts a node after exit code 1, but not after 2."""
    env = clean_environment() | {"ORBWEB_SECRET": orbweb("secret").stdout.strip()}
    ports = ["--listen", f"127.0.0.1:{free_port()}", "--mesh-listen", f"127.0.0.1:{free_port()}"]
    for command in (["serve"], ["config", "check"]):
        done = orbweb(*command, *ports, "--join", "198.51.100.2", env=env, check=False)
        assert done.returncode == 2, done
        assert "which only this machine can reach" in done.stderr, done
