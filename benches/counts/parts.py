"""The workloads of counts.py. Values have 100 bytes, those of the join 1,000.

Each part starts its processes and warms them up. Then it yields each operation, with a function that repeats it.
"""

import json
import os
import select
import socket
import subprocess
import sys
import time
from dataclasses import dataclass
from functools import partial

from processes import HERE

import ringkeep

# A budget lies this far above its count, because counts vary between runs.
PORT_MARGIN = 0.05
LONE_CALLER_MARGIN = 0.10
CONCURRENT_MARGIN = 0.25


@dataclass
class Operation:
    name: str
    # The number of operations in a measurement under callgrind.
    count: int
    margin: float = LONE_CALLER_MARGIN


PYTHON_OPERATIONS = [
    Operation("put, caller leads", 400),
    Operation("put, second leads", 400),
    Operation("get, caller leads", 400),
    Operation("get, second leads", 400),
    Operation("get_many of 100, one shard", 20),
    Operation("get_many of 100", 20),
    Operation("put_many of 100, one shard", 20),
    # Writes to many shards come last, because the announcements of their commits count for the next operation.
    Operation("put_many of 100", 20),
    Operation("put, all shards", 600),
]
NODE_OPERATIONS = [
    Operation("put, second leads", 400),
    Operation("get, second leads", 400),
    Operation("job: push, claim, done", 100),
    Operation("get, 64 callers", 1280, CONCURRENT_MARGIN),
    Operation("put, 64 callers", 1280, CONCURRENT_MARGIN),
]


def next_address(given):
    return f"127.0.0.1:{next(given.ports)}"


def await_line(run, process):
    run.wait_until(lambda: select.select([process.stdout], [], [], 10)[0] and process.stdout.readline())


def accepts_writes(redis_port):
    try:
        with socket.create_connection(("127.0.0.1", redis_port), timeout=10) as connection:
            connection.sendall(b"SET ready 1\r\n")
            return connection.recv(100) == b"+OK\r\n"
    except OSError:
        return False


def port(run, given):
    """Pipelines of 16 commands on 10,000 keys or members: one node in memory, and redis-server for comparison."""
    ours = next(given.ports)
    theirs = next(given.ports)
    run.serve("ringkeep", "--create", "--listen", next_address(given), "--redis", f"127.0.0.1:{ours}")
    run.start("redis", "redis-server", "--port", theirs, "--bind", "127.0.0.1", "--save", "", "--dir", run.directory)
    run.wait_until(lambda: accepts_writes(ours) and accepts_writes(theirs))

    def repeat(commands, count):
        for number in ours, theirs:
            benchmark = f"redis-benchmark -p {number} -t {commands} -P 16 -c 10 -r 10000 -d 100 -n {count} -q"
            subprocess.run(benchmark.split(), capture_output=True, check=True)

    repeat("SET,HSET,ZADD", 32_000)
    run.end_warm_up()
    for command in "SET", "GET", "HSET", "ZADD":
        yield Operation(f"pipelined {command}", 4_800, PORT_MARGIN), partial(repeat, command)


def ring(run, given, command, operations):
    """A ring of three on disk, whose first member is the caller."""
    addresses = [next_address(given) for _ in range(3)]
    seeds = ",".join(addresses)
    pipe = subprocess.PIPE
    caller = run.start("caller", *command, run.directory / "caller", seeds, stdin=pipe, stdout=pipe, stderr=None)
    for name, address in zip(("second", "third"), addresses[1:], strict=True):
        run.serve(name, "--path", run.directory / name, "--listen", address, "--seeds", seeds)
    await_line(run, caller)

    def repeat(operation, count):
        print(json.dumps([operation.name, count]), file=caller.stdin, flush=True)
        await_line(run, caller)

    # This fills the backlogs, and lets Node.js compile its functions. In the pause, the leaders announce their commits.
    for operation in operations:
        repeat(operation, 2 * operation.count)
    time.sleep(0.5)
    run.end_warm_up()
    for operation in operations:
        repeat(operation, operation.count // 10)
        yield operation, partial(repeat, operation)


def python(run, given):
    return ring(run, given, [sys.executable, HERE / "caller.py"], PYTHON_OPERATIONS)


def node(run, given):
    # The optimising compiler would run at random times, and add up to ten times the instructions of a call.
    return ring(run, given, ["node", "--no-opt", HERE / "caller.js", given.node_package.resolve()], NODE_OPERATIONS)


def has_joined(status):
    return len(status.members) == 2 and not status.partitions_moving and all(member.owns for member in status.members)


def join(run, given):
    """A second member copies all keys of the first. It runs only under callgrind, and with the real clock."""
    operation = Operation("a key of 1 kB", 20_000, CONCURRENT_MARGIN)
    seed = next_address(given)
    # Small memtables bring in flushes and compactions, as much data does.
    memtable_bytes = 2 << 20
    storage = {"memtable_bytes": memtable_bytes}
    with ringkeep.open(run.directory / "sender", listen=seed, create=True, partitions=16, storage=storage) as db:
        db.ready()
        for start in range(0, operation.count, 100):
            db.put_many((b"user:%08d" % number, os.urandom(1000)) for number in range(start, start + 100))

    def serve(name, *options):
        setting = f"storage.memtable_bytes={memtable_bytes}"
        member = run.serve(name, "--json", "--path", run.directory / name, "--set", setting, *options, stdout=subprocess.PIPE)
        await_line(run, member)
        run.tell("instrumentation", "on")

    serve("sender", "--listen", seed)
    client = run.enter_context(ringkeep.connect(f"ringkeep://{seed}"))
    # The elections after the sender's start must not count.
    time.sleep(2)

    def copy(_count):
        serve("receiver", "--listen", next_address(given), "--seeds", seed)
        run.wait_until(lambda: has_joined(client.cluster.status()))

    yield operation, copy


PARTS = {"port": port, "python": python, "node": node, "join": join}
