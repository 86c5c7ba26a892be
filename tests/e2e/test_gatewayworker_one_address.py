"""GatewayWorker applications whose workers reach only their local node, while nodes fail and restart."""

import contextlib
import re

import websockets
from harness import eventually
from harness.gatewayworker import gateways
from harness.php import browser, call_in_callback, php, receive, worker

# Logged when a node stores the session of another node's client.
KEPT = re.compile(r"gatewayworker\.kept.* sessions=[1-9]")


async def test_remote_workers_take_over_when_a_node_dies_and_restarts() -> None:
    async with (
        gateways(3, one_address=True, on_close_if_node_down="any_worker") as c,
        worker(c, "App:0", at=1) as far,
        browser(c[2]) as ann,
    ):
        await far.events("onConnect", "onWebSocketConnect")
        async with worker(c, "App:1", at=0) as near, browser(c[0]) as bob:
            # A worker on the client's own node is preferred.
            await near.events("onConnect", "onWebSocketConnect")
            [gone, _] = await call_in_callback(bob, ["id"], ["session", {"n": 1}])
            [there, _] = await call_in_callback(ann, ["id"], ["joinGroup", gone, "g"])
            await eventually(lambda: any(KEPT.search(node.log) for node in c))
            c[0].kill()
            # The other worker gets `onClose`, although it has had no earlier event of this client.
            assert await far.events("onClose") == [["onClose", gone, "", {"n": 1}]]
            results = await call_in_callback(
                ann, ["isOnline", gone], ["isOnline", there], ["getClientIdCountByGroup", "g"]
            )
            assert results == [0, 1, 0]
            with contextlib.suppress(websockets.ConnectionClosed):
                raise AssertionError(await receive(bob))
        c[0].launch()
        await c[0].ready()
        async with php("client.php", c[0]) as client:

            async def others_are_known() -> bool:
                return await client.call("getAllClientIdCount") == 1

            # Until then, no worker can serve this node's clients.
            await eventually(others_are_known)
            eve = await browser(c[0])
            [[_, back, *_], _] = await far.events("onConnect", "onWebSocketConnect")
            for who, uid in ((there, "ann"), (back, "eve")):
                await client.call("bindUid", who, uid)
            await client.call("sendToUid", ["ann", "eve"], "hello")
            assert [await receive(ann), await receive(eve)] == ["hello"] * 2
            assert await client.call("getClientIdByUid", "ann") == [there]


async def test_nodes_at_one_address_have_direct_links_to_each_other() -> None:
    async with gateways(3, one_address=True) as c, worker(c, at=1) as app, browser(c[2]) as ann:

        async def all_have_two() -> bool:
            return [await node.counter("orbweb_shortcut_up") for node in c] == [2, 2, 2]

        await eventually(all_have_two)
        await app.events("onConnect", "onWebSocketConnect")
        c[0].kill()
        (there,) = await call_in_callback(ann, ["id"])
        assert await call_in_callback(ann, ["isOnline", there]) == [1]
        c[0].launch()
        await c[0].ready()
        await eventually(all_have_two)
