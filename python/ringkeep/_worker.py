"""Workers and loops over jobs, for the API with threads.

The caller of `work` waits for jobs. Each starts a thread, which goes on with further jobs until none is ready. So an
idle worker has one waiting claim, and a busy one gets each job with the end of the one before.
"""

from __future__ import annotations

import contextvars
import inspect
import logging
import os
import signal
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from . import _replica
from ._callbacks import finished
from ._ringkeep import Claim, Queue
from ._types import Seconds
from .errors import Closed, Error, Forked, InvalidArgument, NoSuchBucket

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

T = TypeVar("T")

#: The seconds between two looks at the running jobs.
POLL_INTERVAL = 0.1
#: The seconds after which a worker without a `wait` reports an outage.
REPORT_INTERVAL = 30
#: The seconds between such a report and the next claim.
RETRY_PAUSE = 1
_logger = logging.getLogger("ringkeep.worker")


def is_stop(error: BaseException, /) -> bool:
    """Whether an exception means that the worker was told to stop, and not that its job has failed."""
    if isinstance(error, SystemExit):
        return error.code in (None, 0, 128 + signal.SIGINT, 128 + signal.SIGTERM)
    asyncio = sys.modules.get("asyncio")
    return isinstance(error, KeyboardInterrupt) or asyncio is not None and isinstance(error, asyncio.CancelledError)


def describe(error: object, depth: int = 3, /) -> str:
    """The text that a failed job keeps, with its first causes."""
    text = type(error).__qualname__
    with suppress(Exception):
        text = error if isinstance(error, str) else f"{text}: {error}".removesuffix(": ")
        cause = error.exceptions[0] if isinstance(error, BaseExceptionGroup) else getattr(error, "__cause__", None)
        if depth > 0 and cause is not None and (reason := describe(cause, depth - 1)) not in text:
            text += f", caused by {reason}"
    return text.encode(errors="backslashreplace").decode()


def log_failure(id: str, attempts: int, /) -> None:
    """Logs the exception that is being handled."""
    _logger.exception("job %s has failed in attempt %d", id, attempts)


def log_unfinished(id: str, error: BaseException, /) -> None:
    """Logs the error of `done` in a loop, which goes on."""
    _logger.warning("job %s has succeeded, but may run again: %s", id, error)


def report_outage(error: Error, /) -> None:
    """Logs an error that may pass, such as a full disk. Raises any other, as that of a client whose cluster is gone."""
    if isinstance(error, (Closed, Forked, InvalidArgument, NoSuchBucket)) or "connect again" in str(error):
        raise error
    _logger.warning("a worker gets no jobs, and keeps trying: %s", error)


def _await_job(queue: Queue[T], ttl: Seconds, wait: Seconds | None) -> Claim[T] | None:
    while wait is None:
        try:
            if job := queue._next(ttl, REPORT_INTERVAL):
                return job
        except Error as error:
            report_outage(error)
            time.sleep(RETRY_PAUSE)
    return queue._next(ttl, wait)


def prepare(handler: Any, concurrency: object, /) -> None:
    """Checks the arguments of `work`, and lets SIGTERM stop it."""
    if not callable(handler):
        raise InvalidArgument(f"the handler is {type(handler).__name__}: pass a function of the job")
    if type(concurrency) is not int or concurrency < 1:
        raise InvalidArgument("concurrency must be an int of at least 1")
    _replica.handle_sigterm()


def jobs(queue: Queue[T], /, *, ttl: Seconds = 30, wait: Seconds | None = None) -> Iterator[Claim[T]]:
    """Claims one job after the other."""
    _replica.handle_sigterm()
    with suppress(Closed):
        while job := _await_job(queue, ttl, wait):
            # A job that nobody has looked at would return at once, and for ever.
            _ = job.id
            try:
                yield job
            except GeneratorExit:
                job._leave_loop()
                raise
            del job


def work(
    queue: Queue[T],
    handler: Callable[[Claim[T]], object],
    /,
    *,
    concurrency: int = 8,
    ttl: Seconds = 30,
    wait: Seconds | None = None,
) -> None:
    """Runs the handler for each job."""
    prepare(handler, concurrency)
    _Worker(queue, handler, ttl).run(concurrency, wait)


