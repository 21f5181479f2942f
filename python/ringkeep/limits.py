"""A storage for the package `limits`, and so for Flask-Limiter and SlowAPI. Importing this module registers it:

    import ringkeep.limits

    Limiter(get_remote_address, storage_uri="ringkeep://", storage_options={"store": db})

Without a `store`, each process connects to the URI. The other options are a strong `bucket`, and the `prefix` of all
keys, by default `limits:`. All three strategies work. The moving and the sliding window use the caller's clock.
"""

from __future__ import annotations

import time
from typing import Any

from limits.storage import MovingWindowSupport, SlidingWindowCounterSupport, Storage

from ._ringkeep import Bucket, Store, Transaction
from ._shared import shared_store
from .errors import Error

__all__ = ["RingkeepStorage"]


class RingkeepStorage(Storage, MovingWindowSupport, SlidingWindowCounterSupport):
    """Keeps each limit in one key, which all replicas change atomically."""

    STORAGE_SCHEME = ["ringkeep"]

    def __init__(
        self,
        uri: str = "ringkeep://",
        wrap_exceptions: bool = False,
        *,
        store: Store | None = None,
        bucket: str = "default",
        prefix: str = "limits:",
    ) -> None:
        super().__init__(uri, wrap_exceptions)
        self._uri, self._store, self._name, self._prefix = uri, store, bucket, prefix

    @property
    def _bucket(self) -> Bucket[Any]:
        return (shared_store(self._uri) if self._store is None else self._store).bucket(self._name, codec="json")

    @property
    def base_exceptions(self) -> type[Exception]:
        return Error

    def incr(self, key: str, expiry: int, amount: int = 1) -> int:
        return self._bucket.incr(self._prefix + key, amount, ttl=expiry)

    def get(self, key: str) -> int:
        return int(self._bucket.get(self._prefix + key, 0))

    def get_expiry(self, key: str) -> float:
        expires = self._bucket.read(self._prefix + key).expires
        return expires[0].timestamp() if expires and expires[0] else time.time()

    def check(self) -> bool:
        try:
            self._bucket.read(self._prefix + "check")
        except Error:
            return False
        return True

    def reset(self) -> int:
        return self._bucket.clear(prefix=self._prefix)

    def clear(self, key: str) -> None:
        self._bucket.delete(self._prefix + key)

    def acquire_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        def acquire(t: Transaction[Any]) -> bool:
            hits = _recent(t.get(self._prefix + key), expiry)
            allowed = sum(cost for _, cost in hits) + amount <= limit
            if allowed and amount:
                t.put(self._prefix + key, [*hits, (time.time(), amount)], ttl=expiry)
            return allowed

        return self._bucket.transaction(acquire)

    def get_moving_window(self, key: str, limit: int, expiry: int) -> tuple[float, int]:
        hits = _recent(self._bucket.get(self._prefix + key), expiry)
        return hits[0][0] if hits else time.time(), sum(cost for _, cost in hits)

    def acquire_sliding_window_entry(self, key: str, limit: int, expiry: int, amount: int = 1) -> bool:
        def acquire(t: Transaction[Any]) -> bool:
            now = time.time()
            end, previous, current = _windows(t.get(self._prefix + key), expiry, now)
            allowed = int(previous * (end - now) / expiry) + current + amount <= limit
            if allowed:
                t.put(self._prefix + key, (end, previous, current + amount), ttl=2 * expiry)
            return allowed

        return self._bucket.transaction(acquire)

    def get_sliding_window(self, key: str, expiry: int) -> tuple[int, float, int, float]:
        stored, now = self._bucket.get(self._prefix + key), time.time()
        end, previous, current = _windows(stored, expiry, now)
        return previous, end - now, current, end - now + expiry

    def clear_sliding_window(self, key: str, expiry: int) -> None:
        self.clear(key)


def _recent(stored: Any, expiry: int) -> list[tuple[float, int]]:
    """Returns the time and the cost of each hit in a moving window, oldest first."""
    since = time.time() - expiry
    return [(at, cost) for at, cost in stored or [] if at > since]


def _windows(stored: Any, expiry: int, now: float) -> tuple[float, int, int]:
    """Returns the end of the current sliding window, and the counts of the previous and the current one."""
    end, previous, current = stored or (0, 0, 0)
    if now < end:
        return end, previous, current
    return (end + expiry, current, 0) if now < end + expiry else (now + expiry, 0, 0)
