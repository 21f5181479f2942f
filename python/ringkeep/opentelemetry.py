"""Makes each call an OpenTelemetry span, by the conventions for databases and messaging.

Needs `ringkeep[opentelemetry]`.

    from ringkeep.opentelemetry import traced

    db = traced(ringkeep.from_env())  # with asyncio: traced(await aio.from_env())

Only the returned object has spans, with its buckets, locks, queues and jobs. No class is patched.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from inspect import iscoroutinefunction
from typing import Any, Self, TypeVar, cast

from opentelemetry.context import Context, attach, detach
from opentelemetry.trace import (
    Link,
    Span,
    SpanKind,
    StatusCode,
    Tracer,
    TracerProvider,
    get_current_span,
    get_tracer,
    set_span_in_context,
)
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from . import Bucket, EventualBucket, StrongBucket, __version__, _worker, aio
from ._types import Key, Seconds
from .errors import Error

__all__ = ["traced"]

B = TypeVar("B", bound=StrongBucket[Any] | EventualBucket[Any] | aio.StrongBucket[Any] | aio.EventualBucket[Any])

#: These methods have no span. All other public ones do, so a new operation needs no change here.
_UNTRACED = {"check", "close", "metrics", "ready"}
#: The names and types of the operations on queues, by the conventions for messaging.
_MESSAGING = {
    "queue.push": ("send", "send"),
    "queue.claim": ("claim", "receive"),
    "job.process": ("process", "process"),
    "job.done": ("done", "settle"),
    "job.fail": ("fail", "settle"),
    "job.release": ("release", "settle"),
}
_KINDS = {"send": SpanKind.PRODUCER, "process": SpanKind.CONSUMER}
_W3C = TraceContextTextMapPropagator()
_ABSENT: Any = object()


def traced(store: B, /, *, tracer_provider: TracerProvider | None = None, keys: bool = False) -> B:
    """Returns a view of a store or a bucket, in which each call is a span under the current one.

    `tracer_provider` replaces the global provider. With `keys`, `db.query.text` has the key of each call. Spans never
    have values or the messages of errors.
    """
    target = store._target if isinstance(store, _View) else store
    if not isinstance(target, (Bucket, aio.Bucket)):
        raise TypeError(f"traced takes an open store or a bucket, not {type(target).__name__}")
    scope = _Scope(get_tracer("ringkeep", __version__, tracer_provider), target.name, keys)
    view = _SyncBucket if isinstance(target, Bucket) else _AioBucket
    return cast(B, view(target, scope))


class _Call:
    """The span of one call. Only its first end counts. Within `with`, it is the parent of other spans."""

    def __init__(self, span: Span | None) -> None:
        self._span = span
        self._token: Any = None

    def end(self, error: BaseException | None = None) -> None:
        span = self._span
        if span is None:
            return
        self._span = None
        if error is not None:
            # The message is left out, because it may quote keys and values.
            span.set_status(StatusCode.ERROR)
            span.set_attribute("error.type", error.code if isinstance(error, Error) else type(error).__qualname__)
        if isinstance(error, Error):
            span.set_attribute("db.response.status_code", error.code)
        span.end()

    def __enter__(self) -> None:
        if self._span is not None:
            self._token = attach(set_span_in_context(self._span))

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if self._token is not None:
            detach(self._token)
            self._token = None
        self.end(error)


def _text(key: object) -> str:
    if isinstance(key, str):
        # Exporters fail on lone surrogates.
        key = key.encode(errors="backslashreplace")
    return key.decode(errors="backslashreplace") if isinstance(key, (bytes, bytearray)) else ""


def _with_trace(options: dict[str, Any]) -> dict[str, Any]:
    """Adds the current span to the options of a push."""
    headers: dict[str, str] = {}
    _W3C.inject(headers)
    return {"traceparent": headers.get("traceparent"), **options}


@dataclass(frozen=True)
class _Scope:
    """Starts the spans of a bucket. A lock keeps the `key` of the call that returned it."""

    tracer: Tracer
    bucket: str
    keys: bool
    key: str | None = None
    queue: str | None = None
    #: The id and the `traceparent` of a job.
    job: tuple[str, str | None] | None = None

    def with_key(self, arguments: tuple[Any, ...]) -> _Scope:
        if not self.keys or self.key is not None:
            return self
        return replace(self, key=_text(arguments[0] if arguments else None))

    def start_messaging(self, operation: str, parent: Context | None = None) -> _Call:
        name, type = _MESSAGING[operation]
        attributes = {
            "messaging.system": "ringkeep",
            "messaging.destination.name": self.queue or "",
            "messaging.operation.name": name,
            "messaging.operation.type": type,
            "db.collection.name": self.bucket,
        }
        links = []
        if self.job is not None:
            attributes["messaging.message.id"], traceparent = self.job
            origin = get_current_span(_W3C.extract({"traceparent": traceparent or ""})).get_span_context()
            links = [Link(origin)] if origin.is_valid else []
        kind = _KINDS.get(type, SpanKind.CLIENT)
        return _Call(self.tracer.start_span(f"{name} {self.queue}", parent, kind, attributes, links))

    def start(self, operation: str) -> _Call:
        if operation in _MESSAGING:
            return self.start_messaging(operation)
        attributes = {"db.system.name": "ringkeep", "db.collection.name": self.bucket, "db.operation.name": operation}
        if self.key:
            attributes["db.query.text"] = f"{operation} {self.key}"
        return _Call(self.tracer.start_span(f"{operation} {self.bucket}", kind=SpanKind.CLIENT, attributes=attributes))

    def wrap(self, operation: str, method: Callable[..., Any]) -> Callable[..., Any]:
        """Returns a function that calls the method in a span."""

        def call(*arguments: Any, **options: Any) -> Any:
            scope = self.with_key(arguments)
            with scope.start(operation):
                return scope.view(operation, scope.call(operation, method, arguments, options))

        async def call_async(*arguments: Any, **options: Any) -> Any:
            scope = self.with_key(arguments)
            with scope.start(operation):
                return scope.view(operation, await scope.call(operation, method, arguments, options))

        return call_async if iscoroutinefunction(method) else call

    def call(self, operation: str, method: Callable[..., Any], arguments: tuple[Any, ...], options: dict[str, Any]) -> Any:
        if operation == "queue.push":
            options = _with_trace(options)
        if operation == "transaction" and arguments and callable(function := arguments[0]):
            arguments = (lambda transaction: function(_Transaction(transaction, self)), *arguments[1:])
        return method(*arguments, **options)

    def view(self, operation: str, result: Any) -> Any:
        if operation == "queue.push":
            get_current_span().set_attribute("messaging.message.id", result)
        if operation == "queue.claim" and result is not None:
            return _Job(result, self, None)
        if operation == "lock":
            return _Held(result, self)
        return result

    def iterate(self, operation: str, method: Callable[..., Any], /, **options: Any) -> Any:
        """Calls a method that returns an iterator. The span ends with the iteration."""
        call = self.start(operation)
        try:
            iterator = method(**options)
        except BaseException as error:
            call.end(error)
            raise
        view = _AioIterator if hasattr(iterator, "__anext__") else _SyncIterator
        return view(iterator, self, call)


class _View:
    """Passes everything to its target. The target's calls of its own methods bypass the view, so they have no span."""

    _prefix = ""

    def __init__(self, target: Any, scope: _Scope) -> None:
        self._target = target
        self._scope = scope

    def __getattr__(self, name: str) -> Any:
        # `copy` asks for attributes before `_target` exists.
        member = getattr(object.__getattribute__(self, "_target"), name)
        if name.startswith("_") or name in _UNTRACED or not callable(member):
            return member
        return self._scope.wrap(self._prefix + name, member)

    @property  # type: ignore[misc]
    def __class__(self) -> type[Any]:
        # For `isinstance`.
        return type(self._target)

    def __repr__(self) -> str:
        return f"traced({self._target!r})"


