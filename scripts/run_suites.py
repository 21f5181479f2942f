"""Runs suites of `scripts/test` side by side. Prints their progress, their slowest tests, what they have skipped, and
the totals."""

import argparse
import contextlib
import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

PROGRESS_INTERVAL_S = 30
STOP_TIMEOUT_S = 10
SLOWEST_COUNT = 10

COLOUR = re.compile(r"\x1b\[[0-9;]*m")
#: The totals of cargo test, cargo-nextest, pytest and our own scripts.
TOTALS = re.compile(r"^(?:test result: | +Summary \[|=+ .* in [0-9.]+s|\d+ passed, \d+ failed).*", re.MULTILINE)
#: A test that has passed in cargo test, cargo-nextest, pytest or Node.js.
PASSED = re.compile(r"\.\.\. ok$|^ +PASS \[| PASSED |^ *✔", re.MULTILINE)
#: The duration of a test, and its unit in seconds. cargo test reports only whole programs.
DURATIONS = [
    (r"^ +Running [^\n]*/(?P<name>\w+)-\w+\)\n(?s:.*?)finished in (?P<time>[0-9.]+)s", 1),
    (r"^ +PASS \[ *(?P<time>[0-9.]+)s\] (?:\(.*?\) )?(?P<name>.*)", 1),
    (r"^(?P<time>[0-9.]+)s call +(?P<name>.*)", 1),
    (r"^✔ (?P<name>.*) \((?P<time>[0-9.]+)ms\)", 0.001),
]


class Suite:
    """A suite that runs in a process group of its own, and writes its output to a log."""

    def __init__(self, name: str, logs: Path, command: list[str]) -> None:
        self.name = name
        self.log = logs / f"{name}.log"
        self.began = time.monotonic()
        with self.log.open("w") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0)

    def seconds(self) -> float:
        return time.monotonic() - self.began

    def output(self) -> str:
        return COLOUR.sub("", self.log.read_text(errors="replace"))

    def stop(self) -> None:
        deadline = time.monotonic() + STOP_TIMEOUT_S
        # A signal fails once all processes of the group have ended.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGTERM)
            while time.monotonic() < deadline:
                time.sleep(0.1)
                self.process.poll()
                os.killpg(self.process.pid, 0)
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def count(self, outcome: str) -> int:
        """The number of tests with the outcome `pass` or `fail`, by the totals in the log."""
        output = self.output()
        totals = "\n".join(TOTALS.findall(output))
        counts = re.findall(rf"(\d+) {outcome}ed", totals)
        counts += re.findall(rf"^ℹ {outcome} (\d+)", output, re.MULTILINE)
        return sum(map(int, counts))

    def passed(self) -> int:
        return self.count("pass")

    def failed(self) -> int:
        # A suite can fail before its first test.
        least = 0 if self.process.returncode == 0 else 1
        return max(self.count("fail"), least)

    def progress(self) -> str:
        output = self.output()
        passed = max(len(PASSED.findall(output)), self.passed())
        if passed > 0:
            return f"{self.name} has passed {passed}"
        is_compiling = ("Compiling" in output or "Blocking" in output) and "Finished" not in output
        return f"{self.name} is compiling" if is_compiling else f"{self.name} is running"

    def durations(self) -> list[tuple[float, str]]:
        output = self.output()
        durations = []
        for pattern, unit in DURATIONS:
            for match in re.finditer(pattern, output, re.MULTILINE):
                durations.append((float(match["time"]) * unit, f"{self.name}: {match['name']}"))
        return durations

    def report(self) -> None:
        if os.environ.get("V"):
            print(self.output())
        elif self.failed():
            print("\n".join(line for line in self.output().splitlines() if not PASSED.search(line)))
        print(f"{self.name:<10} {self.passed():5} passed {self.failed():4} failed {self.seconds():5.0f} s")


def run(names: list[str], logs: Path, at_once: int, limit_s: float) -> list[Suite]:
    """Runs the suites in their order, and returns them when all have ended."""
    waiting = list(names)
    running: list[Suite] = []
    ended: list[Suite] = []
    reported = time.monotonic()
    try:
        while waiting or running:
            while waiting and len(running) < at_once:
                name = waiting.pop(0)
                running.append(Suite(name, logs, ["scripts/test", "--only", name]))
            if time.monotonic() - reported > PROGRESS_INTERVAL_S:
                reported = time.monotonic()
                progress = ", ".join(suite.progress() for suite in running)
                print(f"  {len(ended)} of {len(names)} suites done; {progress}")
            time.sleep(0.2)
            for suite in list(running):
                if suite.seconds() > limit_s:
                    print(f"{suite.name} is stopped after {limit_s:.0f} s")
                    suite.stop()
                if suite.process.poll() is not None:
                    suite.report()
                    running.remove(suite)
                    ended.append(suite)
    finally:
        for suite in running:
            suite.stop()
    return ended


def main() -> int:
    parser = argparse.ArgumentParser()
    parser.add_argument("--logs", type=Path, required=True)
    parser.add_argument("--limit", type=float, required=True)
    parser.add_argument("--at-once", type=int, required=True)
    parser.add_argument("suites", nargs="+")
    arguments = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    for ending in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, lambda number, _frame: sys.exit(128 + number))

    suites = run(arguments.suites, arguments.logs, arguments.at_once, arguments.limit)

    durations = [duration for suite in suites for duration in suite.durations()]
    if durations:
        print("The slowest tests:")
    for seconds, name in sorted(durations, reverse=True)[:SLOWEST_COUNT]:
        print(f"{seconds:6.0f} s  {name}")
    for suite in suites:
        for line in sorted(set(re.findall(r"^SKIPPED: .*", suite.output(), re.MULTILINE))):
            print(line)
    failed = sum(suite.failed() for suite in suites)
    print(f"{sum(suite.passed() for suite in suites)} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
