"""Records what the clients sent, had acknowledged and received. It never queries a server.

A publication is `[publisher, number]`. A `PublisherLog` is one publisher in one channel.
Its sequence numbers start at 0, and each is sent once.
A publication without an acknowledgement is *unknown*: it may have arrived, but never twice.
"""

import array
import asyncio
import bisect
import collections
import math
import time

from .waiting import DEADLINE_S

UNANSWERED, ACKNOWLEDGED, REFUSED, CUT = range(4)
# An upper bound for one round trip on a busy machine: a publish reaches a running server, the server's close frame
# comes back, and the SDK reports it. A draining node may have accepted a publish to which it can't respond. It waits
# for 5 s before it closes that connection.
IN_FLIGHT_S = 0.8


class PublisherLog:
    """One publisher in one channel. A `session` is one connection of the publisher. Order is guaranteed within a
    session, and between an acknowledged publication and everything sent after the acknowledgement."""

    def __init__(self, recorder, number, channel, sender):
        self._recorder = recorder
        self.number, self.channel, self.sender = number, channel, sender
        self.states = bytearray()
        self.sessions = array.array("I")
        self.sent_at = array.array("d")
        self.waited = array.array("d")
        self.pending = 0

    def send(self, session):
        """Returns the sequence number of the publication that is about to be sent."""
        self.states.append(UNANSWERED)
        self.sessions.append(session)
        self.sent_at.append(time.monotonic())
        self.waited.append(math.nan)
        self.pending += 1
        return len(self.states) - 1

    def record_result(self, number, state, overtaken=False):
        """Records the result of a publication.

        The state is `ACKNOWLEDGED`, `REFUSED` (an error, or a timeout on an open connection) or `CUT` (the
        connection closed first). It is `overtaken` if a later command on that connection got a response, which
        proves that it reached the server, too.
        """
        self.states[number] = state
        self.waited[number] = time.monotonic() - self.sent_at[number]
        self.pending -= 1
        if state == ACKNOWLEDGED:
            self._recorder.acknowledge()
        elif state == CUT:
            self._recorder.cuts.append((self.number, number, self.waited[number], overtaken))

    def acknowledged(self, number):
        return self.states[number] == ACKNOWLEDGED

    def count(self, state):
        return self.states.count(state)


class SubscriberLog:
    """Everything that one subscriber received in its channels, from their first publication on."""

    def __init__(self, name, kind, channels, publisher_logs):
        self.name, self.kind, self.channels = name, kind, set(channels)
        # Duplicate publications.
        self.duplicates = []
        # Publications that were never sent to that channel.
        self.never_sent = []
        # Publications that arrived after a later one of the same session.
        self.reordered = []
        # Publications that arrived after one of a later session. They are out of order if they were acknowledged.
        self.late = []
        # Channels whose position was lost, and how the client was notified.
        self.gaps = []
        self.resumption = None
        self._publisher_logs = publisher_logs
        self._got = collections.defaultdict(bytearray)
        self._last = {}
        self._subscribed = set()
        self._missing = set()
        self._complete = asyncio.Event()

    def __repr__(self):
        return self.name

    def received(self, channel, data):
        publisher_log = self._publisher_log(channel, data)
        if publisher_log is None:
            self.never_sent.append((channel, data))
            return
        number = data[1]
        got = self._got[publisher_log.number]
        if len(got) <= number:
            got.extend(bytes(number + 1 - len(got)))
        got[number] = min(got[number] + 1, 255)
        if got[number] > 1:
            self.duplicates.append((publisher_log.number, number))
        else:
            self._in_order(publisher_log, number)
        if self.resumption is not None:
            self.resumption.record_delivery(self, publisher_log, number)
        if self._missing:
            self._missing.discard((publisher_log.number, number))
            if not self._missing:
                self._complete.set()

    def subscribed(self, channel, recovered):
        """Records the start of a subscription. A resubscription keeps its position only if it recovered."""
        if channel in self._subscribed and not recovered:
            self.gaps.append((channel, "not recovered"))
        self._subscribed.add(channel)

    def ended(self, channel, reason):
        """Records that a subscription ended permanently."""
        self.gaps.append((channel, reason))

    def has(self, publisher_log, number):
        got = self._got[publisher_log.number]
        return number < len(got) and got[number] > 0

    def missing(self):
        """The acknowledged publications in its channels that it is missing, as (publisher, number)."""
        return [
            (publisher_log.number, number)
            for publisher_log in self._publisher_logs
            if publisher_log.channel in self.channels
            for number, state in enumerate(publisher_log.states)
            if state == ACKNOWLEDGED and not self.has(publisher_log, number)
        ]

    def out_of_order(self):
        publisher_logs = self._publisher_logs
        return self.reordered + [late for late in self.late if publisher_logs[late[0]].acknowledged(late[1])]

    async def wait_for(self, wanted, within):
        """Waits until it has all of `wanted`. Returns what is still missing at the timeout."""
        self._missing = {item for item in wanted if not self.has(self._publisher_logs[item[0]], item[1])}
        self._complete.clear()
        if self._missing:
            try:
                async with asyncio.timeout(within):
                    await self._complete.wait()
            except TimeoutError:
                pass
        missing, self._missing = self._missing, set()
        return missing

    def _publisher_log(self, channel, data):
        known = isinstance(data, list) and len(data) == 2 and data[0] < len(self._publisher_logs)
        publisher_log = self._publisher_logs[data[0]] if known else None
        return (
            publisher_log
            if publisher_log and publisher_log.channel == channel and data[1] < len(publisher_log.states)
            else None
        )

    def _in_order(self, publisher_log, number):
        session = publisher_log.sessions[number]
        last_session, last_number = self._last.get(publisher_log.number, (0, -1))
        if session < last_session:
            self.late.append((publisher_log.number, number))
        elif session == last_session and number < last_number:
            self.reordered.append((publisher_log.number, number))
        else:
            self._last[publisher_log.number] = (session, number)


