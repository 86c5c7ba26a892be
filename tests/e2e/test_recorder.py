"""The recorder must detect every violation of the guarantees. Each test injects one by hand."""

import array
import asyncio
import math

import pytest
from harness import DEADLINE_S
from harness.failover import Plan, Report
from harness.faults import ROLES, Fault, schedule
from harness.recorder import ACKNOWLEDGED, CUT, REFUSED, Recorder, Resumption

CHANNEL = "long:0"


class Scenario:
    """A recorder with one publisher and one subscriber in one channel."""

    def __init__(self):
        self.recorder = Recorder()
        self.publisher_log = self.recorder.publisher_log(CHANNEL, "sender")
        self.subscriber_log = self.recorder.subscriber_log("subscriber", "recovering", [CHANNEL])

    def send(self, *states, session=1):
        for state in states:
            self.publisher_log.record_result(self.publisher_log.send(session), state)

    def receive(self, *numbers, channel=CHANNEL):
        for number in numbers:
            self.subscriber_log.received(channel, [self.publisher_log.number, number])


@pytest.fixture
def scenario():
    return Scenario()


async def test_only_acknowledged_publications_can_be_missing(scenario):
    scenario.send(ACKNOWLEDGED, REFUSED, CUT, ACKNOWLEDGED)
    scenario.publisher_log.send(1)
    scenario.receive(0)
    assert scenario.subscriber_log.missing() == [(0, 3)]
    assert scenario.recorder.acknowledged == 2


async def test_duplicates_are_counted(scenario):
    scenario.send(ACKNOWLEDGED, ACKNOWLEDGED)
    scenario.receive(0, 1, 0)
    assert scenario.subscriber_log.duplicates == [(0, 0)]
    assert scenario.subscriber_log.out_of_order() == []


@pytest.mark.parametrize("data", [[0, 1], [7, 0], "anything", [0]])
async def test_a_publication_that_nobody_sent_is_unexpected(scenario, data):
    scenario.send(ACKNOWLEDGED)
    scenario.subscriber_log.received(CHANNEL, data)
    assert scenario.subscriber_log.never_sent == [(CHANNEL, data)]


async def test_a_publication_for_another_channel_is_unexpected(scenario):
    scenario.send(ACKNOWLEDGED)
    scenario.receive(0, channel="long:1")
    assert len(scenario.subscriber_log.never_sent) == 1


async def test_within_a_session_order_is_checked_even_if_the_outcome_is_unknown(scenario):
    scenario.send(REFUSED, ACKNOWLEDGED)
    scenario.receive(1, 0)
    assert scenario.subscriber_log.out_of_order() == [(0, 0)]


@pytest.mark.parametrize(("state", "found"), [(ACKNOWLEDGED, [(0, 0)]), (CUT, [])])
async def test_across_sessions_order_is_checked_only_for_acknowledged_publications(scenario, state, found):
    scenario.send(state, session=1)
    scenario.send(ACKNOWLEDGED, session=2)
    scenario.receive(1, 0)
    assert scenario.subscriber_log.out_of_order() == found


async def test_a_second_subscription_keeps_its_position_only_by_recovery(scenario):
    scenario.subscriber_log.subscribed(CHANNEL, recovered=False)
    scenario.subscriber_log.subscribed(CHANNEL, recovered=True)
    assert scenario.subscriber_log.gaps == []
    scenario.subscriber_log.subscribed(CHANNEL, recovered=False)
    assert scenario.subscriber_log.gaps == [(CHANNEL, "not recovered")]


async def test_a_publish_that_raced_with_the_close_may_be_delivered(scenario):
    scenario.send(CUT, CUT)
    scenario.receive(1)
    assert not scenario.recorder.accepted_without_response(math.inf)


async def test_an_interrupted_publish_was_accepted_if_a_later_one_got_a_reply(scenario):
    for overtaken in (False, True):
        scenario.publisher_log.record_result(scenario.publisher_log.send(1), CUT, overtaken)
    assert list(scenario.recorder.accepted_without_response(math.inf)) == [(0, 1)]


