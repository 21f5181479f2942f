"""Measures what waiting costs: waiting.py PROGRAM [JOBS]. Fails if a result misses its limit.

First 10,000 calls of a client wait in a ring of three. Then one node on disk serves a short queue, one with JOBS jobs,
and the same one after a fifth of them have passed. Each long figure is divided by that of a short queue just before.
"""

import asyncio
import contextlib
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import ringkeep
from ringkeep import aio

PROGRAM, JOBS = sys.argv[1], int(sys.argv[2]) if sys.argv[2:] else 10_000_000
WAITERS, IDLE_SECONDS, VALUE = 10_000, 20, b"v" * 100


def free_address():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


def cpu_seconds(pid):
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


async def percent(pids):
    """The share of a core that the processes take together."""
    await asyncio.sleep(5)
    before = sum(map(cpu_seconds, pids))
    await asyncio.sleep(IDLE_SECONDS)
    return (sum(map(cpu_seconds, pids)) - before) * 100 / IDLE_SECONDS


async def idle(directory):
    addresses = [free_address() for _ in range(3)]
    with contextlib.ExitStack() as stack:
        pids = [os.getpid()]
        for at, address in enumerate(addresses):
            command = [PROGRAM, "serve", "--path", f"{directory}/{at}", "--listen", address, "--seeds", ",".join(addresses)]
            node = stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL))
            stack.callback(node.kill)
            pids.append(node.pid)
        uri = f"ringkeep://{','.join(addresses)}"
        subprocess.run([PROGRAM, "wait", "--connect", uri], check=True, capture_output=True)
        async with aio.connect(uri) as db:
            rest = await percent(pids)
            names = [f"name:{number}" for number in range(WAITERS // 4)]
            held = await db.lock("gpu")
            calls = [(await start(name)).next() for name in names for start in (db.watch, db.subscribe)]
            calls += [db.queue(name[:6]).claim(wait=3600) for name in names]
            calls += [db.lock("gpu", wait=3600) for _ in names]
            waits = [asyncio.ensure_future(call) for call in calls]
            more = await percent(pids) - rest
            assert not any(wait.done() for wait in waits)
            for wait in waits:
                wait.cancel()
            await held.release()
    return f"{WAITERS:,} idle waiters: all four processes, beyond {rest:.1f} % at rest", f"{more:.1f} % of a core", more < 2


def job_seconds(queue):
    start = time.perf_counter()
    for _ in range(2_000):
        queue.push(VALUE)
        queue.claim().done()
    return time.perf_counter() - start


def long_queue(directory):
    with ringkeep.open(f"{directory}/alone") as db:
        short, long = db.queue("short"), db.queue("long")

        def compared(title):
            ratio = statistics.median(job_seconds(long) / job_seconds(short) for _ in range(5))
            return f"the time of a job {title} ÷ with ten", f"{ratio:.2f}", ratio <= 1.5

        for _ in range(10):
            short.push(VALUE)
        for _ in range(JOBS // 500):
            db.transaction(lambda t: [t.push("long", VALUE) for _ in range(500)])
        yield compared(f"with {JOBS:,} waiting")
        for _ in range(JOBS // 5):
            long.claim().done()
        yield compared(f"after {JOBS // 5:,} have passed")


def rows(directory):
    yield asyncio.run(idle(directory))
    yield from long_queue(directory)


def main():
    missed = False
    with tempfile.TemporaryDirectory() as directory:
        print("| measurement | result |\n|---|---|")
        for title, result, is_met in rows(directory):
            print(f"| {title} | {result if is_met else f'**{result}**'} |", flush=True)
            missed |= not is_met
    return missed


if __name__ == "__main__":
    sys.exit(main())
