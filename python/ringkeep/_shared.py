"""Stores for adapters whose framework gives them only a text from its settings, and creates one for each thread."""

from __future__ import annotations

import os
import threading

from . import connect, from_env
from ._ringkeep import Store

#: By process id, because a child can use neither the stores of its parent nor a lock that was held at the fork.
_processes: dict[int, tuple[threading.Lock, dict[str, Store]]] = {}


def shared_store(location: str) -> Store:
    """Returns this process's client for a URI, or else its store of `from_env` with this directory."""
    lock, stores = _processes.setdefault(os.getpid(), (threading.Lock(), {}))
    with lock:
        if location not in stores:
            stores[location] = connect(location) if "://" in location else from_env(location or None)
        return stores[location]
