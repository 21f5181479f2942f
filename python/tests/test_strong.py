"""Tests of strong buckets: what the behaviour suite cannot express, such as exceptions in functions and `with`."""

from __future__ import annotations

import asyncio
import threading
from functools import partial
from typing import Any

import pytest

import ringkeep
from ringkeep import aio, errors
from ringkeep.testing import Cluster


def test_none_removes_an_optional_setting_of_a_bucket(db: ringkeep.Node) -> None:
    db.cluster.create_bucket("sessions", ttl=60)
    assert [info.ttl for info in db.cluster.buckets()] == [None, 60]
    db.cluster.alter_bucket("sessions", ttl=None)
    assert [info.ttl for info in db.cluster.buckets()] == [None, None]
    with pytest.raises(errors.InvalidArgument, match="n=None"):
        db.cluster.alter_bucket("sessions", n=None)  # type: ignore[arg-type]


def test_a_failed_condition_carries_the_present_value(db: ringkeep.Node) -> None:
    version = db.put("k", "1").version
    assert isinstance(version, int) and db.read("k").version == version
    with pytest.raises(errors.ConditionFailed) as failed:
        db.delete("k", if_match=version + 1)
    assert (failed.value.key, failed.value.value, failed.value.version) == (b"k", b"1", version)
    with pytest.raises(errors.ConditionFailed) as failed:
        db.put("absent", "1", if_present=True)
    assert (failed.value.key, failed.value.value, failed.value.version) == (b"absent", None, None)


def test_eventual_buckets_have_no_versions(eventual: ringkeep.Node) -> None:
    assert eventual.put("k", "v").version is None and eventual.read("k").version is None


def test_strong_buckets_refuse_a_resolve_function(db: ringkeep.Node) -> None:
    resolved = db.bucket("default", resolve=max)
    with pytest.raises(errors.InvalidArgument, match="strong"):
        resolved.get("k")
    with pytest.raises(errors.InvalidArgument, match="strong"):
        list(resolved.scan())


def test_the_missing_version_of_an_absent_key_is_refused(db: ringkeep.Node) -> None:
    version: Any = db.read("k").version
    assert version is None
    with pytest.raises(errors.InvalidArgument, match="if_absent"):
        db.put("k", "v", if_match=version)
    with pytest.raises(errors.InvalidArgument, match="if_match=-1"):
        db.put("k", "v", if_match=-1)
    assert "k" not in db


