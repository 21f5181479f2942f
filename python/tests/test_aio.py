"""Tests of the asyncio API: it matches the sync API, and local operations complete without the event loop."""

from __future__ import annotations

import ast
import asyncio
import gc
import inspect
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from conftest import TIMEOUT

import ringkeep
from ringkeep import aio, errors

#: Settings of a node that cannot join, so all its operations wait until they time out.
OUTSIDE: dict[str, Any] = {"listen": "127.0.0.1:0", "seeds": ["127.0.0.1:9"]}
PAIRS = [
    (ringkeep.Bucket, aio.Bucket),
    (ringkeep.Store, aio.Store),
    (ringkeep.Node, aio.Node),
    (ringkeep.Client, aio.Client),
    (ringkeep.Scan, aio.Scan),
    (ringkeep.Task, aio.Task),
    (ringkeep.Transaction, aio.Transaction),
    (ringkeep.Lock, aio.Lock),
    (ringkeep.ClusterAdmin, aio.ClusterAdmin),
]
#: Methods of `ringkeep.aio` that are no coroutines.
PLAIN = {"bucket", "scan", "metrics", "events", "lock", "queue", "watch", "subscribe", "mirror"}
PLAIN_OF: dict[type, set[str]] = {ringkeep.Transaction: {"put", "delete", "push"}, ringkeep.Lock: {"check"}}


def public(kind: type) -> set[str]:
    return {name for name in dir(kind) if not name.startswith("_")}


def shape(function: Any) -> list[tuple[str, Any, Any]]:
    parameters = inspect.signature(function).parameters.values()
    return [(one.name, one.kind, one.default) for one in parameters if one.name != "self"]


@pytest.mark.parametrize(("sync", "mirror"), PAIRS)
def test_aio_mirrors_every_method_and_its_signature(sync: type, mirror: type) -> None:
    assert public(sync) == public(mirror)
    for name in public(sync):
        ours, theirs = getattr(sync, name), getattr(mirror, name)
        if callable(ours):
            assert shape(ours) == shape(theirs), name
            coroutine = inspect.iscoroutinefunction(theirs) or inspect.isasyncgenfunction(theirs)
            assert coroutine is (name not in PLAIN | PLAIN_OF.get(sync, set())), name


@pytest.mark.parametrize("name", ["open", "connect"])
def test_aio_opens_as_sync_does(name: str) -> None:
    assert shape(getattr(ringkeep, name)) == shape(getattr(aio, name))


def annotated(source: str, kinds: set[str]) -> dict[str, list[str]]:
    """Returns the annotations of all methods of some classes, except the return types."""
    found = {}
    for node in ast.parse(source).body:
        if isinstance(node, ast.ClassDef) and node.name in kinds:
            for method in node.body:
                if isinstance(method, ast.FunctionDef | ast.AsyncFunctionDef) and not method.name.startswith("_"):
                    arguments = method.args
                    every = [*arguments.posonlyargs, *arguments.args, *arguments.kwonlyargs]
                    every += [arguments.kwarg] if arguments.kwarg else []
                    types = [ast.unparse(one.annotation) for one in every if one.annotation is not None]
                    found.setdefault(f"{node.name}.{method.name}", types)
    return found


def test_aio_takes_the_same_types() -> None:
    package = Path(ringkeep.__file__).parent
    kinds = {"_CommonBucket", "StrongBucket", "EventualBucket", "Store", "Scan", "Task"}
    sync = annotated((package / "_ringkeep.pyi").read_text(), kinds)
    mirror = annotated((package / "aio.py").read_text(), kinds)
    # The sync stub has an extra overload of `get` for the default. `fn`, `compute` and the items of `put_many` may be
    # async, and `resolve` has an alias.
    with_functions = ("EventualBucket.merge", "StrongBucket.update", "StrongBucket.transaction", "StrongBucket.get_or_set")
    for name in ("_CommonBucket.get", "_CommonBucket.put_many", "Store.bucket", *with_functions):
        assert name in sync and name in mirror
        del sync[name], mirror[name]
    assert {name: [one.replace("_T", "T").replace("_K", "K") for one in types] for name, types in sync.items()} == mirror


def step(coroutine: Coroutine[Any, Any, Any]) -> Any:
    """Returns the result of a coroutine that never waits."""
    with pytest.raises(StopIteration) as stop:
        coroutine.send(None)
    return stop.value.value


