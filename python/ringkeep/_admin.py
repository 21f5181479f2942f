"""Cluster administration for the sync and the asyncio API. Both exchange JSON with the native module."""

from __future__ import annotations

import json
import math
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Literal, TypedDict, Unpack

from ._events import AioEvents, ClusterEvent, Events, time_of
from ._settings import milliseconds, path_text, to_json
from ._types import BucketKind, Consistency, PathLike, Resolver, Seconds
from .errors import InvalidArgument

if TYPE_CHECKING:
    from . import _ringkeep
    from ._ringkeep import Task
    from .aio import Task as AioTask
    from .aio import Store as AioStore


@dataclass(frozen=True, slots=True)
class Member:
    """A cluster member.

    - `owns`: share of the default bucket's replicas that the member owns, from 0 to 1.
    - `phase`: the phase of its life, such as "probation" or "serving". Empty if it is down or unheard.
    - `waits_for`: what it waits for, and until when. Empty if nothing.
    - `version`: release that the member runs. Empty until it is known.
    """

    id: str
    number: int
    address: str
    location: str
    state: Literal["joining", "up", "suspect", "down", "leaving"]
    phase: str
    waits_for: str
    owns: float
    hints_pending: int
    version: str


@dataclass(frozen=True, slots=True)
class Status:
    """The state of the cluster as one member sees it.

    - `notes`: messages for the operator.
    - `available`: whether every partition has enough owners for the `r` and `w` of every bucket.
    - `archive_lag`: the archive has all writes to strong buckets except those of the last seconds. None without an
      archive, and until it is complete.
    - `archive_eventual_lag`: the same for eventual buckets.
    """

    health: Literal["healthy", "degraded", "unavailable"]
    epoch: int
    partitions: int
    partitions_available: int
    partitions_moving: int
    members: Sequence[Member]
    notes: Sequence[str] = ()
    available: bool = False
    archive_lag: float | None = None
    archive_eventual_lag: float | None = None


@dataclass(frozen=True, slots=True)
class HeldRecord:
    """The record of a key on one replica.

    - `values`, `tombstones`, `expired`: numbers of live siblings, tombstones and expired siblings.
    - `hash`: two replicas with equal hashes hold the same record.
    - `time`, `age`: time of the newest write, and its age in seconds by the answering member's clock.
    """

    values: int
    tombstones: int
    expired: int
    hash: str
    time: datetime
    age: float
    clock_entries: int


@dataclass(frozen=True, slots=True)
class Replica:
    """One replica of a key.

    - `role`: the leader is the owner that executes all requests for the key. Only strong buckets have one.
    - `error`: why the replica is unreachable.
    - `counts`: whether it counts in read quorums: an owner that answered and is not recovering.
    - `record`: None if the replica holds no record or is unreachable.
    - `hints_pending`: number of replicas with a hint for this one, because it missed a write.
    """

    id: str
    number: int
    role: Literal["leader", "owner", "fallback"]
    state: Literal["joining", "up", "suspect", "down", "leaving"]
    reachable: bool
    error: str | None
    counts: bool
    recovering: bool
    record: HeldRecord | None
    hints_pending: int


@dataclass(frozen=True, slots=True)
class ReadAnswer:
    """The result that a read from `r` owners would have now.

    - `reason`: why the read is unavailable.
    """

    r: int
    answer: Literal["value", "absent", "siblings", "unavailable"]
    siblings: int
    reason: str | None


@dataclass(frozen=True, slots=True)
class Explanation:
    """The replicas of one key as one member sees them.

    Each replica was asked once at about the same time, so the answers may not be consistent. `reads` assumes
    that the coordinator asks the owners in preference order. Real reads use the owners that answer first.

    - `answered_by`: id of the member that asked the replicas.
    - `replicas`: owners, then fallbacks, each in preference order.
    - `reads`: one entry for each `r` from 1 to the bucket's `n`.
    """

    bucket: str
    partition: int
    epoch: int
    answered_by: str
    replicas: Sequence[Replica]
    reads: Sequence[ReadAnswer]


