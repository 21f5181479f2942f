"""The loop of a worker, and its end."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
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
    job = db.queue("mail", max_attempts=1).claim(ttl=3600)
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
            assert [await job.done() async for job in mail.jobs(wait=0)] == [None]
            assert (await mail.stats())[:3] == (0, 0, 0)

    asyncio.run(main())


def test_the_job_that_done_has_claimed_returns_unless_the_loop_takes_it(node: ringkeep.Node) -> None:
    queue = node.queue("mail")
    for value in "abcd":
        queue.push(value)
    jobs = queue.jobs()
    next(jobs).done()
    assert (job := next(jobs)).value == b"b"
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


def test_a_loop_ends_no_job_and_a_second_end_is_an_error(node: ringkeep.Node) -> None:
    mail = node.queue("mail", max_attempts=1)
    mail.push("first"), mail.push("second")
    first, second = mail.jobs(wait=0)
    assert mail.stats()[:3] == (0, 2, 0)
    with first:
        first.done()
    with pytest.raises(ringkeep.errors.InvalidArgument, match="ended already"), first:
        pass
    with pytest.raises(OSError), second:
        raise OSError("é" * 1000)
    assert [job.error for job in mail.dead()] == ["OSError: " + "é" * 495]


@pytest.mark.parametrize("api", ["threads", "asyncio"])
@pytest.mark.parametrize("is_coroutine", [False, True])
def test_a_worker_claims_only_what_it_runs_and_repeats_failed_jobs(node: ringkeep.Node, api: str, is_coroutine: bool) -> None:
    for number in range(12):
        node.queue("mail").push(str(number))
    together = threading.Barrier(3)
    claimed = []

    def handle(job: ringkeep.Claim[bytes]) -> None:
        if int(job.value) < 3 and job.attempts == 1:
            together.wait(TIMEOUT)
        claimed.append(node.queue("mail").stats().claimed)
        if job.attempts == 1 or job.value == b"7":
            raise OSError(f"attempt {job.attempts}")
        node.incr("sent")

    async def handle_later(job: ringkeep.Claim[bytes]) -> None:
        await asyncio.to_thread(handle, job)

    async def main() -> None:
        async with ringkeep.aio.connect(f"ringkeep://{node.address}", timeout=TIMEOUT) as db:
            await db.queue("mail", backoff=0).work(handler, concurrency=3, wait=0)

    handler = handle_later if is_coroutine else handle
    if api == "asyncio":
        asyncio.run(main())
    else:
        node.queue("mail", backoff=0).work(handler, concurrency=3, wait=0)
    # Later, a prefetched job that a stalled thread has missed may be on its way back.
    assert claimed[0] == 3 and node["sent"] == b"11"
    assert [job[1:] for job in node.queue("mail").dead()] == [(b"7", 5, "OSError: attempt 5")]


WORKER = """
import asyncio, ringkeep, sys, threading
mail = ringkeep.connect(sys.argv[1], timeout=120).queue("mail")
def handle(job):
    print("began", flush=True)
    # Returns once the workers of this process must stop.
    list(ringkeep.open().queue("empty").jobs())
async def main():
    await (await ringkeep.aio.connect(sys.argv[1], timeout=120)).queue("mail").work(handle, concurrency=1)
"""


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no SIGTERM")
@pytest.mark.parametrize(
    "loop",
    [
        "mail.work(handle, concurrency=1)",
        "asyncio.run(main())",
        "for job in mail.jobs():\n with job: handle(job)",
        "threading.Thread(target=lambda: mail.work(handle, concurrency=1)).start(); threading.Event().wait()",
    ],
)
def test_sigterm_lets_the_running_job_end_and_claims_no_other(node: ringkeep.Node, loop: str) -> None:
    mail = node.queue("mail")
    mail.push("first"), mail.push("second")
    with subprocess.Popen([sys.executable, "-c", WORKER + loop, f"ringkeep://{node.address}"], stdout=subprocess.PIPE) as worker:
        assert worker.stdout.readline() == b"began\n"
        worker.terminate()
        assert worker.wait(TIMEOUT) in (0, -signal.SIGTERM, 128 + signal.SIGTERM)
    assert mail.stats()[:3] == (1, 0, 0)
    job = mail.claim()
    assert job and (job.value, job.attempts) == (b"second", 1)
    job.done()


def test_an_own_codec_converts_values_changes_and_jobs(node: ringkeep.Node) -> None:
    numbers = node.bucket("default", codec=(str, lambda data: complex(data.decode())))
    numbers["k"] = 1j
    assert numbers.update("k", lambda old: old * 2) == next(numbers.watch("k")).value == numbers.mirror()["k"] == 2j
    node.queue("mail").push("no number")
    numbers.queue("mail", max_attempts=1).work(lambda job: job.value, wait=0)
    [dead] = numbers.queue("mail").dead()
    assert dead.value == b"no number" and "ValueError" in dead.error


def test_a_failure_counts_if_the_handler_only_reports_it_or_returns_its_future() -> None:
    async def main() -> None:
        async with ringkeep.aio.open(timeout_ms=60_000) as db:
            mail = db.queue("mail", max_attempts=1)
            for handler in (lambda job: job.fail("by hand").close(), lambda job: pool.submit(divmod, 1, 0)):
                await mail.push("job")
                await mail.work(handler, wait=0)
            assert [job.error.split(":")[0] async for job in mail.dead()] == ["by hand", "ZeroDivisionError"]

    with ThreadPoolExecutor() as pool:
        asyncio.run(main())


def test_close_waits_for_a_handler_that_goes_on_after_done(node: ringkeep.Node) -> None:
    db = ringkeep.connect(f"ringkeep://{node.address}", timeout=TIMEOUT)
    db.queue("mail").push("job")

    def handle(job: ringkeep.Claim[bytes]) -> None:
        job.done()
        pool.submit(db.close, TIMEOUT)
        list(db.queue("empty").jobs())
        db.incr("sent")

    with ThreadPoolExecutor() as pool:
        db.queue("mail").work(handle)
    assert node["sent"] == b"1"


def test_work_returns_after_close_although_its_handler_hangs(node: ringkeep.Node) -> None:
    node.queue("mail").push("job")
    returned = threading.Event()
    node.queue("mail").work(lambda job: (node.close(2), returned.wait()))
    returned.set()


def test_a_worker_raises_if_another_cluster_has_taken_the_address_of_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringkeep._worker.REPORT_INTERVAL", 1)
    address = f"127.0.0.1:{free_port()}"
    with ringkeep.open(listen=address, create=True):
        db = ringkeep.connect(f"ringkeep://{address}")
    with db, ringkeep.open(listen=address, create=True), pytest.raises(ringkeep.errors.Error, match="connect again"):
        db.queue("mail").work(print)


def test_a_job_whose_release_was_refused_is_not_done() -> None:
    with ringkeep.open() as db:
        mail = db.queue("mail", max_attempts=1)
        mail.push("hello")
        job = mail.claim()
        assert job is not None
        with job, pytest.raises(ringkeep.errors.InvalidArgument):
            job.release(-1)
        assert mail.stats().dead == 1
