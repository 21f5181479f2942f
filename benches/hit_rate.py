"""Compares the hit rate of a bucket with max_bytes with that of Redis with allkeys-lru, when both hold as many values.

Keys follow a Zipf distribution, and each miss is stored. An exact LRU is shown, too: the clock of Redis has a resolution
of a second, which is coarse for a short run.
"""

import collections
import random
import subprocess
import tempfile
import time

import redis
import ringkeep

KEYS = 20_000
REQUESTS = 80_000
VALUE = bytes(1000)


def hit_rate(requests, get, put):
    """Returns the percentage of hits in the second half."""
    hits = []
    for key in requests:
        hits.append(get(key) is not None)
        if not hits[-1]:
            put(key, VALUE)
    return 200 * sum(hits[REQUESTS // 2 :]) / REQUESTS


def of_redis(requests):
    """Also returns the number of values."""
    with tempfile.TemporaryDirectory() as directory:
        options = ["--port", "0", "--unixsocket", f"{directory}/socket", "--save", ""]
        options += ["--maxmemory", "3500kb", "--maxmemory-policy", "allkeys-lru"]
        with subprocess.Popen(["redis-server", *options], stdout=subprocess.DEVNULL) as server:
            try:
                time.sleep(1)
                client = redis.Redis(unix_socket_path=f"{directory}/socket")
                return hit_rate(requests, client.get, client.set), client.dbsize()
            finally:
                server.terminate()


def of_exact_lru(requests, count):
    values = collections.OrderedDict()

    def get(key):
        if key in values:
            values.move_to_end(key)
        return values.get(key)

    def put(key, value):
        values[key] = value
        if len(values) > count:
            values.popitem(last=False)

    return hit_rate(requests, get, put)


def of_ringkeep(requests, count, members):
    with ringkeep.testing.Cluster(members) as cluster:
        node = cluster.nodes[0]
        node.cluster.create_bucket("cache", max_bytes=count * (len(VALUE) + len(requests[0])))
        cache = node.bucket("cache")
        return hit_rate(requests, cache.get, cache.put)


for skew, members in (0.8, 1), (1.0, 3):
    weights = [rank**-skew for rank in range(1, KEYS + 1)]
    requests = random.Random(1).choices([f"{number:08}" for number in range(KEYS)], weights, k=REQUESTS)
    theirs, count = of_redis(requests)
    ours = of_ringkeep(requests, count, members)
    exact = of_exact_lru(requests, count)
    print(f"skew {skew}, {members} members, {count} values: Ringkeep {ours:.1f} %, Redis {theirs:.1f} %, exact LRU {exact:.1f} %")
