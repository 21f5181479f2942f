"""The asyncio API. It has the same methods as the sync API, as coroutines.

An operation that needs neither the network nor the disk completes in its first step, without a thread or a
turn of the event loop. After 1 ms of such operations, the next one waits for a turn, so that timers and other
tasks can run. Cancelling a task cancels the operation that it awaits.

A coroutine copies its arguments in its first step. Do not change a `bytearray` before it has started.
"""

# A native method that returns None by its stub may return a `Pending` here.
# mypy: disable-error-code="func-returns-value"

from __future__ import annotations

from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from inspect import isawaitable
from types import TracebackType
from typing import Any, Generic, Literal, Self, TypeVar, Unpack, overload

from . import _ringkeep, _types
from ._admin import AioClusterAdmin as ClusterAdmin
from ._admin import Explanation
from ._callbacks import finished
from ._pending import Opening, end, settled
from ._queue import Claim, Queue
from ._ringkeep import Context, Entry, Pending, Receipt, frozen_key
from ._settings import client_options, environment, node_settings, uris
from ._strong import Lock, Transaction, begin, commit, is_left, mark_repeated
from ._types import (
    Change,
    Config,
    ConnectOptions,
    Durability,
    Key,
    Message,
    PathLike,
    ReadOptions,
    Seconds,
    Settings,
    TlsConfig,
    Value,
    WriteOptions,
)
from ._watch import Feed, Mirror, OpeningFeed
from .errors import Error

__all__ = [
    "Bucket", "Claim", "Client", "ClusterAdmin", "EventualBucket", "Feed", "Lock", "Mirror", "Node", "Opening",
    "OpeningFeed", "Queue", "Scan", "Store", "StrongBucket", "Task", "Transaction", "connect", "from_env", "open",
]

T = TypeVar("T")
R = TypeVar("R")
K = TypeVar("K", bound=Key)


