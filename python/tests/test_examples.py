"""Tests of the cache backends in `examples/python`, each through the library that it belongs to."""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import ringkeep

sys.path.append(str(Path(__file__).resolve().parents[2] / "examples" / "python"))


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    with ringkeep.open(listen="127.0.0.1:0", create=True) as node:
        node.ready()
        yield f"ringkeep://{node.address}"


@pytest.fixture
def cache(address: str) -> Iterator[Any]:
    from django.conf import settings  # type: ignore[import-untyped]
    from django.core.cache import cache  # type: ignore[import-untyped]

    if not settings.configured:
        settings.configure(CACHES={"default": {"BACKEND": "django_cache.RingkeepCache", "LOCATION": address}})
    yield cache
    cache.clear()


def test_django_keeps_its_cache_in_a_ring(cache: Any) -> None:
    cache.set("user", {"name": "Ada", "tags": {1, 2}})
    assert cache.get("user") == {"name": "Ada", "tags": {1, 2}}
    assert cache.get("absent", "default") == "default"
    cache.set("none", None)
    assert cache.get("none", "default") is None and "none" in cache
    assert cache.add("user", "other") is False and cache.add("new", 1, timeout=None) is True
    assert cache.incr("new", 2) == 3 and cache.get_or_set("made", lambda: 5) == 5
    assert cache.get_many(["new", "made", "absent"]) == {"new": 3, "made": 5}
    assert cache.touch("new", 60) is True and cache.touch("absent") is False
    assert cache.delete("new") is True and cache.delete("new") is False
    cache.set("user", 1, timeout=0)
    assert "user" not in cache
    cache.set("versioned", 1, version=2)
    assert cache.get("versioned") is None and cache.get("versioned", version=2) == 1
    cache.clear()
    assert cache.get("made") is None


def test_clearing_django_s_cache_leaves_what_is_not_of_it(cache: Any, address: str) -> None:
    with ringkeep.connect(address) as db:
        db["order"] = "kept"
        cache.set("k", 1)
        cache.clear()
        assert cache.get("k") is None and db["order"] == b"kept"


def test_threads_of_django_share_a_client(cache: Any) -> None:
    seen: list[Any] = []
    cache.set("k", "v")
    threads = [threading.Thread(target=lambda: seen.append(cache.get("k"))) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert seen == ["v"] * 4 and sys.modules["django_cache"].client.cache_info().misses == 1


def test_django_counts_every_increment_and_keeps_the_expiry(cache: Any, address: str) -> None:
    class Racing(int):
        """Lets another caller increment between the first read and its write."""

        def __radd__(self, value: int) -> int:
            if value == 0:
                cache.incr("hits", 10)
            return value + 1

    for incr in [cache.incr, lambda *arguments: asyncio.run(cache.aincr(*arguments))]:
        cache.set("hits", 0, 600)
        with ringkeep.connect(address) as db:
            before = db.bucket("cache").read(cache.make_key("hits")).expires
            assert incr("hits", Racing()) == 11
            assert db.bucket("cache").read(cache.make_key("hits")).expires == before
    with pytest.raises(ValueError, match="not found"):
        cache.incr("absent")


def test_cachelib_counts_every_increment_and_keeps_the_expiry(db: ringkeep.Node) -> None:
    from cachelib_cache import RingkeepCache  # type: ignore[import-not-found]

    cache = RingkeepCache(db.bucket("default", codec="json"))
    cache.set("hits", 0, timeout=0)
    with ThreadPoolExecutor(8) as pool:
        assert sorted(pool.map(cache.inc, ["hits"] * 200)) == list(range(1, 201))
    assert cache.dec("hits") == 199 and db.read("hits").expires == (None,)


def test_cachelib_keeps_its_cache_in_a_ring(db: ringkeep.Node) -> None:
    from cachelib_cache import RingkeepCache  # type: ignore[import-not-found]

    cache = RingkeepCache(db.bucket("default", codec="json"))
    assert cache.set("user", {"name": "Ada"}) and cache.get("user") == {"name": "Ada"}
    assert db.read("user").expires != (None,)
    assert cache.add("user", 1) is False and cache.add("new", 1, timeout=0) is True
    assert db.read("new").expires == (None,)
    assert cache.get_many("new", "absent") == [1, None] and cache.get_dict("new") == {"new": 1}
    assert cache.set_many({"a": 1, "b": 2}) == ["a", "b"]
    assert cache.inc("new", 2) == 3 and cache.dec("new") == 2
    assert cache.delete("new") is True and cache.delete("new") is False
    assert cache.delete_many("a", "b") == ["a", "b"] and not cache.has("a")
    assert cache.clear() and cache.get("user") is None
