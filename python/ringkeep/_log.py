"""Forwards Ringkeep's log to Python's `logging`."""

from __future__ import annotations

import atexit
import functools
import logging
import sys
import threading

from . import _gevent, _ringkeep
from ._types import LogLevel

_LEVELS = {"error": logging.ERROR, "warn": logging.WARNING, "info": logging.INFO, "debug": logging.DEBUG}
_thread: threading.Thread | None = None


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

    The call waits until the earlier logger has finished. Do not hold a lock that one of its handlers needs.
    """
    global _thread
    listener = None if logger is None else _ringkeep.log_listen(level)
    if logger is None:
        _ringkeep.log_end()
    if _thread is not None and _thread is not threading.current_thread():
        _thread.join()
    _thread = None
    if logger is not None and listener is not None:
        _thread = threading.Thread(target=_tell, args=(listener, logger), name="ringkeep-log", daemon=True)
        _thread.start()


def _tell(listener: _ringkeep.LogListener, logger: logging.Logger) -> None:
    # If gevent has patched `threading`, this is a greenlet. It must not block the others.
    hub = _gevent.hub() if "gevent" in sys.modules else None
    take = listener.take if hub is None else functools.partial(hub.threadpool.apply, listener.take)
    while (record := take()) is not None:
        level, target, message = record
        part = target.replace("::", ".").removeprefix("ringkeep").lstrip(".")
        (logger.getChild(part) if part else logger).log(_LEVELS[level], "%s", message)


# Logs the last messages before the process exits.
atexit.register(log_to, None)
