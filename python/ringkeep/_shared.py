"""Stores for adapters whose framework gives them only a text from its settings, and creates one for each thread."""

from __future__ import annotations

import os
import threading

from . import connect, from_env
from ._ringkeep import Bucket, Store
from ._settings import working_directories, working_directory
from .errors import Forked, InvalidArgument, NoSuchBucket

#: By process id, because a child can use neither a node in the memory of its parent nor a lock that was held at the fork.
_processes: dict[int, tuple[threading.Lock, dict[str, Store]]] = {}
#: The stores that a forked child inherits, with the variables of their open. They notice if their directory has moved.
_latest: dict[str, tuple[Store, set[tuple[str, str]]]] = {}
#: With the process id, so that a new worker creates a bucket again that was dropped.
_known_buckets: set[tuple[int, Store, str]] = set()


def shared_store(location: str) -> Store:
    """Returns this process's client for a URI, or else its store of `from_env` with this directory."""
    lock, stores = _processes.setdefault(os.getpid(), (threading.Lock(), {}))
    with lock:
        if location not in stores:
            variables = {item for item in os.environ.items() if item[0].startswith("RINGKEEP_")}
            if location not in _latest or not _is_usable(*_latest[location], variables):
                store = connect(location) if "://" in location else _open(location)
                _latest[location] = (store, variables)
            stores[location] = _latest[location][0]
        return stores[location]


def _is_usable(inherited: Store, opened_with: set[tuple[str, str]], variables: set[tuple[str, str]]) -> bool:
    # A parent may delete its secret before it forks, so only new and changed variables count.
    if not variables <= opened_with:
        return False
    try:
        inherited.bucket("default")
    except Forked:
        return False
    return True


def _open(location: str) -> Store:
    """Like `from_env`. But an adapter opens late, so after a `chdir` it must not create a second store unnoticed."""
    path = os.environ.get("RINGKEEP_PATH", location)
    is_relative = bool(path) and not os.path.isabs(path) and not os.environ.get("RINGKEEP_CONNECT")
    has_store = os.path.exists(os.path.join(path, "FORMAT"))
    has_moved = bool(working_directories - {working_directory()})
    if is_relative and has_moved and not has_store:
        raise InvalidArgument("the working directory has changed, and the relative path leads to no store: give an absolute path")
    return from_env(location or None)


def cache_bucket(store: Store, name: str, max_bytes: int) -> Bucket[bytes]:
    """Returns a bucket. If it does not exist, it is created as one that evicts."""

    def exists() -> bool:
        try:
            store.bucket(name).count(prefix="{ringkeep}")
        except NoSuchBucket:
            return False
        return True

    known = (os.getpid(), store, name)
    if known not in _known_buckets and not exists():
        try:
            store.cluster.create_bucket(name, max_bytes=max_bytes)
        except InvalidArgument:
            # Another process may have created it with other settings.
            if not exists():
                raise
    _known_buckets.add(known)
    return store.bucket(name)
