"""Checks that memory_bytes is a bound: memory.py [KIND:SHAPE[:SCENE]...], as root on Linux.

Three replicas with 64 MiB store ten times as much, in one of the `SCENES`. Each runs in a control group, where the
kernel kills it if it grows by more than the bound.
"""

import contextlib
import multiprocessing
import os
import shutil
import signal
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import ringkeep

MIB = 1 << 20
MEMORY_BYTES = 64 * MIB
DATA_BYTES = int(os.environ.get("DATA_MIB", 640)) * MIB
#: The group also pays for the kernel's buffers of sockets, and for pages on their way to the disk.
KERNEL_BYTES = int(os.environ.get("KERNEL_MIB", 16)) * MIB
CLIENTS = 16
#: The keys to count, read and delete. The groups leave little page cache, so that is slow. "000000" selects 1,000.
READ_PREFIX = os.environ.get("READ_PREFIX", "").encode()
#: The bytes of a key and of a value.
SHAPES = {"pages": (20, 20_000), "keys": (3000, 3000), "images": (20, MIB), "films": (20, 8 * MIB)}


def anonymous_bytes():
    return next(int(line.split()[1]) for line in open("/proc/self/status") if line.startswith("RssAnon")) << 10


def make_group(name, limit_bytes):
    is_v1 = Path("/sys/fs/cgroup/memory").is_dir()
    group = Path("/sys/fs/cgroup/memory" if is_v1 else "/sys/fs/cgroup") / name
    group.mkdir()
    (group / ("memory.limit_in_bytes" if is_v1 else "memory.max")).write_text(str(limit_bytes))
    return group


class Application:
    """Runs in a replica's process."""

    def __init__(self, directory, seed, kind, shape, ephemeral):
        self.key_bytes, value_bytes = SHAPES[shape]
        self.count = DATA_BYTES // (self.key_bytes + value_bytes)
        self.before = self.peak = anonymous_bytes()
        self.value = os.urandom(value_bytes)
        threading.Thread(target=self.sample, daemon=True).start()
        config = {"memory_bytes": MEMORY_BYTES, "timeout_ms": 60_000, "probation_ms": 1000, "timeouts": {"close_ms": 600_000}}
        start = {"seeds": [seed]} if seed else {"create": True, "kind": kind}
        self.db = ringkeep.open(directory, listen="127.0.0.1:0", ephemeral=ephemeral, config=config, **start)

    def sample(self):
        while True:
            self.peak = max(self.peak, anonymous_bytes())
            time.sleep(0.005)

    def keys(self, step=1):
        return ((b"%09d" % number).ljust(self.key_bytes) for number in range(0, self.count, step))

    def ready(self):
        self.db.ready(600)
        return self.db.address

    def address(self):
        return self.db.address

    def write(self, step):
        for key in self.keys(step):
            self.db.put(key, self.value)

    def write_to_many_buckets(self):
        buckets = [self.db]
        with contextlib.suppress(ringkeep.errors.InvalidArgument):
            while True:
                name = f"bucket{len(buckets)}"
                self.db.cluster.create_bucket(name)
                buckets.append(self.db.bucket(name))
        for number, key in enumerate(self.keys()):
            buckets[number % len(buckets)].put(key, self.value)
        return len(buckets)

    def repair(self):
        self.db.ready(600)
        self.db.cluster.repair().wait()

    def backup(self, path):
        self.db.cluster.backup(path).wait()

    def restore(self, path):
        self.db.cluster.restore(path).wait()

    def keys_to_read(self):
        return (key for key in self.keys() if key.startswith(READ_PREFIX))

    def count_keys(self):
        assert self.db.count(prefix=READ_PREFIX) == sum(1 for _ in self.keys_to_read())

    def delete_keys(self):
        for key in self.keys_to_read():
            assert len(self.db[key]) == len(self.value)
            self.db.delete(key)

    def close(self):
        self.db.close()

    def growth(self):
        return self.peak - self.before


def serve(pipe, group, *arguments):
    (group / "cgroup.procs").write_text(str(os.getpid()))
    application = Application(*arguments)
    while True:
        name, *arguments = pipe.recv()
        pipe.send(getattr(application, name)(*arguments))


class Replica:
    def __init__(self, bound, *arguments):
        self.directory = tempfile.mkdtemp(prefix="ringkeep-memory-")
        self.group = make_group(Path(self.directory).name, bound + KERNEL_BYTES)
        self.pipe, theirs = multiprocessing.Pipe()
        self.process = multiprocessing.Process(target=serve, args=(theirs, self.group, self.directory, *arguments))
        self.process.start()
        theirs.close()

    def call(self, *request):
        self.pipe.send(request)
        return self.pipe.recv()

    def close(self):
        self.process.kill()
        self.process.join()
        self.group.rmdir()
        shutil.rmtree(self.directory)


