"""Measures what routine events cost a ring of three with much data: size.py PROGRAM [MEGABYTES [ROW...]].

A sixth of the data is in one shard. A client sends 1,000 requests a second all the time. Traffic is counted by the
kernel (`ss`), without what that client causes at rest. Fails if a result misses its limit. Limits on time count
only with RINGKEEP_MEASURE=1. `measure` names the rows. They run in the given order, and each finds the ring as the last
one left it.
"""

import asyncio
import collections
import json
import multiprocessing
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

import ringkeep
import ringkeep.aio

PROGRAM = sys.argv[1]
MEGABYTES = int(sys.argv[2]) if len(sys.argv) > 2 else 6000
ROWS = sys.argv[3:]
VALUE_BYTES = 1000
MEMORY_BYTES = 256 << 20
SMALL_PUTS = 400_000
# A record has 9 bytes besides its key and its value.
SMALL_BYTES = SMALL_PUTS * (14 + 20 + 9)
MB = 1e6


def is_in_time(seconds, limit):
    return seconds <= limit or "RINGKEEP_MEASURE" not in os.environ


def free_address():
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{listener.getsockname()[1]}"


class Ring:
    """Up to five nodes. The first one creates the cluster."""

    def __init__(self, directory):
        self.directory = Path(directory)
        self.addresses = [free_address() for _ in range(5)]
        self.admins = [free_address() for _ in range(5)]
        self.uri = f"ringkeep://{','.join(self.addresses[:3])}"
        self.nodes = {}
        self.peak_bytes = 0
        # The data in the ring besides the megabytes that it was filled with.
        self.more_bytes = 0

    def start(self, node):
        joins = ["--seeds", self.addresses[0]] if node else ["--create"]
        command = [PROGRAM, "serve", "--path", self.path(node), "--listen", self.addresses[node], *joins]
        command += ["--admin", self.admins[node], "--set", f"memory_bytes={MEMORY_BYTES}"]
        with open(self.directory / f"{node}.log", "a") as log:
            self.nodes[node] = subprocess.Popen(command, stdout=log, stderr=log)

    def path(self, node):
        return self.directory / str(node)

    def stop(self, node, how=signal.SIGTERM):
        self.note_memory()
        process = self.nodes.pop(node)
        process.send_signal(how)
        process.wait()

    def run(self, *arguments, check=True):
        return subprocess.run([PROGRAM, *arguments, "--connect", self.uri], check=check, stdout=subprocess.PIPE).stdout

    def wait(self):
        """Waits until all started nodes are members and healthy. Returns the seconds that this took."""
        began = time.monotonic()
        self.run("wait")
        # The status can be `unavailable` while a node joins.
        while len(json.loads(self.run("status", "--json", check=False))["members"]) < len(self.nodes):
            time.sleep(0.1)
        self.run("wait")
        return time.monotonic() - began

    def node_of(self, member_id):
        members = json.loads(self.run("status", "--json"))["members"]
        return self.addresses.index(next(one["address"] for one in members if one["id"] == member_id))

    def proc(self, node, file, field):
        text = Path(f"/proc/{self.nodes[node].pid}/{file}").read_text()
        return int(re.search(rf"^{field}:\s+(\d+)", text, re.M)[1])

    def note_memory(self):
        self.peak_bytes = max(self.peak_bytes, *(self.proc(node, "status", "VmHWM") << 10 for node in self.nodes))

    def received(self, node, sender=None):
        """The bytes that have arrived on the open connections of a node, from all or from one other node."""
        return self.received_by_connection(node, sender).total()

    def received_by_connection(self, node, sender=None):
        sockets = subprocess.run(["ss", "-HtinpO"], check=True, capture_output=True, text=True).stdout.splitlines()
        own = [line for line in sockets if f"pid={self.nodes[node].pid}," in line]
        if sender is not None:
            theirs = {(*line.split()[3:5],) for line in sockets if f"pid={self.nodes[sender].pid}," in line}
            own = [line for line in own if (*line.split()[4:2:-1],) in theirs]
        counts = {(*line.split()[3:5],): int(count) for line in own for count in re.findall(r"bytes_received:(\d+)", line)}
        return collections.Counter(counts)

    def io(self, field):
        return sum(self.proc(node, "io", field) for node in self.nodes)

    def disk_bytes(self):
        return sum(metrics["engine_table_bytes"] for metrics in self.metrics())

    def metrics(self):
        for node in self.nodes:
            text = urllib.request.urlopen(f"http://{self.admins[node]}/metrics").read().decode()
            yield {name: float(value) for name, value in re.findall(r"^ringkeep_(\w+) (\S+)$", text, re.M)}


