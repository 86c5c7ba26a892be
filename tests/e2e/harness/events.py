"""A client's events, in order. A test consumes each event once."""

import asyncio

from .waiting import DEADLINE_S


class Events:
    """A log of events (dictionaries with a `kind`) that tests consume and wait for."""

    def __init__(self):
        self.log = []
        self._consumed = set()
        self._more = asyncio.Event()
        self._watcher = None

    def watch(self, watcher):
        """Calls `watcher` with each future event when it arrives."""
        self._watcher = watcher

    def record(self, **event):
        self.log.append(event)
        self._more.set()
        if self._watcher is not None:
            self._watcher(event)

    def seen(self, kind, **match):
        """All events of a kind so far, consumed or not."""
        return [event for event in self.log if self._matches(event, kind, match)]

    async def next(self, kind, within=DEADLINE_S, **match):
        """Consumes the first unconsumed matching event of a kind, waiting for it if necessary."""
        try:
            async with asyncio.timeout(within):
                while True:
                    for number, event in enumerate(self.log):
                        if number not in self._consumed and self._matches(event, kind, match):
                            self._consumed.add(number)
                            return event
                    self._more.clear()
                    await self._more.wait()
        except TimeoutError:
            tail = "\n  ".join(repr(event) for event in self.log[-15:])
            raise AssertionError(
                f"no {kind} {match or ''} within {within} s; the last events were:\n  {tail}"
            ) from None

    async def count(self, number, kind, within=DEADLINE_S, **match):
        """Waits for a total of `number` events of a kind, and returns them."""
        try:
            async with asyncio.timeout(within):
                while len(found := self.seen(kind, **match)) < number:
                    self._more.clear()
                    await self._more.wait()
                return found
        except TimeoutError:
            found = len(self.seen(kind, **match))
            raise AssertionError(f"{found} of {number} events {kind} {match or ''} within {within} s") from None

    @staticmethod
    def _matches(event, kind, match):
        return event["kind"] == kind and all(key in event and event[key] == value for key, value in match.items())
