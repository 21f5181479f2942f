"""Counts the context switches and system calls of one call in a ring of three on disk: wakeups.py PROGRAM.

The caller is a member, and `PROGRAM`, which is `ringkeep`, runs the other two. Needs `perf`, and the right to trace.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack

import ringkeep

KEYS = [b"user:%08d" % number for number in range(1_000)]
VALUE = b"v" * 100
ROUNDS = int(os.environ.get("ROUNDS", 20))
EVENTS = {"context-switches": "context switches", "raw_syscalls:sys_enter": "system calls"}


def serve(stack, program, path, seed):
    command = [program, "serve", "--json", "--path", path, "--listen", "127.0.0.1:0", "--seeds", seed]
    process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL))
    stack.callback(process.kill)
    json.loads(process.stdout.readline())
    return process.pid


def is_settled(status):
    return status.health == "healthy" and len(status.members) == 3 and not status.partitions_moving


def count(pids, call):
    """Returns the events of all processes for each call."""
    command = ["perf", "stat", "-x", ",", "-e", ",".join(EVENTS), "-p", ",".join(map(str, pids))]
    perf = subprocess.Popen(command, stderr=subprocess.PIPE, text=True)
    # It does not say when it has attached.
    time.sleep(1)
    for key in KEYS * ROUNDS:
        call(key)
    perf.send_signal(signal.SIGINT)
    rows = [line.split(",") for line in perf.communicate()[1].splitlines()]
    return {EVENTS[row[2]]: int(row[0]) / len(KEYS) / ROUNDS for row in rows if len(row) > 2 and row[2] in EVENTS}


def main(program):
    if shutil.which("perf") is None:
        print("skipped: perf is not installed")
        return
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="ringkeep-bench-"))
        db = stack.enter_context(ringkeep.open(f"{directory}/0", listen="127.0.0.1:0", create=True))
        db.ready()
        pids = [os.getpid(), *(serve(stack, program, f"{directory}/{node}", db.address) for node in (1, 2))]
        while not is_settled(db.cluster.status()):
            time.sleep(0.1)
        db.put_many((key, VALUE) for key in KEYS)
        for name, call in {"put": lambda key: db.put(key, VALUE), "get": db.get}.items():
            counts = count(pids, call)
            print(f"{name}: " + (", ".join(f"{each:.1f} {event}" for event, each in counts.items()) or "perf may not trace"))


if __name__ == "__main__":
    main(sys.argv[1])