def send_requests(uri, keys, results):
    """Reads nine of ten times. Reports the seconds of each request, or None if it failed."""

    async def request(db):
        began, number = time.monotonic(), random.randrange(keys)
        try:
            if number % 10:
                await db.get(f"{{one}}{number // 6:09}" if number % 6 == 0 else f"key{number * 5 // 6:09}")
            else:
                await db.put(f"{{one}}load{number % 100}" if number % 60 == 0 else f"load{number % 1000}", b"x")
            results.put(time.monotonic() - began)
        except ringkeep.errors.Error as error:
            print(error, file=sys.stderr)
            results.put(None)

    async def main():
        async with await ringkeep.aio.connect(uri) as db, asyncio.TaskGroup() as tasks:
            while True:
                due = time.monotonic() + 0.01
                for _ in range(10):
                    tasks.create_task(request(db))
                await asyncio.sleep(due - time.monotonic())

    asyncio.run(main())


class Load:
    """The client, in a process of its own."""

    def __init__(self, uri, keys):
        context = multiprocessing.get_context("spawn")
        self.results = context.Queue()
        self.process = context.Process(target=send_requests, args=(uri, keys, self.results), daemon=True)
        self.process.start()

    def take(self):
        """The failures, the p99 and the longest time of the requests since the last call."""
        results = [self.results.get() for _ in range(max(1, self.results.qsize()))]
        seconds = sorted(result for result in results if result is not None) or [float("inf")]
        return results.count(None), seconds[len(seconds) * 99 // 100], seconds[-1]


def fill(db, prefix, keys):
    noise = os.urandom(1 << 22)
    starts = (random.randrange(len(noise) - VALUE_BYTES) for _ in range(keys))
    db.put_many((f"{prefix}{number:09}", noise[at : at + VALUE_BYTES]) for number, at in enumerate(starts))


def rate(count, seconds=10):
    """The increase of a counter in a second."""
    before = count()
    time.sleep(seconds)
    return (count() - before) / seconds


def grow(ring, db, load, nodes, restarts=False):
    """Adds nodes at once. Optionally restarts the leader of the large shard, and later kills the first new node."""
    share = (MEGABYTES * MB * 5 / 6 + ring.more_bytes) * 3 / (len(ring.nodes) + len(nodes))
    load.take()
    began, received = time.monotonic(), collections.Counter()
    for node in nodes:
        ring.start(node)
    if restarts:
        while ring.received(nodes[0]) < share / 4:
            time.sleep(0.05)
        leader = ring.node_of(next(one.id for one in db.explain("{one}").replicas if one.role == "leader"))
        for node in nodes:
            # The kernel forgets the traffic of closed connections.
            received[node] += ring.received(node, leader)
        ring.stop(leader)
        ring.start(leader)
        while received[nodes[0]] + ring.received(nodes[0]) < share / 2:
            time.sleep(0.05)
        received[nodes[0]] += ring.received(nodes[0])
        ring.stop(nodes[0], signal.SIGKILL)
        ring.start(nodes[0])
    ring.wait()
    seconds, (failed, _, _) = time.monotonic() - began, load.take()
    large = {ring.node_of(replica.id) for replica in db.explain("{one}").replicas}
    shares = {node: share + (node in large) * MEGABYTES * MB / 6 for node in nodes}
    ratio = max((received[node] + ring.received(node)) / shares[node] for node in nodes)
    text = f"{seconds:.0f} s, {failed} requests failed, received {ratio:.2f} times its share"
    return text, not failed and ratio <= 1.2


def fewer_replicas(ring, load):
    load.take()
    ring.run("buckets", "alter", "default", "-n", "1")
    seconds = ring.wait()
    # Former owners delete their copies afterwards.
    time.sleep(60)
    failed, _, longest = load.take()
    return f"{seconds:.0f} s, {failed} requests failed, the longest took {longest:.2f} s", not failed


def more_replicas(ring, load):
    load.take()
    before = sum(map(ring.received, ring.nodes))
    ring.run("buckets", "alter", "default", "-n", "3")
    seconds, (failed, _, _) = ring.wait(), load.take()
    ratio = (sum(map(ring.received, ring.nodes)) - before) / (2 * (MEGABYTES * MB + ring.more_bytes))
    text = f"{seconds:.0f} s, {failed} requests failed, received {ratio:.2f} times their shares"
    return text, not failed and ratio <= 1.2


def returns(ring, db):
    usual = rate(lambda: ring.received(2))
    ring.stop(2)
    db.put_many((f"small{number:09}", b"x" * 20) for number in range(SMALL_PUTS))
    ring.more_bytes += SMALL_BYTES
    ring.start(2)
    seconds = ring.wait()
    received = ring.received(2) - usual * seconds
    return f"received {received / MB:.0f} MB for {SMALL_BYTES / MB:.0f} MB in {seconds:.0f} s", received <= 3 * SMALL_BYTES


def pauses(ring, db):
    usual = rate(lambda: ring.received(2))
    node = ring.node_of(next(one.id for one in db.explain("{one}count").replicas if one.role == "owner"))
    before, began, count = ring.received_by_connection(node), time.monotonic(), 0
    ring.nodes[node].send_signal(signal.SIGSTOP)
    while time.monotonic() < began + 10:
        count = db.incr("{one}count")
    ring.nodes[node].send_signal(signal.SIGCONT)
    ring.wait()
    # The pause closes some connections, whose earlier traffic must not be subtracted.
    received = (ring.received_by_connection(node) - before).total()
    return f"{count} increments, received {received / MB:.1f} MB in all", received <= 2 * usual * 15


def rolling_restart(ring, load):
    load.take()
    for node in range(3):
        ring.stop(node)
        time.sleep(5)
        ring.start(node)
        ring.wait()
    failed, _, longest = load.take()
    return f"{failed} requests failed, the longest took {longest:.2f} s", not failed and is_in_time(longest, 1)


def leaders(ring):
    time.sleep(60)
    led = [int(metrics["shards_led"]) for metrics in ring.metrics()]
    return ", ".join(map(str, led)), max(led) <= 1.1 * min(led)


def drops(ring, db):
    ring.run("buckets", "create", "small")
    fill(db.bucket("small"), "key", 1000)
    usual = rate(lambda: ring.io("wchar"))
    ring.run("buckets", "drop", "small")
    written = (rate(lambda: ring.io("wchar"), 20) - usual) * 20 / len(ring.nodes)
    return f"each node wrote {written / MB:.1f} MB more than at rest", written < 50 * MB


def expires(ring, db):
    usual, before, began = rate(lambda: ring.io("rchar")), ring.io("rchar"), time.monotonic()
    for number in range(1500):
        db.put(f"short{number}", b"x", ttl=2)
        time.sleep(max(0, began + number / 50 - time.monotonic()))
    read = (ring.io("rchar") - before) / (time.monotonic() - began) - usual
    return f"the nodes read {read / MB:.1f} MB/s more than at rest", read < 2 * MB


def queue_head(db):
    db.put_many((f"{{queue}}done{number:09}", b"x") for number in range(50_000))
    db.put("{queue}next", b"x")
    db.clear(prefix="{queue}done")

    def first_key():
        began = time.monotonic()
        next(iter(db.scan(prefix="{queue}", limit=1)))
        return time.monotonic() - began

    first_key()
    median = sorted(first_key() for _ in range(1001))[500]
    return f"{median * 1000:.2f} ms, with the network", is_in_time(median, 0.001)


def frees_space(ring, db):
    before, keys = ring.disk_bytes(), MEGABYTES * 100
    fill(db, "gone", keys)
    time.sleep(5)
    added = ring.disk_bytes() - before
    db.clear(prefix="gone")
    time.sleep(60)
    left = ring.disk_bytes() - before
    return f"{left / MB:.0f} of {added / MB:.0f} MB are left after a minute", left < added / 2


def memory(ring):
    ring.note_memory()
    ratio = ring.peak_bytes / MEMORY_BYTES
    return f"{ratio:.2f} times the setting of {MEMORY_BYTES >> 20} MiB", ratio <= 1.25


def measure(ring):
    first = ROWS[0] if ROWS else "three"
    for node in range(1 if first == "three" else 3):
        ring.start(node)
        ring.wait()
    if first == "more":
        ring.run("buckets", "alter", "default", "-n", "1")
        ring.wait()
    db, keys = ringkeep.connect(ring.uri), MEGABYTES * 1000
    fill(db, "key", keys * 5 // 6)
    fill(db, "{one}", keys // 6)
    load = Load(ring.uri, keys)
    rows = {
        "three": ("1 → 3 nodes", lambda: grow(ring, db, load, [1, 2])),
        "returns": (f"a node returns after {SMALL_PUTS:,} small puts", lambda: returns(ring, db)),
        "pauses": ("a follower pauses for 10 s under a hot counter", lambda: pauses(ring, db)),
        "restart": ("rolling restart", lambda: rolling_restart(ring, load)),
        "leaders": ("leaders a minute later", lambda: leaders(ring)),
        "drop": ("dropping a bucket of 1,000 keys", lambda: drops(ring, db)),
        "expiry": ("50 expiring keys a second", lambda: expires(ring, db)),
        "head": ("the first key behind 50,000 deleted ones", lambda: queue_head(db)),
        "space": ("a tenth more data is written and deleted", lambda: frees_space(ring, db)),
        "fewer": ("`n` from 3 to 1", lambda: fewer_replicas(ring, load)),
        "more": ("`n` from 1 to 3", lambda: more_replicas(ring, load)),
        "five": ("3 → 5 nodes, with an election and a kill during the copy", lambda: grow(ring, db, load, [3, 4], restarts=True)),
        "memory": ("peak memory of a node", lambda: memory(ring)),
    }
    for event, run in [rows[name] for name in ROWS or rows]:
        yield event, run()


def main():
    missed = False
    with tempfile.TemporaryDirectory() as directory:
        ring = Ring(directory)
        print(f"| event, with {MEGABYTES:,} MB | result |\n|---|---|")
        try:
            for event, (result, is_met) in measure(ring):
                print(f"| {event} | {result if is_met else f'**{result}**'} |", flush=True)
                missed |= not is_met
        finally:
            for process in ring.nodes.values():
                process.kill()
                process.wait()
    return missed


if __name__ == "__main__":
    sys.exit(main())