@pytest.mark.parametrize("kind", ["strong", "eventual"])
def test_a_local_operation_ends_at_its_first_step(kind: ringkeep.BucketKind) -> None:
    async def open_one() -> aio.Node:
        return await aio.open(kind=kind)

    db = asyncio.run(open_one())
    assert step(db.put("k", "v")).owners == 1
    assert step(db.get("k")) == b"v"
    assert step(db.read("k")).value == b"v"
    if kind == "strong":
        assert step(db.update("k", lambda value: (value or b"") + b"!")) == b"v!"
    else:
        assert step(db.merge("k", lambda siblings: siblings[0] + b"!")) == b"v!"
    assert step(db.get_many(["k"])) == {"k": b"v!"}
    assert step(db.put_many({"l": "w"})) is None
    assert step(db.delete("k")).owners == 1
    asyncio.run(db.close())


def test_put_many_takes_any_object_with_items() -> None:
    async def main() -> bytes | None:
        async with aio.open() as db:
            await db.put_many(SimpleNamespace(items={"k": "v"}.items))
            return await db.get("k")

    assert asyncio.run(main()) == b"v"


def test_put_many_takes_asynchronous_items() -> None:
    count = 20_000

    async def main() -> int:
        async with aio.open() as db:

            async def items() -> AsyncIterator[tuple[str, str]]:
                for number in range(count):
                    yield f"{number:05}", "v"
                assert await db.get("00000") == b"v"

            await db.put_many(items())
            return await db.count()

    assert asyncio.run(main()) == count


@pytest.mark.parametrize("name", ["get", "put", "update", "scan", "refused put"])
def test_timers_run_while_local_operations_follow_each_other(name: str) -> None:
    async def main() -> bool:
        async with aio.open() as db:
            await db.put_many({f"{number:04}": "v" for number in range(1_000)})

            async def scan() -> None:
                async for _ in db.scan():
                    pass

            async def refused() -> None:
                with pytest.raises(errors.ConditionFailed):
                    await db.put("0000", "w", if_absent=True)

            operations: dict[str, Callable[[], Awaitable[object]]] = {
                "get": lambda: db.get("0000"),
                "put": lambda: db.put("0000", "v"),
                "update": lambda: db.update("0000", lambda value: value),
                "scan": scan,
                "refused put": refused,
            }
            ticked: list[bool] = []
            asyncio.get_running_loop().call_later(0.001, ticked.append, True)
            end = time.monotonic() + TIMEOUT
            while not ticked and time.monotonic() < end:
                await operations[name]()
            return bool(ticked)

    assert asyncio.run(main())


def test_an_opening_is_awaited_entered_or_made_a_task() -> None:
    async def main() -> None:
        async with aio.open() as db:
            await db.put("k", "v")
            assert await asyncio.create_task(db.get("k")) == b"v"
        with pytest.raises(errors.Closed):
            await db.get("k")
        for db in (await aio.open(), await asyncio.create_task(aio.open())):
            assert isinstance(db, aio.Node) and db.id and db.address is None
            async with db:
                await db.ready()
            await db.close()
        with pytest.raises(errors.InvalidArgument, match="colour"):
            await aio.open(colour="red")  # type: ignore[call-arg]
        with pytest.raises(errors.InvalidArgument, match="http"):
            await aio.connect("http://127.0.0.1:1")

    asyncio.run(main())


def test_the_whole_bucket_works_in_a_loop() -> None:
    async def main() -> None:
        async with aio.open() as db:
            await db.cluster.create_bucket("carts", kind="eventual", resolver="siblings")
            carts = db.bucket("carts", codec="json")
            await carts.put("k", ["milk"])
            await carts.put("k", ["eggs"])
            with pytest.raises(errors.Conflict):
                await carts.get("k")
            assert (await carts.read("k")).conflicted

            async def union(siblings: Any) -> Any:
                await asyncio.sleep(0)
                return sorted(sum(siblings, []))

            assert await carts.merge("k", union) == ["eggs", "milk"]
            assert [item async for item in carts.scan()] == [(b"k", ["eggs", "milk"])]
            assert [key async for key in carts] == [b"k"]
            assert [bucket.name for bucket in await db.cluster.buckets()] == ["default", "carts"]
            assert (await db.cluster.status()).health == "healthy"
            assert isinstance(db.metrics(), dict)
            resolved = db.bucket("carts", resolve=max)
            assert await resolved.get("k") == b'["eggs","milk"]'
            with pytest.raises(errors.InvalidArgument, match="leave"):
                await db.cluster.leave()
            explained = await carts.explain("k")
            assert (explained.bucket, [read.answer for read in explained.reads]) == ("carts", ["value"] + 2 * ["unavailable"])

    asyncio.run(main())


