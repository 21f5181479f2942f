"""Measures what the archive costs three ephemeral members: archive.py PROGRAM [MEGABYTES [ROW...]].

The rows are speed, lag, bytes, restore, recovery, uploads and memory. They run in this order. A client sends 1,000
puts a second, except during a restore, the copy that it is compared with, and the idle time. No value can be compressed.
The archive is a directory, or a new prefix below the URL in BENCH_ARCHIVE. Fails if a result misses its limit.
"""

import asyncio
import contextlib
import http.client
import multiprocessing
import os
import random
import re
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

import ringkeep
import ringkeep.aio

PROGRAM = sys.argv[1]
MEGABYTES = int(sys.argv[2]) if len(sys.argv) > 2 else 100
SECRET = os.urandom(32).hex()
MEMORY_BYTES = 256 << 20
#: The default of `archive_interval_ms`, in seconds.
INTERVAL = 5
#: The seconds after which a wait counts as a hang.
TIMEOUT = 900
SMALL_VALUE_BYTES = 100
VARIABLES = {
    "RINGKEEP_SECRET": SECRET,
    "RINGKEEP_EPHEMERAL": "true",
    "RINGKEEP_MEMORY_BYTES": str(MEMORY_BYTES),
    # A probation would count as time of the copy.
    "RINGKEEP_PROBATION_MS": "0",
    "RINGKEEP_TIMEOUTS_CLOSE_MS": "600000",
}
PORTS = iter(range(random.randrange(20_000, 30_000), 32_768))


def free_address():
    for port in PORTS:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) != 0:
                return f"127.0.0.1:{port}"
    raise SystemExit("no port is free")