# Start of the settings that scripts/generate writes. Do not edit.
class BucketSettings(TypedDict, total=False):
    """Settings of a bucket. Omitted ones have their default in a new bucket, and do not change in an existing
    one.

    - `kind`: The consistency of the bucket, strong by default. It cannot change later.
    - `n`: The number of replicas, or a number for each data centre.
    - `r`: How many owners must answer a read, by default a quorum. Only in eventual buckets.
    - `w`: How many owners must store a write, by default a quorum. Only in eventual buckets.
    - `sloppy`: Whether fallback nodes replace unavailable owners by default. Only in eventual buckets.
    - `resolver`: Selects the value of a key with several siblings. Only in eventual buckets.
    - `ttl`: The default time to live of values. Without it, or with 0, they never expire.
    - `colocated`: Whether a strong bucket is one shard, so that a transaction can use any keys. It cannot
      change later.
    - `scripts`: Whether Redis clients may run Lua scripts in a strong bucket.
    - `max_bytes`: Makes a strong bucket a cache, which evicts the least recently used values beyond this size.
      It cannot be removed.
    - `local_reads`: Whether each owner of a strong bucket answers reads itself. Writes then wait for all owners
      that read.
    """

    kind: BucketKind
    n: int | Mapping[str, int]
    r: int | Consistency
    w: int | Consistency
    sloppy: bool
    resolver: Resolver
    ttl: float | timedelta | None
    colocated: bool
    scripts: bool
    max_bytes: int | None
    local_reads: bool


@dataclass(frozen=True, slots=True)
class BucketInfo:
    """Settings of a bucket, as in `BucketSettings`. Times are in seconds."""

    name: str
    kind: BucketKind
    n: int | Mapping[str, int]
    r: int | Consistency
    w: int | Consistency
    sloppy: bool
    resolver: Resolver
    ttl: float | None
    colocated: bool
    scripts: bool
    max_bytes: int | None
    local_reads: bool


# The settings that are times. The core has them in milliseconds, with the suffix `_ms`.
_TIMES = ["ttl"]
# The settings that cannot be removed.
_REQUIRED = [
    "kind",
    "n",
    "r",
    "w",
    "sloppy",
    "resolver",
    "colocated",
    "scripts",
    "max_bytes",
    "local_reads",
]
# End of the generated settings.


def _status(text: str) -> Status:
    fields = json.loads(text)
    members = [Member(**member) for member in fields.pop("members")]
    for name in ("archive_lag", "archive_eventual_lag"):
        ms = fields.pop(f"{name}_ms")
        fields[name] = None if ms is None else ms / 1000
    return Status(members=members, **fields)


def _held(fields: dict[str, Any]) -> HeldRecord:
    return HeldRecord(time=time_of(fields.pop("time_ms")), age=fields.pop("age_ms") / 1000, **fields)


def _replica(fields: dict[str, Any]) -> Replica:
    record = fields.pop("record")
    return Replica(record=None if record is None else _held(record), **fields)


def _explanation(text: str) -> Explanation:
    fields = json.loads(text)
    replicas = [_replica(replica) for replica in fields.pop("replicas")]
    reads = [ReadAnswer(**read) for read in fields.pop("reads")]
    return Explanation(replicas=replicas, reads=reads, **fields)


def _buckets(text: str) -> list[BucketInfo]:
    buckets = json.loads(text)
    for bucket in buckets:
        for name in _TIMES:
            ms = bucket.pop(f"{name}_ms")
            bucket[name] = None if ms is None else ms / 1000
    return [BucketInfo(**bucket) for bucket in buckets]


def _bucket(name: str, settings: Mapping[str, Any]) -> str:
    given: dict[str, Any] = {"name": name}
    for setting, value in settings.items():
        if value is None and setting in _REQUIRED:
            raise InvalidArgument(f"{setting}=None: leave it out")
        shared = f"{setting}_ms" if setting in _TIMES else setting
        # The core removes an optional setting that is 0.
        given[shared] = 0 if value is None else milliseconds(setting, value) if setting in _TIMES else value
    return to_json(given)


def _member_changes(node_id: str, capacity: float | None, location: str | None) -> str:
    fields = {"node_id": node_id, "capacity": capacity, "location": location}
    return to_json({name: value for name, value in fields.items() if value is not None})