def test_an_exception_in_update_changes_nothing(db: ringkeep.Node) -> None:
    db.put("k", "1")
    with pytest.raises(ZeroDivisionError):
        db.update("k", lambda value: b"%d" % (1 // 0))
    assert db["k"] == b"1"


def test_concurrent_updates_all_count(db: ringkeep.Node) -> None:
    def work() -> None:
        for _ in range(20):
            db.update("n", lambda value: b"%d" % (int(value or 0) + 1), timeout=60)

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert db["n"] == b"80"


def test_an_exception_in_a_transaction_changes_nothing(db: ringkeep.Node) -> None:
    def steps(transaction: ringkeep.Transaction[bytes]) -> None:
        transaction.put("k", "v")
        assert transaction.get("k") == b"v"
        raise KeyError("k")

    with pytest.raises(KeyError):
        db.transaction(steps)
    assert "k" not in db


@pytest.mark.parametrize("reaction", ["passes", "replaces", "ignores"])
def test_a_run_that_would_see_two_states_is_repeated(db: ringkeep.Node, reaction: str) -> None:
    db.put_many({"{t}a": "old", "{t}b": "old"})
    seen = []

    def steps(t: ringkeep.Transaction[bytes]) -> None:
        first = t["{t}a"]
        if first == b"old":
            db.put_many({"{t}a": "new", "{t}b": "new"})
        try:
            seen.append((first, t["{t}b"]))
        except errors.ConditionFailed:
            if reaction == "passes":
                raise
            if reaction == "replaces":
                raise KeyError("b") from None
        t["{t}copy"] = first

    db.transaction(steps)
    assert (seen, db["{t}copy"]) == ([(b"new", b"new")], b"new")


def test_aio_repeats_a_run_that_would_see_two_states() -> None:
    async def main() -> None:
        async with aio.open() as db:

            async def steps(t: aio.Transaction[bytes]) -> tuple[bytes | None, bytes | None]:
                first = await t.get("{t}a")
                if first is None:
                    await db.put_many({"{t}a": "new", "{t}b": "new"})
                return first, await t.get("{t}b")

            assert await db.transaction(steps) == (b"new", b"new")

    asyncio.run(main())


def test_a_timeout_of_update_names_the_call_and_the_conflicts(db: ringkeep.Node) -> None:
    with pytest.raises(errors.Timeout, match="^update: (other writers|the deadline passed: the caller's own)"):
        db.update("k", lambda _: str(db.incr("k")), timeout=0.2)


def test_a_repeated_call_on_a_closed_store_keeps_its_request() -> None:
    db = ringkeep.open()
    db.close()
    with pytest.raises(errors.Closed) as failed:
        db.incr("k", retry="1-2-3-4-5")
    assert (failed.value.maybe_applied, failed.value.request) == (True, "1-2-3-4-5")


def test_a_transaction_can_be_used_like_a_dict(db: ringkeep.Node) -> None:
    def pay(t: ringkeep.Transaction[bytes]) -> None:
        t["{bank}:ada"] = str(int(t["{bank}:ada"]) - 10)
        t["{bank}:bob"] = str(int(t.get("{bank}:bob") or 0) + 10)
        del t["{bank}:eve"]
        with pytest.raises(KeyError, match="eve"):
            t["{bank}:eve"]

    db.put_many({"{bank}:ada": "100", "{bank}:eve": "1"})
    db.transaction(pay)
    assert dict(db.scan()) == {b"{bank}:ada": b"90", b"{bank}:bob": b"10"}


def test_a_transaction_returns_the_result_of_its_function(db: ringkeep.Node) -> None:
    assert db.transaction(lambda transaction: transaction.get("k", b"default")) == b"default"


def test_a_transaction_takes_no_steps_after_its_function(db: ringkeep.Node) -> None:
    kept: list[ringkeep.Transaction[bytes]] = []

    def fail(transaction: ringkeep.Transaction[bytes]) -> None:
        kept.append(transaction)
        raise KeyError("k")

    db.transaction(kept.append)
    with pytest.raises(KeyError):
        db.transaction(fail)
    for transaction in kept:
        with pytest.raises(errors.InvalidArgument, match="has ended"):
            transaction.put("k", "late")
        with pytest.raises(errors.InvalidArgument, match="has ended"):
            transaction.get("k")
    assert len(kept) == 2 and "k" not in db


def test_codecs_apply_to_updates_and_transactions(db: ringkeep.Node) -> None:
    json = db.bucket("default", codec="json")
    assert json.update("list", lambda value: [*(value or []), 1]) == [1]
    json.transaction(lambda transaction: transaction.put("list", [*(transaction.get("list") or []), 2]))
    assert json["list"] == [1, 2]
    assert json.incr("n", by=3) == 3 and json["n"] == 3
    with pytest.raises(errors.InvalidArgument, match="JSON"):
        json.append("list", 3)
    assert db.bucket("default", codec="utf8").append("text", "ä") == 2


def test_with_releases_a_lock(db: ringkeep.Node) -> None:
    with db.lock("l") as lock:
        lock.check()
        with pytest.raises(errors.ConditionFailed, match="holds the lock"):
            db.lock("l", wait=0)
    with pytest.raises(errors.ConditionFailed):
        lock.check()
    with db.lock("l", wait=0) as later:
        assert later.fence > lock.fence


def test_with_raises_the_error_of_its_body_and_not_that_of_the_release(db: ringkeep.Node) -> None:
    with pytest.raises(ZeroDivisionError), db.lock("l"):
        del db["l"]
        1 // 0
    with pytest.raises(errors.ConditionFailed), db.lock("l", wait=0):
        del db["l"]


def test_a_lock_may_be_released_inside_with(db: ringkeep.Node) -> None:
    with db.lock("l") as lock:
        lock.release()
        # Another holder is not disturbed.
        later = db.lock("l", wait=0)
    later.check()


def test_a_deleted_lock_is_released(db: ringkeep.Node) -> None:
    lock = db.lock("l", ttl=3600)
    del lock
    db.lock("l", wait=60).release()


def test_aio_has_transactions_and_locks() -> None:
    async def main() -> None:
        async with aio.open() as db:
            async def add(value: bytes | None) -> bytes:
                await asyncio.sleep(0)
                return b"%d" % (int(value or 0) + 1)

            await asyncio.gather(*(db.update("n", add, timeout=60) for _ in range(10)))
            assert await db.get("n") == b"10"
            assert await db.update("n", lambda value: None) is None

            async def fail(transaction: aio.Transaction[bytes]) -> None:
                transaction.put("k", "v")
                assert await transaction.get("k") == b"v"
                raise KeyError("k")

            with pytest.raises(KeyError):
                await db.transaction(fail)
            assert await db.get("k") is None

            async def move(transaction: aio.Transaction[bytes]) -> None:
                transaction["{t}k"] = await transaction.get("{t}old") or b""
                del transaction["{t}old"]

            await db.put("{t}old", "v")
            await db.transaction(move)
            assert [await db.get(key) for key in ("{t}k", "{t}old")] == [b"v", None]

            lock = await db.lock("l")
            with pytest.raises(errors.ConditionFailed):
                await db.lock("l", wait=0)
            await lock.release()
            with pytest.raises(ZeroDivisionError):
                async with db.lock("l", wait=0) as later:
                    assert later.fence > lock.fence
                    await db.delete("l")
                    1 // 0
            async with db.lock("l", wait=0) as released:
                await released.release()
            async with db.lock("l", wait=0) as last:
                last.check()
            with pytest.raises(errors.ConditionFailed):
                last.check()

    asyncio.run(main())


def test_operations_of_a_transaction_may_overlap() -> None:
    async def steps(transaction: aio.Transaction[bytes]) -> aio.Transaction[bytes]:
        for number in range(1, 1000):
            canceled = asyncio.create_task(transaction.get(f"{{o}}{number}"))
            await asyncio.sleep(0)
            # On a slow machine, the answer may already be there. The transaction then knows this key.
            if canceled.cancel():
                break
        reads = [asyncio.create_task(transaction.get(key)) for key in ("{o}1", "{o}2")]
        await asyncio.sleep(0)
        transaction.put("{o}1", "new")
        assert await asyncio.gather(*reads) == [b"old", None]
        assert canceled.cancelled() and await transaction.get("{o}1") == b"new"
        return transaction

    async def main(uris: list[str]) -> None:
        async with aio.connect(uris) as db:
            await db.put("{o}1", "old")
            ended = await db.transaction(steps)
            assert await db.get("{o}1") == b"new"
            with pytest.raises(errors.InvalidArgument, match="await everything"):
                ended.put("{o}1", "late")

    with Cluster(3) as cluster:
        asyncio.run(main([f"ringkeep://{node.address}" for node in cluster.nodes]))


def test_a_canceled_wait_for_a_lock_takes_none() -> None:
    async def main() -> None:
        async with aio.open() as db:
            async with db.lock("l"):
                with pytest.raises(TimeoutError):
                    async with asyncio.timeout(0.05):
                        await db.lock("l", wait=3600)
            async with db.lock("l", wait=60):
                pass

    asyncio.run(main())


def test_a_lock_that_is_granted_to_a_canceled_task_is_released() -> None:
    async def main() -> None:
        async with aio.open() as db:
            held = await db.lock("l")
            taking = db.lock("l", ttl=3600, wait=3600)
            # This test acts as the task, to cancel it exactly between the grant and its next step.
            granted = taking.send(None)
            await held.release()
            await asyncio.wait([granted])
            del granted
            with pytest.raises(asyncio.CancelledError) as canceled:
                taking.throw(asyncio.CancelledError())
            async with db.lock("l", wait=60):
                assert canceled.tb is not None

    asyncio.run(main())


@pytest.mark.parametrize("timeout", [None, 0, -1])
def test_a_repeated_aio_call_that_cannot_begin_keeps_its_request(timeout: float | None) -> None:
    async def main() -> None:
        async with aio.open() as db:
            if timeout is None:
                await db.close()
            calls: list[Any] = [
                partial(db.put, "k", "v"),
                partial(db.delete, "k"),
                partial(db.incr, "k"),
                partial(db.append, "k", "v"),
                partial(db.update, "k", lambda _: "v"),
                partial(db.transaction, lambda t: t.get("k")),
            ]
            for call in calls:
                for retry in ("1-2-3-4-5", None):
                    with pytest.raises(errors.Error) as failed:
                        await call(timeout=timeout, retry=retry)
                    assert (failed.value.maybe_applied, failed.value.request) == (retry is not None, retry)

    asyncio.run(main())


def test_the_request_of_an_update_repeats_no_call_on_another_key() -> None:
    with Cluster(3) as cluster:
        db = cluster.nodes[0]
        # Node 0 must lead, so that it stores the write without a majority.
        for groups in ([0, 1], [2]), ([0, 2], [1]):
            cluster.partition(*groups)
            db.put("{t}a", "0", timeout=60)

        def append(value: bytes | None) -> bytes:
            return (value or b"") + b"1"

        def split_and_append(value: bytes | None) -> bytes:
            cluster.partition([0], [1], [2])
            return append(value)

        with pytest.raises(errors.Error) as failed:
            db.update("{t}a", split_and_append)
        request = failed.value.request
        assert request
        cluster.heal()
        for _ in range(2):
            assert db.update("{t}a", append, retry=request, timeout=60) == b"01"
        with pytest.raises(errors.InvalidArgument, match="another call"):
            db.update("{t}b", append, retry=request)
        with pytest.raises(errors.InvalidArgument, match="another call"):
            db.transaction(lambda transaction: transaction.put("{t}a", "2"), retry=request)


def test_a_transaction_that_exceeds_a_message_is_invalid() -> None:
    with Cluster(1) as cluster, pytest.raises(errors.InvalidArgument, match="split it"):
        cluster.client().transaction(lambda t: [t.put(f"{{a}}{number}", bytes(1 << 20)) for number in range(18)])
