"""The worker of the asyncio API. It has a task where `_worker` has a thread."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import TYPE_CHECKING, Generic, TypeVar

from . import _worker
from ._callbacks import finished
from ._types import Seconds
from .errors import Closed, Error

if TYPE_CHECKING:
    from ._queue import Claim, Queue

T = TypeVar("T")


class Worker(Generic[T]):
    """One call of `work`."""

    def __init__(self, queue: Queue[T], handler: Callable[[Claim[T]], object], concurrency: int, lease: Seconds) -> None:
        _worker.prepare(handler, concurrency)
        self._queue = queue
        self._handler = handler
        self._concurrency = concurrency
        self._lease = lease
        self._pool = ThreadPoolExecutor(concurrency, "ringkeep-worker")
        self._is_stopping = False

    async def run(self, wait: Seconds | None) -> None:
        """After a cancellation, this waits for the running jobs. A second one cancels them."""
        tasks: set[asyncio.Task[None]] = set()
        try:
            with suppress(Closed):
                while job := await self._queue._next(self._lease, wait):
                    task = asyncio.create_task(self._drain(job))
                    tasks.add(task)
                    task.add_done_callback(tasks.discard)
                    while len(tasks) >= self._concurrency:
                        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            if tasks:
                await asyncio.wait(tasks)
        finally:
            self._is_stopping = True
            await asyncio.gather(*tasks, return_exceptions=True)
            self._pool.shutdown(wait=False)

    async def _drain(self, job: Claim[T] | None) -> None:
        # If an error lasts, the waiting claim raises it.
        with suppress(Error):
            while job:
                # Its own task gives each job its own context.
                await asyncio.create_task(self._handle(job))
                if self._is_stopping:
                    return await job._leave_loop()
                job = await self._queue._next(self._lease, 0)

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
                running = self._pool.submit(contextvars.copy_context().run, _worker.call, self._handler, job)
                result = await asyncio.wrap_future(running)
            finished(await result if inspect.isawaitable(result) else result)
        except asyncio.CancelledError as error:
            if (task := asyncio.current_task()) and task.cancelling():
                raise
            raise RuntimeError("the handler has awaited something that was cancelled") from error
