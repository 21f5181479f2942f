"""Watches a completion queue for an event loop without `add_reader`, such as the default one on Windows."""

from __future__ import annotations

import asyncio
import selectors
import threading
from typing import Protocol

#: The seconds after which an idle thread looks whether its queue or its loop has closed.
_INTERVAL = 1.0


class _Drain(Protocol):
    def __call__(self) -> None: ...

    def is_closed(self) -> bool: ...


def add_reader(loop: asyncio.AbstractEventLoop, fd: int, drain: _Drain) -> None:
    """Lets the loop call `drain` whenever `fd` is readable. `drain` keeps `fd` open."""
    threading.Thread(target=_watch, args=[loop, fd, drain], name="ringkeep-completions", daemon=True).start()


def _watch(loop: asyncio.AbstractEventLoop, fd: int, drain: _Drain) -> None:
    is_idle = threading.Event()
    is_idle.set()

    def drain_once() -> None:
        try:
            drain()
        finally:
            is_idle.set()

    with selectors.DefaultSelector() as selector:
        selector.register(fd, selectors.EVENT_READ)
        while not (loop.is_closed() or drain.is_closed()):
            if is_idle.wait(_INTERVAL) and selector.select(_INTERVAL):
                is_idle.clear()
                try:
                    loop.call_soon_threadsafe(drain_once)
                except RuntimeError:
                    # The loop has just closed.
                    return
