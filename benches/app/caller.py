"""The application of app.py in Python.

Prints the names of its steps. Then it repeats each step that its input names, and prints the calls and their seconds.
"""

import json
import sys
import time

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


def held(lock):
    with lock:
        pass


def filled(bucket):
    bucket.put_many((key, VALUE) for key in KEYS)
    assert bucket.get(KEYS[-1]) == VALUE
    return bucket


def ring_steps():
    db = ringkeep.open(f"{PLAN['directory']}/member", listen=PLAN["seeds"][0], seeds=PLAN["seeds"])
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


def redis_steps():
    client = redis.Redis(host="127.0.0.1", port=PLAN["redis_port"])
    client.mset(dict.fromkeys(KEYS, VALUE))
    return {
        "redis get": client.get,
        "redis put": lambda key: client.set(key, VALUE),
        "redis incr": lambda key: client.incr(COUNTERS[key]),
        "redis get_many": lambda key: client.mget(HUNDREDS[key]),
        "redis lock": lambda key: held(client.lock(LOCKS[key], timeout=10)),
    }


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
    steps = ring_steps() | redis_steps() | embedded_steps()
    print(json.dumps(list(steps)), flush=True)
    done = dict.fromkeys(steps, 0)
    for name in map(str.strip, sys.stdin):
        calls, seconds = repeat(steps[name], done[name])
        done[name] += calls
        print(json.dumps([calls, seconds]), flush=True)


main()
