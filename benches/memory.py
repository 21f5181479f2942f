"""Checks that memory_bytes is a bound: memory.py [KIND:SHAPE...], as root on Linux.

Three replicas with 64 MiB store ten times as much, and are replaced one by one under writes. Then the data is read and
deleted. Each runs in a control group, where the kernel kills it if it grows by more than the bound.
"""

import contextlib
import multiprocessing
import os
import shutil
import sys
import tempfile
import threading
import time
from pathlib import Path

import ringkeep

MIB = 1 << 20
MEMORY_BYTES = 64 * MIB
DATA_BYTES = int(os.environ.get("DATA_MIB", 640)) * MIB
#: The group also pays for the kernel's buffers of sockets, and for pages on their way to the disk.
KERNEL_BYTES = int(os.environ.get("KERNEL_MIB", 16)) * MIB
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

    def __init__(self, directory, seed, kind, shape):
        self.key_bytes, value_bytes = SHAPES[shape]
        self.count = DATA_BYTES // (self.key_bytes + value_bytes)
        self.before = self.peak = anonymous_bytes()
        self.value = os.urandom(value_bytes)
        threading.Thread(target=self.sample, daemon=True).start()
        config = {"memory_bytes": MEMORY_BYTES, "timeout_ms": 60_000, "probation_ms": 1000, "timeouts": {"close_ms": 600_000}}
        start = {"seeds": [seed]} if seed else {"create": True, "kind": kind}
        self.db = ringkeep.open(directory, listen="127.0.0.1:0", ephemeral=True, config=config, **start)

    def sample(self):
        while True:
            self.peak = max(self.peak, anonymous_bytes())
            time.sleep(0.005)

    def keys(self, step=1):
        return ((b"%09d" % number).ljust(self.key_bytes) for number in range(0, self.count, step))

    def ready(self):
        self.db.ready(600)
        return self.db.address

    def write(self, step):
        for key in self.keys(step):
            self.db.put(key, self.value)

    def empty(self):
        assert self.db.count() == self.count
        for key in self.keys():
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
    def __init__(self, bound, seed, kind, shape):
        self.directory = tempfile.mkdtemp(prefix="ringkeep-memory-")
        self.group = make_group(Path(self.directory).name, bound + KERNEL_BYTES)
        self.pipe, theirs = multiprocessing.Pipe()
        self.process = multiprocessing.Process(target=serve, args=(theirs, self.group, self.directory, seed, kind, shape))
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


def holds(kind, shape):
    # The application has one value to write and one that it has read, and each call copies its value.
    bound = MEMORY_BYTES * 5 // 4 + 3 * SHAPES[shape][1]
    replicas = []

    def start():
        seed = replicas[-1].call("ready") if replicas else None
        replicas.append(stack.enter_context(contextlib.closing(Replica(bound, seed, kind, shape))))

    def report(step):
        growth = [replica.call("growth") for replica in replicas]
        print(f"{kind}:{shape} after {step}: {[size // MIB for size in growth]} of {bound // MIB} MiB", flush=True)
        return max(growth) <= bound

    with contextlib.ExitStack() as stack:
        for _ in range(3):
            start()
        replicas[-1].call("ready")
        replicas[0].call("write", 1)
        report("loading")
        for old in range(3):
            start()
            replicas[old + 1].call("write", 20)
            replicas[-1].call("ready")
            replicas[old].call("close")
        report("a deployment")
        replicas[-1].call("empty")
        return report("reads and deletes")


if __name__ == "__main__":
    cases = sys.argv[1:] or [f"{kind}:{shape}" for kind in ("strong", "eventual") for shape in SHAPES]
    sys.exit(not all([holds(*case.split(":")) for case in cases]))