async def test_a_publish_that_waited_long_cannot_have_raced_with_the_close(scenario):
    number = scenario.publisher_log.send(1)
    scenario.publisher_log.sent_at[number] -= 1
    scenario.publisher_log.record_result(number, CUT)
    assert list(scenario.recorder.accepted_without_response()) == [(0, 0)]


async def test_a_wait_returns_at_the_last_publication_or_reports_the_missing_ones(scenario):
    scenario.send(ACKNOWLEDGED, ACKNOWLEDGED)
    waiting = asyncio.ensure_future(scenario.subscriber_log.wait_for(scenario.subscriber_log.missing(), DEADLINE_S))
    await asyncio.sleep(0)
    scenario.receive(0, 1)
    assert await waiting == set()
    scenario.send(ACKNOWLEDGED)
    assert await scenario.subscriber_log.wait_for(scenario.subscriber_log.missing(), 0.01) == {(0, 2)}


async def test_each_target_count_is_awaited_separately(scenario):
    scenario.send(ACKNOWLEDGED)
    await scenario.recorder.reaches(1)
    with pytest.raises(TimeoutError):
        await scenario.recorder.reaches(2, 0.01)
    waiting = asyncio.ensure_future(scenario.recorder.reaches(2))
    await asyncio.sleep(0)
    scenario.send(ACKNOWLEDGED)
    await waiting


async def test_a_resumption_needs_a_publication_that_was_sent_after_it_began(scenario):
    scenario.send(ACKNOWLEDGED)
    resumption = Resumption([scenario.subscriber_log], [CHANNEL])
    scenario.receive(0)
    assert resumption.seconds == {}
    scenario.send(ACKNOWLEDGED)
    scenario.receive(1)
    assert await resumption.worst(1) > 0


async def test_a_seed_gives_one_schedule_with_each_role_in_turn():
    plan = {"kills": 6, "pauses": 3, "pause_s_max": 8}
    faults = schedule(7, **plan)
    assert faults == schedule(7, **plan) != schedule(8, **plan)
    roles = {kind: [x.role for x in faults if x.kind == kind] for kind in ("kill", "pause")}
    assert roles == {"kill": [*ROLES, *ROLES], "pause": [*ROLES]}
    shortest, drawn, longest = sorted(x.seconds for x in faults if x.kind == "pause")
    assert (shortest, longest) == (0.1, 8) and shortest < drawn < longest


@pytest.mark.parametrize(
    ("seconds", "found"),
    [
        ([0.1] * 49 + [1.5], ["p99"]),
        ([0.1] * 48 + [4.9], []),
        ([0.1] * 99 + [4.9], []),
        ([0.1] * 4 + [0.8] * 6, ["p50"]),
        ([5.0], ["max"]),
    ],
)
@pytest.mark.parametrize("nodes", [2, 3])
async def test_failovers_that_exceed_the_guaranteed_time_are_reported(seconds, found, nodes):
    kills = [Fault("kill", "owner", 0, resumed_s=each) for each in seconds]
    report = Report(Plan(nodes=nodes), 0.0, kills, Recorder(), {})
    reported = [problem.split()[0] for problem in report.problems()]
    assert reported == (found if nodes == 3 else [])


async def test_latencies_cover_the_acknowledged_publications_sent_in_an_interval(scenario):
    scenario.send(ACKNOWLEDGED, REFUSED, ACKNOWLEDGED, ACKNOWLEDGED)
    scenario.publisher_log.sent_at[:] = array.array("d", [1.0, 2.0, 3.0, 4.0])
    scenario.publisher_log.waited[:] = array.array("d", [0.1, 0.2, 0.3, 0.4])
    assert scenario.recorder.latencies(1.5, 4.0) == [(0.3, (0, 2))]
    assert [item for _, item in scenario.recorder.latencies(0.0, 9.0)] == [(0, 0), (0, 2), (0, 3)]
