# mypy: disable-error-code="import-untyped, import-not-found, no-untyped-call"
"""Lets other greenlets run while one waits for an operation. Used only if the program has imported gevent."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any

from ._ringkeep import Completions


def hub() -> Any:
    """Returns the hub to which the caller can yield, or None. A callback of the hub itself cannot yield."""
    from gevent import getcurrent
    from gevent._hub_local import get_hub_if_exists

    found = get_hub_if_exists()
    return None if found is getcurrent() else found


def is_in_pool() -> bool:
    """Whether a new `Thread` would be a greenlet of another thread than the main one, where it hardly ever runs."""
    from gevent import get_hub, monkey

    return bool(monkey.is_module_patched("threading") and not get_hub().main_hub)


def call_aside(function: Callable[[], Any]) -> Any:
    """Waits for a call in a new thread. Unlike a task of the hub's pool, this lets `gevent.wait()` return."""
    from gevent import get_hub, monkey
    from gevent.event import Event

    results = []
    done = Event()

    def call() -> None:
        results.append(function())
        watcher.send()

    watcher = get_hub().loop.async_(ref=False)
    watcher.start(done.set)
    monkey.get_original("_thread", "start_new_thread")(call, ())
    done.wait()
    watcher.close()
    return results[0]


def waiter() -> Waiter | None:
    """Returns a waiter for one operation, or None if the caller has to block its thread."""
    found = hub()
    if found is None:
        return None
    reader = getattr(found, "_ringkeep_reader", None)
    if reader is None or reader.pid != os.getpid():
        reader = found._ringkeep_reader = _Reader(found.loop)
    return Waiter(reader)


class _Reader:
    """Drains the completions of a hub. It watches them only while operations run, so that the hub can end."""

    def __init__(self, loop: Any) -> None:
        self.pid = os.getpid()
        self.completions = Completions()
        self._watcher = loop.io(self.completions.fileno(), 1)
        self._running = 0

    def add(self) -> None:
        self._running += 1
        if self._running == 1:
            self._watcher.start(self._drain)

    def remove(self) -> None:
        self._running -= 1
        if self._running == 0:
            self._watcher.stop()

    def _drain(self) -> None:
        if self.pid == os.getpid():
            self.completions.drain()
        else:
            # The completions belong to the parent of this process.
            self._watcher.stop()


class Waiter:
    """Waits for one operation. Its completion calls `wake`, even if the wait has ended early."""

    def __init__(self, reader: _Reader) -> None:
        from gevent.event import Event

        self.completions = reader.completions
        self._reader = reader
        self._done = Event()
        reader.add()

    def wait(self) -> None:
        self._done.wait()

    def wake(self) -> None:
        self._reader.remove()
        self._done.set()