class Cluster(contextlib.ExitStack):
    """The replicas of one case."""

    def __init__(self, case, kind, shape, ephemeral=False):
        super().__init__()
        self.case, self.settings = case, (kind, shape, ephemeral)
        # The application has one value to write and one that it has read, and each call copies its value.
        self.bound = MEMORY_BYTES * 5 // 4 + 3 * SHAPES[shape][1]
        self.replicas = []
        self.reported = time.monotonic()

    def start(self, count=1):
        for _ in range(count):
            seed = self.replicas[-1].call("ready") if self.replicas else None
            replica = Replica(self.bound, seed, *self.settings)
            self.replicas.append(self.enter_context(contextlib.closing(replica)))

    def start_three(self):
        self.start(3)
        self.replicas[-1].call("ready")
        return self.replicas

    def holds_after(self, step):
        growth = [replica.call("growth") for replica in self.replicas]
        sizes = [size // MIB for size in growth]
        seconds = time.monotonic() - self.reported
        self.reported += seconds
        print(f"{self.case} after {step} ({seconds:.0f} s): {sizes} of {self.bound // MIB} MiB", flush=True)
        return max(growth) <= self.bound


def deployment(case, kind, shape):
    """The replicas are replaced one by one under writes. Then data is read and deleted."""
    with Cluster(case, kind, shape, ephemeral=True) as cluster:
        replicas = cluster.start_three()
        replicas[0].call("write", 1)
        cluster.holds_after("loading")
        for old in range(3):
            cluster.start()
            replicas[old + 1].call("write", 20)
            replicas[-1].call("ready")
            replicas[old].call("close")
        cluster.holds_after("a deployment")
        replicas[-1].call("count_keys")
        cluster.holds_after("a count")
        replicas[-1].call("delete_keys")
        return cluster.holds_after("reads and deletes")


def write_from_clients(address):
    def write(client):
        value = os.urandom(MIB)
        stored = 0
        with ringkeep.connect(f"ringkeep://{address}?timeout=10s") as db:
            for number in range(DATA_BYTES // MIB // CLIENTS):
                # A write that the paused member has taken gets no answer.
                with contextlib.suppress(ringkeep.errors.Error):
                    db.put(f"{client}:{number}", value)
                    stored += len(value)
        return stored

    with ThreadPoolExecutor(CLIENTS) as pool:
        assert sum(pool.map(write, range(CLIENTS))) > DATA_BYTES / 2


def paused(case, kind, shape):
    """Many clients write large values while a member stands still. Then it catches up."""
    with Cluster(case, kind, shape) as cluster:
        # The clients have a process of their own.
        cluster.bound = MEMORY_BYTES * 5 // 4
        first, _, last = cluster.start_three()
        first.call("write", 20)
        os.kill(last.process.pid, signal.SIGSTOP)
        clients = multiprocessing.Process(target=write_from_clients, args=(first.call("address"),))
        clients.start()
        clients.join()
        os.kill(last.process.pid, signal.SIGCONT)
        assert clients.exitcode == 0
        cluster.holds_after("the pause")
        for replica in cluster.replicas:
            replica.call("repair")
        return cluster.holds_after("its catch-up")


def restore(case, kind, shape):
    """A single node writes a backup, and a replica of a new cluster restores it."""
    with tempfile.TemporaryDirectory(prefix="ringkeep-memory-") as directory:
        path = os.path.join(directory, "backup")
        with Cluster(case, kind, shape) as cluster:
            cluster.start()
            cluster.replicas[0].call("write", 1)
            cluster.replicas[0].call("backup", path)
            backup_holds = cluster.holds_after("a backup")
        with Cluster(case, kind, shape) as cluster:
            first, *_ = cluster.start_three()
            first.call("restore", path)
            return cluster.holds_after("a restore") and backup_holds


def buckets(case, kind, shape):
    """The data is spread over as many buckets as the members accept."""
    with Cluster(case, kind, shape) as cluster:
        first, *_ = cluster.start_three()
        count = first.call("write_to_many_buckets")
        return cluster.holds_after(f"loading {count} buckets")


SCENES = {scene.__name__: scene for scene in (deployment, paused, restore, buckets)}
KINDS = ("strong", "eventual")
CASES = [
    *(f"{kind}:{shape}" for kind in KINDS for shape in SHAPES),
    *(f"{kind}:images:paused" for kind in KINDS),
    *(f"{kind}:films:restore" for kind in KINDS),
    "strong:pages:buckets",
]


def holds(case):
    kind, shape, scene, *_ = *case.split(":"), "deployment"
    return SCENES[scene](case, kind, shape)


if __name__ == "__main__":
    sys.exit(not all([holds(case) for case in sys.argv[1:] or CASES]))
