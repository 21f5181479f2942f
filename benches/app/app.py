"""Ringkeep as an application sees it: one caller in Python or Node.js, next to Redis and to embedded stores.

The caller's process is a member of a ring of three, on disk. Redis is one local server without persistence. The
stores take turns. Prints medians, and the CPU time of the caller and its servers for each call.

The floor is a C program with only the frames and log writes of a ring. It shows the speed that the protocol allows.

The workers are threads or tasks of the caller, and their CPU time includes the pushes. The watcher is a client in
another process, whose CPU time is not counted.

Run by `scripts/bench app`. To measure given builds, run it with the Python of `scripts/bench-setup`:

    PYTHONPATH=python build/bench-venv/bin/python benches/app/app.py build/prefix/bin/ringkeep --node-package node
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

HERE = Path(__file__).resolve().parent
# The title of each row, the steps that it compares, and the minimum and the goal of their ratio.
ROWS = [
    ("`get` ÷ Redis", "ring get", "redis get", 1.4, 2),
    ("`get` with `local_reads` ÷ Redis", "ring local_get", "redis get", 40, 100),
    ("`put` ÷ Redis", "ring put", "redis put", 0.9, 1.5),
    ("`incr` ÷ Redis", "ring incr", "redis incr", 0.85, 1.5),
    ("`get_many` of 100 keys ÷ `MGET`", "ring get_many", "redis get_many", 1, 1.5),
    ("take and release a lock ÷ Redis", "ring lock", "redis lock", 1, 1.5),
    ("64 callers: `get` ÷ Redis", "ring get x64", "redis get x64", 1.3, 3),
    ("64 callers: `put` ÷ Redis", "ring put x64", "redis put x64", 0.9, 2),
    ("one node alone: `get` ÷ lmdb", "alone get", "embedded get", 0.8, 1.1),
    ("one node alone: `put` ÷ rocksdict or classic-level", "alone put", "embedded put", 0.9, 2),
    ("jobs, 4 workers ÷ `LMOVE` and `LREM`", "ring jobs", "redis jobs", 0.6, 1.2),
    ("a change reaches a watcher ÷ `PUBLISH`", "ring watch", "redis watch", 0.25, 0.67),
    ("a read of a mirror ÷ `dict` or `Map`", "memory mirror", "memory dict", 0.1, 0.33),
]
# The Redis client of Node.js is far quicker than that of Python.
NODE_MINIMUMS = {"ring get": 0.65, "ring put": 0.55}

Process = subprocess.Popen[str]
# Microseconds for each call: by the clock, and of CPU time.
Figure = tuple[float, float]


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


@contextmanager
def running(*command: object, stderr: int | None = subprocess.DEVNULL) -> Iterator[Process]:
    words, pipe = [str(part) for part in command], subprocess.PIPE
    with subprocess.Popen(words, stdin=pipe, stdout=pipe, stderr=stderr, text=True, process_group=0) as process:
        try:
            yield process
        finally:
            # The group includes the watchers of a caller.
            os.killpg(process.pid, signal.SIGKILL)


def build_floor(directory: str) -> None:
    """Compiles the floor as a program, as a library for Python, and as an addon for Node.js."""
    compiler = ["cc", "-O2", str(HERE / "floor/floor.c")]
    shared = [*compiler, "-shared", "-fPIC"]
    subprocess.run([*compiler, "-o", f"{directory}/floor"], check=True)
    subprocess.run([*shared, "-o", f"{directory}/floor.so"], check=True)
    node = Path(shutil.which("node") or "/usr/bin/node").resolve()
    headers = node.parents[1] / "include/node"
    if not headers.is_dir():
        print(f"skipped: the floor in Node.js needs the headers in {headers}")
        return
    subprocess.run([*shared, f"-I{headers}", HERE / "floor/addon.c", "-o", f"{directory}/floor.node"], check=True)


def floor_step(step: str) -> str:
    """Names the step of the floor that does the same as a step of Redis."""
    return "floor " + step.removeprefix("redis ")


def cpu_seconds(processes: list[Process]) -> float:
    """Reads the CPU clocks of other processes. Linux derives their ids from the process id."""
    return sum(time.clock_gettime(~process.pid << 3 | 2) for process in processes)


def run(caller: Process, step: str, servers: list[Process]) -> Figure:
    """Lets the caller repeat a step for one round."""
    assert caller.stdin and caller.stdout
    before = cpu_seconds([caller, *servers])
    print(step, file=caller.stdin, flush=True)
    calls, seconds = json.loads(caller.stdout.readline())
    return seconds * 1e6 / calls, (cpu_seconds([caller, *servers]) - before) * 1e6 / calls


def measure(command: list[object], given: argparse.Namespace) -> dict[str, list[Figure]]:
    """Starts Redis, the members of the ring and the floor, and the caller. Returns the figures of the caller's steps."""
    redis_port, *ports = free_ports(6)
    floor_ports = ports[3:]
    seeds = [f"127.0.0.1:{port}" for port in ports[:3]]
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="ringkeep-bench-"))
        redis = running("redis-server", "--port", redis_port, "--bind", "127.0.0.1", "--save", "")
        servers = defaultdict(list, redis=[stack.enter_context(redis)])
        for seed in seeds[1:]:
            options = ["--path", f"{directory}/{seed[-5:]}", "--listen", seed, "--seeds", ",".join(seeds)]
            servers["ring"].append(stack.enter_context(running(given.program, "serve", *options)))
        build_floor(directory)
        for member in 1, 2:
            servers["floor"].append(stack.enter_context(running(f"{directory}/floor", member, directory, *floor_ports)))
        plan = {
            "directory": directory,
            "seeds": seeds,
            "redis_port": redis_port,
            "floor_ports": floor_ports,
            "seconds": given.seconds,
        }
        caller = stack.enter_context(running(*command, json.dumps(plan), stderr=None))
        assert caller.stdout
        offered = json.loads(caller.stdout.readline())
        steps = [step for _, ours, theirs, _, _ in ROWS for step in (ours, theirs, floor_step(theirs))]
        figures: dict[str, list[Figure]] = {step: [] for step in steps if step in offered}
        for _ in range(1 + given.rounds):
            for step, taken in figures.items():
                taken.append(run(caller, step, servers[step.split()[0]]))
    # The first round is a warm-up.
    return {step: taken[1:] for step, taken in figures.items()}


