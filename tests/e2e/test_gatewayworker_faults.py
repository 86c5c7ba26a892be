"""One PHP application goes through faults on nodes, and on GatewayWorker itself where that is installed. No fault may
end worse on nodes, as its pages and its online list see it."""

import asyncio
import contextlib
import dataclasses
from collections.abc import Awaitable, Callable

import pytest
from harness import eventually
from harness.online_list import HAS_ORIGINALS, Application, Page, application

pytestmark = pytest.mark.hosts

# The machine that the faults hit. Two of its users don't come back when they lose their connection.
HIT = 1
LEAVERS = {"user1-0", "user1-1"}
PAGES_PER_MACHINE = 5
MESSAGES = 10
# Longer than a node may be missing before it has failed.
LONG_S = 14
# An `onClose` that is wrongly sent arrives within this time after a fault.
LATE_EVENTS_S = 4


@dataclasses.dataclass
class Harm:
    """What went wrong for users. Less is better."""

    messages_lost_or_reordered: int = 0
    answered_offline: int = 0
    connected_but_unlisted: int = 0
    timers_stopped: int = 0
    disconnected: int = 0
    gone_but_listed: int = 0


Fault = Callable[[Application, Harm], Awaitable[None]]


def pages_at(app: Application, machine: int) -> list[Page]:
    return app.pages[machine * PAGES_PER_MACHINE :][:PAGES_PER_MACHINE]


async def talk_during(app: Application, harm: Harm, seconds: float, heal: Callable[[], None]) -> None:
    """While a fault lasts, a page on a healthy machine sends messages to a user on the other, and asks for that user."""
    (speaker, asker, *_), listener = pages_at(app, 0), pages_at(app, HIT)[-1]
    for number in range(MESSAGES):
        await speaker.send(f"say {listener.uid} {number}")
        await asyncio.sleep(seconds / MESSAGES)
        if number == MESSAGES - 2 and seconds < LONG_S:
            await asker.send(f"ask {listener.uid}")
    heal()

    async def has_caught_up() -> bool:
        await speaker.send(f"say {listener.uid} end")
        return "said end" in listener.received

    await eventually(has_caught_up, poll=0.5)
    heard = [message for message in listener.received if message != "said end"]
    harm.messages_lost_or_reordered = sum(heard[at : at + 1] != [f"said {at}"] for at in range(MESSAGES))
    if seconds < LONG_S:
        harm.answered_offline = await eventually(lambda: asker.received) != ["online 1"]


def cut(seconds: float) -> Fault:
    async def fault(app: Application, harm: Harm) -> None:
        machine = app.machines[HIT]
        machine.cut_machines(*(other for other in app.machines if other is not machine))
        await talk_during(app, harm, seconds, machine.heal_peers)

    return fault


def pause(seconds: float) -> Fault:
    async def fault(app: Application, harm: Harm) -> None:
        processes = [app.gateways[HIT], app.workers[HIT]]

        def resume() -> None:
            for process in processes:
                process.resume()

        for process in processes:
            process.pause()
        await talk_during(app, harm, seconds, resume)

    return fault


async def have_returned(app: Application, machine: int) -> None:
    """Waits until the pages that come back are logged in on other machines."""
    pages = [page for page in app.pages if page.returns]
    await eventually(lambda: all(page.socket and page.at != machine for page in pages), what="the pages are back")


async def kill(app: Application, _: Harm) -> None:
    app.gateways[HIT].kill()
    await have_returned(app, HIT)


async def kill_and_restart(app: Application, harm: Harm) -> None:
    await kill(app, harm)
    app.gateways[HIT].launch()
    await app.has_workers(HIT)


async def kill_with_php_and_restart(app: Application, _: Harm) -> None:
    """The new worker has the name of the old one, and gives the timers of its new pages the same numbers."""
    for process in (app.gateways[HIT], app.workers[HIT]):
        process.kill()
    app.gateways[HIT].launch()
    app.workers[HIT].launch()
    await asyncio.gather(*(app.open_page(f"new{number}", HIT) for number in range(PAGES_PER_MACHINE)))


async def rolling_upgrade(app: Application, _: Harm) -> None:
    for machine, gateway in enumerate(app.gateways):
        gateway.terminate()
        await gateway.exit_code()
        await have_returned(app, machine)
        gateway.launch()
        await app.has_workers(machine)
        if app.nodes:
            await app.nodes.wait_healthy()