class _CommonBucket(Generic[T]):
    """The operations of both kinds of bucket."""

    __slots__ = ("__weakref__", "_native")

    def __init__(self, native: _ringkeep.Bucket[T], /) -> None:
        self._native = native

    @property
    def name(self) -> str:
        """The name of the bucket."""
        return self._native.name

    async def get(self, key: Key, default: T | None = None, /, **options: Unpack[ReadOptions]) -> T | None:
        """Returns the value, or the default if the key does not exist."""
        outcome = self._native.get(key, default, **options)
        return await end(outcome) if isinstance(outcome, Pending) else outcome

    # Start of the operations that scripts/generate writes. Do not edit.
    async def read(self, key: Key, /, **options: Unpack[ReadOptions]) -> Entry[T]:
        """Reads a key. Returns all live siblings and their context. An absent key has no siblings."""
        outcome = self._native.read(key, **options)
        return await end(outcome) if isinstance(outcome, Pending) else outcome

    async def put(
        self,
        key: Key,
        value: T | Value,
        /,
        *,
        context: Context | None = None,
        **options: Unpack[WriteOptions],
    ) -> Receipt:
        """Stores a value. In a strong bucket, `if_absent`, `if_present` or `if_match` makes the write
        conditional. It fails with ConditionFailed if the condition does not hold. Returns the new version or
        context.
        """
        try:
            outcome = self._native.put(key, value, context=context, **options)
        except Error as error:
            mark_repeated(error, options.get("retry"))
            raise
        return await end(outcome) if isinstance(outcome, Pending) else outcome

    async def delete(self, key: Key, /, *, context: Context | None = None, **options: Unpack[WriteOptions]) -> Receipt:
        """Deletes a key, with the same conditions as a put. In an eventual bucket, a delete without a `context`
        also deletes siblings that the caller has not read. Returns the new version or context.
        """
        try:
            outcome = self._native.delete(key, context=context, **options)
        except Error as error:
            mark_repeated(error, options.get("retry"))
            raise
        return await end(outcome) if isinstance(outcome, Pending) else outcome

    async def publish(self, channel: Key, value: T | Value, /, *, timeout: Seconds | None = None) -> None:
        """Sends a message to all who subscribe to the channel now. Each gets it at most once. Nothing is stored."""
        outcome = self._native.publish(channel, value, timeout=timeout)
        return await end(outcome) if isinstance(outcome, Pending) else outcome

    async def count(self, *, prefix: Key = b"") -> int:
        """Counts the keys that have a value. Returns their number."""
        outcome = self._native.count(prefix=prefix)
        return await end(outcome) if isinstance(outcome, Pending) else outcome

    async def clear(self, *, prefix: Key = b"") -> int:
        """Deletes all keys that a scan returns. After a failure, keys that were already deleted stay deleted.
        Returns their number.
        """
        outcome = self._native.clear(prefix=prefix)
        return await end(outcome) if isinstance(outcome, Pending) else outcome
    # End of the generated operations.

    def watch(
        self, key: Key | None = None, /, *, prefix: Key | None = None, timeout: Seconds | None = None
    ) -> OpeningFeed[Change[T]]:
        """Follows a key, or all keys with a prefix: yields the present values, and then the changes.

        Use it with `async for` or `async with`, or await it. A key never goes back to an older state, but states
        in between may be skipped. If the cluster is away for `timeout` seconds, a step raises a retryable error,
        and the watch can go on.
        """
        return OpeningFeed(lambda: self._native.watch(key, prefix=prefix, timeout=timeout))

    def subscribe(self, channel: Key, /) -> OpeningFeed[Message[T]]:
        """Yields the messages of a channel, at most once, and in the order of each publisher.

        Use it with `async for` or `async with`, or await it. Messages arrive from that moment on.
        """
        return OpeningFeed(lambda: self._native.subscribe(channel))

    def mirror(
        self,
        *,
        prefix: Key = b"",
        max_age: Seconds | None = None,
        max_bytes: int | None = None,
        timeout: Seconds | None = None,
    ) -> Opening[Mirror[T]]:
        """Opens a read-only mapping in memory with all keys of a prefix, which stays current.

        Await it, or use it with `async with`. While the cluster is away, it has old values; beyond `max_age`
        seconds, reads raise QuorumUnavailable. It fails if it needs more than `max_bytes`, by default 64 MiB.
        """
        return Opening(
            Mirror, lambda: self._native.mirror(prefix=prefix, max_age=max_age, max_bytes=max_bytes, timeout=timeout)
        )

    async def get_many(self, keys: Iterable[K], /, **options: Unpack[ReadOptions]) -> dict[K, T]:
        """Returns the values of all keys that exist. Raises PartialFailure with the keys that failed."""
        return await settled(self._native.get_many(keys, **options))

    async def put_many(
        self,
        items: Mapping[K, T | Value] | Iterable[tuple[Key, T | Value]] | AsyncIterable[tuple[Key, T | Value]],
        /,
        **options: Unpack[WriteOptions],
    ) -> None:
        """Stores any number of values, from a mapping or an iterable of pairs, which may be asynchronous.

        It reads a generator step by step, so the items may exceed the memory. If some items fail, it stores the
        others and raises PartialFailure. After 1,000 failures it reads no more.
        """
        puts = self._native._puts(**options)

        if isinstance(items, AsyncIterable):
            async for item in items:
                if puts.read((item,)):
                    await settled(puts.store(last=False))
        else:
            pairs = iter(items.items() if hasattr(items, "items") else items)
            while puts.read(pairs):
                await settled(puts.store(last=False))
        await settled(puts.store(last=True))

    def scan(
        self,
        *,
        prefix: Key = b"",
        start: Key = b"",
        end: Key = b"",
        limit: int | None = None,
        **options: Unpack[ReadOptions],
    ) -> Scan[T]:
        """Returns keys and values in key order, as a stream. This is not a snapshot."""
        return Scan(self._native.scan(prefix=prefix, start=start, end=end, limit=limit, **options))

    async def explain(self, key: Key, /) -> Explanation:
        """Explains where a key is stored, what each replica holds, and what reads would return now."""
        return await settled(self._native.explain(key))

    async def __aiter__(self) -> AsyncIterator[bytes]:
        async with self.scan() as scan:
            async for key, _ in scan:
                yield key

    def __repr__(self) -> str:
        return f"<ringkeep.aio.{type(self).__name__} {self.name!r}>"


