"""Old versions of the Python SDK that are still in use.

0.5 and 0.6 learn of a server-side subscription only from the connect reply, and reject frames over 1 MiB.
"""

import pytest
from harness import TcpRelay, cluster, token
from harness.old_sdk import OldClient, install

INBOX = "#alice"
# 2.4 MB in total, more than these SDKs accept in one frame.
MISSED = range(1, 41)
TEXT = "x" * 60_000


@pytest.fixture(scope="module", params=["0.5", "0.6"])
def version(request: pytest.FixtureRequest) -> str:
    """Installs a version of the SDK and returns its number."""
    install(request.param)
    return request.param


async def test_an_old_sdk_repeats_a_connect_whose_inbox_has_no_owner(version: str) -> None:
    async with cluster(3) as c:
        await c.settled()
        owner = c.named(await c[0].owner("alice"))
        gateway, other = [node for node in c if node is not owner]
        async with (
            TcpRelay(gateway) as relay,
            OldClient(version, relay.ws, token("alice")) as alice,
        ):
            await alice.events.next("subscribed", channel=INBOX)
            await relay.cut()
            # One client has a position in the inbox, the other is new. Its process starts in advance, because the inbox
            # stays without an owner only for a moment.
            async with OldClient(version, relay.ws, token("alice")) as newcomer:
                await newcomer.events.next("connecting")
                other.pause()
                owner.kill()
                await relay.restore()
                await gateway.wait_for_log('client.refused cause="session"')
                other.resume()
                await newcomer.events.next("connected")
                await alice.events.count(2, "connected")
                await gateway.publish_until_acknowledged(INBOX, {"number": 1})
                for client in (alice, newcomer):
                    await client.events.next("publication", channel=INBOX, data=1)


async def test_an_old_sdk_recovers_more_than_fits_in_one_frame(version: str) -> None:
    channels = (INBOX, "long:room")
    async with (
        cluster(1) as c,
        TcpRelay(c[0]) as relay,
        OldClient(version, relay.ws, token("alice"), "long:room") as alice,
    ):
        for channel in channels:
            await alice.events.next("subscribed", channel=channel)
        await relay.cut()
        for number in MISSED:
            content = {"number": number, "text": TEXT}
            await c[0].call("broadcast", channels=channels, data=content)
        await relay.restore()
        for channel in channels:
            received = await alice.events.count(len(MISSED), "publication", channel=channel)
            assert [event["data"] for event in received] == list(MISSED)
        assert len(alice.events.seen("connected")) == 2
