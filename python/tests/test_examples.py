"""Tests of the backend for cachelib in `examples/python`."""

from __future__ import annotations

import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import ringkeep

sys.path.append(str(Path(__file__).resolve().parents[2] / "examples" / "python"))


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