class StrongBucket(_CommonBucket[T]):
    """The operations of a strong bucket. With this annotation, a type checker refuses the others."""

    __slots__ = ()

    # Start of the strong operations that scripts/generate writes. Do not edit.
    async def incr(
        self,
        key: Key,
        /,
        by: int = 1,
        *,
        ttl: Seconds | None = None,
        timeout: Seconds | None = None,
        retry: str | None = None,
    ) -> int:
        """Adds `by` to a decimal integer. An absent key counts as 0. An existing value keeps its expiry. Only in
        strong buckets. Returns the sum.
        """
        try:
            outcome = self._native.incr(key, by, ttl=ttl, timeout=timeout, retry=retry)
        except Error as error:
            mark_repeated(error, retry)
            raise
        return await end(outcome) if isinstance(outcome, Pending) else outcome

    async def append(
        self,
        key: Key,
        value: T | Value,
        /,
        *,
        ttl: Seconds | None = None,
        timeout: Seconds | None = None,
        retry: str | None = None,
    ) -> int:
        """Appends to a value. An absent key counts as empty. An existing value keeps its expiry. Only in strong
        buckets. Returns the new length in bytes.
        """
        try:
            outcome = self._native.append(key, value, ttl=ttl, timeout=timeout, retry=retry)
        except Error as error:
            mark_repeated(error, retry)
            raise
        return await end(outcome) if isinstance(outcome, Pending) else outcome

    async def touch(
        self,
        key: Key,
        /,
        ttl: Seconds,
        *,
        timeout: Seconds | None = None,
        retry: str | None = None,
    ) -> bool:
        """Gives a value a new time to live, without sending the value. With a `ttl` of 0, it never expires. The
        value gets a new version. Only in strong buckets. Returns whether the key exists.
        """
        try:
            outcome = self._native.touch(key, ttl, timeout=timeout, retry=retry)
        except Error as error:
            mark_repeated(error, retry)
            raise
        return await end(outcome) if isinstance(outcome, Pending) else outcome

    async def rate_limit(
        self,
        key: Key,
        /,
        limit: int,
        per: Seconds,
        cost: int = 1,
        *,
        timeout: Seconds | None = None,
        retry: str | None = None,
    ) -> _types.RateLimit:
        """Counts a call against a limit that all processes share: `limit` calls in the time `per`. A call counts
        as `cost` calls, and a `cost` of 0 only looks. A refused call does not count. Only in strong buckets.
        Returns whether the call is allowed, how many more would be, and how long to wait after a refusal.
        """
        try:
            outcome = self._native.rate_limit(key, limit, per, cost, timeout=timeout, retry=retry)
        except Error as error:
            mark_repeated(error, retry)
            raise
        return await end(outcome) if isinstance(outcome, Pending) else outcome

    async def delete_queue(self, queue: Key, /, *, timeout: Seconds | None = None) -> int:
        """Deletes a queue with all of its jobs, also the claimed and the dead ones. After a failure, jobs that
        were already deleted stay deleted. Only in strong buckets. Returns their number.
        """
        outcome = self._native.delete_queue(queue, timeout=timeout)
        return await end(outcome) if isinstance(outcome, Pending) else outcome
    # End of the generated strong operations.

    async def update(
        self,
        key: Key,
        fn: Callable[[T | None], T | Value | None | Awaitable[T | Value | None]],
        /,
        *,
        ttl: Seconds | None = None,
        timeout: Seconds | None = None,
        retry: str | None = None,
    ) -> T | None:
        """Replaces a value atomically by what `fn` returns for it. Returns the new value. Only in strong buckets.

        `fn` may be async. It gets None if the key is absent, and returns None to delete it. If another writer
        changes the key meanwhile, `fn` is called again with the new value. If it raises, nothing changes.
        Without `ttl`, the value keeps its expiry.

        `retry` repeats a failed call. If that has taken effect after all, this returns the present value.
        """
        key = frozen_key(key)

        async def steps(transaction: Transaction[T]) -> T | None:
            value = fn(await transaction.get(key))
            if isawaitable(value):
                value = await value
            if value is None:
                transaction.delete(key)
            else:
                transaction.put(key, finished(value), ttl=ttl)
            # A transaction reads its own writes.
            return await transaction.get(key)

        native = begin(self._native, timeout, retry, is_update=True)
        if not await is_left(native, retry):
            return await Transaction(native).get(key)
        return await commit(native, steps)

    @overload
    async def transaction(
        self, fn: Callable[[Transaction[T]], Awaitable[R]], /, *, timeout: Seconds | None = None, retry: None = None
    ) -> R: ...
    @overload
    async def transaction(
        self, fn: Callable[[Transaction[T]], Awaitable[R]], /, *, timeout: Seconds | None = None, retry: str | None
    ) -> R | None: ...
    async def transaction(
        self,
        fn: Callable[[Transaction[T]], Awaitable[R]],
        /,
        *,
        timeout: Seconds | None = None,
        retry: str | None = None,
    ) -> R | None:
        """Calls the coroutine function `fn` with a transaction, then writes all its changes at once.

        Returns what `fn` returned. If another writer changes a key that `fn` has read, nothing is written and
        `fn` is called again. If it raises, nothing changes. All keys need the same `{tag}`, as in
        `{order:7}total`. Only in strong buckets.

        `retry` repeats a failed call. If that has taken effect after all, `fn` is not called, and this returns
        None.
        """
        native = begin(self._native, timeout, retry, is_update=False)
        return await commit(native, fn) if await is_left(native, retry) else None

    def lock(self, key: Key, /, *, ttl: Seconds = 10, wait: Seconds | None = None, permits: int = 1) -> Opening[Lock]:
        """Takes a lock. Use it with `async with`, which releases it at the end. Only in strong buckets.

        At most `permits` processes hold it, unless one is paused for longer than `ttl` seconds; see `Lock`.
        Others get it in the order of their arrival. This waits up to `wait` seconds, by default as long as the
        `ttl`, and then raises ConditionFailed. `wait=0` does not wait.
        """
        return Opening(Lock, lambda: self._native.lock(key, ttl=ttl, wait=wait, permits=permits))

    async def get_or_set(
        self,
        key: Key,
        compute: Callable[[], T | Value | Awaitable[T | Value]],
        /,
        *,
        ttl: Seconds | None = None,
        wait: Seconds = 60,
    ) -> T:
        """Returns the value of a key. If it has none, stores and returns what `compute()` returns.

        `compute` may be async. One process calls it. The others wait for it up to `wait` seconds, and then raise
        Timeout. If `compute` raises or its process dies, the next one computes. If the key is written or deleted
        meanwhile, the result is not stored. Only in strong buckets.
        """
        key = frozen_key(key)
        found = await settled(self._native._get_or_lock(key, compute, ttl, wait))
        if not isinstance(found, _ringkeep.Lock):
            return found
        try:
            value = compute()
            if isawaitable(value):
                value = await value
            return await settled(self._native._fill(found, finished(value), ttl))
        finally:
            # The lock only spares others the work, so its loss is no failure.
            with suppress(Error):
                await settled(found.release())

    def queue(self, name: Key, /, *, max_attempts: int = 5, backoff: Seconds = 4) -> Queue[T]:
        """Returns the queue of jobs with this name. It needs no creation. Only in strong buckets.

        A job that was claimed `max_attempts` times and not done moves to the dead jobs. After its first failure, it
        waits up to `backoff` seconds, and then four times as long each time.
        """
        return Queue(self._native.queue(name, max_attempts=max_attempts, backoff=backoff))


