"""Queues of jobs for the asyncio API, and the list of dead jobs for both APIs."""

# A native method that returns None by its stub may return a `Pending` here.
# mypy: disable-error-code="func-returns-value"

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import suppress
from types import TracebackType
from typing import Any, Generic, Self, TypeVar

from . import _replica, _ringkeep
from ._pending import settled
from ._strong import mark_repeated
from ._types import DeadJob, QueueStats, Seconds, Value
from .errors import Closed, Error

T = TypeVar("T")


def dead_jobs(queue: _ringkeep.Queue[T], /) -> Iterator[DeadJob[T]]:
    """Reads the dead jobs page by page."""
    after = None
    while page := queue._dead(after):
        after = page[-1][0]
        yield from (DeadJob(*fields) for fields in page)


class Queue(Generic[T]):
    """Jobs that workers claim, the oldest first. Each job is delivered at least once."""

    __slots__ = ("_native",)

    def __init__(self, native: _ringkeep.Queue[T], /) -> None:
        self._native = native

    async def push(
        self,
        value: T | Value,
        /,
        *,
        delay: Seconds = 0,
        traceparent: str | None = None,
        timeout: Seconds | None = None,
        retry: str | None = None,
    ) -> str:
        """Adds a job, which can be claimed after `delay` seconds. Returns its id."""
        try:
            outcome = self._native.push(value, delay=delay, traceparent=traceparent, timeout=timeout, retry=retry)
        except Error as error:
            mark_repeated(error, retry)
            raise
        return await settled(outcome)

    async def claim(self, *, ttl: Seconds = 30, wait: Seconds = 0) -> Claim[T] | None:
        """Claims the oldest job, to be used in `async with`. Returns None if there is none after `wait` seconds.

        The claim is renewed in the background. If this process dies, another gets the job after `ttl` seconds.
        A job that arrives while this call is cancelled goes back to the queue.
        """
        native = await settled(self._native.claim(ttl=ttl, wait=wait))
        return None if native is None else Claim(native)

    async def work(
        self,
        handler: Callable[[Claim[T]], object],
        /,
        *,
        concurrency: int = 8,
        ttl: Seconds = 30,
        wait: Seconds | None = None,
    ) -> None:
        """Awaits `handler` with each job, up to `concurrency` at once. A plain function runs in a thread. The job is done
        if the handler returns, and fails if it raises.

        The worker outlasts outages. It stops at `close`, at SIGTERM, when it is cancelled, or if there is no job for
        `wait` seconds. This call ends once its running jobs have ended.
        """
        from ._aio_worker import Worker

        await Worker(self, handler, concurrency, ttl).run(wait)

    async def jobs(self, *, ttl: Seconds = 30, wait: Seconds | None = None) -> AsyncIterator[Claim[T]]:
        """Yields the jobs for a loop of your own, which stops as `work` does. Use each in `async with`, or it is not done."""
        from ._aio_worker import await_job

        _replica.handle_sigterm()
        with suppress(Closed):
            while job := await await_job(self, ttl, wait):
                # A job that nobody has looked at would return at once, and for ever.
                _ = job.id
                try:
                    yield job
                except GeneratorExit:
                    await job._leave_loop()
                    raise
                del job

    async def _next(self, ttl: Seconds, wait: Seconds | None) -> Claim[T] | None:
        native = await settled(self._native._next(ttl, wait))
        return None if native is None else Claim(native)

    async def stats(self) -> QueueStats:
        """Returns the numbers of waiting, claimed and dead jobs, and the age of the oldest one that is ready."""
        return await settled(self._native.stats())

    async def dead(self) -> AsyncIterator[DeadJob[T]]:
        """Yields the jobs that have used up their attempts."""
        after = None
        while page := await settled(self._native._dead(after)):
            after = page[-1][0]
            for fields in page:
                yield DeadJob(*fields)

    async def requeue(self, id: str, /) -> bool:
        """Puts a dead job back into the queue, with new attempts. Returns False if no dead job has this id."""
        return await settled(self._native.requeue(id))

    async def discard(self, id: str, /) -> bool:
        """Deletes a dead job. Returns False if no dead job has this id."""
        return await settled(self._native.discard(id))


class Claim(Generic[T]):
    """A job that this process works on. At the end of `async with` it is done; an exception fails it.

    The claim is renewed in the background. Deleting this object before its end fails the job, too.
    """

    __slots__ = ("_native", "_unawaited")

    def __init__(self, native: _ringkeep.Claim[T], /) -> None:
        self._native = native
        self._unawaited: Callable[[], None] | None = None

    @property
    def id(self) -> str:
        """The id that `push` returned."""
        return self._native.id

    @property
    def value(self) -> T:
        """The value that was pushed."""
        return self._native.value

    @property
    def attempts(self) -> int:
        """How often the job was claimed. It is 1 the first time."""
        return self._native.attempts

    @property
    def error(self) -> str | None:
        """The error with which the job has last failed."""
        return self._native.error

    @property
    def traceparent(self) -> str | None:
        """The `traceparent` of its push."""
        return self._native.traceparent

    def check(self) -> None:
        """Raises ConditionFailed if the claim is lost, so that another worker may have the job."""
        self._native.check()

    def done(self) -> Coroutine[Any, Any, None]:
        """Removes the job from the queue. Raises ConditionFailed if the claim was lost.

        Ending a job twice raises InvalidArgument.
        """
        return self._end(self._native.done)

    def fail(self, error: BaseException | str) -> Coroutine[Any, Any, None]:
        """Gives the job back with this error, to be claimed again after its backoff. After its last attempt, it is dead."""
        return self._end(lambda: self._native.fail(error))

    def release(self, delay: Seconds = 0) -> Coroutine[Any, Any, None]:
        """Gives the job back, to be claimed again after `delay` seconds. After its last attempt, it is dead."""
        return self._end(lambda: self._native.release(delay))

    def _end(self, start: Callable[[], None]) -> Coroutine[Any, Any, None]:
        """A plain function cannot await this. The block then ends the job as it was asked to, and not as done."""

        async def end() -> None:
            self._unawaited = None
            await settled(start())

        self._unawaited = self._unawaited or start
        return end()

    async def _leave_loop(self) -> None:
        await settled(self._native._leave_loop())

    async def __aenter__(self) -> Self:
        self._native.__enter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is None and self._unawaited is not None:
            try:
                await self._end(self._unawaited)
            except Error as failure:
                error = failure
        await settled(self._native._end(error))
