"""The loop of a worker, and its end."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import ringkeep
from conftest import TIMEOUT, free_port


@pytest.fixture
def node() -> Iterator[ringkeep.Node]:
    with ringkeep.open(listen="127.0.0.1:0", create=True, timeout_ms=60_000) as node:
        yield node


def test_a_loop_outlasts_an_outage_and_close_waits_for_its_job(tmp_path: Path) -> None:
    address = f"127.0.0.1:{free_port()}"
    with ringkeep.open(tmp_path, listen=address, create=True):
        db = ringkeep.connect(f"ringkeep://{address}")
    began = threading.Event()

    def work() -> None:
        for job in db.queue("mail").jobs():
            with job:
                began.set()
                # Returns once the store closes.
                list(db.queue("empty").jobs())
                db.put("sent", job.value, timeout=TIMEOUT)

    with ThreadPoolExecutor() as pool:
        worker = pool.submit(work)
        time.sleep(6)
        with ringkeep.open(tmp_path, listen=address) as node:
            node.queue("mail").push("first"), node.queue("mail").push("second")
            assert began.wait(TIMEOUT)
            db.close(TIMEOUT)
            worker.result()
            assert node["sent"] == b"first" and node.queue("mail").stats()[:3] == (1, 0, 0)


def test_work_that_outlasts_close_keeps_its_job_and_its_lock(node: ringkeep.Node) -> None:
    node.queue("mail").push("job")
    db = ringkeep.connect(f"ringkeep://{node.address}", timeout=TIMEOUT)
    job = db.queue("mail", max_attempts=1).claim(lease=3600)
    assert job
    with pytest.raises(ringkeep.errors.Closed), job, db.lock("lock", ttl=3600):
        db.close(2)
    assert node.queue("mail").claim() is None and node.queue("mail").stats().dead == 0 and "lock" in node


@pytest.mark.parametrize(("error", "dead"), [(SystemExit(0), 0), (KeyboardInterrupt(), 0), (SystemExit(1), 1), (OSError(), 1)])
def test_a_clean_stop_is_no_attempt(node: ringkeep.Node, error: BaseException, dead: int) -> None:
    mail = node.queue("mail", max_attempts=1)
    mail.push("job")
    with pytest.raises(type(error)):
        for job in mail.jobs():
            with job:
                raise error
    assert mail.stats()[:3] == (1 - dead, 0, dead)


def test_an_async_loop_finishes_its_jobs_and_a_cancellation_is_no_attempt() -> None:
    async def main() -> None:
        async with ringkeep.aio.open() as db:
            mail = db.queue("mail", max_attempts=1)
            await mail.push("job")
            with pytest.raises(asyncio.CancelledError):
                async for job in mail.jobs():
                    async with job:
                        raise asyncio.CancelledError
            assert [job.value async for job in mail.jobs(wait=0)] == [b"job"]
            assert (await mail.stats())[:3] == (0, 0, 0)

    asyncio.run(main())


def test_the_job_that_done_has_claimed_returns_unless_the_loop_takes_it(node: ringkeep.Node) -> None:
    queue = node.queue("mail")
    for value in "abcd":
        queue.push(value)
    jobs = queue.jobs()
    assert [next(jobs).value, (job := next(jobs)).value] == [b"a", b"b"]
    job.done()
    with ringkeep.connect(f"ringkeep://{node.address}", timeout=TIMEOUT) as other:
        claims = [other.queue("mail").claim(wait=TIMEOUT) for _ in range(2)]
        assert sorted((claim.value, claim.attempts) for claim in claims) == [(b"c", 1), (b"d", 1)]
        for claim in claims:
            claim.release()
    for job in queue.jobs():
        job.done()
        break
    assert queue.stats()[:3] == (1, 0, 0)


@pytest.mark.parametrize(("value", "max_attempts"), [("small", 1), ("large" * 200, 5)], ids=["last attempt", "large"])
def test_done_claims_no_job_that_could_die_unseen(node: ringkeep.Node, value: str, max_attempts: int) -> None:
    queue = node.queue("mail", max_attempts=max_attempts)
    queue.push("first"), queue.push(value)
    jobs = queue.jobs()
    next(jobs).done()
    assert queue.stats()[:3] == (1, 0, 0)
