"""Starts the processes of one part and counts their work, under callgrind or at full speed with perf.

A run is a context manager. At its end, it kills its processes and removes their files.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from callgrind import Profile

HERE = Path(__file__).resolve().parent
CALLGRIND = [
    "valgrind",
    "--quiet",
    "--tool=callgrind",
    "--compress-strings=no",
    "--compress-pos=no",
    "--separate-recs=1",
    "--fair-sched=yes",
    "--instr-atstart=no",
]
# Callgrind counts each byte of a `rep movsb` as an instruction, so glibc must not use it.
TUNABLES = f"glibc.cpu.x86_rep_movsb_threshold={1 << 30}:glibc.cpu.x86_rep_stosb_threshold={1 << 30}"
PERF = ["perf", "stat", "--field-separator=,", "--event=raw_syscalls:sys_enter"]
# Perf writes "<not counted>" for a process that has slept all the time.
PERF_COUNT = re.compile(r"^(?:(\d+)|<not counted>),", re.MULTILINE)


@dataclass
class Cost:
    """The work of one process for one operation."""

    counts: dict[str, float]
    layers: Counter = field(default_factory=Counter)


class Run(ExitStack):
    """The processes and the directory of one part."""

    def __init__(self, program):
        super().__init__()
        self.program = program
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="ringkeep-counts-")))
        self.variables = os.environ | {"PYTHONHASHSEED": "0"}
        self.wrapper = []
        self.processes = {}

    def start(self, name, *command, stdin=None, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL):
        words = [str(word) for word in (*self.wrapper, *command)]
        process = subprocess.Popen(words, env=self.variables, text=True, stdin=stdin, stdout=stdout, stderr=stderr)
        self.enter_context(process)
        self.callback(process.kill)
        self.processes[name] = process
        return process

    def serve(self, name, *options, **streams):
        return self.start(name, *self.program, "serve", *options, **streams)

    def wait_until(self, condition):
        """Polls a condition. Ends the program if a process ends, or after ten minutes."""
        deadline = time.monotonic() + 600
        while not condition():
            for name, process in self.processes.items():
                if process.poll() is not None:
                    sys.exit(f"{name} ended with status {process.returncode}: {' '.join(process.args)}")
            if time.monotonic() > deadline:
                sys.exit(f"no progress after ten minutes in: {', '.join(self.processes)}")
            time.sleep(0.5)

    def end_warm_up(self):
        """Prepares the processes for `measure`."""


class CallgrindRun(Run):
    """Counts instructions, allocations and clock readings. Copies the profiles to the directory `keep`, if given."""

    repetitions = 1

    def __init__(self, keep):
        # The program has no symbols. The Python package has the same program with them.
        super().__init__([sys.executable, "-m", "ringkeep"])
        self.keep = keep
        self.slow_from = self.directory / "slow-from"
        self.slow_from.write_bytes(bytes(8))
        clock = self.directory / "clock.so"
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", HERE / "clock.c", "-o", clock], check=True)
        self.variables |= {"LD_PRELOAD": str(clock), "SLOW_FROM": str(self.slow_from), "GLIBC_TUNABLES": TUNABLES}
        self.vgdb_prefix = f"--vgdb-prefix={self.directory}/vgdb"
        self.wrapper = [*CALLGRIND, self.vgdb_prefix, f"--callgrind-out-file={self.directory}/profile.%p"]

    def tell(self, *command):
        """Sends a command to callgrind in each process."""
        for process in self.processes.values():
            vgdb = ["vgdb", self.vgdb_prefix, f"--pid={process.pid}", *command]
            subprocess.run(vgdb, capture_output=True, check=True, timeout=60)

    def end_warm_up(self):
        # The processes have mapped the file, so it must not be truncated.
        with open(self.slow_from, "r+b") as file:
            file.write(time.monotonic_ns().to_bytes(8, sys.byteorder))
        self.tell("instrumentation", "on")

    def measure(self, title, count, work):
        """Returns the cost of `work` in each process, divided by `count`. The work may start further processes."""
        self.tell("zero")
        work()
        self.tell("dump")
        costs = {}
        for name, process in self.processes.items():
            (path,) = self.directory.glob(f"profile.{process.pid}.*")
            costs[name] = read_cost(path, count)
            if self.keep:
                self.keep.mkdir(parents=True, exist_ok=True)
                shutil.copy(path, self.keep / re.sub(r"\W+", "-", f"{title} {name} {count}"))
            path.unlink()
        return costs


class PerfRun(Run):
    """Counts system calls. They depend on timing, so the processes run at full speed, and for more operations."""

    repetitions = 10

    def measure(self, _title, count, work):
        """Returns the cost of `work` in each process, divided by `count`."""
        perfs = {}
        for name, process in self.processes.items():
            perfs[name] = subprocess.Popen([*PERF, f"--pid={process.pid}"], stderr=subprocess.PIPE, text=True)
            self.callback(perfs[name].kill)
        # Perf does not say when it has attached.
        time.sleep(0.5)
        work()
        for perf in perfs.values():
            perf.send_signal(signal.SIGINT)
        return {name: Cost({"system_calls": read_system_calls(perf) / count}) for name, perf in perfs.items()}


def read_cost(path, count):
    profile = Profile(path)
    layers = profile.by_layer({function: cost / count for function, cost in profile.own.items()})
    counts = {
        "instructions": layers.total(),
        "allocations": profile.allocations() / count,
        "clock_readings": profile.clock_readings() / count,
    }
    return Cost(counts, layers)


def read_system_calls(perf):
    _, output = perf.communicate()
    found = PERF_COUNT.search(output)
    if not found:
        sys.exit(f"perf has failed. Run again, or use --only-callgrind\n{output}")
    return int(found[1] or 0)


def can_count_system_calls():
    if not shutil.which("perf"):
        return False
    trial = subprocess.run([*PERF, "true"], capture_output=True, text=True)
    found = PERF_COUNT.search(trial.stderr)
    return bool(found and found[1])