class _Worker(Generic[T]):
    def __init__(self, queue: Queue[T], handler: Callable[[Claim[T]], object], ttl: Seconds) -> None:
        self._queue = queue
        self._handler = handler
        self._ttl = ttl
        self._context = contextvars.copy_context()
        self._coroutines = _EventLoop()
        self._is_stopping = False
        #: The threads, each with its first job.
        self._threads: dict[threading.Thread, Claim[T]] = {}
        self._ended = threading.Condition()

    def run(self, concurrency: int, wait: Seconds | None) -> None:
        _replica.workers.add(self)
        try:
            with suppress(Closed):
                while self._start_thread(wait):
                    self._await_fewer_than(concurrency)
        finally:
            self._is_stopping = True
            try:
                self._await_fewer_than(1)
            finally:
                _replica.workers.discard(self)
                self._coroutines.close()

    def _start_thread(self, wait: Seconds | None) -> bool:
        """Waits for a job. Returns False if the worker is idle. A running job may still push others, or return."""
        was_busy = bool(self._threads)
        job = _await_job(self._queue, self._ttl, wait)
        with self._ended:
            if job:
                thread = threading.Thread(target=self._drain, args=[job], name="ringkeep-worker", daemon=True)
                try:
                    thread.start()
                finally:
                    # Ctrl-C may interrupt the wait for its start.
                    if thread in threading.enumerate():
                        self._threads[thread] = job
            elif self._threads:
                self._ended.wait(POLL_INTERVAL)
        return was_busy or job is not None

    def _await_fewer_than(self, threads: int) -> None:
        with self._ended:
            while len(self._threads) >= threads and not next(iter(self._threads.values()))._is_overdue():
                self._ended.wait(POLL_INTERVAL)

    def _drain(self, job: Claim[T] | None) -> None:
        try:
            # If an error lasts, the waiting claim raises it.
            with suppress(Error):
                while job:
                    self._context.copy().run(self._handle, job)
                    if self._is_stopping:
                        return job._leave_loop()
                    job = self._queue._next(self._ttl, 0)
        finally:
            with self._ended:
                self._threads.pop(threading.current_thread(), None)
                self._ended.notify()

    def _handle(self, job: Claim[T]) -> None:
        try:
            with job:
                result = call(self._handler, job)
                finished(call(self._coroutines.run, result) if inspect.isawaitable(result) else result)
        except Exception:
            log_failure(job.id, job.attempts)


def call(function: Callable[[Any], object], argument: object, /) -> object:
    """Calls a handler in a thread. No signal arrives there, so each exception is a failure, even `SystemExit`."""
    pid = os.getpid()
    try:
        result = function(argument)
        _end_forked_child(pid, None)
        return result.result() if isinstance(result, Future) else result
    except BaseException as error:
        _end_forked_child(pid, error)
        # A future of asyncio refuses `StopIteration`.
        if isinstance(error, Exception) and not isinstance(error, StopIteration):
            raise
        raise RuntimeError(f"the handler has raised {describe(error)}") from error


def _end_forked_child(parent: int, error: BaseException | None) -> None:
    """A child that a handler has forked ends with that handler, as by `os._exit`. It must not go on as a worker."""
    if os.getpid() == parent:
        return
    code = error.code if isinstance(error, SystemExit) else error
    with suppress(Exception):
        if not isinstance(code, int | None):
            print(describe(code), file=sys.stderr, flush=True)
        sys.stdout.flush()
    os._exit(code if isinstance(code, int) else int(code is not None))


class _EventLoop:
    """Runs the coroutines of one worker. They share a loop, because the clients that they use belong to one."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._loop: AbstractEventLoop | None = None

    def run(self, awaitable: Awaitable[object]) -> object:
        import asyncio

        outcome: Future[object] = Future()

        async def settle() -> None:
            pid = os.getpid()
            try:
                result = await awaitable
                _end_forked_child(pid, None)
                outcome.set_result(result)
            except BaseException as error:
                _end_forked_child(pid, error)
                outcome.set_exception(error)

        with self._lock:
            if self._loop is None:
                self._loop = asyncio.new_event_loop()
                threading.Thread(target=self._serve, args=[self._loop], name="ringkeep-coroutines", daemon=True).start()
        asyncio.run_coroutine_threadsafe(settle(), self._loop).result()
        return outcome.result()

    @staticmethod
    def _serve(loop: AbstractEventLoop) -> None:
        while not loop.is_closed():
            # These end the loop if any task raises them. Their job then fails.
            with suppress(SystemExit, KeyboardInterrupt):
                loop.run_forever()
                loop.close()

    def close(self) -> None:
        if self._loop is not None:
            self._loop.call_soon_threadsafe(self._loop.stop)