class EventualBucket(_CommonBucket[T]):
    """The operations of an eventual bucket. With this annotation, a type checker refuses the others."""

    __slots__ = ()

    async def merge(
        self,
        key: Key,
        fn: Callable[[Sequence[T]], T | Value | None | Awaitable[T | Value | None]],
        /,
        **options: Unpack[WriteOptions],
    ) -> T | None:
        """Reads all live siblings, merges them with `fn`, and stores the result.

        `fn` may be async. If it returns None, the key is deleted. If it raises, nothing changes. For eventual
        buckets; strong ones have `update`.
        """
        key = frozen_key(key)
        entry = await settled(self._native._read_to_merge(key, **options))
        value = fn(entry.siblings)
        if isawaitable(value):
            value = await value
        return await settled(self._native._write_merged(key, entry, finished(value), **options))


class Bucket(StrongBucket[T], EventualBucket[T]):
    """A named keyspace. See `ringkeep.Bucket` for details of the methods."""

    __slots__ = ()


class Scan(Generic[T]):
    """Keys and values in key order.

    A conflict raises Conflict for that key only; the iteration can continue.
    """

    __slots__ = ("_native",)

    def __init__(self, native: _ringkeep.Scan[T], /) -> None:
        self._native = native

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> tuple[bytes, T]:
        outcome = self._native._next()
        item = await end(outcome) if isinstance(outcome, Pending) else outcome
        if item is None:
            raise StopAsyncIteration
        return item

    async def close(self) -> None:
        """Ends the scan. Idempotent."""
        self._native.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()


class Task:
    """A long-running operation. It continues even if this object is deleted."""

    __slots__ = ("_native",)

    def __init__(self, native: _ringkeep.Task, /) -> None:
        self._native = native

    @property
    def id(self) -> str:
        """Id of the task: the member that runs it and a number."""
        return self._native.id

    @property
    def progress(self) -> float:
        """Progress from 0 to 1. It is 1 only when the task is done."""
        return self._native.progress

    @property
    def detail(self) -> str:
        """Description of the current step, for people."""
        return self._native.detail

    async def wait(self, timeout: Seconds | None = None) -> None:
        """Waits until the task has ended, at most `timeout` seconds. Raises the task's error if it failed."""
        return await settled(self._native.wait(timeout))

    async def cancel(self) -> None:
        """Cancels the task. Completed work is not undone."""
        return await settled(self._native.cancel())