def p99(values):
    return sorted(values)[len(values) * 99 // 100]


class Member:
    def __init__(self, cluster, address, seeds):
        self.address = address
        self.admin = free_address()
        self.path = cluster.directory / address.replace(":", "-")
        self.log = Path(f"{self.path}.log")
        self.metrics = {}
        self.peak_bytes = 0
        options = ["--path", self.path, "--listen", address, "--admin", self.admin, "--seeds", ",".join(seeds)]
        with self.log.open("w") as log:
            self.process = subprocess.Popen([PROGRAM, "serve", *options], env=cluster.variables, stdout=log, stderr=log)

    def get(self, path):
        with urllib.request.urlopen(f"http://{self.admin}{path}", timeout=60) as answer:
            return answer.read().decode()

    def wait_for(self, path, pause=0.05):
        deadline = time.monotonic() + TIMEOUT
        while self.process.poll() is None and time.monotonic() < deadline:
            with contextlib.suppress(OSError):
                return self.get(path)
            time.sleep(pause)
        raise SystemExit(f"a member does not answer {path}:\n{self.log.read_text()[-3000:]}")

    def observe(self):
        """Reads the peak of the memory and the metrics. Returns whether it answered; if not, the last ones stay."""
        if self.process.returncode is not None:
            return False
        try:
            if peak := re.search(r"^VmHWM:\s+(\d+)", Path(f"/proc/{self.process.pid}/status").read_text(), re.M):
                self.peak_bytes = int(peak[1]) << 10
            lines = re.findall(r"^ringkeep_(\w+) (\S+)$", self.get("/metrics"), re.M)
        except (OSError, http.client.HTTPException):
            return False
        self.metrics |= {name: float(value) for name, value in lines}
        return True


class Cluster:
    def __init__(self, directory, archive=None):
        self.directory = Path(directory)
        self.directory.mkdir()
        self.archive = archive
        # The credentials of a cloud are among the other variables.
        others = {name: value for name, value in os.environ.items() if not name.startswith("RINGKEEP_")}
        self.variables = others | VARIABLES | ({"RINGKEEP_ARCHIVE": archive} if archive else {})
        self.members = []
        self.former = []
        #: The highest memory of a member at the end of a restore.
        self.restore_bytes = None

    def __enter__(self):
        return self

    def __exit__(self, *_error):
        for member in self.members:
            member.process.kill()
            member.process.wait()

    def uri(self):
        return f"ringkeep://{','.join(member.address for member in self.members)}"

    def connect(self):
        return ringkeep.connect(self.uri(), secret=SECRET, timeout=60)

    def start(self, count):
        self.start_at([free_address() for _ in range(count)])

    def start_at(self, addresses):
        """Starts members, which found a cluster if none runs."""
        seeds = [member.address for member in self.members] or addresses
        self.members += [Member(self, address, seeds) for address in addresses]
        for member in self.members:
            member.wait_for("/started")

    def stop(self, count):
        """Stops the oldest members at once, and deletes their disks. Their counters are read until they end."""
        stopping = self.members[:count]
        for member in stopping:
            member.observe()
            member.process.terminate()
        while running := [member for member in stopping if member.process.poll() is None]:
            for member in running:
                member.observe()
            time.sleep(0.1)
        for member in stopping:
            if member.process.returncode != 0:
                raise SystemExit(f"a member did not close:\n{member.log.read_text()[-3000:]}")
            shutil.rmtree(member.path)
        self.former += stopping
        self.members = self.members[count:]

    def kill(self):
        """Kills all members, and deletes their disks."""
        for member in self.members:
            member.observe()
            member.process.kill()
        for member in self.members:
            member.process.wait()
            shutil.rmtree(member.path)
        self.former += self.members
        self.members = []

    def replace_oldest(self):
        self.start(1)
        self.stop(1)

    def settle(self):
        for member in self.members:
            member.wait_for("/healthy")

    def total(self, counter):
        """Sums a counter over all members, also the former ones."""
        for member in self.members:
            member.observe()
        return sum(member.metrics[f"{counter}_total"] for member in self.members + self.former)

    def fill(self):
        """Writes all keys with new values. Returns the bytes of both."""
        written = 0
        with self.connect() as db:
            for megabyte in range(MEGABYTES):
                items = {f"data:{megabyte}:{index}": os.urandom(1000) for index in range(1000)}
                db.put_many(items)
                written += sum(len(key) + len(value) for key, value in items.items())
        return written

    def wait_archived(self):
        if self.archive:
            with self.connect() as db:
                db.cluster.wait_archived(TIMEOUT)

    def wait_for_merges(self):
        """Waits until the archive has all writes, and nothing large is uploaded any more."""
        self.wait_archived()
        while True:
            before = self.total("archive_uploaded_bytes")
            time.sleep(INTERVAL + 1)
            if self.total("archive_uploaded_bytes") - before < 1e6:
                return


def send_puts(uri, secret, written):
    """Sends 1,000 puts a second, and adds the bytes of their keys and values to `written`."""

    async def put(db):
        key = f"load:{random.randrange(100_000)}"
        try:
            await db.put(key, os.urandom(SMALL_VALUE_BYTES))
            written.value += len(key) + SMALL_VALUE_BYTES
        except ringkeep.errors.Error as error:
            print(error, file=sys.stderr)

    async def main():
        async with await ringkeep.aio.connect(uri, secret=secret) as db, asyncio.TaskGroup() as tasks:
            due = time.monotonic()
            while True:
                for _ in range(10):
                    tasks.create_task(put(db))
                due += 0.01
                await asyncio.sleep(due - time.monotonic())

    asyncio.run(main())


@contextlib.contextmanager
def load(cluster):
    """Runs the client in a process of its own. Yields the count of the bytes that it has written."""
    context = multiprocessing.get_context("spawn")
    written = context.RawValue("q", 0)
    process = context.Process(target=send_puts, args=(cluster.uri(), SECRET, written), daemon=True)
    process.start()
    try:
        while process.is_alive() and not written.value:
            time.sleep(0.05)
        yield written
        if not process.is_alive():
            raise SystemExit("the client has ended")
    finally:
        process.kill()
        process.join()


def time_puts(cluster):
    """Returns the seconds of each put of one caller, over two intervals."""
    seconds = []
    with load(cluster), cluster.connect() as db:
        end = time.monotonic() + 2 * INTERVAL
        while (began := time.monotonic()) < end:
            db.put(f"load:{random.randrange(100_000)}", os.urandom(SMALL_VALUE_BYTES))
            seconds.append(time.monotonic() - began)
    # The other cluster must not pay for the last upload.
    cluster.wait_archived()
    return seconds


def speed(cluster):
    speeds = []
    delays = []
    with Cluster(cluster.directory / "plain") as plain:
        plain.start(3)
        plain.fill()
        plain.settle()
        for _ in range(3):
            without = time_puts(plain)
            archived = time_puts(cluster)
            speeds.append(len(archived) / len(without))
            delays.append(p99(archived) / p99(without))
    for name, ratios, is_met in (
        ("speed of puts", speeds, statistics.median(speeds) >= 0.9),
        ("p99 of puts", delays, statistics.median(delays) <= 1.3),
    ):
        rounds = ", ".join(f"{ratio:.2f}" for ratio in ratios)
        yield f"{name} / without an archive: {statistics.median(ratios):.2f} (rounds: {rounds})", is_met


def sample_lags(cluster, work):
    """Returns the lags that the members report while a function runs."""
    lags = []
    done = threading.Event()

    def sample():
        while not done.wait(0.25):
            for member in list(cluster.members):
                if member.observe() and "archive_lag_seconds" in member.metrics:
                    lags.append(member.metrics["archive_lag_seconds"])

    sampler = threading.Thread(target=sample, daemon=True)
    sampler.start()
    work()
    done.set()
    sampler.join()
    return lags


def lag(cluster):
    def deploy():
        for _ in range(3):
            cluster.replace_oldest()
        # The last change of the archiver shows only later.
        time.sleep(2 * INTERVAL)

    with load(cluster):
        for name, work in (("steady", lambda: time.sleep(3 * INTERVAL)), ("during a deployment", deploy)):
            lags = sample_lags(cluster, work)
            yield f"p99 {name}: {p99(lags):.1f} s (longest {max(lags):.1f} s)", p99(lags) <= 2 * INTERVAL


def uploaded_bytes(cluster):
    """Overwrites all data four times, each time with a new member. The runs are then merged several times."""
    before = cluster.total("archive_uploaded_bytes")
    changed = 0
    with load(cluster) as written:
        for _ in range(4):
            changed += cluster.fill()
            cluster.replace_oldest()
            cluster.wait_archived()
    changed += written.value
    cluster.wait_for_merges()
    ratio = (cluster.total("archive_uploaded_bytes") - before) / changed
    yield f"uploaded / changed: {ratio:.2f} ({changed / 1e6:.0f} MB changed)", ratio <= 4


def restore(cluster):
    with cluster.connect() as db:
        keys = db.count()
    cluster.settle()
    began = time.monotonic()
    cluster.start(3)
    cluster.stop(3)
    cluster.settle()
    copy_seconds = time.monotonic() - began
    cluster.stop(3)
    began = time.monotonic()
    cluster.start(3)
    cluster.settle()
    seconds = time.monotonic() - began
    downloads = cluster.total("archive_downloads") - sum(one.metrics["archive_downloads_total"] for one in cluster.former)
    cluster.restore_bytes = max(member.peak_bytes for member in cluster.members)
    with cluster.connect() as db:
        if (found := db.count()) != keys:
            raise SystemExit(f"the restored cluster has {found} of {keys} keys")
    ratio = seconds / copy_seconds
    yield f"time / copy: {ratio:.2f} ({seconds:.1f} s / {copy_seconds:.1f} s; {downloads:.0f} downloads)", ratio <= 1.5


def recovery(cluster):
    """The time from the start of new members until a write succeeds. The limits are those for 20 MB."""
    addresses = [free_address() for _ in range(3)]
    for name, end, limit in (("a clean stop", lambda: cluster.stop(3), 5), ("a kill of all", cluster.kill, 30)):
        cluster.settle()
        end()
        began = time.monotonic()
        cluster.start_at(addresses)
        with cluster.connect() as db:
            db.put("load:0", b"")
        seconds = time.monotonic() - began
        yield f"first write after {name}: {seconds:.1f} s", seconds <= limit or MEGABYTES > 20


def uploads(cluster):
    """Counts merges, too, if one happens meanwhile."""

    def in_a_minute(seconds):
        before = cluster.total("archive_uploads")
        time.sleep(seconds)
        return (cluster.total("archive_uploads") - before) * 60 / seconds

    for size in (3, 12):
        cluster.start(size - len(cluster.members))
        cluster.settle()
        with load(cluster):
            busy = in_a_minute(4 * INTERVAL)
        yield f"a minute, {size} busy members: {busy:.0f}", busy <= 30
        cluster.wait_archived()
        idle = in_a_minute(36)
        yield f"a minute, {size} idle members: {idle:.1f}", idle <= 5


def memory(cluster):
    """Reports the peaks of all rows so far. Restores the cluster, unless a row has."""
    if cluster.restore_bytes is None:
        yield from restore(cluster)
    for member in cluster.members:
        member.observe()
    peak_bytes = max(member.peak_bytes for member in cluster.members + cluster.former)
    for name, peak in (("while restoring", cluster.restore_bytes), ("at any time", peak_bytes)):
        yield f"peak {name} / memory_bytes of {MEMORY_BYTES >> 20} MiB: {peak / MEMORY_BYTES:.2f}", peak <= MEMORY_BYTES


ROWS = {
    "speed": speed,
    "lag": lag,
    "bytes": uploaded_bytes,
    "restore": restore,
    "recovery": recovery,
    "uploads": uploads,
    "memory": memory,
}


def main():
    chosen = sys.argv[3:] or list(ROWS)
    if not set(chosen) <= set(ROWS):
        raise SystemExit(__doc__)
    misses = 0
    with tempfile.TemporaryDirectory() as directory:
        url = os.environ.get("BENCH_ARCHIVE", Path(directory).as_uri()).rstrip("/")
        with Cluster(Path(directory, "members"), f"{url}/archive-{os.urandom(4).hex()}") as cluster:
            print(f"{MEGABYTES} MB in {cluster.archive}", flush=True)
            cluster.start(3)
            cluster.fill()
            cluster.wait_for_merges()
            for name in sorted(set(chosen), key=list(ROWS).index):
                for text, is_met in ROWS[name](cluster):
                    print(f"{name:<9}{text}{'' if is_met else '  MISSED'}", flush=True)
                    misses += not is_met
    return 1 if misses else 0


if __name__ == "__main__":
    sys.exit(main())