class Resumption:
    """Measures when each of the given subscribers first receives a publication that is sent after now."""

    def __init__(self, subscriber_logs, channels):
        self.started = time.monotonic()
        self.seconds = {}
        self._waiting, self._channels = set(subscriber_logs), set(channels)
        self._done = asyncio.Event()
        for subscriber_log in subscriber_logs:
            subscriber_log.resumption = self

    def record_delivery(self, subscriber_log, publisher_log, number):
        if publisher_log.channel in self._channels and publisher_log.sent_at[number] > self.started:
            self.seconds[subscriber_log.name] = time.monotonic() - self.started
            self._waiting.discard(subscriber_log)
            subscriber_log.resumption = None
            if not self._waiting:
                self._done.set()

    async def worst(self, within):
        """Seconds until delivery resumed for the slowest subscriber. Fails on a timeout."""
        try:
            if self._waiting:
                async with asyncio.timeout(within):
                    await self._done.wait()
        except TimeoutError:
            raise AssertionError(f"{self._waiting} heard nothing for {within} s") from None
        finally:
            for subscriber_log in self._waiting:
                subscriber_log.resumption = None
        return max(self.seconds.values())


class Recorder:
    """Every `PublisherLog` and `SubscriberLog` of a run."""

    def __init__(self):
        self.publisher_logs = []
        self.subscriber_logs = []
        self.acknowledged = 0
        # Publishes whose connection closed first: `PublisherLog`, sequence number, seconds waited, and whether a later
        # command on that connection got a response.
        self.cuts = []
        self._goal = None
        self._reached = asyncio.Event()

    def publisher_log(self, channel, sender):
        self.publisher_logs.append(PublisherLog(self, len(self.publisher_logs), channel, sender))
        return self.publisher_logs[-1]

    def subscriber_log(self, name, kind, channels):
        """The `SubscriberLog` of a subscriber that subscribes before anything is sent."""
        self.subscriber_logs.append(self.late_subscriber_log(name, kind, channels))
        return self.subscriber_logs[-1]

    def late_subscriber_log(self, name, kind, channels):
        """The `SubscriberLog` of a client that subscribes later. It may miss publications, which isn't a failure."""
        return SubscriberLog(name, kind, channels, self.publisher_logs)

    def count(self, state):
        return sum(publisher_log.count(state) for publisher_log in self.publisher_logs)

    def acknowledge(self):
        self.acknowledged += 1
        if self._goal is not None and self.acknowledged >= self._goal:
            self._reached.set()

    async def reaches(self, goal, within=DEADLINE_S):
        """Waits until `goal` publications are acknowledged."""
        self._goal = goal
        self._reached.clear()
        if self.acknowledged < goal:
            async with asyncio.timeout(within):
                await self._reached.wait()

    def latencies(self, since, until):
        """The latency of each acknowledged publish of this period, as (seconds, item)."""
        return [
            (publisher_log.waited[number], (publisher_log.number, number))
            for publisher_log in self.publisher_logs
            for number in range(
                bisect.bisect_left(publisher_log.sent_at, since), bisect.bisect_left(publisher_log.sent_at, until)
            )
            if publisher_log.acknowledged(number)
        ]

    def accepted_without_response(self, in_flight_s=IN_FLIGHT_S):
        """Publications that reached a server, which then closed the connection without responding; each with its
        evidence.

        The evidence is one of these; a client can observe no more:
        - A later command got a response.
        - It was sent so long before the close that it can't have crossed the server's close frame in flight.

        A delivery is no evidence: a node still publishes what has crossed its close frame.
        """
        found = {}
        for number, item, waited, overtaken in self.cuts:
            if overtaken:
                found[number, item] = "something behind it was answered"
            elif waited > in_flight_s:
                found[number, item] = f"it waited {waited:.3f} s"
        return found

    def name(self, item):
        """Describes a publication for messages."""
        publisher_log = self.publisher_logs[item[0]]
        return f"{publisher_log.channel} {publisher_log.sender} {item[1]}"
