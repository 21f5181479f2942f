"""The worker of the asyncio API. It has a task where `_worker` has a thread."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import TYPE_CHECKING, Generic, TypeVar

from . import _worker
from ._callbacks import finished
from ._types import Seconds
from .errors import Closed, Error

if TYPE_CHECKING:
    from ._queue import Claim, Queue

T = TypeVar("T")


async def await_job(queue: Queue[T], ttl: Seconds, wait: Seconds | None) -> Claim[T] | None:
    """Claims the next job of a loop. Without a `wait`, it outlasts outages."""
    while wait is None:
        try:
            if job := await queue._next(ttl, _worker.REPORT_INTERVAL):
                return job
        except Error as error:
            _worker.report_outage(error)
            await asyncio.sleep(_worker.RETRY_PAUSE)
    return await queue._next(ttl, wait)


class Worker(Generic[T]):
    """One call of `work`."""

    def __init__(self, queue: Queue[T], handler: Callable[[Claim[T]], object], concurrency: int, ttl: Seconds) -> None:
        _worker.prepare(handler, concurrency)
        self._queue = queue
        self._handler = handler
        self._concurrency = concurrency
        self._ttl = ttl
        #: The tasks, each with its first job.
        self._tasks: dict[asyncio.Task[None], Claim[T]] = {}
        self._is_stopping = False

    async def run(self, wait: Seconds | None) -> None:
        """After a cancellation, this waits for the running jobs. A second one cancels them."""
        try:
            with suppress(Closed):
                while await self._start_task(wait):
                    await self._await_fewer_than(self._concurrency)
        finally:
            self._is_stopping = True
            try:
                await self._await_fewer_than(1)
            finally:
                for task in self._tasks:
                    task.cancel()

    async def _start_task(self, wait: Seconds | None) -> bool:
        was_busy = bool(self._tasks)
        if job := await await_job(self._queue, self._ttl, wait):
            task = asyncio.create_task(self._drain(job))
            self._tasks[task] = job
            task.add_done_callback(self._tasks.pop)
        elif self._tasks:
            await self._pause()
        return was_busy or job is not None

    async def _await_fewer_than(self, tasks: int) -> None:
        while len(self._tasks) >= tasks and not next(iter(self._tasks.values()))._native._is_overdue():
            await self._pause()

    async def _pause(self) -> None:
        await asyncio.wait(self._tasks, timeout=_worker.POLL_INTERVAL, return_when=asyncio.FIRST_COMPLETED)

    async def _drain(self, job: Claim[T] | None) -> None:
        # If an error lasts, the waiting claim raises it.
        with suppress(Error):
            while job:
                # Its own task gives each job its own context.
                await asyncio.create_task(self._handle(job))
                if self._is_stopping:
                    return await job._leave_loop()
                job = await self._queue._next(self._ttl, 0)

    async def _handle(self, job: Claim[T]) -> None:
        try:
            async with job:
                await self._call(job)
        except Exception:
            _worker.log_failure(job.id, job.attempts)

    async def _call(self, job: Claim[T]) -> None:
        try:
            if inspect.iscoroutinefunction(self._handler):
                result: object = self._handler(job)
            else:
                result = await _call_in_thread(self._handler, job)
            while inspect.isawaitable(result) or isinstance(result, Future):
                result = await (asyncio.wrap_future(result) if isinstance(result, Future) else result)
            finished(result)
        except asyncio.CancelledError as error:
            if (task := asyncio.current_task()) and task.cancelling():
                raise
            raise RuntimeError("the handler has awaited something that was cancelled") from error


async def _call_in_thread(handler: Callable[[Claim[T]], object], job: Claim[T]) -> object:
    """The thread is a daemon, so that a job that has run out of time does not keep the process alive."""
    outcome: Future[object] = Future()
    outcome.set_running_or_notify_cancel()

    def run() -> None:
        try:
            outcome.set_result(_worker.call(handler, job))
        except Exception as error:
            outcome.set_exception(error)

    context = contextvars.copy_context()
    threading.Thread(target=context.run, args=[run], name="ringkeep-worker", daemon=True).start()
    return await asyncio.wrap_future(outcome)
