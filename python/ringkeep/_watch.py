"""Watches, subscriptions and mirrors for the asyncio API."""

# A native method that returns None by its stub may return a `Pending` here.
# mypy: disable-error-code="func-returns-value"

from __future__ import annotations

from collections.abc import Callable, ItemsView, Iterator, KeysView, Mapping, ValuesView
from time import monotonic
from types import TracebackType
from typing import TYPE_CHECKING, Generic, Self, TypeVar, overload

from . import _ringkeep
from ._pending import Opening, settled
from ._types import Key, Seconds
from .errors import Closed

T = TypeVar("T")
S = TypeVar("S")


class Feed(Generic[T]):
    """The changes of a watch, or the messages of a subscription. A loop ends when this or its store is closed.

    Tasks may share it; each item goes to one of them. A wait that is cancelled loses nothing.
    """

    __slots__ = ("_native",)

    def __init__(self, native: _ringkeep.Feed[T], /) -> None:
        self._native = native

    async def next(self, wait: Seconds | None = None) -> T | None:
        """Returns the next item, or None if there is none after `wait` seconds. Raises Closed after `close`."""
        began = monotonic()
        while True:
            ready = await settled(self._native._ready(wait, monotonic() - began))
            item = self._native._take()
            # Otherwise another task was faster.
            if item is not None or not ready:
                return item

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        try:
            if (item := await self.next()) is not None:
                return item
        except Closed:
            if not self._native._has_ended():
                raise
        raise StopAsyncIteration

    async def close(self) -> None:
        """Ends the feed, also for tasks that wait for it. Idempotent."""
        self._native.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()


class OpeningFeed(Opening[Feed[T]]):
    """A feed that is being opened. `async for` opens it at its first step, and it lasts as long as this object."""

    __slots__ = ("_feed",)

    def __init__(self, start: Callable[[], _ringkeep.Feed[T]], /) -> None:
        super().__init__(Feed, start)
        self._feed: Feed[T] | None = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        if self._feed is None:
            self._feed = await self._open()
        return await anext(self._feed)


class Mirror(Mapping[bytes, T]):
    """A read-only mapping in memory that stays current. Reads never wait, so they are not coroutines.

    It takes keys as `str` or bytes, and yields them as bytes. All readers get the same decoded objects, so do
    not change them.
    """

    def __init__(self, native: _ringkeep.Mirror[T], /) -> None:
        self._native = native
        # A method in Python around it would double the time of a read.
        self.get = native.get  # type: ignore[method-assign]

    if TYPE_CHECKING:

        @overload
        def get(self, key: Key, default: None = None) -> T | None: ...
        @overload
        def get(self, key: Key, default: T | S) -> T | S: ...
        def get(self, key: Key, default: object = None) -> object: ...

    @property
    def age(self) -> float:
        """The seconds since the mirror was last known to be complete."""
        return self._native.age

    async def sync(self, timeout: Seconds | None = None) -> None:
        """Waits until the mirror has every write that was confirmed before this call."""
        return await settled(self._native.sync(timeout))

    def copy(self) -> dict[bytes, T]:
        """Returns the present contents as a dict, in key order."""
        return self._native.copy()

    def keys(self) -> KeysView[bytes]:
        """Returns the present keys. The result does not follow later changes."""
        return self._native.keys()

    def values(self) -> ValuesView[T]:
        """Returns the present values. The result does not follow later changes."""
        return self._native.values()

    def items(self) -> ItemsView[bytes, T]:
        """Returns the present keys and values. The result does not follow later changes."""
        return self._native.items()

    def __getitem__(self, key: Key, /) -> T:
        return self._native[key]

    def __contains__(self, key: object, /) -> bool:
        return key in self._native

    def __len__(self) -> int:
        return len(self._native)

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._native)

    async def close(self) -> None:
        """Ends the mirror. Reads then raise Closed. Idempotent."""
        self._native.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()
