"""The application of app.py in Python.

Prints the names of its steps. Then it repeats each step that its input names, and prints the calls and their seconds.
"""

import ctypes
import json
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import hiredis  # noqa: F401 (without it, redis-py silently takes its slow parser)
import lmdb
import redis
import rocksdict

import ringkeep

PLAN = json.loads(sys.argv[1])
KEYS = [b"user:%08d" % number for number in range(10_000)]
VALUE = b"v" * 100
HUNDREDS = {key: KEYS[at // 100 * 100 :][:100] for at, key in enumerate(KEYS)}
COUNTERS = {key: b"count:" + key for key in KEYS}
LOCKS = {key: b"lock:" + key for key in KEYS}
JOBS, WORKERS, CHANGES = 1_000, 4, 200


def held(lock):
    with lock:
        pass


def filled(bucket):
    bucket.put_many((key, VALUE) for key in KEYS)
    assert bucket.get(KEYS[-1]) == VALUE
    return bucket


def jobs(push, work):
    """Fills a queue, and measures how long the workers need to empty it. `work` returns whether it got a job."""
    for key in KEYS[:JOBS]:
        push(key.ljust(len(VALUE)))
    with ThreadPoolExecutor(WORKERS) as pool:
        start = time.perf_counter()
        assert sum(pool.map(lambda _: sum(iter(work, False)), range(WORKERS))) == JOBS
        return JOBS, time.perf_counter() - start


def watched(store, change):
    """Starts a watcher. Returns a round in which each change counts with the median time until it arrives there."""
    change()
    command = [sys.executable, Path(__file__).with_name("watcher.py"), store, sys.argv[1]]
    watcher = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True)
    watcher.stdout.readline()

    def delay():
        start = time.monotonic()
        change()
        return float(watcher.stdout.readline()) - start

    return lambda: (CHANGES, CHANGES * statistics.median(delay() for _ in range(CHANGES)))


def reads(mapping):
    """Reads 100 keys in a loop without a function of its own, which would take longer than a read."""
    keys = [key.decode() for key in KEYS[:100]] * 2_000
    start = time.perf_counter()
    for key in keys:
        mapping.get(key)
    return len(keys), time.perf_counter() - start


def rounds(db, client):
    """Returns the steps that measure a whole round themselves."""
    queue = db.queue("jobs")

    def ring_work():
        if job := queue.claim():
            job.done()
        return job is not None

    def redis_work():
        job = client.lmove("jobs", "claimed")
        return job is not None and client.lrem("claimed", 1, job) == 1

    # A mirror and a watch make the members note each write, so they have a bucket of their own.
    db.cluster.create_bucket("watched")
    bucket = filled(db.bucket("watched"))
    return {
        "ring jobs": partial(jobs, queue.push, ring_work),
        "redis jobs": partial(jobs, partial(client.rpush, "jobs"), redis_work),
        "ring watch": watched("ring", partial(bucket.put, "signal", VALUE)),
        "redis watch": watched("redis", partial(client.publish, "signal", VALUE)),
        "memory mirror": partial(reads, bucket.mirror(prefix="user:")),
        "memory dict": partial(reads, {key.decode(): VALUE for key in KEYS}),
    }


def ring_steps(db):
    db.ready()
    while (status := db.cluster.status()).health != "healthy" or len(status.members) < 3 or status.partitions_moving:
        time.sleep(0.1)
    filled(db)
    steps = {
        "ring get": db.get,
        "ring put": lambda key: db.put(key, VALUE),
        "ring incr": lambda key: db.incr(COUNTERS[key]),
        "ring get_many": lambda key: db.get_many(HUNDREDS[key]),
        "ring lock": lambda key: held(db.lock(LOCKS[key], ttl=10)),
    }
    try:
        db.cluster.create_bucket("local", local_reads=True)
    except ringkeep.errors.InvalidArgument as error:
        print(error, file=sys.stderr)
        return steps
    return steps | {"ring local_get": filled(db.bucket("local")).get}


def redis_steps(client):
    client.mset(dict.fromkeys(KEYS, VALUE))
    return {
        "redis get": client.get,
        "redis put": lambda key: client.set(key, VALUE),
        "redis incr": lambda key: client.incr(COUNTERS[key]),
        "redis get_many": lambda key: client.mget(HUNDREDS[key]),
        "redis lock": lambda key: held(client.lock(LOCKS[key], timeout=10)),
    }


def floor_steps():
    floor = ctypes.CDLL(f"{PLAN['directory']}/floor.so")
    floor.floor_open(0, PLAN["directory"].encode(), *PLAN["floor_ports"])
    size = len(VALUE)
    out = ctypes.create_string_buffer(100 * size)
    view = memoryview(out)

    def put(key):
        floor.floor_put(key, len(key), VALUE, size)

    def get(key):
        length = floor.floor_get(key, len(key), 1, out)
        return view[:length].tobytes()

    def get_many(key):
        length = floor.floor_get(b"".join(HUNDREDS[key]), len(key), 100, out)
        values = view[:length].tobytes()
        return [values[at : at + size] for at in range(0, length, size)]

    for key in KEYS:
        put(key)
    assert get_many(KEYS[0]) == [VALUE] * 100
    return {"floor get": get, "floor put": put, "floor get_many": get_many}


def embedded_steps():
    """All three have the same durability: the operating system has a write at once, the disk later."""
    alone = filled(ringkeep.open(f"{PLAN['directory']}/alone"))
    rocks = rocksdict.Rdict(f"{PLAN['directory']}/rocksdict", rocksdict.Options(raw_mode=True))
    env = lmdb.open(f"{PLAN['directory']}/lmdb", map_size=1 << 30, sync=False, metasync=False)
    with env.begin(write=True) as transaction:
        for key in KEYS:
            transaction.put(key, VALUE)

    def lmdb_get(key):
        with env.begin() as transaction:
            return transaction.get(key)

    return {
        "alone get": alone.get,
        "alone put": lambda key: alone.put(key, VALUE),
        "embedded get": lmdb_get,
        "embedded put": lambda key: rocks.put(key, VALUE),
    }


def repeat(step, first):
    calls, start = 0, time.perf_counter()
    while (seconds := time.perf_counter() - start) < PLAN["seconds"]:
        at = (first + calls) % len(KEYS)
        for key in KEYS[at : at + 50]:
            step(key)
        calls += 50
    return calls, seconds


def main():
    db = ringkeep.open(f"{PLAN['directory']}/member", listen=PLAN["seeds"][0], seeds=PLAN["seeds"])
    client = redis.Redis(host="127.0.0.1", port=PLAN["redis_port"])
    steps = ring_steps(db) | redis_steps(client) | floor_steps() | embedded_steps()
    whole = rounds(db, client)
    done = dict.fromkeys(steps | whole, 0)
    print(json.dumps(list(done)), flush=True)
    for name in map(str.strip, sys.stdin):
        calls, seconds = whole[name]() if name in whole else repeat(steps[name], done[name])
        done[name] += calls
        print(json.dumps([calls, seconds]), flush=True)


main()
