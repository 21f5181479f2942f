"""Tests of `BucketMapping`. CPython's own tests for mappings are in `test_mapping_protocol.py`."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

import ringkeep
from ringkeep.testing import Cluster


def test_a_mapping_shows_what_the_bucket_holds(db: ringkeep.Node) -> None:
    names = ringkeep.BucketMapping(db.bucket("default", codec="utf8"))
    names["user:2"] = "Grace"
    db.put("user:1", "Ada")
    assert list(names) == ["user:1", "user:2"] and names == {"user:1": "Ada", "user:2": "Grace"}
    assert names.copy() == {"user:1": "Ada", "user:2": "Grace"}
    assert 1 not in names  # type: ignore[comparison-overlap]
    with pytest.raises(KeyError):
        del names["user:3"]
    db.put(b"\xff", "no text")
    with pytest.raises(UnicodeDecodeError):
        list(names)


def test_only_one_caller_sets_a_default_or_pops_a_key() -> None:
    with Cluster(1) as cluster, ThreadPoolExecutor(8) as pool:
        # A client, so that other threads run while one waits for an answer.
        numbers = ringkeep.BucketMapping(cluster.client().bucket("default", codec="json"))
        for _ in range(20):
            assert len(set(pool.map(numbers.setdefault, "k" * 8, range(8)))) == 1
            assert list(pool.map(numbers.pop, "k" * 8, [None] * 8)).count(None) == 7


def test_a_mapping_works_in_an_eventual_bucket(eventual: ringkeep.Node) -> None:
    buffer = bytearray(1)
    values = ringkeep.BucketMapping(eventual)
    values.update((key, buffer) for key, buffer[0] in zip("ab", b"12"))
    assert values.setdefault("c", b"3") == values.setdefault("c", b"4") == b"3"
    del values["c"]
    assert (values.pop("a"), values.pop("a", None), values.popitem(), len(values)) == (b"1", None, ("b", b"2"), 0)
