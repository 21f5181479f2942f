"""Queues, watches, mirrors, messages and `get_or_set`: what Python adds to the behaviour suite.

Every wait can be cancelled, interrupted and closed, and loses nothing.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from conftest import TIMEOUT, Run

import ringkeep
from ringkeep import aio, errors

#: Prepares the calls of `WAITS`, which then wait for longer than any test.
BUSY = 'queue, watch, messages, held = db.queue("q"), db.watch("w"), db.subscribe("c"), db.lock("l")'
WAITS = ["queue.claim(wait=3600)", "watch.next()", "messages.next(3600)", 'db.lock("l", wait=3600)']


def test_a_job_is_done_at_the_end_of_with_and_an_exception_gives_it_back(db: ringkeep.Node) -> None:
    mail = db.bucket("default", codec="json").queue("mail")
    pushed = mail.push({"to": "ada"})
    with pytest.raises(ZeroDivisionError), mail.claim(ttl=30, wait=20):
        raise ZeroDivisionError
    with mail.claim(wait=TIMEOUT) as job:
        assert (job.id, job.value, job.attempts) == (pushed, {"to": "ada"}, 2)
    assert mail.stats() == (0, 0, 0, 0)


def test_a_deleted_claim_gives_its_job_back(db: ringkeep.Node) -> None:
    queue = db.queue("q")
    queue.push("a")
    assert queue.claim(ttl=3600).value == b"a"
    assert queue.claim(wait=TIMEOUT).attempts == 2


def test_jobs_that_do_not_fit_the_codec_die_and_can_all_be_listed(db: ringkeep.Node) -> None:
    ids = [db.queue("q").push(b"\xff") for _ in range(260)]
    queue = db.bucket("default", codec="json").queue("q", max_attempts=1)
    while job := queue.claim():
        with pytest.raises(errors.InvalidArgument, match="not JSON"), job:
            print(job.value)
    assert sorted(job[:3] for job in queue.dead()) == sorted((each, b"\xff", 1) for each in ids)


def test_get_or_set_computes_once_and_passes_the_turn_after_an_exception(db: ringkeep.Node) -> None:
    calls = []

    def compute() -> Any:
        calls.append(None)
        return {"report": 1 / (len(calls) - 1)}

    bucket = db.bucket("default", codec="json")
    with ThreadPoolExecutor(8) as pool:
        outcomes = [pool.submit(bucket.get_or_set, "k", compute, ttl=3600) for _ in range(8)]
    assert sum(isinstance(each.exception(), ZeroDivisionError) for each in outcomes) == 1
    assert [each.result() for each in outcomes if not each.exception()] == [{"report": 1}] * 7
    assert len(calls) == 2


def test_get_or_set_keeps_a_value_that_is_put_while_it_computes(db: ringkeep.Node) -> None:
    assert db.get_or_set("k", lambda: db.put("k", "new") and b"old") == b"old"
    assert db.get("k") == b"new"


def test_a_mirror_is_a_mapping_that_decodes_each_value_once(db: ringkeep.Node) -> None:
    bucket = db.bucket("default", codec="json")
    bucket.put_many({"f:a": [1], "f:b": [2], "f:null": None})
    with bucket.mirror(prefix="f:") as flags:
        first = flags["f:a"]
        assert isinstance(flags, Mapping) and dict(flags) == {b"f:a": [1], b"f:b": [2], b"f:null": None} == flags
        assert flags.get("f:null", 1) is None and flags.get("f:c", 1) == 1 and "f:c" not in flags
        bucket.put("f:b", [3])
        bucket.delete("f:null")
        flags.sync(TIMEOUT)
        assert flags.get(b"f:a") is first and list(flags.values()) == [[1], [3]] and 0 <= flags.age < TIMEOUT
        with pytest.raises(KeyError):
            flags["f:null"]
    with pytest.raises(errors.Closed):
        flags.get("f:a")


def test_a_watch_goes_on_after_a_value_that_does_not_fit_the_codec(db: ringkeep.Node) -> None:
    db.put("k", b"\xff")
    watch = db.bucket("default", codec="utf8").watch("k")
    with pytest.raises(errors.InvalidArgument, match="not UTF-8"):
        watch.next(TIMEOUT)
    version = db.put("k", "text").version
    assert next(watch) == (b"k", "text", version)


@pytest.mark.parametrize(
    "call",
    [
        'db.queue("q").push("a", delay=-1)',
        'db.queue("q").claim(wait="soon")',
        'db.queue("q", max_attempts=-1)',
        'db.queue("q").requeue(7)',
        'db.rate_limit("k", limit=1.5, per=60)',
        'db.rate_limit("k", limit=1, per=float("nan"))',
        'db.lock("k", permits=2**40)',
        'db.get_or_set("k", "value")',
        'db.get_or_set("k", lambda: 1 / 0, ttl=-1)',
        'db.get_or_set("k", lambda: None)',
        'db.watch("k", prefix="p")',
        'db.watch("k").next(-1)',
        "db.mirror(max_bytes=-1)",
        'db.publish("c", 7)',
    ],
)
def test_a_wrong_argument_changes_nothing(db: ringkeep.Node, call: str) -> None:
    with pytest.raises(errors.InvalidArgument):
        eval(call)
    assert db.count() == 0 and db.queue("q").stats().waiting == 0


def test_closing_ends_all_waits_and_loops() -> None:
    names: dict[str, Any] = {"db": ringkeep.open()}
    exec(BUSY, names)
    with ThreadPoolExecutor(8) as pool, names["db"] as db:
        own, seen = db.watch("k"), threading.Semaphore(0)
        waits = [pool.submit(eval, call, names) for call in WAITS]
        loops = [pool.submit(lambda feed: [seen.release() for _ in feed], feed) for feed in (own, db.watch("k"))]
        db.put("k", "v")
        assert seen.acquire(timeout=TIMEOUT) and seen.acquire(timeout=TIMEOUT)
        own.close()
        assert len(loops[0].result(TIMEOUT)) == 1
        with pytest.raises(errors.Closed):
            own.next()
        db.close(timeout=3600)
        assert len(loops[1].result(TIMEOUT)) == 1
        assert [type(wait.exception(TIMEOUT)) for wait in waits] == [errors.Closed] * len(WAITS)


def test_all_of_it_works_through_attach(tmp_path: Path) -> None:
    with ringkeep.open(tmp_path, attach=True) as node, ringkeep.open(tmp_path, attach=True) as db:
        watch, messages, mirror = db.watch("k"), db.subscribe("c"), db.mirror()
        with ThreadPoolExecutor() as pool:
            job = pool.submit(db.queue("q").claim, wait=TIMEOUT)
            node.queue("q").push("job")
            assert job.result().value == b"job"
        assert db.get_or_set("k", lambda: "v") == watch.next(TIMEOUT).value == b"v"
        mirror.sync(TIMEOUT)
        assert mirror == {b"k": b"v"}
        node.publish("c", "hello")
        assert messages.next(TIMEOUT) == (b"c", b"hello", False)
        assert db.rate_limit("r", limit=1, per=3600) and not node.rate_limit("r", limit=1, per=3600)


@pytest.mark.parametrize("gevent", [False, True])
def test_a_wait_that_is_interrupted_loses_nothing(run: Run, gevent: bool) -> None:
    run(
        f"""
        if {gevent}:
            from gevent import monkey; monkey.patch_all()
            import gevent
        import signal, ringkeep
        signal.signal(signal.SIGALRM, signal.default_int_handler)
        db = ringkeep.open()
        {BUSY}
        for call in {WAITS}:
            try:
                if {gevent}:
                    gevent.spawn_later(0.05, gevent.getcurrent().throw, KeyboardInterrupt)
                else:
                    signal.setitimer(signal.ITIMER_REAL, 0.05)
                eval(call)
                raise AssertionError(call)
            except KeyboardInterrupt:
                pass
        queue.push("job"), db.put("w", "change"), db.publish("c", "message"), held.release()
        assert [eval(call).value for call in {WAITS[:3]}] == [b"job", b"change", b"message"]
        db.lock("l", wait=3600)
        """
    )


def test_a_forked_child_gets_an_error_and_leaves_the_handles_to_its_parent(run: Run) -> None:
    run(
        f"""
        import os, ringkeep
        db = ringkeep.open()
        {BUSY}
        db.put("k", "v"), queue.push("job")
        job, mirror = queue.claim(), db.mirror(prefix="k")
        assert mirror["k"] == b"v"
        if os.fork() == 0:
            for call in {WAITS} + ["next(watch)", "job.done()", "job.check()", "mirror['k']", "mirror.sync()"]:
                try:
                    eval(call)
                    os._exit(1)
                except ringkeep.errors.Forked:
                    pass
            watch.close(), mirror.close()
            del job, mirror, watch, messages
            os._exit(0)
        assert os.wait()[1] == 0
        job.done(), db.put("w", "change")
        assert watch.next(3600).value == b"change" and mirror["k"] == b"v"
        """
    )


def test_the_example_with_asyncio() -> None:
    async def report() -> str:
        return "report"

    async def main() -> None:
        async with asyncio.timeout(TIMEOUT), aio.open() as db:
            assert await db.get_or_set("job:1", report, ttl=3600) == b"report"
            async for change in db.watch(prefix="job:"):
                assert change[:2] == (b"job:1", b"report")
                break
            async with db.mirror(prefix="job:") as jobs:
                assert jobs.get("job:1") == jobs["job:1"] == b"report" and jobs == {b"job:1": b"report"}
            mail = db.queue("mail", max_attempts=1)
            first, _ = await mail.push("a"), await mail.push("b")
            with pytest.raises(ZeroDivisionError):
                async with await mail.claim():
                    raise ZeroDivisionError
            async with await mail.claim() as job:
                assert job.value == b"b"
            assert [job async for job in mail.dead()] == [(first, b"a", 1, "ZeroDivisionError")] and await mail.stats() == (0, 0, 1, 0)
            async with db.subscribe("room:1") as messages:
                await db.publish("room:1", "hello")
                async for message in messages:
                    assert message.value == b"hello"
                    await db.close()

    asyncio.run(main())


def test_tasks_that_are_cancelled_at_any_moment_lose_nothing() -> None:
    async def cancelled(wait: Any, cause: Any, turns: int) -> Any:
        task = asyncio.ensure_future(wait())
        await asyncio.sleep(0)
        # The loop stands still meanwhile, so the wait can complete before its task is cancelled.
        cause()
        for _ in range(turns):
            await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait([task])
        return await wait() if task.cancelled() else task.result()

    async def main(node: ringkeep.Node) -> None:
        async with asyncio.timeout(TIMEOUT), aio.connect(f"ringkeep://{node.address}") as db:
            queue, watch, messages = db.queue("q"), await db.watch(prefix="k"), await db.subscribe("c")
            for number in range(40):
                value, turns = b"%d" % number, number % 4

                def after(call: Any, *arguments: Any) -> Any:
                    return lambda: (call(*arguments, value), threading.Event().wait(number / 4000))

                assert (await cancelled(watch.next, after(node.put, b"k" + value), turns)).value == value
                assert (await cancelled(messages.next, after(node.publish, "c"), turns)).value == value
                claim = lambda: queue.claim(ttl=3600, wait=TIMEOUT)  # noqa: E731
                async with await cancelled(claim, after(node.queue("q").push), turns) as job:
                    assert (job.value, job.attempts) == (value, 1)

    with ringkeep.open(listen="127.0.0.1:0", create=True) as node:
        node.ready(TIMEOUT)
        asyncio.run(main(node))


@pytest.mark.parametrize("remote", [False, True])
def test_ten_thousand_idle_waiters_leave_room_for_other_calls(remote: bool) -> None:
    async def main() -> None:
        # The limit only ends a hang. The 10,000 waiters alone take minutes on a starved machine.
        async with asyncio.timeout(10 * TIMEOUT), aio.open(listen="127.0.0.1:0", create=True) as node:
            await node.ready(TIMEOUT)
            db = await aio.connect(f"ringkeep://{node.address}") if remote else node
            queue = db.queue("q")
            feeds = [await db.subscribe(f"c{number}") for number in range(2_500)]
            feeds += [await db.watch(f"k{number}") for number in range(2_500)]
            waits = [asyncio.create_task(feed.next()) for feed in feeds]
            waits += [asyncio.create_task(queue.claim(wait=3600)) for _ in range(5_000)]
            await asyncio.sleep(0)
            await db.put("k7", "change"), await db.publish("c7", "message"), await queue.push("job")
            done: set[Any] = set()
            while len(done) < 3:
                done |= (await asyncio.wait(set(waits) - done, return_when=asyncio.FIRST_COMPLETED))[0]
            assert {task.result().value for task in done} == {b"change", b"message", b"job"}
            await db.close()
            ended = await asyncio.gather(*(set(waits) - done), return_exceptions=True)
            assert {type(each) for each in ended} == {errors.Closed}

    asyncio.run(main())
