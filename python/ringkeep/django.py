"""A cache backend for Django, which can also keep its sessions:

    CACHES = {"default": {"BACKEND": "ringkeep.django.RingkeepCache", "LOCATION": "data"}}
    SESSION_ENGINE = "django.contrib.sessions.backends.cache"

`LOCATION` is the directory for `ringkeep.from_env`, or a URI for `ringkeep.connect`. Each process opens it at its
first use, which is too late for a replica: the system check `ringkeep.W001` asks for a line in `wsgi.py`.
These are its `OPTIONS`:

- `BUCKET`, by default `cache`. If it does not exist, it is created with `MAX_BYTES`, by default 256 MiB, and evicts.
- `SESSION_BUCKET`, by default `default`. Sessions go there, so that they are never evicted.
- `PREFIX` of all keys, by default `django:`. `clear` deletes the keys with this prefix in both buckets.
- `TRACED`, by default false. If it is true, the calls are spans: see `ringkeep.opentelemetry`.

Values are pickled, as in Django's own backends: anyone who can write to the bucket can run code in its readers.
"""

from __future__ import annotations

import os
import pickle
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache  # type: ignore[import-untyped]

from ._django_checks import check_start_once
from ._ringkeep import Bucket
from ._shared import cache_bucket, shared_store
from .errors import ConditionFailed

__all__ = ["RingkeepCache"]

_SESSION_PREFIX = "django.contrib.sessions."


def _is_session(key: Any) -> bool:
    return isinstance(key, str) and key.startswith(_SESSION_PREFIX)


class RingkeepCache(BaseCache):  # type: ignore[misc]
    """Django's cache API. `add`, `incr` and `touch` are atomic across all replicas."""

    def __init__(self, location: str | os.PathLike[str], params: Mapping[str, Any]) -> None:
        super().__init__(params)
        check_start_once()
        options = params.get("OPTIONS", {})
        self._location = os.fspath(location)
        self._name: str = options.get("BUCKET", "cache")
        self._max_bytes: int = options.get("MAX_BYTES", 256 << 20)
        self._session_name: str = options.get("SESSION_BUCKET", "default")
        self._prefix: str = options.get("PREFIX", "django:")
        self._is_traced: bool = options.get("TRACED", False)

    def _bucket(self, key: Any) -> Bucket[bytes]:
        store = shared_store(self._location)
        bucket = store.bucket(self._session_name) if _is_session(key) else cache_bucket(store, self._name, self._max_bytes)
        if not self._is_traced:
            return bucket
        from .opentelemetry import traced

        return traced(bucket)

    def _by_bucket(self, keys: Iterable[Any]) -> list[tuple[Bucket[bytes], list[Any]]]:
        groups: dict[bool, list[Any]] = {}
        for key in keys:
            groups.setdefault(_is_session(key), []).append(key)
        return [(self._bucket(group[0]), group) for group in groups.values()]

    def _key(self, key: Any, version: int | None) -> bytes:
        return f"{self._prefix}{self.make_and_validate_key(key, version)}".encode()

    def _ttl(self, timeout: Any) -> float | None:
        """Returns 0 for a value that never expires, and None for one that expires at once."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return 0 if seconds is None else seconds if seconds > 0 else None

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        value = self._bucket(key).get(self._key(key, version))
        return default if value is None else pickle.loads(value)

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        found = {}
        for bucket, group in self._by_bucket(keys):
            names: dict[Any, Any] = {self._key(key, version): key for key in group}
            for name, value in bucket.get_many(names).items():
                found[names[name]] = pickle.loads(value)
        return found

    def has_key(self, key: Any, version: int | None = None) -> bool:
        return self._key(key, version) in self._bucket(key)

    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        if (ttl := self._ttl(timeout)) is None:
            self.delete(key, version)
        else:
            self._bucket(key).put(self._key(key, version), pickle.dumps(value), ttl=ttl)

    def set_many(self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> list[Any]:
        if (ttl := self._ttl(timeout)) is None:
            self.delete_many(data, version)
        else:
            for bucket, group in self._by_bucket(data):
                bucket.put_many([(self._key(key, version), pickle.dumps(data[key])) for key in group], ttl=ttl)
        return []

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        if (ttl := self._ttl(timeout)) is None:
            return not self.has_key(key, version)
        try:
            self._bucket(key).put(self._key(key, version), pickle.dumps(value), ttl=ttl, if_absent=True)
        except ConditionFailed:
            return False
        return True

    def get_or_set(self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        """Lets one caller compute a missing value. The others wait for it, for a minute at most."""
        if (ttl := self._ttl(timeout)) is None or not callable(default):
            return super().get_or_set(key, default, timeout, version)
        return pickle.loads(self._bucket(key).get_or_set(self._key(key, version), lambda: pickle.dumps(default()), ttl=ttl))

    async def aget_or_set(self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        # A caller that waits must not hold a thread that others need.
        thread = ThreadPoolExecutor(1)
        try:
            return await sync_to_async(self.get_or_set, thread_sensitive=False, executor=thread)(key, default, timeout, version)
        finally:
            thread.shutdown(wait=False)

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        if (ttl := self._ttl(timeout)) is None:
            return self.delete(key, version)
        return self._bucket(key).touch(self._key(key, version), ttl)

    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> Any:
        def add(value: bytes | None) -> bytes:
            if value is None:
                raise ValueError(f"Key '{key}' not found")
            return pickle.dumps(pickle.loads(value) + delta)

        # Unlike the bucket's own `incr`, `update` can refuse a missing key. Both keep the expiry.
        return pickle.loads(self._bucket(key).update(self._key(key, version), add) or b"")

    async def aincr(self, key: Any, delta: int = 1, version: int | None = None) -> Any:
        # Django's own version reads and then writes.
        return await sync_to_async(self.incr)(key, delta, version)

    def delete(self, key: Any, version: int | None = None) -> bool:
        try:
            self._bucket(key).delete(self._key(key, version), if_present=True)
        except ConditionFailed:
            return False
        return True

    def clear(self) -> None:
        self._bucket("").clear(prefix=self._prefix)
        self._bucket(_SESSION_PREFIX).clear(prefix=self._prefix)
