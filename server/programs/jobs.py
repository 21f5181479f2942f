"""The jobs of the tests, for the queue that `QUEUE` names. Each adds its number to the set `done`."""

import os
import sys
import time

import redis

URL, QUEUE = os.environ["REDIS_URL"], os.environ["QUEUE"]


def work(number):
    time.sleep(0.02)
    redis.Redis.from_url(URL).sadd("done", number)
    return 2 * number


if QUEUE == "celery":
    import celery

    app = celery.Celery("jobs", broker=URL, backend=URL)
    task = app.task(work, name="work")
    push, result = task.delay, lambda job: job.get(timeout=120)
elif QUEUE == "rq":
    import rq

    def push(number):
        return rq.Queue(connection=redis.Redis.from_url(URL)).enqueue("jobs.work", number)

    def result(job):
        while job.return_value(refresh=True) is None:
            time.sleep(0.05)
        return job.return_value()
elif QUEUE == "dramatiq":
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker
    from dramatiq.results import Results
    from dramatiq.results.backends import RedisBackend

    dramatiq.set_broker(RedisBroker(url=URL))
    dramatiq.get_broker().add_middleware(Results(backend=RedisBackend(url=URL)))
    push, result = dramatiq.actor(work, store_results=True).send, lambda job: job.get_result(block=True, timeout=120_000)
else:
    from huey import RedisHuey

    huey = RedisHuey(url=URL)
    push, result = huey.task()(work), lambda job: job.get(blocking=True, timeout=120)


def main():
    pushed = [push(number) for number in range(int(sys.argv[1]))]
    assert [result(job) for job in pushed] == [2 * number for number in range(len(pushed))]
