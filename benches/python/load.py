"""Loads many generated keys into Ringkeep, and into rocksdict, lmdb, sqlite3 and Redis.

Prints the rate, the memory that the load needs in all (including a cache and the write buffer), and the time to
open the store again. Each store runs in its own process, in one thread.

Run by `make bench`. To run it alone: `python load.py [KEYS [BYTES]]`, with the package and the other stores
installed. BYTES is the size of a value.
"""

from __future__ import annotations

import shutil
import socket
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path

Pairs = Iterator[tuple[bytes, bytes]]
#: Opens a store and returns functions that load pairs, get a value and close the store.
Opened = tuple[Callable[[Pairs], object], Callable[[bytes], object], Callable[[], object]]


def ringkeep_memory(_: str) -> Opened:
    import ringkeep

    store = ringkeep.open()
    return store.put_many, store.get, store.close


def ringkeep_disk(path: str) -> Opened:
    import ringkeep

    store = ringkeep.open(path, durability="interval")
    return store.put_many, store.get, store.close


def rocksdict(path: str) -> Opened:
    import rocksdict as module

    store = module.Rdict(path, module.Options(raw_mode=True))

    def load(pairs: Pairs) -> None:
        while some := list(islice(pairs, 10_000)):
            batch = module.WriteBatch(raw_mode=True)
            for key, value in some:
                batch.put(key, value)
            store.write(batch)

    return load, store.get, store.close


def lmdb(path: str) -> Opened:
    import lmdb as module

    # The same durability as `interval`: the operating system has a write at once, the disk later.
    env = module.open(path, map_size=1 << 34, sync=False, metasync=False)

    def load(pairs: Pairs) -> None:
        with env.begin(write=True) as transaction, transaction.cursor() as cursor:
            cursor.putmulti(pairs)

    def get(key: bytes) -> object:
        with env.begin() as transaction:
            return transaction.get(key)

    return load, get, env.close


def sqlite(path: str) -> Opened:
    store = sqlite3.connect(Path(path) / "data", isolation_level=None)
    store.execute("PRAGMA journal_mode = WAL")
    store.execute("PRAGMA synchronous = NORMAL")
    # The default cache has 2 MB. Ringkeep needs more than this for a million keys.
    store.execute("PRAGMA cache_size = -100000")
    store.execute("CREATE TABLE IF NOT EXISTS data (key BLOB PRIMARY KEY, value BLOB) WITHOUT ROWID")

    def load(pairs: Pairs) -> None:
        store.execute("BEGIN")
        store.executemany("INSERT OR REPLACE INTO data VALUES (?, ?)", pairs)
        store.execute("COMMIT")

    return load, lambda key: store.execute("SELECT value FROM data WHERE key = ?", (key,)).fetchone(), store.close


STORES = {store.__name__: store for store in (ringkeep_memory, ringkeep_disk, rocksdict, lmdb, sqlite)}


def key(number: int, count: int) -> bytes:
    """Returns the keys in an order that looks random: the factor is prime."""
    return b"user:%010d" % (number * 7_368_787 % count)


def pairs(count: int, size: int) -> Pairs:
    value = b"v" * size
    return ((key(number, count), value) for number in range(count))


def memory(process: str = "self", field: str = "VmRSS") -> int:
    """Returns the resident memory of a process in bytes."""
    status = Path(f"/proc/{process}/status").read_text()
    return int(status.split(f"{field}:")[1].split()[0]) * 1024


def measure(name: str, count: int, size: int) -> None:
    """Loads one store, closes it and opens it again."""
    path = tempfile.mkdtemp(prefix="ringkeep-bench-")
    load, get, close = STORES[name](path)
    get(b"first")
    before, start = memory(), time.perf_counter()
    load(pairs(count, size))
    seconds, after, peak = time.perf_counter() - start, memory(), memory(field="VmHWM")
    close()
    start = time.perf_counter()
    _, get, close = STORES[name](path)
    found = get(key(1, count))
    opened = "" if name == "ringkeep_memory" else f"{(time.perf_counter() - start) * 1000:>8.0f} ms to open"
    assert found is not None or name == "ringkeep_memory"
    close()
    shutil.rmtree(path)
    report(name, count / seconds, (after - before) / count, (peak - before) / 1e6, opened)


def report(name: str, rate: float, each: float, peak: float, opened: str = "") -> None:
    print(f"  {name:<18}{rate / 1000:>7.0f}k/s{each:>7.0f} B a key{peak:>7.0f} MB at most{opened}", flush=True)


def redis(count: int, size: int) -> None:
    """Measures the memory of a redis-server without persistence."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = ["redis-server", "--port", str(port), "--bind", "127.0.0.1", "--save", "", "--appendonly", "no"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as server:
        connection = None
        while connection is None:
            with suppress(ConnectionRefusedError):
                connection = socket.create_connection(("127.0.0.1", port))
        before, start, items = memory(str(server.pid)), time.perf_counter(), pairs(count, size)
        with connection, connection.makefile("rb") as answers:
            while some := list(islice(items, 1_000)):
                parts = [part for pair in some for part in pair]
                bulk = b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in [b"MSET", *parts])
                connection.sendall(b"*%d\r\n%s" % (len(parts) + 1, bulk))
                assert answers.readline() == b"+OK\r\n"
        taken = memory(str(server.pid)) - before
        report("redis", count / (time.perf_counter() - start), taken / count, taken / 1e6)
        server.terminate()


def main(count: int = 1_000_000, size: int = 100) -> None:
    print(f"\nload of {count:,} keys with {size} B values")
    for name in STORES:
        command = [sys.executable, __file__, str(count), str(size), name]
        if subprocess.run(command, stderr=subprocess.PIPE if name in ("lmdb", "rocksdict") else None).returncode != 0:
            print(f"  {name}: failed, or not installed")
    if shutil.which("redis-server") is not None:
        redis(count, size)


if __name__ == "__main__":
    arguments = [int(argument) for argument in sys.argv[1:3]]
    if len(sys.argv) > 3:
        measure(sys.argv[3], *arguments)
    else:
        main(*arguments)
