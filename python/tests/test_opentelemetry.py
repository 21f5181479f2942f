"""Tests of `ringkeep.opentelemetry` with the SDK of OpenTelemetry, for the sync and the asyncio API."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Iterator
from typing import Any

import pytest
from conftest import Run
from flavours import Aio, Sync
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

import ringkeep
from ringkeep import aio, errors
from ringkeep.opentelemetry import traced
from ringkeep.testing import Cluster


class Recorder:
    def __init__(self) -> None:
        self.exporter = InMemorySpanExporter()
        self.provider = TracerProvider(shutdown_on_exit=False)
        self.provider.add_span_processor(SimpleSpanProcessor(self.exporter))
        self.tracer = self.provider.get_tracer("application")

    def traced(self, store: Any, **options: Any) -> Any:
        return traced(store, tracer_provider=self.provider, **options)

    def take(self) -> Any:
        spans = self.exporter.get_finished_spans()
        self.exporter.clear()
        return spans

    def outcomes(self) -> list[str]:
        """Takes the spans, and returns the operation of each, with its error if it has one."""
        attributes = [{"db.operation.name": span.name, **span.attributes} for span in self.take()]
        return [f"{each['db.operation.name']} {each.get('error.type', '')}".strip() for each in attributes]


@pytest.fixture
def spans() -> Recorder:
    return Recorder()


@pytest.fixture(params=[Sync, Aio])
def api(request: pytest.FixtureRequest) -> Iterator[Sync | Aio]:
    flavour = request.param()
    yield flavour
    flavour.finish()


@pytest.fixture
def store(api: Sync | Aio, spans: Recorder) -> Iterator[Any]:
    view = spans.traced(api.done(api.open()))
    yield view
    api.done(view.close())


def test_a_call_is_a_client_span_under_the_span_of_the_application(db: ringkeep.Node, spans: Recorder) -> None:
    db.cluster.create_bucket("users")
    with spans.tracer.start_as_current_span("request"):
        spans.traced(spans.traced(db)).bucket("users", codec="json").put("ada", [1])
        db.put("untraced", "1")
    put, request = spans.take()
    assert (put.name, put.kind, put.status.status_code) == ("put users", SpanKind.CLIENT, StatusCode.UNSET)
    assert put.parent == request.context
    assert put.attributes == {"db.system.name": "ringkeep", "db.collection.name": "users", "db.operation.name": "put"}


def test_concurrent_tasks_of_a_client_keep_their_own_parents(spans: Recorder) -> None:
    async def request(client: Any, name: str) -> None:
        with spans.tracer.start_as_current_span(name):
            await client.put(name, "1")
            await asyncio.create_task(client.get(name))

    async def main(address: str | None) -> None:
        async with spans.traced(await aio.connect(f"ringkeep://{address}"), keys=True) as client:
            await asyncio.gather(request(client, "a"), request(client, "b"))

    with Cluster(3) as cluster:
        asyncio.run(main(cluster.nodes[0].address))
    found = spans.take()
    names = {span.context.span_id: span.name for span in found}
    parents = {span.attributes["db.query.text"]: names[span.parent.span_id] for span in found if span.parent}
    assert parents == {"put a": "a", "get a": "a", "put b": "b", "get b": "b"}


def test_each_operation_is_one_span_without_keys_or_values(api: Sync | Aio, store: Any, spans: Recorder) -> None:
    calls: dict[str, tuple[Any, ...]] = {
        "put": ("secret", "secret"),
        "get": ("secret",),
        "read": ("secret",),
        "append": ("secret", "secret"),
        "touch": ("secret", 600),
        "explain": ("secret",),
        "update": ("secret", lambda value: value),
        "transaction": (lambda transaction: transaction.get("secret"),),
        "get_or_set": ("secret:new", lambda: "secret"),
        "incr": ("secret:count",),
        "rate_limit": ("secret:limit", 1, 1),
        "publish": ("secret", "secret"),
        "get_many": (["secret", "secret:new"],),
        "put_many": ({"secret": "secret"},),
        "delete": ("secret",),
        "delete_queue": ("secret",),
        "count": (),
        "clear": (),
        "watch": ("secret",),
        "subscribe": ("secret",),
        "mirror": (),
        "lock": ("secret:lock",),
    }
    public = {name for name, _ in inspect.getmembers(aio.Bucket, inspect.isfunction) if not name.startswith("_")}
    assert public - calls.keys() == {"merge", "queue", "scan"}
    for name, arguments in calls.items():
        api.done(getattr(store, name)(*arguments))
        (span,) = spans.take()
        assert (span.name, span.status.is_ok) == (f"{name} default", True)
        assert "secret" not in span.to_json()
    api.done(store.cluster.create_bucket("carts", kind="eventual"))
    api.done(store.bucket("carts").merge("secret", lambda siblings: "secret"))
    assert spans.outcomes() == ["merge"]


def test_a_failed_call_has_the_type_of_its_error_and_no_message(api: Sync | Aio, store: Any, spans: Recorder) -> None:
    def fail(value: object) -> None:
        raise LookupError("secret")

    with pytest.raises(errors.ConditionFailed):
        api.done(store.put("secret", "secret", if_present=True))
    with pytest.raises(LookupError):
        api.done(store.update("secret", fail))
    ours, theirs = spans.take()
    assert ours.attributes["error.type"] == ours.attributes["db.response.status_code"] == "CONDITION_FAILED"
    assert theirs.attributes["error.type"] == "LookupError"
    for span in (ours, theirs):
        assert span.status.status_code == StatusCode.ERROR
        assert "secret" not in span.to_json()


def test_keys_are_recorded_on_request_and_values_never(api: Sync | Aio, store: Any, spans: Recorder) -> None:
    view = spans.traced(store, keys=True)
    api.done(view.put(b"user:\xff", "secret"))
    api.done(view.queue("mail", backoff=0).push("secret"))
    api.done(view.queue(memoryview(b"mail")).push("secret"))
    assert [span.attributes.get("db.query.text") for span in spans.take()] == ["put user:\\xff", None, None]


def test_a_scan_is_one_span_however_it_ends(api: Sync | Aio, store: Any, spans: Recorder) -> None:
    api.done(store.put_many({"a": "1", "b": "2"}))
    assert api.items(store.scan()) == [(b"a", b"1"), (b"b", b"2")]
    closed = store.scan()
    api.done(closed.close())
    store.scan()
    with pytest.raises(errors.NoSuchBucket):
        api.items(store.bucket("absent").scan())
    assert spans.outcomes() == ["put_many", "scan", "scan", "scan", "scan NO_SUCH_BUCKET"]


def test_a_traced_store_has_the_operators_and_the_type_of_its_store(spans: Recorder) -> None:
    with spans.traced(ringkeep.open()) as db:
        assert isinstance(db, ringkeep.Node)
        db["a"] = "1"
        assert (db["a"], "a" in db, list(db)) == (b"1", True, [b"a"])
        del db["a"]
        with pytest.raises(KeyError):
            db["a"]
        assert len(ringkeep.BucketMapping(db)) == 0
        with pytest.raises(ZeroDivisionError), db.scan():
            1 / 0
    assert spans.outcomes() == ["put", "get", "read", "scan", "delete", "get", "count", "scan"]


RECIPES = ["lock", "lock CONDITION_FAILED", "lock.release", "send mail", "claim mail", "fail mail"]
RECIPES += ["process mail ZeroDivisionError", "done mail", "process mail", "queue.dead"]


def test_the_span_of_a_job_links_to_its_push_and_is_the_parent_of_its_work(api: Sync | Aio, store: Any, spans: Recorder) -> None:
    api.done(store.queue("mail").push("1"))
    api.done(store.queue("mail").work(lambda job: store.get_or_set("k", lambda: spans.tracer.start_span("own").end() or "v"), wait=0))
    send, own, computing, _, process = spans.take()
    assert (send.kind, process.kind, process.name) == (SpanKind.PRODUCER, SpanKind.CONSUMER, "process mail")
    assert [link.context.span_id for link in process.links] == [send.context.span_id]
    assert (own.parent, computing.parent) == (computing.context, process.context)


def test_locks_and_jobs_have_a_span_at_each_end(db: ringkeep.Node, spans: Recorder) -> None:
    view = spans.traced(db)
    with view.lock("a") as lock, pytest.raises(errors.ConditionFailed):
        lock.check()
        view.lock("a", wait=0)
    queue = view.queue("mail", backoff=0)
    queue.push("1")
    with pytest.raises(ZeroDivisionError), queue.claim():
        1 / 0
    for job in queue.jobs(wait=0):
        with job:
            assert job.value == b"1"
    assert list(queue.dead()) == []
    assert spans.outcomes() == RECIPES


def test_locks_and_jobs_of_asyncio_have_a_span_at_each_end(spans: Recorder) -> None:
    async def main() -> None:
        async with spans.traced(await aio.open()) as view:
            async with view.lock("a"):
                with pytest.raises(errors.ConditionFailed):
                    await view.lock("a", wait=0)
            queue = view.queue("mail", backoff=0)
            await queue.push("1")
            with pytest.raises(ZeroDivisionError):
                async with await queue.claim():
                    1 / 0
            async for job in queue.jobs(wait=0):
                async with job:
                    await job.done()
            assert [job async for job in queue.dead()] == []
            assert spans.outcomes() == RECIPES

            waiting = asyncio.create_task(queue.claim(wait=600))
            await asyncio.sleep(0)
            waiting.cancel()
            await asyncio.wait([waiting])
            await view.put("b", "1")
            assert (await anext(view.watch("b"))).value == b"1"
            assert b"b" in [key async for key in view]
            assert spans.outcomes() == ["claim mail CancelledError", "put", "watch", "scan"]

    asyncio.run(main())


def test_only_traced_stores_load_opentelemetry_and_use_its_global_provider(run: Run) -> None:
    code = """
        import sys
        import ringkeep.aio
        from ringkeep.django import RingkeepCache
        RingkeepCache("", {}).set("a", 1)
        assert "opentelemetry" not in sys.modules

        from opentelemetry import trace
        from opentelemetry.sdk.trace import TracerProvider, export
        from ringkeep.opentelemetry import traced
        db = traced(ringkeep.open())
        db.put("before the SDK", "1")
        provider = TracerProvider()
        exporter = export.ConsoleSpanExporter(formatter=lambda span: span.name + ",")
        provider.add_span_processor(export.SimpleSpanProcessor(exporter))
        trace.set_tracer_provider(provider)
        db.get("a")
        assert RingkeepCache("", {"OPTIONS": {"TRACED": True}}).get("a") == 1
    """
    assert run(code).stdout == "get default,get cache,"
