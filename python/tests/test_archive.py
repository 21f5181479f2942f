"""The archive: data that outlives the directory of its node."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
import sys
import time
from datetime import UTC, datetime
from pathlib import Path

import pytest

import ringkeep
from conftest import TIMEOUT


def test_a_node_that_has_lost_its_directory_returns_with_all_kinds_of_data(tmp_path: Path) -> None:
    def start() -> ringkeep.Node:
        db = ringkeep.open(tmp_path / "data", archive=(tmp_path / "archive").as_uri(), partitions=4, timeout_ms=60_000)
        db.ready(TIMEOUT)
        return db

    with start() as db:
        db.cluster.create_bucket("carts", kind="eventual", resolver="siblings")
        db.put("session", "Ada", ttl=3600)
        expires = db.read("session").expires
        db.queue("mail").push("first")
        with db.lock("report") as lock:
            fence = lock.fence
        db.cluster.wait_archived(TIMEOUT)
        assert db.cluster.status().archive_lag is not None
        # Only `close` archives these.
        db.queue("mail").push("second")
        for item in ("milk", "bread"):
            db.bucket("carts").put("ada", item)
    shutil.rmtree(tmp_path / "data")

    with start() as db:
        assert db["session"] == b"Ada" and db.read("session").expires == expires
        assert sorted(db.bucket("carts").read("ada").siblings) == [b"bread", b"milk"]
        values = []
        while job := db.queue("mail").claim():
            with job:
                values.append(job.value)
        assert values == [b"first", b"second"]
        with db.lock("report") as lock:
            assert lock.fence > fence


def test_sigterm_archives_a_node_that_is_not_ephemeral(tmp_path: Path) -> None:
    archive = (tmp_path / "archive").as_uri()
    program = """
import os, signal, sys, time, ringkeep
db = ringkeep.open(archive=sys.argv[1], partitions=4, timeout_ms=60_000, timeouts={"close_ms": 60_000})
db.ready()
db.put("order", "paid")
os.kill(os.getpid(), signal.SIGTERM)
time.sleep(600)
"""
    assert subprocess.run([sys.executable, "-c", program, archive], timeout=120, check=False).returncode == 143
    with ringkeep.open(archive=archive, partitions=4, timeout_ms=60_000) as db:
        db.ready(TIMEOUT)
        assert db["order"] == b"paid"


def archive_and_lose(tmp_path: Path, *buckets: str) -> str:
    """Archives the key "old" in each bucket, and then removes it from the disk. Returns the archive."""
    archive = (tmp_path / "archive").as_uri()
    program = """
import os, sys, ringkeep
db = ringkeep.open(sys.argv[1], archive=sys.argv[2], partitions=1, timeout_ms=60_000)
db.ready()
db.cluster.create_bucket("carts", kind="eventual")
for name in sys.argv[3:]:
    db.bucket(name).put("old", "value")
db.cluster.wait_archived()
os._exit(0)
"""
    subprocess.run([sys.executable, "-c", program, tmp_path / "data", archive, *buckets], timeout=120, check=True)
    for log in (tmp_path / "data" / "log").iterdir():
        log.unlink()
    return archive


def test_a_node_whose_disk_has_lost_data_leaves_it_in_the_archive(tmp_path: Path) -> None:
    archive = archive_and_lose(tmp_path, "default", "carts")
    with ringkeep.open(tmp_path / "data", archive=archive, partitions=1, timeout_ms=60_000) as db:
        db.ready(TIMEOUT)
        buckets = [db.bucket(name) for name in ("default", "carts")]
        for bucket in buckets:
            assert bucket.get("old") is None
            bucket.put("new", "value")
        with pytest.raises(ringkeep.errors.InvalidArgument, match="only copy"):
            db.cluster.wait_archived(TIMEOUT)
        db.cluster.restore(archive, replace=True, prefix="old").wait(TIMEOUT)
        db.cluster.repair().wait(TIMEOUT)
    with ringkeep.open(archive=archive, partitions=1, timeout_ms=60_000) as db:
        db.ready(TIMEOUT)
        assert [db.bucket(name).count() for name in ("default", "carts")] == [2, 2]


def test_changes_that_a_damaged_disk_has_lost_are_not_archived_as_deletes(tmp_path: Path) -> None:
    archive = (tmp_path / "archive").as_uri()
    program = """
import os, sys, ringkeep
rarely = {"archive_interval_ms": 600_000, "archive_silence_ms": 1_800_000}
db = ringkeep.open(sys.argv[1], archive=sys.argv[2], partitions=1, timeout_ms=60_000, storage={"memtable_bytes": 65_536}, **rarely)
db.ready()
db.put_many({str(key): "old" for key in range(100)})
db.cluster.wait_archived()
for key in range(100):
    db.put(str(key), os.urandom(5_000) + b"new %d." % key + os.urandom(5_000))
os._exit(0)
"""
    subprocess.run([sys.executable, "-c", program, tmp_path / "data", archive], timeout=120, check=True)
    for table in filter(Path.is_file, (tmp_path / "data" / "tables").rglob("*")):
        table.write_bytes(table.read_bytes().replace(b"new 10.", b"bad 10."))

    keys = [str(key) for key in range(100)]
    with ringkeep.open(tmp_path / "data", archive=archive, partitions=1, timeout_ms=60_000) as db:
        db.ready(TIMEOUT)
        with pytest.raises(ringkeep.errors.InvalidArgument, match="only copy"):
            # The node first checks the extent of the damage.
            for _ in range(int(TIMEOUT)):
                with contextlib.suppress(ringkeep.errors.Corruption):
                    db.cluster.wait_archived(TIMEOUT)
                    break
                time.sleep(1)
        db.cluster.restore(archive, bucket="default", into="archived").wait(TIMEOUT)
        assert db.bucket("archived").get_many(keys) == dict.fromkeys(keys, b"old")
        db.cluster.repair().wait(TIMEOUT)


def test_an_earlier_point_keeps_the_keys_of_a_damaged_disk_when_the_archive_is_healed(tmp_path: Path) -> None:
    archive = archive_and_lose(tmp_path, "carts")
    before_the_damage = datetime.now(UTC)
    segments, hidden = tmp_path / "archive" / "segments", tmp_path / "hidden"
    with ringkeep.open(tmp_path / "data", archive=archive, timeout_ms=60_000, timeouts={"close_ms": 300_000}) as db:
        db.ready(TIMEOUT)
        db.bucket("carts").put("new", "value")
        end = time.monotonic() + TIMEOUT
        while "add --at" not in str(db.cluster.status().notes):
            assert time.monotonic() < end
            time.sleep(0.1)
        hidden.mkdir()
        for segment in list(segments.iterdir()):
            segment.rename(hidden / segment.name)
    shutil.copytree(hidden, segments, dirs_exist_ok=True)

    with ringkeep.open(partitions=1, timeout_ms=60_000) as db:
        db.cluster.restore(archive, bucket="carts", into="newest").wait(TIMEOUT)
        assert db.bucket("newest").get("new") == b"value"
        db.cluster.restore(archive, bucket="carts", into="earlier", at=before_the_damage).wait(TIMEOUT)
        assert db.bucket("earlier").get("old") == b"value"
