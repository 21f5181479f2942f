"""Transactions and locks of strong buckets for the asyncio API."""

# A native method that returns None by its stub may return a `Pending` here.
# mypy: disable-error-code="func-returns-value"

from __future__ import annotations

from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Generic, Self, TypeVar

from . import _ringkeep
from ._callbacks import finished
from ._pending import settled
from ._types import Key, Seconds, Value
from .errors import ConditionFailed, Error, InvalidArgument

T = TypeVar("T")
R = TypeVar("R")


class Transaction(Generic[T]):
    """Reads and writes that take effect together, or not at all. See `ringkeep.Transaction`.

    `put`, `delete` and `push` only collect changes, so they are not coroutines.
    """

    __slots__ = ("_ended", "_native")

    def __init__(self, native: _ringkeep.Transaction[T], /) -> None:
        self._native = native
        self._ended = False

    async def get(self, key: Key, default: T | None = None, /) -> T | None:
        """Returns the value, or the default if the key does not exist."""
        self._check()
        return await settled(self._native.get(key, default))

    def put(self, key: Key, value: T | Value, /, *, ttl: Seconds | None = None) -> None:
        """Stores a value at the end of the transaction. Without `ttl`, a key that was read keeps its expiry."""
        self._check()
        self._native.put(key, value, ttl=ttl)

    def delete(self, key: Key, /) -> None:
        """Deletes a key at the end of the transaction."""
        self._check()
        self._native.delete(key)

    def push(self, queue: Key, value: T | Value, /, *, delay: Seconds = 0, traceparent: str | None = None) -> None:
        """Adds a job to a queue at the end of the transaction. The name of the queue needs the same `{tag}`."""
        self._check()
        self._native.push(queue, value, delay=delay, traceparent=traceparent)

    def __setitem__(self, key: Key, value: T | Value, /) -> None:
        self.put(key, value)

    def __delitem__(self, key: Key, /) -> None:
        self.delete(key)

    async def _run(self, fn: Callable[[Self], Awaitable[R]], /) -> R:
        """Calls `fn` with this object, which accepts no more steps afterwards."""
        try:
            return finished(await fn(self))
        finally:
            self._ended = True

    def _check(self) -> None:
        if self._ended:
            message = "this run of the transaction has ended: its function must await everything that it starts"
            raise InvalidArgument(message)


def mark_repeated(error: Error, retry: str | None, /) -> None:
    """Corrects the error of a repeated call. The first call may have taken effect, even if this one never began."""
    # A failed condition is the outcome of both calls.
    if isinstance(retry, str) and error.request is None and not isinstance(error, ConditionFailed):
        error.maybe_applied, error.request = True, retry


def begin(
    bucket: _ringkeep.Bucket[T], timeout: Seconds | None, retry: str | None, /, *, is_update: bool
) -> _ringkeep.Transaction[T]:
    """Begins the transaction of a call, which may repeat an earlier one."""
    try:
        return bucket._begin(timeout, is_update)
    except Error as error:
        mark_repeated(error, retry)
        raise


async def is_left(native: _ringkeep.Transaction[T], retry: str | None, /) -> bool:
    """Returns whether a call still has to run. It does not if `retry` names a call that has taken effect."""
    if retry is None:
        return True
    return await settled(native._retry(retry))


async def commit(
    native: _ringkeep.Transaction[T], fn: Callable[[Transaction[T]], Awaitable[R]], /
) -> R:
    """Calls `fn` until its changes take effect. Returns the result of the last run."""
    while True:
        try:
            result = await Transaction(native)._run(fn)
        except Exception:
            # After a conflict, an exception only ends this run: the commit returns False.
            if not native._conflicted():
                raise
        if await settled(native._commit()):
            return result


class Lock:
    """At most one process holds a lock, unless that process is paused for longer than the `ttl`.

    It then loses the lock without noticing, and may continue while the next holder already works. So a lock
    alone cannot protect other systems. The `fence` can: send it with each request, and let the other system
    refuse requests with a smaller fence than it has seen.

    The lock is renewed in the background until it is released or this object is deleted. If the process dies,
    the lock becomes free after the `ttl`.
    """

    __slots__ = ("_native",)

    def __init__(self, native: _ringkeep.Lock, /) -> None:
        self._native = native

    @property
    def fence(self) -> int:
        """A number that is greater for every later holder."""
        return self._native.fence

    def check(self) -> None:
        """Raises ConditionFailed if the lock is lost. Stop the work that it protects then."""
        self._native.check()

    async def release(self) -> None:
        """Releases the lock, unless it was released before. Raises ConditionFailed if it was lost."""
        return await settled(self._native.release())

    async def __aenter__(self) -> Self:
        self._native.__enter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            await self.release()
        except Error:
            # If the body has failed, its own exception says more.
            if error is None:
                raise
