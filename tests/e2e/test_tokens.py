"""Tokens as applications use them: subscription tokens, expiry and key rotation."""

import base64
import pathlib
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import pytest
from aiohttp import web
from harness import SdkError, cluster, connect, eventually, token
from harness.node import free_port, orbweb

PREFIX = ("--set", "token.private_prefix=$")
KEYS = pathlib.Path(__file__).parents[2] / "src/frontends/gateway/token/tests/keys"


def sign(algorithm: str, key: str, *more: str) -> str:
    """Returns a connection token signed with a key of the unit tests. The key id is the key's name."""
    file = ("--algorithm", algorithm, "--key-file", str(KEYS / f"{key}.pem"), "--key-id", key)
    return orbweb("token", "--user", "alice", *file, *more).stdout.strip()


def published(key: str) -> dict[str, str]:
    """Returns a public key as a JWK. Its coordinates are the last bytes of the DER encoding."""
    lines = (KEYS / f"{key}.pub").read_text().splitlines()
    der = base64.b64decode("".join(lines[1:-1]))

    def text(part: bytes) -> str:
        return base64.urlsafe_b64encode(part).decode().rstrip("=")

    if key == "ed25519":
        return {"kid": key, "kty": "OKP", "crv": "Ed25519", "x": text(der[-32:])}
    return {"kid": key, "kty": "EC", "crv": "P-256", "x": text(der[-64:-32]), "y": text(der[-32:])}


@asynccontextmanager
async def key_server(keys: list[dict[str, str]]) -> AsyncIterator[str]:
    """Serves the current contents of the list as a JWKS."""

    async def respond(_: web.Request) -> web.Response:
        return web.json_response({"keys": keys})

    app = web.Application()
    app.router.add_get("/jwks.json", respond)
    runner = web.AppRunner(app)
    await runner.setup()
    port = free_port()
    await web.TCPSite(runner, "127.0.0.1", port).start()
    try:
        yield f"http://127.0.0.1:{port}/jwks.json"
    finally:
        await runner.cleanup()


async def test_a_private_channel_needs_a_token_that_the_sdk_refreshes() -> None:
    def tokens(*ttl: float) -> dict[str, Any]:
        return {"tokens": [token("alice", seconds, channel="$chat:room") for seconds in ttl]}

    async with (
        cluster(1, args=PREFIX) as c,
        await connect("js", c[0], token=token("alice")) as alice,
        await connect("js", c[0], token=token("bob")) as bob,
    ):
        with pytest.raises(SdkError) as refused:
            await bob.subscribe("$chat:room")
        assert refused.value.code == 103
        # The first token has expired, the second expires soon, and the third replaces it.
        await alice.subscribe("$chat:room", **tokens(-60, 1, 3600))
        await alice.events.count(3, "token asked", channel="$chat:room")
        await alice.publish("$chat:room", 1)
        await alice.events.next("publication", channel="$chat:room", data=1)
        assert len(alice.events.seen("subscribed", channel="$chat:room")) == 1
        assert not alice.events.seen("unsubscribed")


async def test_presence_shows_the_info_of_the_latest_token() -> None:
    tokens = [token("alice", ttl, info={"lives": ttl}) for ttl in (2, 3600)]
    async with cluster(2) as c, await connect("js", c[0], tokens=tokens) as alice:
        channels = [await c.key(node, "chat:") for node in c]
        for channel in channels:
            await alice.subscribe(channel)

        async def shown() -> bool:
            responses = [await c[1].call("presence", channel=channel) for channel in channels]
            clients = [client for response in responses for client in response["presence"].values()]
            return [client["conn_info"] for client in clients] == [{"lives": 3600}] * 2

        await eventually(shown)
        # A member with new info leaves and joins again. If the token was refreshed first, she only joins.
        for channel in channels:

            def is_listed(channel: str = channel) -> bool:
                joins, leaves = (alice.events.seen(kind, channel=channel) for kind in ("join", "leave"))
                return len(leaves) <= 1 and len(joins) == len(leaves) + 1

            await eventually(is_listed)


async def test_keys_rotate_while_clients_stay_connected() -> None:
    keys = [published("ed25519")]
    old, new = sign("EdDSA", "ed25519"), sign("ES256", "p256")
    async with (
        key_server(keys) as url,
        cluster(1, args=("--set", f"token.jwks_url={url}")) as c,
        await connect("js", c[0], token=old) as early,
    ):
        keys[:] = [published("p256")]
        # This client makes the node fetch the new key. Its SDK retries meanwhile.
        async with await connect("js", c[0], token=new):
            assert len(early.events.seen("connected")) == 1
            assert not early.events.seen("disconnected")


async def test_a_new_node_gets_the_keys_from_a_peer_while_the_jwks_server_is_down() -> None:
    async with AsyncExitStack() as stack:
        async with key_server([published("ed25519")]) as url:
            args = ("--set", f"token.jwks_url={url}")
            c = await stack.enter_async_context(cluster(1, args=args))
            async with await connect("js", c[0], token=sign("EdDSA", "ed25519")):
                pass
        late = await c.add()
        async with await connect("js", late, token=sign("EdDSA", "ed25519")) as alice:
            assert alice.events.seen("connected")


async def test_the_command_line_explains_why_a_token_is_refused() -> None:
    secret = {"ORBWEB_TOKEN_HMAC_SECRET": "0123456789abcdef0123456789abcdef"}
    made = orbweb("token", "--user", "alice", "--subscribe", "$room", env=secret).stdout.strip()
    reported = orbweb("token", "check", made, env=secret).stdout
    assert "subscription token" in reported and "$room" in reported, reported
    other = {"ORBWEB_TOKEN_HMAC_SECRET": "f" * 32}
    refused = orbweb("token", "check", made, env=other, check=False)
    assert refused.returncode == 1 and "another secret or key" in refused.stderr, refused
