"""Takes three ephemeral members through a load, a join, a rolling deployment, a kill of all and a restore:
volume.py PROGRAM MEGABYTES.

A client sends 1,000 requests a second until the kill, half of them puts of new keys. Members get the default time for
their handover. Fails if a write is lost beyond the lag, a handover fails, or a member exceeds its memory. The temporary
directory needs about eight times the data.
"""

import asyncio
import contextlib
import hashlib
import itertools
import multiprocessing
import random
import re
import sys
import tempfile
import time
from pathlib import Path

import archive
import ringkeep
import ringkeep.aio
from archive import MEGABYTES, MEMORY_BYTES, SECRET, Cluster, p99

KEYS = MEGABYTES * 1000


def item(number):
    """A key with its value, which cannot be compressed."""
    key = b"data:%09d" % number
    return key, hashlib.shake_128(key).digest(1000)


def send_requests(uri, secret, results):
    """Reports the number, the start and the end of each request. One that fails has no end. Even numbers are puts."""

    async def request(db, number):
        began = time.monotonic()
        try:
            await (db.get(b"data:%09d" % random.randrange(KEYS)) if number % 2 else db.put(f"load:{number}", b"x" * 100))
            ended.append((number, began, time.monotonic()))
        except ringkeep.errors.Error as error:
            print(error, file=sys.stderr)
            ended.append((number, began, None))

    async def main():
        async with await ringkeep.aio.connect(uri, secret=secret) as db, asyncio.TaskGroup() as tasks:
            due = time.monotonic()
            for first in itertools.count(step=10):
                for number in range(first, first + 10):
                    tasks.create_task(request(db, number))
                if first % 200 == 0:
                    results.put(ended.copy())
                    ended.clear()
                due += 0.01
                await asyncio.sleep(due - time.monotonic())

    ended = []
    asyncio.run(main())


class Run:
    def __init__(self, cluster):
        self.cluster = cluster
        context = multiprocessing.get_context("spawn")
        self.results = context.Queue()
        self.client = context.Process(target=send_requests, args=(cluster.uri(), SECRET, self.results), daemon=True)
        self.client.start()
        #: When each put was acknowledged, by its number.
        self.acknowledged = {}

    def take_results(self):
        results = [result for _ in range(self.results.qsize()) for result in self.results.get()]
        self.acknowledged |= {number: end for number, _, end in results if end and number % 2 == 0}
        return results

    @contextlib.contextmanager
    def step(self, name):
        """Prints the costs of a block."""
        began = time.monotonic()
        yield
        text = f"{name}: {time.monotonic() - began:.1f} s"
        newest = self.cluster.members[-1].process.pid
        written = int(re.search(r"^wchar: (\d+)", Path(f"/proc/{newest}/io").read_text(), re.M)[1])
        text += f"; the newest member has written {written / 1e6:.0f} MB; peak memory {self.peak_bytes() >> 20} MiB"
        text += f"; {self.cluster.total('archive_uploaded_bytes') / 1e6:.0f} MB uploaded so far"
        if self.client.is_alive():
            results = [result for result in self.take_results() if result[1] >= began]
            seconds = [end - start for _, start, end in results if end] or [0]
            text += f"; p99 {1000 * p99(seconds):.1f} ms; {sum(not end for *_, end in results)} requests failed"
        print(text, flush=True)

    def peak_bytes(self):
        for member in self.cluster.members:
            member.observe()
        return max(member.peak_bytes for member in self.cluster.members + self.cluster.former)

    def kill_all(self):
        """Returns the puts that are older than the lag."""
        asked = time.monotonic()
        lag = min(member.metrics["archive_lag_seconds"] for member in self.cluster.members if member.observe())
        self.take_results()
        self.client.kill()
        self.cluster.kill()
        print(f"lag at the kill: {lag:.1f} s")
        return {b"load:%d" % number for number, end in self.acknowledged.items() if end < asked - lag}


def measure(cluster):
    run = Run(cluster)
    late = 0
    with run.step("load"), cluster.connect() as db:
        db.put_many(map(item, range(KEYS)))
    with run.step("archive"):
        cluster.wait_for_merges()
    with run.step("at rest"):
        time.sleep(10)
    # A new cluster takes over the archive of a killed one only if both have the same seeds.
    seeds = [member.address for member in cluster.members]
    # A platform stops its replicas in any order.
    cluster.members.reverse()
    for address in (archive.free_address(), seeds[2], seeds[1]):
        with run.step("join"):
            cluster.members.append(archive.Member(cluster, address, seeds))
            cluster.members[-1].wait_for("/started", pause=1)
        with run.step("handover"):
            cluster.stop(1)
        late += "without having handed over" in cluster.former[-1].log.read_text()
    safe = run.kill_all()
    with run.step("restore"):
        cluster.start_at(seeds)
    with cluster.connect() as db:
        lost = safe - {key for key, _ in db.scan(prefix="load:")}
        pairs = itertools.zip_longest(db.scan(prefix="data:"), map(item, range(KEYS)))
        wrong = sum(found != expected for found, expected in pairs)
    print(f"{len(lost)} of {len(safe)} puts are lost, {wrong} of {KEYS} values are wrong, {late} handovers have failed")
    return not lost and not wrong and not late and run.peak_bytes() <= MEMORY_BYTES


def main():
    del archive.VARIABLES["RINGKEEP_TIMEOUTS_CLOSE_MS"]
    del archive.VARIABLES["RINGKEEP_PROBATION_MS"]
    archive.TIMEOUT += MEGABYTES
    with tempfile.TemporaryDirectory() as directory:
        with Cluster(Path(directory, "members"), Path(directory, "archive").as_uri()) as cluster:
            cluster.start(3)
            return 0 if measure(cluster) else 1


if __name__ == "__main__":
    sys.exit(main())
