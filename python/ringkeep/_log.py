"""Forwards Ringkeep's log to Python's `logging`."""

from __future__ import annotations

import functools
import logging
import os
import sys
import threading
from collections.abc import Callable

from . import _gevent, _ringkeep, _signals
from ._types import LogLevel

_LEVELS = {"error": logging.ERROR, "warn": logging.WARNING, "info": logging.INFO, "debug": logging.DEBUG}
_thread: threading.Thread | None = None
#: The process of that thread. After a fork of uWSGI, Python believes that the parent's threads still run.
_thread_pid = 0
#: Held while the thread is replaced. It is reentrant, because greenlets share their thread.
_lock = threading.RLock()


def log_to(logger: logging.Logger | None, level: LogLevel = "info") -> None:
    """Sends Ringkeep's log messages in this process to a logger.

    This replaces an earlier logger; None stops logging. Each component has its own child logger, such as
    `ringkeep.audit`.

    - `warn` reports refused requests and slow operations.
    - `info` also reports administrative changes and who made them.
    - `debug` also reports every request.

    A thread takes the messages from a bounded queue, so operations never wait for a handler. If the queue is
    full, messages are dropped, and a warning of `ringkeep.log` reports their number. A forked child has no
    logger until it sets one.

    Without this call, an ephemeral node still reports its waits and losses to the logger `ringkeep.deployment`.

    The call waits until the earlier logger has finished. Do not hold a lock that one of its handlers needs.
    If gevent has patched `threading`, it raises RuntimeError in a thread of gevent's pool.
    """
    if logger is not None and _is_in_pool():
        raise RuntimeError("log_to cannot run in a thread of gevent's pool: call it in the main thread")
    _listen(None if logger is None else functools.partial(_log_record, logger), level)


def log_deployment() -> None:
    """Forwards the records that every application must see, unless all are forwarded already."""
    # The records then go to standard error.
    if _is_in_pool():
        return
    with _lock:
        if _own_thread() is None:
            _listen(_log_notice, "info")


def _own_thread() -> threading.Thread | None:
    return _thread if _thread is not None and _thread.is_alive() and _thread_pid == os.getpid() else None


def _is_in_pool() -> bool:
    return "gevent" in sys.modules and _gevent.is_in_pool()


def _listen(receive: Callable[[int, str, str], None] | None, level: LogLevel) -> None:
    global _thread, _thread_pid
    with _lock:
        earlier = _own_thread()
        if receive is None:
            _ringkeep.log_end()
            _thread = None
        else:
            arguments = (_ringkeep.log_listen(level), receive)
            thread = threading.Thread(target=_forward, args=arguments, name="ringkeep-log", daemon=True)
            thread.start()
            _thread, _thread_pid = thread, os.getpid()
    # A handler of that thread may need the lock, or one that a calling handler holds.
    if earlier is not None and threading.current_thread().name != earlier.name:
        # With gevent, only the timeout keeps the hub running.
        while earlier.is_alive():
            earlier.join(1)


def _forward(listener: _ringkeep.LogListener, receive: Callable[[int, str, str], None]) -> None:
    _signals.leave_to_application()
    # If gevent has patched `threading`, this is a greenlet. It must not block the others.
    hub = _gevent.hub() if "gevent" in sys.modules else None
    take = listener.take if hub is None else functools.partial(_gevent.call_aside, listener.take)
    while (record := take()) is not None:
        level, target, message = record
        receive(_LEVELS[level], target, message)


def _log_record(logger: logging.Logger, level: int, target: str, message: str) -> None:
    part = target.replace("::", ".").removeprefix("ringkeep").lstrip(".")
    (logger.getChild(part) if part else logger).log(level, "%s", message)


def _log_notice(level: int, target: str, message: str) -> None:
    if target != "ringkeep::deployment":
        return
    logger = logging.getLogger("ringkeep.deployment")
    if logger.hasHandlers() and not logger.disabled:
        logger.log(level, "%s", message)
    else:
        sys.stderr.write(f"{logging.getLevelName(level)} ringkeep: {message}\n")


def _reset_in_child() -> None:
    global _lock
    _lock = threading.RLock()


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_reset_in_child)