class RestoreOptions(TypedDict, total=False):
    """The options of `restore`.

    - `at`: loads the last point at or before this time. A `timedelta` counts back from now. By default the newest.
    - `bucket`: loads only this bucket. By default all, or with `prefix` or `into` the default bucket.
    - `prefix`: loads only the keys and queues whose names begin with this.
    - `into`: loads the bucket under this name, beside its present data.
    - `replace`: makes the keys and queues equal to the point. Otherwise there must be none.
    - `dry_run`: changes nothing, but counts what would change.
    - `secret`: opens the source. By default the store's `archive_secret`, or else its `secret`.
    """

    at: datetime | timedelta | None
    bucket: str | None
    prefix: str | None
    into: str | None
    replace: bool
    dry_run: bool
    secret: str | None


def _restore(source: PathLike | None, options: RestoreOptions) -> str:
    arguments: dict[str, Any] = {**options, "source": None if source is None else path_text(source)}
    if not isinstance(arguments.get("prefix"), str | None):
        raise InvalidArgument("restore: prefix is no text: pass a str")
    at = arguments.pop("at", None)
    if isinstance(at, timedelta):
        if at < timedelta(0):
            raise InvalidArgument("restore: at is negative: a timedelta counts back from now")
        at = datetime.now(UTC) - at
    if isinstance(at, datetime) and at.tzinfo is not None:
        arguments["at_ms"] = (at - datetime.fromtimestamp(0, UTC)) // timedelta(milliseconds=1)
    elif at is not None:
        raise InvalidArgument(f"restore: at is {at!r}: pass a datetime with its zone, or a timedelta")
    return to_json(arguments)


def _wait_archived(timeout: Seconds | None, since: datetime | float | None) -> str:
    if isinstance(since, datetime) and since.tzinfo is not None:
        since = since.timestamp()
    if since is None:
        since = 0
    if not isinstance(since, int | float) or not 0 <= since < math.inf:
        raise InvalidArgument(f"wait_archived: since is {since!r}: pass time.time(), or a datetime with its zone")
    return to_json({"timeout_ms": milliseconds("timeout", timeout), "since_ms": int(since * 1000)})


def _repair(bucket: str | None) -> str:
    return to_json({} if bucket is None else {"bucket": bucket})