class Store(Bucket[bytes]):
    """A node or a client. It is also its own default bucket."""

    __slots__ = ("_store",)

    def __init__(self, native: _ringkeep.Store, /) -> None:
        super().__init__(native)
        self._store = native

    @property
    def cluster(self) -> ClusterAdmin:
        """Administration of the cluster."""
        return ClusterAdmin(self)

    @overload
    def bucket(
        self,
        name: str,
        *,
        codec: Literal["bytes"] = "bytes",
        resolve: Callable[[Sequence[bytes]], bytes] | None = None,
    ) -> Bucket[bytes]: ...
    @overload
    def bucket(
        self, name: str, *, codec: Literal["utf8"], resolve: Callable[[Sequence[str]], str] | None = None
    ) -> Bucket[str]: ...
    @overload
    def bucket(
        self, name: str, *, codec: Literal["json"], resolve: Callable[[Sequence[Any]], Any] | None = None
    ) -> Bucket[Any]: ...
    @overload
    def bucket(
        self, name: str, *, codec: _types.OwnCodec[R], resolve: Callable[[Sequence[R]], R] | None = None
    ) -> Bucket[R]: ...
    def bucket(
        self,
        name: str,
        *,
        codec: Literal["bytes", "utf8", "json"] | _types.OwnCodec[Any] = "bytes",
        resolve: Callable[[Sequence[Any]], Any] | None = None,
    ) -> Bucket[Any]:
        """Returns a bucket by name. Operations fail if it does not exist.

        `codec` converts values, as in `ringkeep.Store.bucket`.

        `resolve` selects a value from several live siblings, so they also fail if the bucket is strong.
        """
        return Bucket(self._store.bucket(name, codec=codec, resolve=resolve))

    def metrics(self) -> dict[str, float]:
        """Returns all counters and gauges by name."""
        return self._store.metrics()

    async def ready(self, timeout: Seconds | None = None) -> None:
        """Waits until the store can serve operations, at most `timeout` seconds, by default a minute."""
        return await settled(self._store.ready(timeout))

    async def close(self, timeout: Seconds | None = None) -> None:
        """Closes the store. Waits at most `timeout` seconds for running jobs and operations. Idempotent."""
        outcome = self._store.close(timeout)
        try:
            await settled(outcome)
        finally:
            self._store._release()

    async def _admin(self, command: str, arguments: str, /) -> str:
        return await settled(self._store._admin(command, arguments))

    async def _start_task(self, command: str, arguments: str, /) -> Task:
        return Task(await settled(self._store._start_task(command, arguments)))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()


class Node(Store):
    """A cluster member in this process."""

    __slots__ = ()
    _store: _ringkeep.Node

    @property
    def id(self) -> str:
        """The permanent id of the member."""
        return self._store.id

    @property
    def address(self) -> str | None:
        """The address on which the node listens, or None."""
        return self._store.address


class Client(Store):
    """A client, which stores no data itself."""

    __slots__ = ()


def open(
    path: PathLike | None = None,
    *,
    listen: str | None = None,
    advertise: str | None = None,
    seeds: Sequence[str] = (),
    cluster_name: str | None = None,
    create: bool = False,
    replace: str | None = None,
    attach: bool = False,
    admin: str | None = None,
    location: str = "",
    capacity: float = 1.0,
    durability: Durability = "interval",
    partitions: int = 256,
    tls: TlsConfig | None = None,
    insecure: bool = False,
    config: Config | None = None,
    **settings: Unpack[Settings],
) -> Opening[Node]:
    """Opens a node like `ringkeep.open`. Await the result, or use it with `async with`."""
    arguments = locals()
    return Opening(Node, lambda: _ringkeep.open_node(*node_settings(arguments, open.__kwdefaults__), is_async=True))


def connect(
    uri: str | Sequence[str] = "ringkeep://127.0.0.1:7400", **options: Unpack[ConnectOptions]
) -> Opening[Client]:
    """Connects a client like `ringkeep.connect`. Await the result, or use it with `async with`."""
    return Opening(Client, lambda: _ringkeep.connect_client(uris(uri), client_options(options), is_async=True))


def from_env(path: PathLike | None = None, *, wait_for_ready: bool = True) -> Opening[Node | Client]:
    """Opens a store like `ringkeep.from_env`. Await the result, or use it with `async with`."""
    return Opening(
        lambda store: Client(store) if isinstance(store, _ringkeep.Client) else Node(store),
        lambda: _ringkeep.open_from_env(*environment(path, wait_for_ready), is_async=True),
    )