async def harm_of(fault: Fault, app: Application, expected: Harm | None = None) -> Harm:
    """Runs a fault. With `expected`, it waits until as many users have left the online list as that says."""
    for machine in range(len(app.machines)):
        uids = [f"user{machine}-{number}" for number in range(PAGES_PER_MACHINE)]
        await asyncio.gather(*(app.open_page(uid, machine, returns=uid not in LEAVERS) for uid in uids))
    # The next ticks come after the backup node has all sessions.
    await eventually(lambda: all(page.ticks > 2 for page in app.pages), what="all timers run")
    harm = Harm()
    await fault(app, harm)

    def gone_but_listed() -> int:
        return len(app.online() - {page.uid for page in app.pages if page.socket})

    if expected:
        await eventually(lambda: gone_but_listed() <= expected.gone_but_listed, what="the online list is updated")
    await asyncio.sleep(LATE_EVENTS_S)
    connected = {page: page.ticks for page in app.pages if page.socket}
    with contextlib.suppress(AssertionError):
        await eventually(lambda: all(page.ticks > ticks for page, ticks in connected.items()), LATE_EVENTS_S)
    harm.timers_stopped = sum(page.ticks == ticks for page, ticks in connected.items())
    harm.connected_but_unlisted = len({page.uid for page in connected} - app.online())
    harm.disconnected = sum(page.logins > 1 or not page.socket for page in app.pages)
    harm.gone_but_listed = gone_but_listed()
    return harm


NONE = Harm()
RECONNECTED = Harm(disconnected=PAGES_PER_MACHINE)
STILL_LISTED = Harm(disconnected=PAGES_PER_MACHINE, gone_but_listed=len(LEAVERS))
FAULTS = {
    "short-cut": (cut(1), NONE),
    "short-pause": (pause(3), NONE),
    "long-cut": (cut(LONG_S), NONE),
    "long-pause": (pause(LONG_S), NONE),
    "kill": (kill, STILL_LISTED),
    "kill-and-restart": (kill_and_restart, RECONNECTED),
    "kill-with-php": (kill_with_php_and_restart, STILL_LISTED),
    "rolling-upgrade": (rolling_upgrade, Harm(disconnected=3 * PAGES_PER_MACHINE)),
}


@pytest.mark.parametrize("name", FAULTS)
async def test_a_fault_ends_no_worse_than_with_gatewayworker(name: str) -> None:
    fault, expected = FAULTS[name]
    async with application() as app:
        on_nodes = await harm_of(fault, app, expected)
    assert on_nodes == expected
    if HAS_ORIGINALS:
        async with application(original=True) as app:
            original = await harm_of(fault, app)
        print(f"\n{name}\n  nodes:         {on_nodes}\n  GatewayWorker: {original}")
        pairs = zip(dataclasses.astuple(on_nodes), dataclasses.astuple(original), strict=True)
        assert all(ours <= theirs for ours, theirs in pairs), (on_nodes, original)


@pytest.mark.parametrize(("fault", "expected"), [(pause(3), NONE), (kill, RECONNECTED)], ids=["short-pause", "kill"])
async def test_faults_with_an_address_for_each_node(fault: Fault, expected: Harm) -> None:
    async with application(False, True) as app:
        assert await harm_of(fault, app, expected) == expected


async def test_a_worker_on_a_silent_machine_is_dropped() -> None:
    async with application(False, True) as app:
        machine, node = app.machines[HIT], app.gateways[0]
        machine.cut_machines(*(other for other in app.machines if other is not machine))
        # One of these gets the silent worker.
        app.pages += [Page(f"early{number}", app.machines, 0, returns=False) for number in range(len(app.workers))]

        await eventually(lambda: "gatewayworker.worker_left" in node.log, within=60)
        for number in range(2 * len(app.workers)):
            await app.open_page(f"late{number}", 0)


async def test_onclose_can_be_switched_off() -> None:
    async with application(False, False, "gatewayworker.on_close_if_node_down=never") as app:
        assert await harm_of(kill_and_restart, app) == STILL_LISTED


async def test_a_client_that_was_reported_closed_is_closed_and_a_minority_reports_nobody() -> None:
    async def fault(app: Application, _: Harm) -> None:
        machine, pages = app.machines[HIT], pages_at(app, HIT)
        machine.cut_machines(*(other for other in app.machines if other is not machine))
        await eventually(lambda: app.online().isdisjoint(page.uid for page in pages), what="they are reported")
        await asyncio.sleep(LATE_EVENTS_S)
        assert len(app.online()) == 2 * PAGES_PER_MACHINE
        machine.heal_peers()
        await have_returned(app, HIT)

    settings = ("gatewayworker.on_close_if_node_down=any_worker", "partition=majority")
    async with application(False, False, *settings) as app:
        harm = await harm_of(fault, app, RECONNECTED)
    # This is the price of `any_worker` for an application with timers.
    assert dataclasses.replace(harm, timers_stopped=0) == RECONNECTED
