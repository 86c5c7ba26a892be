"""With `gatewayworker.resume`, the users of an unchanged chat keep their messages and sessions when a node goes down."""

import asyncio
import contextlib

import pytest
from harness import Node, eventually
from harness.gatewayworker import gateways
from harness.online_list import Application, Page, application
from harness.php import Socket, browser, call_in_callback, receive, worker

HIT = 1
USERS = 6
MESSAGES = 60
MESSAGE_INTERVAL_S = 0.05


def heard(*pages: Page) -> list[str]:
    """What a user has received on these pages, without duplicates."""
    return list(dict.fromkeys(message for page in pages for message in page.received))


async def has_no_backlog(node: Node, *users: str) -> None:
    async def is_confirmed() -> bool:
        return not any([(await node.call("session_inbox", user=user))["undelivered"] for user in users])

    await eventually(is_confirmed, what="all messages are confirmed")


@pytest.mark.hosts
@pytest.mark.parametrize("own_addresses", [False, True], ids=["shared-address", "own-addresses"])
@pytest.mark.parametrize(("fault", "resume"), [("kill", "messages"), ("terminate", "messages"), ("kill", "connections")])
async def test_a_returning_user_misses_no_message(fault: str, resume: str, own_addresses: bool) -> None:
    async with application(False, own_addresses, f"gatewayworker.resume={resume}") as app:
        speaker, bystander = await app.open_page("speaker", 0), await app.open_page("bystander", 2)
        quick = [await app.open_page(f"quick{number}", HIT) for number in range(USERS)]
        late = [await app.open_page(f"late{number}", HIT, returns=False) for number in range(USERS)]
        pages = [bystander, *quick, *late]

        async def talk(numbers: range) -> None:
            for number in numbers:
                for page in pages:
                    await speaker.send(f"say {page.uid} {number}")
                await asyncio.sleep(MESSAGE_INTERVAL_S)

        talking = asyncio.create_task(talk(range(MESSAGES)))
        await eventually(lambda: len(late[0].received) >= 5)
        getattr(app.gateways[HIT], fault)()
        await asyncio.gather(talking, *(page.task for page in late))

        talking = asyncio.create_task(talk(range(MESSAGES, MESSAGES + 20)))
        returned = await asyncio.gather(*(app.open_page(page.uid, 2) for page in late))
        await talking

        expected = [f"said {number}" for number in range(MESSAGES + 20)]
        await eventually(lambda: all(expected[-1] in page.received for page in (bystander, *quick, *returned)))
        assert bystander.received == expected
        for of_user in (*zip(quick), *zip(late, returned, strict=True)):
            assert heard(*of_user) == expected, of_user[0].uid
            assert fault == "kill" or sum(len(page.received) for page in of_user) == len(expected), "none comes twice"


async def room_of(page: Page) -> str:
    page.received.clear()
    await page.send("where me")
    return (await eventually(lambda: page.received))[0]


async def enter_lobby(app: Application, uid: str, returns: bool) -> Page:
    page = await app.open_page(uid, HIT, returns)
    await page.send("join lobby")
    assert await room_of(page) == "in lobby"
    return page


@pytest.mark.hosts
@pytest.mark.parametrize("own_addresses", [False, True], ids=["shared-address", "own-addresses"])
@pytest.mark.parametrize("fault", ["kill", "terminate"])
async def test_only_a_user_who_was_lost_with_a_node_gets_groups_and_session_back(fault: str, own_addresses: bool) -> None:
    async with application(False, own_addresses, "gatewayworker.resume=sessions") as app:
        speaker = await app.open_page("speaker", 0)
        quick, late, left = [await enter_lobby(app, uid, uid == "quick") for uid in ("quick", "late", "left")]
        await left.socket.close()
        await eventually(lambda: "left" not in app.online())
        # A tick is longer than the interval of the replication to the backup node.
        ticks = late.ticks
        await eventually(lambda: late.ticks > ticks + 2)

        getattr(app.gateways[HIT], fault)()
        await late.task
        await eventually(lambda: quick.logins == 2)
        left, late = await app.open_page("left", 0), await app.open_page("late", 0)

        async def are_back() -> bool:
            return [await room_of(page) for page in (quick, late)] == ["in lobby"] * 2

        await eventually(are_back)
        await speaker.send("shout lobby hello")
        await speaker.send("say left end")
        await eventually(lambda: all("shouted hello" in page.received for page in (quick, late)))
        assert await eventually(lambda: left.received) == ["said end"]
        assert await room_of(left) == "in no room"


