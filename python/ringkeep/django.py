"""A cache backend for Django, which can also keep its sessions:

    CACHES = {"default": {"BACKEND": "ringkeep.django.RingkeepCache", "LOCATION": "data"}}
    SESSION_ENGINE = "django.contrib.sessions.backends.cache"

`LOCATION` is the directory for `ringkeep.from_env`, or a URI for `ringkeep.connect`. Each process opens it at its
first use, which is too late for a replica: the system check `ringkeep.W001` asks for a line in `wsgi.py`.
`OPTIONS` can name a strong `BUCKET`, and the `PREFIX` of all keys, by default `django:`. `clear` deletes
the keys with this prefix.

Values are pickled, as in Django's own backends: anyone who can write to the bucket can run code in its readers.
"""

from __future__ import annotations

import os
import pickle
from collections.abc import Iterable, Mapping
from typing import Any

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache  # type: ignore[import-untyped]

from ._django_checks import check_start_once
from ._ringkeep import Bucket
from ._shared import shared_store
from .errors import ConditionFailed

__all__ = ["RingkeepCache"]


class RingkeepCache(BaseCache):  # type: ignore[misc]
    """Django's cache API. `add`, `incr` and `touch` are atomic across all replicas."""

    def __init__(self, location: str | os.PathLike[str], params: Mapping[str, Any]) -> None:
        super().__init__(params)
        check_start_once()
        options = params.get("OPTIONS", {})
        self._location = os.fspath(location)
        self._name: str = options.get("BUCKET", "default")
        self._prefix: str = options.get("PREFIX", "django:")

    @property
    def _bucket(self) -> Bucket[bytes]:
        return shared_store(self._location).bucket(self._name)

    def _key(self, key: Any, version: int | None) -> bytes:
        return f"{self._prefix}{self.make_and_validate_key(key, version)}".encode()

    def _ttl(self, timeout: Any) -> float | None:
        """Returns 0 for a value that never expires, and None for one that expires at once."""
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return 0 if seconds is None else seconds if seconds > 0 else None

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        value = self._bucket.get(self._key(key, version))
        return default if value is None else pickle.loads(value)

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        names: dict[Any, Any] = {self._key(key, version): key for key in keys}
        return {names[name]: pickle.loads(value) for name, value in self._bucket.get_many(names).items()}

    def has_key(self, key: Any, version: int | None = None) -> bool:
        return self._key(key, version) in self._bucket

    def set(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> None:
        if (ttl := self._ttl(timeout)) is None:
            self.delete(key, version)
        else:
            self._bucket.put(self._key(key, version), pickle.dumps(value), ttl=ttl)

    def set_many(self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> list[Any]:
        if (ttl := self._ttl(timeout)) is None:
            self.delete_many(data, version)
        else:
            self._bucket.put_many([(self._key(key, version), pickle.dumps(data[key])) for key in data], ttl=ttl)
        return []

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        if (ttl := self._ttl(timeout)) is None:
            return not self.has_key(key, version)
        try:
            self._bucket.put(self._key(key, version), pickle.dumps(value), ttl=ttl, if_absent=True)
        except ConditionFailed:
            return False
        return True

    def get_or_set(self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        """Lets one caller compute a missing value. The others wait for it, for a minute at most."""
        if (ttl := self._ttl(timeout)) is None or not callable(default):
            return super().get_or_set(key, default, timeout, version)
        return pickle.loads(self._bucket.get_or_set(self._key(key, version), lambda: pickle.dumps(default()), ttl=ttl))

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        if (ttl := self._ttl(timeout)) is None:
            return self.delete(key, version)
        return self._bucket.touch(self._key(key, version), ttl)

    def incr(self, key: Any, delta: int = 1, version: int | None = None) -> Any:
        def add(value: bytes | None) -> bytes:
            if value is None:
                raise ValueError(f"Key '{key}' not found")
            return pickle.dumps(pickle.loads(value) + delta)

        # Unlike the bucket's own `incr`, `update` can refuse a missing key. Both keep the expiry.
        return pickle.loads(self._bucket.update(self._key(key, version), add) or b"")

    async def aincr(self, key: Any, delta: int = 1, version: int | None = None) -> Any:
        # Django's own version reads and then writes.
        return await sync_to_async(self.incr)(key, delta, version)

    def delete(self, key: Any, version: int | None = None) -> bool:
        try:
            self._bucket.delete(self._key(key, version), if_present=True)
        except ConditionFailed:
            return False
        return True

    def clear(self) -> None:
        self._bucket.clear(prefix=self._prefix)
