"""Buckets that evict, and the memory of a node."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest
import ringkeep
import ringkeep.testing
from conftest import TIMEOUT, Run

PAGE = bytes(10_000)


def until(holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not holds():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def size(bucket: ringkeep.Bucket[bytes]) -> int:
    return sum(len(key) + len(value) for key, value in bucket.scan())


@pytest.mark.parametrize("colocated", [False, True])
def test_a_cache_keeps_the_values_that_are_used_and_all_locks_queues_and_limits(colocated: bool) -> None:
    with ringkeep.open(timeout_ms=60_000) as db:
        db.cluster.create_bucket("pages", max_bytes=2_000_000, colocated=colocated)
        pages = db.bucket("pages")
        db["session"], pages["hot"] = "Ada", PAGE
        pages.queue("mail").push(PAGE)
        assert pages.rate_limit("user", 1, 3600)
        with pages.lock("lock", ttl=600):
            for number in range(1000):
                pages[f"page:{number}"] = PAGE
                assert pages.get("hot")
        until(lambda: db.metrics()["cache_bytes"] == size(pages) <= 2_000_000)
        assert size(pages) > 1_800_000 and pages.get("page:999") and not pages.get("page:0")
        assert db["session"] and pages.queue("mail").stats().waiting == 1 and not pages.rate_limit("user", 1, 3600)
        metrics = db.metrics()
        assert (metrics["cache_hits"], metrics["cache_misses"]) == (1001, 1)
        assert metrics["cache_evictions"] == 1001 - pages.count()


def test_max_bytes_counts_earlier_values_and_those_of_a_backup(tmp_path: Path) -> None:
    with ringkeep.open(partitions=8, timeout_ms=60_000) as db:
        db.cluster.create_bucket("pages")
        pages = db.bucket("pages")
        pages.put_many((str(number), PAGE) for number in range(2000))
        db.cluster.alter_bucket("pages", max_bytes=1_000_000)
        until(lambda: 900_000 < db.metrics()["cache_bytes"] == size(pages) <= 1_000_000)
        db.cluster.backup(tmp_path / "backup").wait()
    with ringkeep.open(timeout_ms=60_000) as db:
        db.cluster.restore(tmp_path / "backup").wait()
        until(lambda: 900_000 < db.metrics()["cache_bytes"] == size(db.bucket("pages")))


def test_a_cache_makes_room_before_the_memory_is_full() -> None:
    with ringkeep.open(memory_bytes=64 << 20, timeout_ms=60_000) as db:
        db.cluster.create_bucket("pages", max_bytes=1 << 40)
        for number in range(8000):
            db.bucket("pages").put(str(number), PAGE)
        db["session"] = "Ada"
        assert db.bucket("pages").count() > 500


def test_long_keys_of_a_small_cache_do_not_fill_the_memory() -> None:
    with ringkeep.open(memory_bytes=64 << 20, timeout_ms=60_000) as db:
        db.cluster.create_bucket("pages", max_bytes=2_000_000)
        for number in range(15_000):
            db.bucket("pages").put(f"{number:01000}", "v")
        assert db.bucket("pages").count() > 1500


def test_popular_neighbours_stay_and_a_value_above_max_bytes_is_refused() -> None:
    with ringkeep.open(timeout_ms=60_000) as db:
        db.cluster.create_bucket("pages", max_bytes=1_000_000, colocated=True)
        pages, misses = db.bucket("pages"), 0
        for number in range(6000):
            pages[f"page:{number}"] = bytes(1000)
            if pages.get(f"user:{number % 200}") is None:
                pages[f"user:{number % 200}"] = bytes(1000)
                misses += 1
        assert misses < 500
        with pytest.raises(ringkeep.errors.InvalidArgument, match="max_bytes"):
            pages["large"] = bytes(1_000_000)


def test_a_single_node_reports_damage_until_a_repair(tmp_path: Path) -> None:
    with ringkeep.open(tmp_path, memory_bytes=64 << 20, timeout_ms=60_000) as db:
        db.put_many((str(number), os.urandom(300_000)) for number in range(40))
    table = max((path for path in tmp_path.rglob("*") if path.name != "RESERVE"), key=lambda path: path.stat().st_size)
    with table.open("r+b") as file:
        file.seek(table.stat().st_size // 2)
        file.write(b"XXXX")

    def is_short() -> bool:
        try:
            return db.count() < 40
        except ringkeep.errors.Error:
            return False

    with ringkeep.open(tmp_path) as db:
        until(is_short)
    with ringkeep.open(tmp_path) as db:
        assert db.cluster.status().health == "degraded"
        db.cluster.repair().wait()
        assert db.cluster.status().health == "healthy"


FULL_DISK = """
import os, sys
from ringkeep.django import RingkeepCache
cache = RingkeepCache(sys.argv[1], {})
cache.set("django.contrib.sessions.cache1", "Ada", None)
for number in range(4000):
    cache.set(number, os.urandom(50_000))
