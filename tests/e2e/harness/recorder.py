"""Records what the clients sent, had acknowledged and received. It never queries a server.

A publication is `[line, number]`. A `Line` is one publisher in one channel. Its sequence numbers start at 0, and
each is sent once. A publication without an acknowledgement is *unknown*: it may have arrived, but never twice.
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
UNDER_WAY_S = 0.8


class Line:
    """One publisher in one channel. A `session` is one connection of the publisher. Order is guaranteed within a
    session, and between an acknowledged publication and everything sent after the acknowledgement."""

    def __init__(self, books, number, channel, sender):
        self._books = books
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

    def answer(self, number, state, overtaken=False):
        """Records the result of a publication.

        The state is `ACKNOWLEDGED`, `REFUSED` (an error, or a timeout on an open connection) or `CUT` (the
        connection closed first). It is `overtaken` if a later command on that connection got a response, which
        proves that it reached the server, too.
        """
        self.states[number] = state
        self.waited[number] = time.monotonic() - self.sent_at[number]
        self.pending -= 1
        if state == ACKNOWLEDGED:
            self._books.acknowledge()
        elif state == CUT:
            self._books.cuts.append((self.number, number, self.waited[number], overtaken))

    def acknowledged(self, number):
        return self.states[number] == ACKNOWLEDGED

    def count(self, state):
        return self.states.count(state)


class Account:
    """Everything that one subscriber received in its channels, from their first publication on."""

    def __init__(self, name, kind, channels, lines):
        self.name, self.kind, self.channels = name, kind, set(channels)
        # Duplicate publications.
        self.again = []
        # Publications that were never sent to that channel.
        self.foreign = []
        # Publications that arrived after a later one of the same session.
        self.disorder = []
        # Publications that arrived after one of a later session. They are out of order if they were acknowledged.
        self.late = []
        # Channels whose position was lost, and how the client was notified.
        self.gaps = []
        self.resumption = None
        self._lines = lines
        self._got = collections.defaultdict(bytearray)
        self._last = {}
        self._subscribed = set()
        self._missing = set()
        self._complete = asyncio.Event()

    def __repr__(self):
        return self.name

    def received(self, channel, data):
        line = self._line(channel, data)
        if line is None:
            self.foreign.append((channel, data))
            return
        number = data[1]
        got = self._got[line.number]
        if len(got) <= number:
            got.extend(bytes(number + 1 - len(got)))
        got[number] = min(got[number] + 1, 255)
        if got[number] > 1:
            self.again.append((line.number, number))
        else:
            self._in_order(line, number)
        if self.resumption is not None:
            self.resumption.heard(self, line, number)
        if self._missing:
            self._missing.discard((line.number, number))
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

    def has(self, line, number):
        got = self._got[line.number]
        return number < len(got) and got[number] > 0

    def lacks(self):
        """The acknowledged publications in its channels that it is missing, as (line, number)."""
        return [
            (line.number, number)
            for line in self._lines
            if line.channel in self.channels
            for number, state in enumerate(line.states)
            if state == ACKNOWLEDGED and not self.has(line, number)
        ]

    def out_of_order(self):
        lines = self._lines
        return self.disorder + [late for late in self.late if lines[late[0]].acknowledged(late[1])]

    async def gets(self, wanted, within):
        """Waits until it has all of `wanted`. Returns what is still missing at the timeout."""
        self._missing = {item for item in wanted if not self.has(self._lines[item[0]], item[1])}
        self._complete.clear()
        if self._missing:
            try:
                async with asyncio.timeout(within):
                    await self._complete.wait()
            except TimeoutError:
                pass
        missing, self._missing = self._missing, set()
        return missing

    def _line(self, channel, data):
        known = isinstance(data, list) and len(data) == 2 and data[0] < len(self._lines)
        line = self._lines[data[0]] if known else None
        return line if line and line.channel == channel and data[1] < len(line.states) else None

    def _in_order(self, line, number):
        session = line.sessions[number]
        last_session, last_number = self._last.get(line.number, (0, -1))
        if session < last_session:
            self.late.append((line.number, number))
        elif session == last_session and number < last_number:
            self.disorder.append((line.number, number))
        else:
            self._last[line.number] = (session, number)


class Resumption:
    """Measures when each of the given subscribers first receives a publication that is sent after now."""

    def __init__(self, accounts, channels):
        self.began = time.monotonic()
        self.seconds = {}
        self._waiting, self._channels = set(accounts), set(channels)
        self._done = asyncio.Event()
        for account in accounts:
            account.resumption = self

    def heard(self, account, line, number):
        if line.channel in self._channels and line.sent_at[number] > self.began:
            self.seconds[account.name] = time.monotonic() - self.began
            self._waiting.discard(account)
            account.resumption = None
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
            for account in self._waiting:
                account.resumption = None
        return max(self.seconds.values())


class Recorder:
    """Every `Line` and `Account` of a run."""

    def __init__(self):
        self.lines = []
        self.accounts = []
        self.acknowledged = 0
        # Publishes whose connection closed first: `Line`, sequence number, seconds waited, and whether a later command
        # on that connection got a response.
        self.cuts = []
        self._goal = None
        self._reached = asyncio.Event()

    def line(self, channel, sender):
        self.lines.append(Line(self, len(self.lines), channel, sender))
        return self.lines[-1]

    def account(self, name, kind, channels):
        """The `Account` of a subscriber that subscribes before anything is sent."""
        self.accounts.append(self.visitor(name, kind, channels))
        return self.accounts[-1]

    def visitor(self, name, kind, channels):
        """The `Account` of a client that subscribes later. It may miss publications, which isn't a failure."""
        return Account(name, kind, channels, self.lines)

    def count(self, state):
        return sum(line.count(state) for line in self.lines)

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

    def waits(self, since, until):
        """The latency of each acknowledged publish of this period, as (seconds, item)."""
        return [
            (line.waited[number], (line.number, number))
            for line in self.lines
            for number in range(bisect.bisect_left(line.sent_at, since), bisect.bisect_left(line.sent_at, until))
            if line.acknowledged(number)
        ]

    def taken_unanswered(self, under_way_s=UNDER_WAY_S):
        """Publications that reached a server, which then closed the connection without responding; each with its
        evidence.

        The evidence is one of these; a client can observe no more:
        - Some client received the publication.
        - A later command got a response.
        - It was sent so long before the close that it can't have crossed the server's close frame in flight.
        """
        found = {}
        for number, item, waited, overtaken in self.cuts:
            if self._somebody_has(self.lines[number], item):
                found[number, item] = "somebody has it"
            elif overtaken:
                found[number, item] = "something behind it was answered"
            elif waited > under_way_s:
                found[number, item] = f"it waited {waited:.3f} s"
        return found

    def _somebody_has(self, line, number):
        return any(account.has(line, number) for account in self.accounts)

    def name(self, item):
        """Describes a publication for messages."""
        line = self.lines[item[0]]
        return f"{line.channel} {line.sender} {item[1]}"