class _Block(_View):
    """A view for `with` and `async with`."""

    def _end_block(self, error: BaseException | None) -> _Call:
        return _Call(None)

    def __enter__(self) -> Self:
        self._target.__enter__()
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        with self._end_block(error):
            self._target.__exit__(kind, error, trace)

    async def __aenter__(self) -> Self:
        await self._target.__aenter__()
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        with self._end_block(error):
            await self._target.__aexit__(kind, error, trace)


class _Bucket(_Block):
    def bucket(self, *arguments: Any, **options: Any) -> Any:
        bucket = self._target.bucket(*arguments, **options)
        return type(self)(bucket, replace(self._scope, bucket=bucket.name))

    def queue(self, name: Key, /, **options: Any) -> Any:
        queue = self._target.queue(name, **options)
        view = _AioQueue if isinstance(queue, aio.Queue) else _SyncQueue
        return view(queue, replace(self._scope.with_key((name,)), queue=_text(name)))

    def scan(self, **options: Any) -> Any:
        return self._scope.iterate("scan", self._target.scan, **options)


class _SyncBucket(_Bucket):
    def __getitem__(self, key: Key) -> Any:
        # An absent key is no failure of the database.
        value = self.get(key, _ABSENT)
        if value is _ABSENT:
            raise KeyError(key)
        return value

    def __setitem__(self, key: Key, value: Any) -> None:
        self.put(key, value)

    def __delitem__(self, key: Key) -> None:
        self.delete(key)

    def __contains__(self, key: Key) -> Any:
        return self._scope.wrap("read", self._target.__contains__)(key)

    def __iter__(self) -> Any:
        return self._scope.iterate("scan", self._target.__iter__)

    def __len__(self) -> int:
        return len(self._target)

    def __bool__(self) -> bool:
        return True


