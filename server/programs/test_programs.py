"""Runs real programs for Redis on a ring of three, and kills the leader in the middle of each.

`make test` runs those whose names contain `sample`. `scripts/soak redis` installs and runs all.
"""

import contextlib
import os
import subprocess
import sys
from pathlib import Path

import pytest
import redis
from conftest import TIMEOUT, until

HERE = Path(__file__).parent
JOBS = 60
WORKERS = {
    "celery": "celery -A jobs worker --pool threads --concurrency 2",
    "rq": "rq.cli worker --url {url}",
    "dramatiq": "dramatiq jobs --processes 1 --threads 2",
    "huey": "huey.bin.huey_consumer jobs.huey --workers 2",
}
FLOWS = ["bullmq", "bull", "bee-queue", "socket.io", "connect-redis", "rate-limiter-flexible", "keyv"]


def test_sample_of_django_locks_limits_and_cachelib(ring):
    from cachelib import RedisCache as Cachelib
    from django.core.cache.backends.redis import RedisCache
    from limits import parse, storage, strategies

    cache, other = RedisCache(ring.url, {"OPTIONS": {"socket_timeout": TIMEOUT}}), Cachelib(ring.client, key_prefix="c:")
    lock, limit = ring.client.lock("lock", timeout=10 * TIMEOUT), parse("3/year")
    store = storage.storage_from_string(ring.url, socket_timeout=TIMEOUT)
    limiters = [kind(store) for kind in strategies.STRATEGIES.values()]

    def hits():
        return [[limiter.hit(limit, type(limiter).__name__) for _ in range(2)] for limiter in limiters]

    assert cache.set_many({"a": 1, "b": [2]}, timeout=None) == [] and cache.add("c", 3) and other.set_many({"x": 1, "y": 2})
    assert lock.acquire(blocking=False) and hits() == [[True, True]] * 3
    ring.kill_leader()
    assert cache.incr("a") == 2 and cache.get_many(["a", "b", "x"]) == {"a": 2, "b": [2]} and other.get_many("x", "y") == [1, 2]
    assert not ring.client.lock("lock").acquire(blocking=False) and lock.extend(5) and hits() == [[True, False]] * 3
    lock.release()
    assert store.reset() >= 3 and other.clear() and cache.touch("b", 100) and cache.clear() and ring.client.dbsize() == 0


def test_sample_of_a_reliable_queue(ring):
    from concurrent.futures import ThreadPoolExecutor

    def work():
        while (job := ring.client.blmove("jobs", "active", 0)) != b"stop":
            ring.client.pipeline().rpush("done", job).lrem("active", 1, job).execute()

    jobs = [b"%0500d" % number for number in range(200)]
    with ThreadPoolExecutor(2) as pool:
        workers = [pool.submit(work) for _ in range(2)]
        try:
            ring.client.rpush("jobs", *jobs[:100])
            until(lambda: ring.client.llen("done") > 10)
            ring.kill_leader()
            ring.client.rpush("jobs", *jobs[100:])
        finally:
            ring.client.rpush("jobs", "stop", "stop")
        assert [worker.result() for worker in workers] == [None, None]
    assert sorted(ring.client.lrange("done", 0, -1)) == jobs


def test_sample_of_workers_that_die_with_their_node(ring):
    from concurrent.futures import ThreadPoolExecutor

    def work(node):
        with redis.Redis.from_url(node.url, socket_timeout=TIMEOUT) as client, contextlib.suppress(redis.ConnectionError):
            while (job := client.blpop("jobs")[1]) != b"stop":
                done.append(int(job))

    done = []
    with ThreadPoolExecutor(3) as pool:
        workers = [pool.submit(work, node) for node in ring.nodes]
        try:
            ring.client.rpush("jobs", *range(500))
            until(lambda: len(done) > 10)
            ring.kill_leader()
            ring.client.rpush("jobs", *range(500, 600))
        finally:
            ring.client.rpush("jobs", *["stop"] * 3)
        assert [worker.result() for worker in workers] == [None] * 3
    assert len(done) == len(set(done)) >= 600 - 1


@pytest.mark.parametrize("queue", WORKERS)
def test_no_job_is_lost(ring, queue):
    def python(*words):
        return subprocess.Popen([sys.executable, *words], cwd=HERE, env=os.environ | {"REDIS_URL": ring.url, "QUEUE": queue})

    worker, pusher = python("-m", *WORKERS[queue].format(url=ring.url).split()), python("-c", "import jobs; jobs.main()", str(JOBS))
    try:
        until(lambda: ring.client.scard("done") >= JOBS // 10)
        ring.kill_leader()
        assert pusher.wait(TIMEOUT) == 0 and ring.client.scard("done") == JOBS
    finally:
        for process in (pusher, worker):
            process.terminate()
            process.wait()


@pytest.mark.parametrize("flow", FLOWS)
def test_a_program_for_node_goes_on(ring, flow):
    with subprocess.Popen(["node", HERE / "flows.js", flow, ring.url], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as node:
        try:
            assert node.stdout.readline() == "kill\n"
            ring.kill_leader()
            node.communicate("killed\n", timeout=TIMEOUT)
            assert node.returncode == 0
        finally:
            node.kill()
