"""Cluster events for the sync and the asyncio API."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from ._settings import to_json
from .errors import Closed

if TYPE_CHECKING:
    from . import _ringkeep
    from .aio import Store as AioStore

# Time limit for one request for events, in milliseconds.
_EVENTS_WAIT_MS = 10_000


@dataclass(frozen=True, slots=True)
class ClusterEvent:
    """An event in the cluster as one member saw it.

    - `number`: sequence number at that member, or 0 for events of the client itself.
    - `kind`: "member_joined", "member_up", "member_suspected", "member_down", "member_restarted",
      "topology_changed", "hints_pending", "hints_delivered", "hints_collapsed", "fallback_started",
      "fallback_drained", "replica_damaged", "problem_began", "problem_ended", "refused". The client itself adds
      "source_changed" (numbers start again) and "events_missed". More kinds may be added.
    - `node`, `node_number`: id and number of the affected member.
    - `detail`: details for people.
    """

    number: int
    time: datetime
    kind: str
    node: str | None
    node_number: int | None
    detail: str


def time_of(unix_ms: int) -> datetime:
    """Converts Unix milliseconds."""
    return datetime.fromtimestamp(unix_ms / 1000, tz=UTC)


class _Cursor:
    """Position of an event reader: the arguments of its next request and the events not yet returned."""

    __slots__ = ("arguments", "read")

    def __init__(self) -> None:
        self.arguments = "{}"
        self.read: deque[ClusterEvent] = deque()

    def take(self, text: str) -> None:
        page = json.loads(text)
        cursor = {"after": page["last"], "source": page["source"], "since_ms": page["time_ms"]}
        self.arguments = to_json({**cursor, "timeout_ms": _EVENTS_WAIT_MS})
        for fields in page["events"]:
            self.read.append(ClusterEvent(time=time_of(fields.pop("time_ms")), **fields))


class Events(Iterator[ClusterEvent]):
    """Waits for events since its creation. Ends when the store is closed."""

    __slots__ = ("_cursor", "_store")

    def __init__(self, store: _ringkeep.Store) -> None:
        self._store = store
        self._cursor = _Cursor()
        self._cursor.take(store._admin("events", self._cursor.arguments))

    def __next__(self) -> ClusterEvent:
        cursor = self._cursor
        while not cursor.read:
            try:
                cursor.take(self._store._admin("events", cursor.arguments))
            except Closed:
                raise StopIteration from None
        return cursor.read.popleft()


class AioEvents(AsyncIterator[ClusterEvent]):
    """Waits for events since its creation. Ends when the store is closed."""

    __slots__ = ("_cursor", "_first", "_store")

    def __init__(self, store: AioStore) -> None:
        self._store = store
        self._cursor = _Cursor()
        # Starts the request now, so that no event before the first step is missed.
        arguments = self._cursor.arguments
        self._first: str | _ringkeep.Pending[str] | None = store._store._admin("events", arguments)

    async def __anext__(self) -> ClusterEvent:
        cursor = self._cursor
        try:
            if self._first is not None:
                first, self._first = self._first, None
                cursor.take(first if isinstance(first, str) else await first.future)
            while not cursor.read:
                cursor.take(await self._store._admin("events", cursor.arguments))
        except Closed:
            raise StopAsyncIteration from None
        return cursor.read.popleft()
