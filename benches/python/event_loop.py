"""Measures the overhead of the asyncio binding with a real cluster.

Run by `scripts/bench python`. BENCH_SECONDS sets the duration of a round, BENCH_ROUNDS their number.
"""

from __future__ import annotations

import asyncio
import os
import resource
import statistics
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack

from ringkeep import aio

SECONDS = float(os.environ.get("BENCH_SECONDS", "1"))
ROUNDS = int(os.environ.get("BENCH_ROUNDS", "3"))
KEYS = [b"user:%08d" % i for i in range(10_000)]
VALUE = b"v" * 100
IN_FLIGHT = 64


def cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return usage.ru_utime + usage.ru_stime


async def in_flight(step: Callable[[int], Awaitable[object]], threads: Callable[[], float]) -> tuple[float, float, float]:
    """Runs many concurrent tasks.

    Returns operations per second, and CPU time in microseconds per operation of the event loop's thread and
    of the process.
    """
    end, counts = time.perf_counter() + SECONDS, [0] * IN_FLIGHT

    async def task(number: int) -> None:
        while time.perf_counter() < end:
            await step(number * 157 + counts[number])
            counts[number] += 1

    start, thread, process = time.perf_counter(), threads(), cpu_seconds()
    await asyncio.gather(*(task(number) for number in range(IN_FLIGHT)))
    total = sum(counts)
    return (
        total / (time.perf_counter() - start),
        (threads() - thread) * 1e6 / total,
        (cpu_seconds() - process) * 1e6 / total,
    )


async def binding() -> float:
    """Measures the CPU time per get in the asyncio binding.

    The event loop's thread runs only Python and the binding. The cost of an empty event loop with one
    callback per operation is subtracted.
    """

    async def bare(_: int) -> None:
        future = loop.create_future()
        loop.call_soon(future.set_result, None)
        await future

    loop = asyncio.get_running_loop()
    async with AsyncExitStack() as stack:
        seeds: list[str] = []
        for _ in range(3):
            opening = aio.open(listen="127.0.0.1:0", create=not seeds, seeds=seeds)
            node = await stack.enter_async_context(opening)
            seeds = seeds or [str(node.address)]
        store = await stack.enter_async_context(aio.connect(f"ringkeep://{seeds[0]}"))
        for key in KEYS:
            await store.put(key, VALUE)
        steps: dict[str, Callable[[int], Awaitable[object]]] = {
            "bare loop": bare,
            "get": lambda at: store.get(KEYS[at % len(KEYS)]),
            "put": lambda at: store.put(KEYS[at % len(KEYS)], VALUE),
        }
        taken: dict[str, list[tuple[float, float, float]]] = {name: [] for name in steps}
        for _ in range(ROUNDS):
            for name, step in steps.items():
                taken[name].append(await in_flight(step, time.thread_time))
    print(f"\nasyncio, {IN_FLIGHT} in flight through a client of a ring of three on loopback (all in this process)")
    loop_us = {}
    for name, rounds in taken.items():
        rate, thread, process = (statistics.median(column) for column in zip(*rounds, strict=True))
        loop_us[name] = thread
        print(f"  {name:<18}{rate / 1000:>9.1f}k/s{thread:>9.1f} µs in the loop's thread{process:>9.1f} µs CPU in all")
    return loop_us["get"] - loop_us["bare loop"]


if __name__ == "__main__":
    print(f"the binding's share of a get: {asyncio.run(binding()):.1f} µs (at most 25, goal 8)")