def speed_ratios(ours: list[Figure], theirs: list[Figure]) -> list[float]:
    return [other / own for (own, _), (other, _) in zip(ours, theirs, strict=True)]


def report(language: str, figures: dict[str, list[Figure]]) -> list[str]:
    """Prints the details of one language. Returns its ratios, in bold if they are below their minimum."""
    print(f"\n| {language} | speed | in single rounds | µs, ours : theirs | µs of CPU | speed of the floor |\n|{'---|' * 6}")
    speeds = []
    for title, ours, theirs, minimum, _ in ROWS:
        if ours not in figures:
            speeds.append("–")
            continue
        ratios = speed_ratios(figures[ours], figures[theirs])
        ratio = statistics.median(ratios)
        if language == "Node.js":
            minimum = NODE_MINIMUMS.get(ours, minimum)
        speeds.append(f"{ratio:.2f}" if ratio >= minimum else f"**{ratio:.2f}**")
        clock, cpu = (
            " : ".join(f"{statistics.median(figure[column] for figure in figures[step]):.2f}" for step in (ours, theirs))
            for column in (0, 1)
        )
        floor = "–"
        # The floor has no leases, so it says nothing about local reads.
        if floor_step(theirs) in figures and ours != "ring local_get":
            floor_ratios = speed_ratios(figures[floor_step(theirs)], figures[theirs])
            floor = f"{statistics.median(floor_ratios):.2f}"
        print(f"| {title} | {speeds[-1]} | {min(ratios):.2f} to {max(ratios):.2f} | {clock} | {cpu} | {floor} |")
    return speeds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", help="the program ringkeep, which runs the other two members")
    parser.add_argument("--node-package", type=Path, default=HERE.parents[1] / "node", help="its directory")
    parser.add_argument("--only", choices=["Python", "Node.js"])
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--seconds", type=float, default=0.2, help="of one step in one round")
    given = parser.parse_args()
    if shutil.which("redis-server") is None:
        print("skipped: redis-server is not installed")
        return
    callers: dict[str, list[object]] = {
        "Python": [sys.executable, HERE / "caller.py"],
        "Node.js": ["node", HERE / "caller.js", given.node_package.resolve()],
    }
    speeds = {name: report(name, measure(command, given)) for name, command in callers.items() if given.only in (None, name)}
    # The first table of docs/BENCHMARKS.md, with the goals.
    print(f"\n| speed | {' | '.join(speeds)} | minimum | goal |\n|{'---|' * (3 + len(speeds))}")
    for (title, _, _, minimum, goal), *cells in zip(ROWS, *speeds.values(), strict=True):
        print(f"| {title} | {' | '.join(cells)} | {minimum} | {goal} |")


if __name__ == "__main__":
    main()