assert cache.get(3999) and cache.get("django.contrib.sessions.cache1")
"""


CROWDED_DISK = """
import os, sys, time, ringkeep
from concurrent.futures import ThreadPoolExecutor, wait
db = ringkeep.open(sys.argv[1], timeout_ms=60_000)
db.cluster.create_bucket("pages", max_bytes=1 << 40)
deadline = time.monotonic() + 300
def is_cached(key, page):
    try:
        db.bucket("pages").put(key, page)
    except ringkeep.errors.StorageFull:
        assert time.monotonic() < deadline
        return False
    return True
def write(writer):
    page = os.urandom(2_000_000)
    for number in range(5):
        while not is_cached(f"{writer}:{number}", page):
            pass
        db[f"session:{writer}"] = "Ada"
with ThreadPoolExecutor(16) as pool:
    writers = [pool.submit(write, writer) for writer in range(16)]
    while not all(writer.done() for writer in writers):
        db["session"] = "Ada"
        wait(writers, timeout=0.005)
for writer in writers:
    writer.result()
"""


MOSTLY_USED_DISK = """
import os, sys, time, ringkeep
db = ringkeep.open(sys.argv[1], timeout_ms=60_000)
db.cluster.create_bucket("pages", max_bytes=1_000_000)
for megabytes in range(256):
    try:
        db.put_many((f"{megabytes}:{part}", os.urandom(10_000)) for part in range(100))
    except ringkeep.errors.PartialFailure as error:
        # A compaction has taken the last bytes before the cache was asked again.
        assert {each.code for each in error.errors.values()} == {"STORAGE_FULL"}
    try:
        db.bucket("pages").put("page", "small")
    except ringkeep.errors.StorageFull:
        break
assert megabytes > 100
deadline = time.monotonic() + 20
while not any("full" in note for note in db.cluster.status().notes):
    assert time.monotonic() < deadline
    time.sleep(0.01)
assert db.cluster.status().health != "healthy"
os._exit(0)
"""


def run_on_small_disk(code: str, size: str, tmp_path: Path) -> None:
    if subprocess.run("unshare --mount true", shell=True, capture_output=True).returncode != 0:
        pytest.skip("the tests with a full disk need root")
    script = f'mount -t tmpfs -o size={size} disk "$2" && exec "$0" -c "$1" "$2/data"'
    command = ["unshare", "--mount", "sh", "-c", script, sys.executable, code, str(tmp_path)]
    subprocess.run(command, check=True, env=os.environ | {"RINGKEEP_TIMEOUT_MS": "60000"})


def test_the_cache_of_django_makes_room_before_the_disk_is_full_and_keeps_its_sessions(tmp_path: Path) -> None:
    run_on_small_disk(FULL_DISK, "128m", tmp_path)


def test_writers_of_a_cache_wait_for_compactions_and_leave_room_for_other_buckets(tmp_path: Path) -> None:
    run_on_small_disk(CROWDED_DISK, "64m", tmp_path)


def test_a_cache_that_other_buckets_have_left_no_room_is_a_problem_in_the_status(tmp_path: Path) -> None:
    run_on_small_disk(MOSTLY_USED_DISK, "256m", tmp_path)


linux = pytest.mark.skipif(sys.platform != "linux", reason="only Linux counts the memory and the reads of a process")


@linux
@pytest.mark.parametrize("kind", ["strong", "eventual"])
def test_long_keys_and_large_values_stay_within_memory_bytes(run: Run, tmp_path: Path, kind: str) -> None:
    code = """
        import os, sys, ringkeep
        def mebibytes(field):
            return next(int(line.split()[1]) for line in open("/proc/self/status") if line.startswith(field)) / 1024
        before = mebibytes("RssAnon")
        db = ringkeep.open(sys.argv[1], memory_bytes=64 << 20, kind=sys.argv[2], timeout_ms=60_000)
        for count, key, value in (100, b"", bytes(1 << 20)), (16_000, os.urandom(3000), b"v"):
            for number in range(count):
                db.put(b"%d" % number + key, value)
        print(mebibytes("VmHWM") - mebibytes("RssFile") - before)
    """
    assert float(run(code, str(tmp_path), kind).stdout) <= 80


@linux
@pytest.mark.parametrize("kind", ["strong", "eventual"])
def test_a_scan_reads_each_large_value_only_a_few_times(run: Run, tmp_path: Path, kind: str) -> None:
    code = """
        import sys, ringkeep
        def read():
            return int(open("/proc/self/io").readline().split()[1])
        db = ringkeep.open(sys.argv[1], memory_bytes=64 << 20, kind=sys.argv[2], timeout_ms=60_000)
        for number in range(400):
            db.put(str(number), bytes(250_000))
        before = read()
        assert db.count() == 400
        print(read() - before)
    """
    assert int(run(code, str(tmp_path), kind).stdout) < 25 * 400 * 250_000


def test_all_leaders_make_room_for_a_large_value() -> None:
    with ringkeep.testing.Cluster(3, n=3) as cluster:
        db = cluster.client()
        db.cluster.create_bucket("cache", max_bytes=1_000_000)
        cache = db.bucket("cache")
        cache.put_many((f"old:{number}", bytes(1_000)) for number in range(950))
        cache["report"] = bytes(400_000)
        until(lambda: "report" not in cache or cache.count(prefix="old:") < 650)
        assert "report" in cache
