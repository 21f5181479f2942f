"""A bucket as a mapping, for libraries that expect a dict."""

from __future__ import annotations

from collections.abc import ItemsView, Iterable, Iterator, MutableMapping, ValuesView
from contextlib import suppress
from typing import Any, TypeVar

from . import EventualBucket, StrongBucket
from .errors import ConditionFailed, InvalidArgument

_T = TypeVar("_T")
_ABSENT: Any = object()


class BucketMapping(MutableMapping[str, _T]):
    """A bucket as a `MutableMapping` with `str` keys, for code that expects a dict.

    It always shows the current data. `len` reads every key. `update` takes a dict, like `dict.update`.
    In a strong bucket, `setdefault`, `pop`, `popitem` and `del` are atomic. In an eventual one they read and then
    write, and another writer may come in between.
    """

    def __init__(self, bucket: StrongBucket[_T] | EventualBucket[_T]) -> None:
        self._bucket = bucket
        self._popped = ""

    def __getitem__(self, key: str) -> _T:
        return self._bucket[key]

    def __setitem__(self, key: str, value: _T) -> None:
        self._bucket[key] = value

    def __delitem__(self, key: str) -> None:
        try:
            self._bucket.delete(key, if_present=True)
        except ConditionFailed:
            raise KeyError(key) from None
        except InvalidArgument:
            # An eventual bucket has no conditions.
            if key not in self._bucket:
                raise KeyError(key) from None
            del self._bucket[key]

    def setdefault(self, key: str, default: Any = None, /) -> Any:
        """Returns the value of a key. If it has none, stores the default and returns that."""
        while (value := self._bucket.get(key, _ABSENT)) is _ABSENT:
            try:
                self._bucket.put(key, default, if_absent=True)
            except ConditionFailed:
                continue
            except InvalidArgument:
                # An eventual bucket has no conditions.
                self._bucket.put(key, default)
            return default
        return value

    def pop(self, key: str, default: Any = _ABSENT, /) -> Any:
        """Removes a key and returns its value. Of several callers, only one gets it."""
        while (entry := self._bucket.read(key)).siblings:
            value = entry.value
            try:
                if entry.version is None:
                    self._bucket.delete(key, context=entry.context)
                else:
                    self._bucket.delete(key, if_match=entry.version)
            except ConditionFailed:
                continue
            return value
        if default is _ABSENT:
            raise KeyError(key)
        return default

    def __contains__(self, key: object) -> bool:
        return isinstance(key, str) and key in self._bucket

    def __iter__(self) -> Iterator[str]:
        return map(bytes.decode, self._bucket)

    def __len__(self) -> int:
        return self._bucket.count()

    def __bool__(self) -> bool:
        return any(True for _ in self._bucket.scan(limit=1))

    def items(self) -> ItemsView[str, _T]:
        """Keys and values in key order."""
        return _Items(self)

    def values(self) -> ValuesView[_T]:
        """Values in key order."""
        return _Values(self)

    def update(self, other: Any = (), /, **more: _T) -> None:
        """Stores several values."""
        if isinstance(other, Iterator):
            # One by one, because the iterator may reuse its buffer for the next value.
            super().update(other, **more)
        else:
            self._bucket.put_many(dict(other, **more))

    def popitem(self) -> tuple[str, _T]:
        """Removes a key and returns it with its value.

        Continues after the last removed key, to skip tombstones.
        """
        for start in (self._popped, ""):
            while found := list(self._bucket.scan(start=start, limit=1)):
                key = self._popped = found[0][0].decode()
                # Another caller may be faster.
                with suppress(KeyError):
                    return key, self.pop(key)
        raise KeyError("the bucket is empty")

    def copy(self) -> dict[str, _T]:
        """Returns the current content as a dict."""
        return dict(self.items())

    def clear(self) -> None:
        """Deletes all keys."""
        self._bucket.clear()

    def __repr__(self) -> str:
        return f"BucketMapping({self._bucket!r})"


class _Items(ItemsView[str, _T]):
    _mapping: BucketMapping[_T]

    def __iter__(self) -> Iterator[tuple[str, _T]]:
        return ((key.decode(), value) for key, value in self._mapping._bucket.scan())


class _Values(ValuesView[_T]):
    _mapping: BucketMapping[_T]

    def __iter__(self) -> Iterator[_T]:
        return (value for _, value in self._mapping._bucket.scan())
