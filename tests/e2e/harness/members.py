"""The member list that a page keeps."""

from .js_client import JsClient
from .python_client import PythonClient
from .waiting import eventually


class MemberList:
    """Reads a channel's presence once, and then applies the client's join and leave events."""

    def __init__(self, client: JsClient | PythonClient, channel: str) -> None:
        self._client, self._channel = client, channel
        self._first: dict[str, str] = {}
        self._first_event = 0

    async def start(self) -> "MemberList":
        await self._client.subscribe(self._channel)
        self._first_event = len(self._client.events.log)
        self._first = await self._client.presence(self._channel)
        return self

    def users(self) -> list[str]:
        members = dict(self._first)
        for event in self._client.events.log[self._first_event :]:
            if event["kind"] == "join" and event["channel"] == self._channel:
                members[event["client"]] = event["user"]
            elif event["kind"] == "leave" and event["channel"] == self._channel:
                members.pop(event["client"], None)
        return sorted(members.values())

    async def becomes(self, *users: str) -> None:
        """Waits until the list has these users, without another look at the presence."""

        def is_right() -> bool:
            assert self.users() == sorted(users)
            return True

        await eventually(is_right)
