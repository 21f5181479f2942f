"""Types used in signatures: keys, values, consistency levels, options and settings."""

import os
from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Generic, Literal, NamedTuple, Protocol, TypeAlias, TypedDict, TypeVar

if TYPE_CHECKING:
    from typing_extensions import Buffer
else:
    Buffer = bytes | bytearray | memoryview

Key: TypeAlias = str | Buffer
Value: TypeAlias = str | Buffer
# One Literal per value, because stubtest does not treat a Literal with several values as a union.
Consistency: TypeAlias = (
    Literal["one"]
    | Literal["quorum"]
    | Literal["all"]
    | Literal["local_one"]
    | Literal["local_quorum"]
    | Literal["each_quorum"]
)
BucketKind: TypeAlias = Literal["strong"] | Literal["eventual"]
Resolver: TypeAlias = Literal["lww"] | Literal["siblings"]
LogLevel: TypeAlias = Literal["error"] | Literal["warn"] | Literal["info"] | Literal["debug"]
Durability: TypeAlias = Literal["sync"] | Literal["interval"]
PathLike: TypeAlias = str | os.PathLike[str]
Seconds: TypeAlias = float | timedelta

_T = TypeVar("_T")


class Codec(Protocol[_T]):
    """Converts the values of a bucket to and from your own type. A tuple of both functions serves, too."""

    def encode(self, value: _T, /) -> Value:
        """Returns the bytes or the text to store."""
        ...

    def decode(self, data: bytes, /) -> _T:
        """Returns the value of stored bytes."""
        ...


OwnCodec: TypeAlias = Codec[_T] | tuple[Callable[[_T], Value], Callable[[bytes], _T]]


class Change(NamedTuple, Generic[_T]):
    """The new state of a key.

    The value is None after a delete or an expiry. Only a value in a strong bucket has a version.
    """

    key: bytes
    value: _T | None
    version: int | None


class Message(NamedTuple, Generic[_T]):
    """A message of a channel. If `missed` is true, messages before this one may have been lost."""

    channel: bytes
    value: _T
    missed: bool


class QueueStats(NamedTuple):
    """The numbers of jobs in a queue, and for how many seconds the oldest ready job has waited."""

    waiting: int
    claimed: int
    dead: int
    age: float


class DeadJob(NamedTuple, Generic[_T]):
    """A job that has used up its attempts. Its value stays bytes if it does not fit the codec."""

    id: str
    value: _T
    attempts: int
    #: The reason for its last failure. None if it was only released.
    error: str | None


class ReadOptions(TypedDict, total=False):
    """Options of a read.

    Use either `consistency` or `r`. With `sloppy`, fallback nodes replace unavailable owners. `timeout` covers the
    whole call, or each step of a scan. The default timeout applies to each key of a batch.
    """

    consistency: Consistency
    r: int
    timeout: float | timedelta
    sloppy: bool


class WriteOptions(TypedDict, total=False):
    """Options of a write.

    `ttl=0` means that the value never expires. `timeout` covers the whole call. The default timeout applies to each
    key of a batch.

    For eventual buckets: use either `consistency` or `w`. With `sloppy`, fallback nodes replace unavailable
    owners.

    For strong buckets: `if_absent` writes only if the key has no value, `if_present` only if it has one, and
    `if_match` only if its value still has this version. Use one of them. If the condition does not hold, the
    write raises ConditionFailed.

    `retry=error.request` repeats the call that raised `error`, without applying it twice. The key, the value and
    the other options must be the same, except `timeout`.
    """

    consistency: Consistency
    w: int
    timeout: float | timedelta
    sloppy: bool
    ttl: float | timedelta
    if_absent: bool
    if_present: bool
    if_match: int
    retry: str | None


# Start of the types that scripts/generate writes. Do not edit.
class RedisSettings(TypedDict, total=False):
    """The port for Redis clients. In Rust, open the node with `ringkeep_gateway::open`.

    - `listen`: Listen address for Redis clients, such as `127.0.0.1:6379`.
    - `bucket`: The only, strong bucket that they use. Without it, their databases are the colocated buckets
      `redis0` to `redis15`, which are created on first use.
    - `tls`: Encrypts their connections with the certificates in `tls`.
    """

    listen: str
    bucket: str
    tls: bool


class TimeoutSettings(TypedDict, total=False):
    """How long a node waits for others, and how often it contacts them.

    - `peer_ms`: Time limit for the answer of another node. Long enough for a few slow disk reads. A shorter
      limit tries the next owner sooner. Connecting may take half as long, but at least a second.
    - `close_ms`: How long `close` waits for running operations. Longer ones fail. The default is 25 s with an
      archive, with `RINGKEEP_EPHEMERAL`, and while a worker runs.
    """

    peer_ms: int
    close_ms: int


class LimitSettings(TypedDict, total=False):
    """Limits of data and connections. A node refuses requests that exceed them.

    - `value_bytes`: Maximum size of a value. Large values delay other requests on the same connection.
    - `record_age_ms`: Maximum age of a record that another node sends, by the clock of the receiver. Older ones
      are rejected and read again, so tombstones can be removed after this time. Must exceed all time limits
      between nodes plus the usual clock error.
    - `connections`: Maximum number of connections that a node accepts. Each needs a file descriptor and some
      memory. One address gets half of them, at least 2,048.
    """

    value_bytes: int
    record_age_ms: int
    connections: int