def test_events_come_in_order_until_the_store_is_closed() -> None:
    async def main() -> None:
        db = await aio.open()
        events = db.cluster.events()
        for name in ("a", "b"):
            await db.cluster.create_bucket(name)
        details = [(await anext(events)).detail.rpartition(", ")[2] for _ in range(2)]
        assert details == ["2 buckets", "3 buckets"]

        async def step() -> object:
            return await anext(events, None)

        reading = asyncio.create_task(step())
        await asyncio.sleep(0)
        await db.close()
        assert await reading is None
        with pytest.raises(errors.Closed):
            db.cluster.events()

    asyncio.run(main())


def test_waiting_operations_do_not_block_the_event_loop() -> None:
    async def main() -> None:
        async with aio.open(**OUTSIDE) as db:
            waiting = [asyncio.create_task(db.get(f"k{index}", timeout=TIMEOUT)) for index in range(100)]
            for _ in range(5):
                await asyncio.sleep(0.001)
            assert not any(get.done() for get in waiting)
            await db.close(timeout=0)
            for failed in await asyncio.gather(*waiting, return_exceptions=True):
                assert isinstance(failed, errors.Error), failed

    asyncio.run(main())


def test_canceling_the_task_ends_the_operation() -> None:
    async def main() -> None:
        async with aio.open(**OUTSIDE) as db:
            task = asyncio.create_task(db.put("k", "v", timeout=3600))
            await asyncio.sleep(0.01)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.01):
                    await db.get("k", timeout=3600)
            # The close has no pending operations to wait for.
            async with asyncio.timeout(TIMEOUT):
                await db.close(timeout=3600)

    asyncio.run(main())


def test_close_ends_what_waits() -> None:
    async def main() -> None:
        db = await aio.open(**OUTSIDE)
        task = asyncio.create_task(db.get("k", timeout=3600))
        await asyncio.sleep(0.01)
        await db.close(timeout=0.05)
        with pytest.raises(errors.Error):
            await task
        await db.close()

    asyncio.run(main())


def test_a_store_serves_one_loop_after_another() -> None:
    async def fail(db: aio.Node) -> None:
        with pytest.raises((errors.Timeout, errors.QuorumUnavailable)):
            await db.get("k", timeout=0.05)

    async def open_one() -> aio.Node:
        return await aio.open(**OUTSIDE)

    db = asyncio.run(open_one())
    for _ in range(3):
        asyncio.run(fail(db))
    asyncio.run(db.close())


def test_two_loops_in_two_threads_share_a_store() -> None:
    async def open_one() -> aio.Node:
        return await aio.open(**OUTSIDE)

    async def fail(db: aio.Node) -> str:
        try:
            await db.get("k", timeout=0.1)
        except (errors.Timeout, errors.QuorumUnavailable) as error:
            return error.code
        return ""

    async def main() -> None:
        results = await asyncio.gather(*(asyncio.to_thread(asyncio.run, fail(db)) for _ in range(4)), fail(db))
        assert all(results)

    db = asyncio.run(open_one())
    asyncio.run(main())
    asyncio.run(db.close())


def test_closing_a_store_ends_its_pending_operations() -> None:
    async def main() -> None:
        store = await aio.open(listen="127.0.0.1:0", seeds=["127.0.0.1:9"])
        # The store belongs to no cluster, so the operation waits.
        get = asyncio.create_task(store.get("k", timeout=3600))
        await asyncio.sleep(0)
        closing = asyncio.create_task(store.close())
        await asyncio.sleep(0)
        closing.cancel()
        await store.close(timeout=0.05)
        with pytest.raises(errors.Error):
            await asyncio.wait_for(get, TIMEOUT)

    asyncio.run(main())


def test_a_failed_connection_leaves_no_descriptor() -> None:
    async def main() -> None:
        async def attempt() -> None:
            with pytest.raises(errors.Error):
                await aio.connect("ringkeep://127.0.0.1:9", timeout=0.05)

        await attempt()
        gc.collect()
        before = len(os.listdir("/proc/self/fd"))
        for _ in range(10):
            await attempt()
        gc.collect()
        # The tasks of a client end a moment after it.
        async with asyncio.timeout(TIMEOUT):
            while len(os.listdir("/proc/self/fd")) > before + 2:
                await asyncio.sleep(0.01)

    asyncio.run(main())