class _AioBucket(_Bucket):
    def __getattr__(self, name: str) -> Any:
        if name not in ("lock", "mirror", "subscribe", "watch"):
            return super().__getattr__(name)

        # These return an `Opening`, which does nothing until it is awaited or entered.
        def call(*arguments: Any, **options: Any) -> Any:
            opening = getattr(self._target, name)(*arguments, **options)
            opening._open = self._scope.with_key(arguments).wrap(name, opening._open)
            return opening

        return call

    def __aiter__(self) -> Any:
        return self._scope.iterate("scan", self._target.__aiter__)


class _Transaction(_View):
    """Its steps have no spans. Its jobs carry the span of the whole transaction."""

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_target"), name)

    def push(self, *arguments: Any, **options: Any) -> None:
        self._target.push(*arguments, **_with_trace(options))

    def __getitem__(self, key: Key) -> Any:
        return self._target[key]

    def __setitem__(self, key: Key, value: Any) -> None:
        self._target[key] = value

    def __delitem__(self, key: Key) -> None:
        del self._target[key]


class _Queue(_View):
    """A worker and its waits have no span. It runs on this view, where each job begins a trace."""

    _prefix = "queue."

    def dead(self) -> Any:
        return self._scope.iterate("queue.dead", self._target.dead)

    def _in_loop(self, job: Any) -> Any:
        return job and _Job(job, self._scope, Context())


class _SyncQueue(_Queue):
    work = _worker.work
    jobs = _worker.jobs

    def _next(self, ttl: Seconds, wait: Seconds | None) -> Any:
        return self._in_loop(self._target._next(ttl, wait))


class _AioQueue(_Queue):
    work = aio.Queue.work
    jobs = aio.Queue.jobs

    async def _next(self, ttl: Seconds, wait: Seconds | None) -> Any:
        return self._in_loop(await self._target._next(ttl, wait))


class _Held(_Block):
    """A lock or a job. The end of a block has a span, unless the lock or the job has ended before."""

    _prefix = "lock."
    _has_ended = False

    def __getattr__(self, name: str) -> Any:
        if name in ("done", "fail", "release"):
            self._has_ended = True
        return super().__getattr__(name)

    def _ending(self, error: BaseException | None) -> str:
        return "release"

    def _end_block(self, error: BaseException | None) -> _Call:
        if self._has_ended:
            return _Call(None)
        self._has_ended = True
        return self._scope.start(self._prefix + self._ending(error))


class _Job(_Held):
    """Its block is a span that links to the push."""

    _prefix = "job."

    def __init__(self, target: Any, scope: _Scope, parent: Context | None) -> None:
        super().__init__(target, replace(scope, job=(target.id, target.traceparent)))
        self._parent = parent
        self._blocks: list[_Call] = []

    def __getattr__(self, name: str) -> Any:
        member = super().__getattr__(name)
        if name not in ("done", "fail", "release") or not isinstance(self._target, aio.Claim):
            return member

        async def in_span(ending: Awaitable[None]) -> None:
            with self._scope.start(self._prefix + name):
                await ending

        # The job must learn of the call, even if nobody awaits it.
        return lambda *given, **named: in_span(getattr(self._target, name)(*given, **named))

    def _ending(self, error: BaseException | None) -> str:
        if error is None:
            return "done"
        return "release" if _worker.is_stop(error) else "fail"

    def _begin(self) -> Self:
        self._blocks.append(self._scope.start_messaging("job.process", self._parent))
        self._blocks[-1].__enter__()
        return self

    def __enter__(self) -> Self:
        return super().__enter__()._begin()

    async def __aenter__(self) -> Self:
        return (await super().__aenter__())._begin()

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        try:
            super().__exit__(kind, error, trace)
        finally:
            self._blocks.pop().__exit__(kind, error, trace)

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        try:
            await super().__aexit__(kind, error, trace)
        finally:
            self._blocks.pop().__exit__(kind, error, trace)


class _Iterator(_Block):
    """Ends its span after the last item, at the first error, or when it is closed or deleted."""

    def __init__(self, target: Any, scope: _Scope, call: _Call) -> None:
        super().__init__(target, scope)
        self._call = call

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_target"), name)

    def _end_block(self, error: BaseException | None) -> _Call:
        return self._call

    def _stop(self, error: BaseException) -> None:
        self._call.end(None if isinstance(error, (StopIteration, StopAsyncIteration)) else error)

    def close(self) -> Any:
        self._call.end()
        return self._target.close()

    def __del__(self) -> None:
        self._call.end()


class _SyncIterator(_Iterator):
    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        try:
            return next(self._target)
        except BaseException as error:
            self._stop(error)
            raise


class _AioIterator(_Iterator):
    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        try:
            return await anext(self._target)
        except BaseException as error:
            self._stop(error)
            raise