class StorageSettings(TypedDict, total=False):
    """How a node stores data on disk.

    - `memtable_bytes`: Size at which the memtable, and the log behind it, are flushed to disk; at least 64 KiB
      are used. 0 means a sixteenth of `memory_bytes`. Other shares do not shrink for a larger one.
    """

    memtable_bytes: int


class TlsConfig(TypedDict, total=False):
    """TLS certificates for all connections, as paths of PEM files or as PEM text. Nodes need `cert`, `key`
    and `ca`. Without them or a `secret`, traffic is unencrypted. Changed files are loaded again. If that
    fails, the old ones stay in use.

    - `cert`: The certificate of this process, followed by any intermediate certificates.
    - `key`: The private key of this process.
    - `ca`: The certificate authority of the cluster. All certificates that it has signed are accepted.
    - `tokens`: For nodes: the TOML file with the tokens of clients without a certificate. `ringkeep tools
      token` writes it.
    """

    cert: PathLike
    key: PathLike
    ca: PathLike
    tokens: PathLike


class Settings(TypedDict, total=False):
    """The settings of a node. Most applications need only the first eight. Sizes are in bytes, and times in
    milliseconds.

    - `secret`: Encrypts and authenticates all connections, in place of the certificates in `tls`. `ringkeep
      secret` prints a new one. Everyone who has it has all rights. For a rotation, separate several by commas:
      the first is used, and all are accepted.
    - `ephemeral`: This node may be replaced at any time by one with another address and an empty disk. It hands
      over its data when it closes, is removed when it stays away, and joins again by itself.
    - `archive`: Keeps all data in object storage, so that it outlives all replicas: `s3://bucket/prefix`,
      `gs://`, `az://` or `file:directory`. A new cluster loads it before it is ready. Each cluster needs its
      own prefix.
    - `memory_bytes`: Memory of the node, for its cache, write buffers and requests. A node without a `path`
      also keeps its data in it, and refuses writes when it is full. 0 means a quarter of the memory of the
      machine or container, and with a `path` at most 512 MiB. Give it at least 64 MiB, and 16 times the largest
      value.
    - `expect`: How many nodes create a cluster together, if one name in `seeds` stands for all of them. Nodes
      that find a cluster join it without waiting for others. Failures never shrink a cluster of ephemeral
      members below this number or three, whichever is smaller.
    - `remove_after_ms`: How long a majority of the voters must miss an ephemeral member before it is removed. A
      shorter time restores the replicas sooner, but copies data after each long pause.
    - `probation_ms`: How long a new ephemeral member runs before it owns data and votes. A release that crashes
      within this time does no harm. A longer time also delays the replacement of a dead member.
    - `wait_for_ready`: Lets `from_env` wait until an ephemeral member is ready, which holds a deployment back
      until an old replica may stop. Without it, a probe must wait for `ready`.
    - `n`: Replicas of the default bucket. With three, a majority survives the loss of one. More replicas
      survive more failures, and need more disk space and traffic.
    - `kind`: Kind of the default bucket: `strong` or `eventual`. Only used when the cluster is created. Strong
      buckets never return old values; eventual ones can accept writes without a majority of the owners.
    - `archive_secret`: Encrypts the archive, in place of `secret`. Without the secret, nobody can read the
      archive.
    - `archive_interval_ms`: How often the changes of strong buckets are archived. Eventual buckets follow every
      sixth time. A shorter time loses less if all replicas are killed, and costs more requests.
    - `archive_keep_ms`: How far back in time the archive reaches. It stores all changes of this time, about
      three times.
    - `archive_silence_ms`: Scales the waits before missing members are declared dead: 4/9 of it with evidence
      that their processes are gone, and 40/3 of it without. A shorter time recovers sooner, but may replace
      members that only pause.
    - `archive_caches`: Archives the values of buckets that evict, too. Otherwise they come back empty.
    - `finish_upgrade_after_ms`: How long all members must run a new release before the cluster uses its
      formats. Until then, the release can be rolled back. 0 waits for `ringkeep cluster finish-upgrade`. Give
      all members the same value.
    - `timeout_ms`: Default time limit of an operation. Long enough for a failover, but still bearable for a
      person.
    - `threads`: Number of threads that serve requests. 0 means one per core; nodes in applications use at most
      four.
    - `timeouts`: Time limits between nodes.
    - `limits`: Limits of data and connections.
    - `storage`: Data on disk.
    - `redis`: The port for Redis clients.
    """

    secret: str
    ephemeral: bool
    archive: str
    memory_bytes: int
    expect: int
    remove_after_ms: int
    probation_ms: int
    wait_for_ready: bool
    n: int
    kind: BucketKind
    archive_secret: str
    archive_interval_ms: int
    archive_keep_ms: int
    archive_silence_ms: int
    archive_caches: bool
    finish_upgrade_after_ms: int
    timeout_ms: int
    threads: int
    timeouts: TimeoutSettings
    limits: LimitSettings
    storage: StorageSettings
    redis: RedisSettings


class RateLimit(NamedTuple):
    """The result of `rate_limit`: whether the call is allowed, how many more would be, and how long to wait
    after a refusal. It is true if `allowed` is.
    """

    allowed: bool
    remaining: int
    retry_after: float

    def __bool__(self) -> bool:
        return self.allowed
# End of the generated types.


class ConnectOptions(TypedDict, total=False):
    """Options of a client. `ringkeep.connect` explains them."""

    cluster_name: str | None
    timeout: float | timedelta | None
    location: str | None
    secret: str | None
    tls: TlsConfig | None
    token: str | None
    consistency: Consistency | None
    sloppy: bool | None


Config: TypeAlias = Mapping[str, Any] | PathLike
