"""Waiting for native operations in asyncio."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Generator
from contextlib import AbstractAsyncContextManager
from types import TracebackType
from typing import TYPE_CHECKING, Any, TypeVar

from ._ringkeep import Pending

T = TypeVar("T")
N = TypeVar("N")
S = TypeVar("S", bound=AbstractAsyncContextManager[Any, None])


async def end(pending: Pending[T]) -> T:
    """Waits for a pending operation. If the wait ends early, the operation is cancelled."""
    try:
        return await pending.future
    finally:
        pending.cancel()
        # Breaks a reference cycle: the traceback of an error refers to this frame, which would refer to the
        # error.
        del pending


async def settled(outcome: T | Pending[T]) -> T:
    """Returns the result of a native method, and waits for it if it is pending."""
    try:
        return await end(outcome) if isinstance(outcome, Pending) else outcome
    finally:
        # A cancellation may arrive together with the result. Its traceback refers to this frame, which would keep a
        # lock held or a store open.
        del outcome


class Opening(Coroutine[Any, Any, S]):
    """A store, a mirror or a feed that is being opened, or a lock that is being taken.

    Await it, or use it with `async with`, which closes or releases it at the end.
    """

    __slots__ = ("_coroutine", "_open", "_opened")

    def __init__(self, kind: Callable[[N], S], start: Callable[[], N | Pending[N]]) -> None:
        async def open() -> S:
            return kind(await settled(start()))

        self._open = open
        self._coroutine: Coroutine[Any, Any, S] | None = None
        self._opened: S | None = None

    if not TYPE_CHECKING:

        def __getattr__(self, name):
            raise AttributeError(f"{name} needs an open object: await this one first, or use it in `async with`")

    def _begun(self) -> Coroutine[Any, Any, S]:
        if self._coroutine is None:
            self._coroutine = self._open()
        return self._coroutine

    def __await__(self) -> Generator[Any, Any, S]:
        return self._begun().__await__()

    def send(self, value: Any, /) -> Any:
        """Part of the coroutine protocol, so that `asyncio.create_task` accepts this object."""
        return self._begun().send(value)

    def throw(self, *error: Any) -> Any:
        """Part of the coroutine protocol."""
        return self._begun().throw(*error)

    def close(self) -> None:
        """Cancels the opening."""
        if self._coroutine is not None:
            self._coroutine.close()

    async def __aenter__(self) -> S:
        self._opened = await self
        await self._opened.__aenter__()
        return self._opened

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._opened is not None:
            await self._opened.__aexit__(kind, error, trace)