@pytest.mark.parametrize("one_address", [False, True])
async def test_a_message_waits_for_the_first_login_and_not_for_the_second(one_address: bool) -> None:
    async with gateways(2, one_address, resume="messages") as c, worker(c), browser(c[0]) as ann:
        texts = ["plain", '"quoted"', '{"a": 1}', "12", "你好"]
        await call_in_callback(ann, *(["sendToUid", "bob", text] for text in texts))

        for node, waiting in zip(c, (texts, []), strict=True):
            async with browser(node) as bob:
                [client] = await call_in_callback(bob, ["id"])
                await call_in_callback(ann, ["bindUid", client, "bob"], ["sendToUid", "bob", "live"])
                assert [await receive(bob) for _ in range(len(waiting) + 1)] == [*waiting, "live"]
                # A message of the server API comes through the inbox, so the earlier ones are stored by then.
                await node.call("send", users=["bob"], data="last")
                assert await receive(bob) == "last"
                await has_no_backlog(node, "bob")


class Site:
    """Logs pages in through the callbacks of one page, whose node stays."""

    def __init__(self, stack: contextlib.AsyncExitStack, admin: Socket) -> None:
        self.stack, self.admin = stack, admin

    async def log_in(self, node: Node, uid: str, device: str = "") -> tuple[Socket, str]:
        page = await self.stack.enter_async_context(browser(node, device))
        [client] = await call_in_callback(page, ["id"])
        await call_in_callback(self.admin, ["bindUid", client, uid], ["isOnline", client])
        return page, client

    async def received(self, node: Node, page: Socket, uid: str) -> list[str]:
        """The page's next messages, up to one that comes only through its inbox."""
        await eventually(lambda: is_online(node, uid))
        await node.call("send", users=[uid], data="end")
        messages = []
        while (message := await receive(page)) != "end":
            messages.append(message)
        return messages


async def is_online(node: Node, uid: str) -> bool:
    return bool((await node.call("connections", user=uid)).get("connections"))


@pytest.mark.parametrize("one_address", [False, True])
async def test_only_a_device_that_was_lost_gets_its_gap(one_address: bool) -> None:
    async with gateways(3, one_address, resume="connections") as c, worker(c) as process, browser(c[0]) as admin, contextlib.AsyncExitStack() as stack:
        site = Site(stack, admin)
        laptop, _ = await site.log_in(c[0], "ann", device="laptop")
        other_tab, _ = await site.log_in(c[0], "reloaded")
        for uid in ("ann", "asked", "tabs", "tabs", "moved", "reloaded"):
            page, _ = await site.log_in(c[HIT], uid)
            await call_in_callback(admin, ["sendToUid", uid, "before"])
            assert await receive(page) == "before"

        c[HIT].terminate()
        await c[HIT].exit_code()
        while not one_address and ((event := await process.next())[0] != "gateways" or c[HIT].php_address in event[1]):
            pass
        assert await call_in_callback(admin, ["isUidOnline", "ann"], ["isUidOnline", "asked"]) == [1, 0]
        uids = ["ann", "asked", "tabs", "moved", "reloaded", "absent"]
        await call_in_callback(admin, ["sendToUid", ["ann", "orbweb:transient"], "typing"], ["sendToUid", uids, "gap"])
        assert [await receive(laptop) for _ in range(3)] == ["before", "typing", "gap"]
        assert [await receive(other_tab) for _ in range(2)] == ["before", "gap"]
        await other_tab.close()

        for uid in uids:
            page, _ = await site.log_in(c[2], uid, device="other" if uid == "moved" else "")
            if uid == "ann":
                assert await receive(page) == "gap"
            assert await site.received(c[2], page, uid) == [], uid


@pytest.mark.parametrize("one_address", [False, True])
async def test_the_last_message_of_a_login_does_not_reach_a_later_one(one_address: bool) -> None:
    async with gateways(2, one_address, resume="messages") as c, worker(c), browser(c[0]) as admin, contextlib.AsyncExitStack() as stack:
        site = Site(stack, admin)
        for uid in ("unbound", "closed"):
            old, client = await site.log_in(c[1], uid)
            assert await site.received(c[1], old, uid) == []
            new = await stack.enter_async_context(browser(c[0]))
            [successor] = await call_in_callback(new, ["id"])

            end = ["unbindUid", client, uid] if uid == "unbound" else ["closeClient", client]
            await call_in_callback(admin, ["sendToUid", uid, "logged out"], end)
            assert await receive(old) == "logged out"

            async def is_stored(uid: str = uid) -> bool:
                return (await c[0].call("history", channel=f"#{uid}"))["offset"] == 2

            await eventually(is_stored)
            await has_no_backlog(c[0], uid)
            await call_in_callback(admin, ["bindUid", successor, uid])
            assert await site.received(c[0], new, uid) == [], uid