class ClusterAdmin:
    """Administration of the cluster that a store belongs to."""

    __slots__ = ("_store",)

    def __init__(self, store: _ringkeep.Store) -> None:
        self._store = store

    def status(self) -> Status:
        """Returns the health and the members of the cluster."""
        return _status(self._store._admin("status", "{}"))

    def ring(self) -> Sequence[Sequence[str]]:
        """Returns the owner ids of each partition, in preference order."""
        ring: list[list[str]] = json.loads(self._store._admin("ring", "{}"))
        return ring

    def leave(self) -> Task:
        """Removes this node from the cluster. It hands over its data, then stops serving.

        You can close it afterwards. Clients cannot call this. Cancelling the task only stops the wait: the
        node leaves anyway.
        """
        return self._store._start_task("leave", "{}")

    def remove(self, node_id: str, *, force: bool = False) -> Task:
        """Removes a dead member permanently. The task ends when other members have taken over its partitions.

        Its id can never join again. `force` also removes a member that is up, or that holds the last
        reachable copy of a partition. Data that only it held is lost. Cancelling the task only stops the wait:
        the member stays removed.
        """
        return self._store._start_task("remove", to_json({"node_id": node_id, "force": force}))

    def repair(self, bucket: str | None = None) -> Task:
        """Repairs an eventual bucket, or all: compares the copies of all owners and resolves differences.

        The task waits for members that are down. Strong buckets need no repair.
        """
        return self._store._start_task("repair", _repair(bucket))

    def backup(self, target: PathLike, *, secret: str | None = None) -> Task:
        """Backs up the whole cluster to a new directory or URL, while writes go on. Transactions are whole in it.

        `secret` encrypts it: by default the store's `archive_secret`, or else its `secret`. The task runs in this
        process, and ends if the store closes.
        """
        return self._store._start_task("backup", to_json({"target": path_text(target), "secret": secret}))

    def restore(self, source: PathLike | None = None, **options: Unpack[RestoreOptions]) -> Task:
        """Loads a backup, or a point in time of an archive: by default that of the store.

        See `RestoreOptions`. The task runs in this process, and its `detail` counts the changes. It refuses damaged
        data before it changes anything.
        """
        return self._store._start_task("restore", _restore(source, options))

    def wait_archived(self, timeout: Seconds | None = None, *, since: datetime | float | None = None) -> None:
        """Waits until the archive has all writes that were acknowledged before this call.

        They then survive the loss of all replicas. Raises `InvalidArgument` if the cluster has no archive, and
        `Timeout` after `timeout` seconds, by default a minute. Raises `Corruption` if a recovery may have lost a write
        of this store, and for good. `since` is a time, as from `time.time()`: the loss of earlier writes does not count.
        """
        self._store._admin("wait_archived", _wait_archived(timeout, since))

    def alter_member(self, node_id: str, *, capacity: float | None = None, location: str | None = None) -> None:
        """Changes the capacity or location of a member. Omitted arguments stay as they are.

        Partitions then move in the background; see `status`. If the member changes its data centre, it hands
        over its data and receives its share there.
        """
        self._store._admin("alter_member", _member_changes(node_id, capacity, location))

    def recover(self) -> None:
        """Replaces the voters after a majority of them is lost permanently.

        This is refused while a majority is reachable. Afterwards, `remove` the dead members; new ones can
        join again. On a client, the first member of its URI that answers does this.
        """
        self._store._admin("recover", "{}")

    def finish_upgrade(self) -> None:
        """Lets the cluster use the formats of the new release now. It can then no longer be rolled back.

        Raises `VersionMismatch` if a member still has the previous release.
        """
        self._store._admin("finish_upgrade", "{}")

    def create_bucket(self, name: str, **settings: Unpack[BucketSettings]) -> None:
        """Creates a bucket. One that exists keeps its settings: `alter_bucket` changes them.

        By default it is strong: each operation takes effect at one moment, and fails if no majority of the
        key's owners answers. With `kind="eventual"`, the bucket can accept writes even while most replicas are
        away.
        """
        self._store._admin("create_bucket", _bucket(name, settings))

    def alter_bucket(self, name: str, **changes: Unpack[BucketSettings]) -> None:
        """Changes the given settings of a bucket.

        All members apply them within a second. A new `n` moves partitions in the background; see `status`.
        """
        self._store._admin("alter_bucket", _bucket(name, changes))

    def drop_bucket(self, name: str) -> Task:
        """Drops a bucket with all its data. When this returns, the bucket is gone for all requests.

        The task ends when every member has deleted its data, including those that are down now.
        """
        return self._store._start_task("drop_bucket", to_json({"name": name}))

    def buckets(self) -> Sequence[BucketInfo]:
        """Returns all buckets in order of their creation. The default bucket is first."""
        return _buckets(self._store._admin("buckets", "{}"))

    def events(self) -> Iterator[ClusterEvent]:
        """Returns new events in the cluster as one member sees them. Ends when the store is closed.

        A node reads its own events. A client reads those of one member, and switches to another if that one
        fails.
        """
        return Events(self._store)


