"""The workload from which `build-dist` records its profile.

The compiler optimises code that does not run here for size. So this has some of everything that must be fast.
"""

import asyncio
import os
import socket
import tempfile
import time
from contextlib import ExitStack

import redis
import ringkeep
import ringkeep.aio

KEYS = [f"user:{number}" for number in range(2000)]
VALUE = b"v" * 100
# Little memory leads to flushes and compactions. An instrumented build is slow.
CONFIG = {"memory_bytes": 128 << 20, "timeout_ms": 60_000}


def use_bucket(bucket):
    for key in KEYS:
        bucket.put(key, VALUE)
        bucket.get(key)
    for start in range(0, len(KEYS), 20):
        keys = KEYS[start : start + 100]
        bucket.put_many((key, VALUE) for key in keys)
        bucket.get_many(keys)
    bucket.put_many((f"large:{number}", os.urandom(500).hex()) for number in range(40_000))
    for key, _ in bucket.scan(prefix="large:1"):
        bucket.get(key)
    for key in KEYS[:500]:
        bucket.delete(key)


def use_queue(queue):
    for key in KEYS:
        queue.push(key)
    for job in queue.jobs(wait=0.1):
        job.done()


async def use_client(uri):
    async def call(db, keys):
        for key in keys * 5:
            await db.put(key, VALUE)
            await db.get(key)

    async with await ringkeep.aio.connect(uri, timeout=60) as db:
        await asyncio.gather(*(call(db, KEYS[first::64]) for first in range(64)))


def use_port(port):
    with redis.Redis("127.0.0.1", port, socket_timeout=60) as client:
        pipeline = client.pipeline(transaction=False)
        for score, key in enumerate(KEYS):
            for sender in (client, pipeline):
                sender.set(key, VALUE)
                sender.get(key)
                sender.hset("hash", key, VALUE)
                sender.hget("hash", key)
                sender.sadd("set", key)
                sender.zadd("ranks", {key: score})
                sender.zrange("ranks", 0, 9)
                sender.rpush("list", VALUE, VALUE)
                sender.lpop("list")
                sender.eval("return redis.call('get', KEYS[1])", 1, key)
            pipeline.execute()


def use_all(db, port):
    use_bucket(db)
    use_bucket(db.bucket("eventual"))
    use_queue(db.queue("jobs"))
    asyncio.run(use_client(f"ringkeep://{db.address}"))
    use_port(port)


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


def main():
    with ExitStack() as stack:

        def start(**options):
            path = stack.enter_context(tempfile.TemporaryDirectory())
            node = stack.enter_context(ringkeep.open(path, listen="127.0.0.1:0", config=CONFIG, **options))
            node.ready()
            return node

        port = free_port()
        db = start(create=True, redis={"listen": f"127.0.0.1:{port}"})
        db.cluster.create_bucket("eventual", kind="eventual")
        use_all(db, port)
        start(seeds=[db.address])
        start(seeds=[db.address])
        while db.cluster.status().partitions_moving:
            time.sleep(0.2)
        use_all(db, port)


main()
