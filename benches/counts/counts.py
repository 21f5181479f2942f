"""Counts the work of each operation, and fails if the total of all members exceeds its budget in budgets.toml.

Callgrind counts instructions in user space, allocations and clock readings. A busy machine hardly changes the first two.
Perf counts system calls in a second run, at full speed. Totals leave out redis-server and the instructions of V8.

Run by `make counts`. It measures the package `ringkeep` of the Python that runs it. After `scripts/build release`:

    build/.venv/bin/python benches/counts/counts.py python node --only-callgrind
"""

import argparse
import itertools
import math
import shutil
import signal
import sys
import tomllib
from collections import Counter
from functools import partial
from pathlib import Path

from parts import PARTS
from processes import HERE, CallgrindRun, PerfRun, can_count_system_calls

TOP = HERE.parents[1]
BUDGETS = HERE / "budgets.toml"
BUDGETS_HEADER = "# The most that one operation may cost in all members together. `counts.py --update` writes this file."
SYSTEM_CALL_MARGIN = 0.25


def total_of(part, costs):
    total = Counter()
    for name, cost in costs.items():
        if name != "redis":
            total.update(cost.counts)
        if part == "node" and cost.layers:
            total["instructions"] -= cost.layers["language"]
    return total


def describe(metric, value):
    decimals = 0 if metric == "instructions" else 2
    return f"{value:,.{decimals}f} {metric.replace('_', ' ')}"


def print_row(name, counts):
    cells = [f"{describe(metric, value):>24}" for metric, value in counts.items()]
    print(f"  {name:9}{''.join(cells)}", flush=True)


def print_costs(costs):
    """Prints each process, and the layers with more than a hundredth of its instructions."""
    for name, cost in costs.items():
        print_row(name, cost.counts)
        threshold = cost.layers.total() / 100
        layers = [f"{layer} {value:,.0f}" for layer, value in cost.layers.most_common() if value > threshold]
        if layers:
            print(f"{'':13}{', '.join(layers)}")


def budget_for(metric, value, operation):
    """Adds the margin and rounds up. Whole tenths keep a rare timer from exceeding a budget near zero."""
    margin = SYSTEM_CALL_MARGIN if metric == "system_calls" else operation.margin
    limit = value * (1 + margin)
    return math.ceil(limit) if metric == "instructions" else math.ceil(limit * 10) / 10


def breaches(title, total, budget):
    for metric, value in total.items():
        if metric not in budget:
            yield f"{title}: {describe(metric, value)} have no budget. Add it with --update"
        elif value > budget[metric]:
            yield f"{title}: {describe(metric, value)} exceed the budget of {budget[metric]:,}"


def write_budgets(budgets):
    lines = [BUDGETS_HEADER]
    for title, budget in sorted(budgets.items()):
        lines.append(f'\n["{title}"]')
        lines.extend(f"{metric} = {limit:_}" for metric, limit in budget.items())
    BUDGETS.write_text("\n".join(lines) + "\n")


def measure(part, run, given, budgets):
    """Prints the operations of a part, and updates their budgets if asked to. Returns the breaches."""
    found = []
    for operation, repeat in PARTS[part](run, given):
        title = f"{part}: {operation.name}"
        count = operation.count * run.repetitions
        costs = run.measure(title, count, partial(repeat, count))
        total = total_of(part, costs)
        print(title)
        print_costs(costs)
        print_row("total", total)
        # Idle timers read the clock, too. Their share varies too much with the machine's load for a budget.
        total.pop("clock_readings", None)
        budget = budgets.setdefault(title, {})
        if given.update:
            budget.update({metric: budget_for(metric, value, operation) for metric, value in total.items()})
        found.extend(breaches(title, total, budget))
    return found


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", default=list(PARTS), help=f"any of {', '.join(PARTS)}; all by default")
    parser.add_argument("--update", action="store_true", help="set the budgets to the measured counts plus a margin")
    parser.add_argument("--only-callgrind", action="store_true", help="do not count system calls")
    parser.add_argument("--keep", type=Path, help="a directory for the profiles, which callgrind_annotate reads")
    parser.add_argument("--program", default=TOP / "build/prefix/bin/ringkeep", help="runs the members under perf")
    parser.add_argument("--node-package", type=Path, default=TOP / "node", help="its directory")
    parser.add_argument("--port", type=int, default=24200, help="the first of 20 ports")
    given = parser.parse_args()
    for part in given.parts:
        if part not in PARTS:
            parser.error(f"unknown part {part}: choose from {', '.join(PARTS)}")
    given.ports = itertools.count(given.port)
    return given


def main():
    given = arguments()
    tools = ["valgrind", "redis-server", "redis-benchmark"] if "port" in given.parts else ["valgrind"]
    for tool in tools:
        if not shutil.which(tool):
            sys.exit(f"{tool} is not installed. Run `scripts/setup counts`")
    # `Profile.shares` follows whole call chains.
    sys.setrecursionlimit(20_000)
    # An exit lets the run kill its processes.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by a signal"))
    uses_perf = not given.only_callgrind
    if uses_perf and not can_count_system_calls():
        print("SKIPPED: system calls are not counted without perf and the permission to read its tracepoints")
        uses_perf = False

    budgets = tomllib.loads(BUDGETS.read_text())
    failures = []
    for part in given.parts:
        with CallgrindRun(given.keep) as run:
            failures += measure(part, run, given, budgets)
        # The receiver of a join begins to copy before perf could attach to it.
        if uses_perf and part != "join":
            with PerfRun([given.program]) as run:
                failures += measure(part, run, given, budgets)
        if given.update:
            write_budgets(budgets)
    if failures:
        sys.exit("\n".join(failures))


if __name__ == "__main__":
    main()