# Start of the twin of ClusterAdmin that scripts/generate writes. Do not edit.
class AioClusterAdmin:
    """Administration of the cluster that a store belongs to."""

    __slots__ = ("_store",)

    def __init__(self, store: AioStore) -> None:
        self._store = store

    async def status(self) -> Status:
        """Returns the health and the members of the cluster."""
        return _status(await self._store._admin("status", "{}"))

    async def ring(self) -> Sequence[Sequence[str]]:
        """Returns the owner ids of each partition, in preference order."""
        ring: list[list[str]] = json.loads(await self._store._admin("ring", "{}"))
        return ring

    async def leave(self) -> AioTask:
        """Removes this node from the cluster. It hands over its data, then stops serving.

        You can close it afterwards. Clients cannot call this. Cancelling the task only stops the wait: the
        node leaves anyway.
        """
        return await self._store._start_task("leave", "{}")

    async def remove(self, node_id: str, *, force: bool = False) -> AioTask:
        """Removes a dead member permanently. The task ends when other members have taken over its partitions.

        Its id can never join again. `force` also removes a member that is up, or that holds the last
        reachable copy of a partition. Data that only it held is lost. Cancelling the task only stops the wait:
        the member stays removed.
        """
        return await self._store._start_task("remove", to_json({"node_id": node_id, "force": force}))

    async def repair(self, bucket: str | None = None) -> AioTask:
        """Repairs an eventual bucket, or all: compares the copies of all owners and resolves differences.

        The task waits for members that are down. Strong buckets need no repair.
        """
        return await self._store._start_task("repair", _repair(bucket))

    async def backup(self, target: PathLike, *, secret: str | None = None) -> AioTask:
        """Backs up the whole cluster to a new directory or URL, while writes go on. Transactions are whole in it.

        `secret` encrypts it: by default the store's `archive_secret`, or else its `secret`. The task runs in this
        process, and ends if the store closes.
        """
        return await self._store._start_task("backup", to_json({"target": path_text(target), "secret": secret}))

    async def restore(self, source: PathLike | None = None, **options: Unpack[RestoreOptions]) -> AioTask:
        """Loads a backup, or a point in time of an archive: by default that of the store.

        See `RestoreOptions`. The task runs in this process, and its `detail` counts the changes. It refuses damaged
        data before it changes anything.
        """
        return await self._store._start_task("restore", _restore(source, options))

    async def wait_archived(self, timeout: Seconds | None = None, *, since: datetime | float | None = None) -> None:
        """Waits until the archive has all writes that were acknowledged before this call.

        They then survive the loss of all replicas. Raises `InvalidArgument` if the cluster has no archive, and
        `Timeout` after `timeout` seconds, by default a minute. Raises `Corruption` if a recovery may have lost a write
        of this store, and for good. `since` is a time, as from `time.time()`: the loss of earlier writes does not count.
        """
        await self._store._admin("wait_archived", _wait_archived(timeout, since))

    async def alter_member(self, node_id: str, *, capacity: float | None = None, location: str | None = None) -> None:
        """Changes the capacity or location of a member. Omitted arguments stay as they are.

        Partitions then move in the background; see `status`. If the member changes its data centre, it hands
        over its data and receives its share there.
        """
        await self._store._admin("alter_member", _member_changes(node_id, capacity, location))

    async def recover(self) -> None:
        """Replaces the voters after a majority of them is lost permanently.

        This is refused while a majority is reachable. Afterwards, `remove` the dead members; new ones can
        join again. On a client, the first member of its URI that answers does this.
        """
        await self._store._admin("recover", "{}")

    async def finish_upgrade(self) -> None:
        """Lets the cluster use the formats of the new release now. It can then no longer be rolled back.

        Raises `VersionMismatch` if a member still has the previous release.
        """
        await self._store._admin("finish_upgrade", "{}")

    async def create_bucket(self, name: str, **settings: Unpack[BucketSettings]) -> None:
        """Creates a bucket. One that exists keeps its settings: `alter_bucket` changes them.

        By default it is strong: each operation takes effect at one moment, and fails if no majority of the
        key's owners answers. With `kind="eventual"`, the bucket can accept writes even while most replicas are
        away.
        """
        await self._store._admin("create_bucket", _bucket(name, settings))

    async def alter_bucket(self, name: str, **changes: Unpack[BucketSettings]) -> None:
        """Changes the given settings of a bucket.

        All members apply them within a second. A new `n` moves partitions in the background; see `status`.
        """
        await self._store._admin("alter_bucket", _bucket(name, changes))

    async def drop_bucket(self, name: str) -> AioTask:
        """Drops a bucket with all its data. When this returns, the bucket is gone for all requests.

        The task ends when every member has deleted its data, including those that are down now.
        """
        return await self._store._start_task("drop_bucket", to_json({"name": name}))

    async def buckets(self) -> Sequence[BucketInfo]:
        """Returns all buckets in order of their creation. The default bucket is first."""
        return _buckets(await self._store._admin("buckets", "{}"))

    def events(self) -> AsyncIterator[ClusterEvent]:
        """Returns new events in the cluster as one member sees them. Ends when the store is closed.

        A node reads its own events. A client reads those of one member, and switches to another if that one
        fails.
        """
        return AioEvents(self._store)
# End of the generated twin of ClusterAdmin.
