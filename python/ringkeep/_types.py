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
    - `bucket`: The only bucket that they use. Without it, their databases are the colocated buckets `redis0` to
      `redis15`, which are created on first use.
    - `tls`: Encrypts their connections with the certificates in `tls`.
    """

    listen: str
    bucket: str
    tls: bool


class TimeoutSettings(TypedDict, total=False):
    """How long a node waits for others, and how often it contacts them.

    - `peer_ms`: Time limit for the answer of another node. Long enough for a few slow disk reads. A shorter
      limit tries the next owner sooner.
    - `connect_ms`: Time limit for connecting to another node. Links within a data centre need far less.
    - `close_ms`: How long `close` waits for running operations. Longer ones fail. With an archive, the default
      is 25 s.
    - `gossip_interval_ms`: Time between two rounds of gossip. A shorter time detects failed nodes sooner, and
      costs messages.
    """

    peer_ms: int
    connect_ms: int
    close_ms: int
    gossip_interval_ms: int


class LimitSettings(TypedDict, total=False):
    """Limits of data, requests and clocks. A node refuses requests that exceed them.

    - `key_bytes`: Maximum size of a key. Nodes keep keys with pending hints in memory, so long keys cost more
      than long values.
    - `value_bytes`: Maximum size of a value. Large values delay other requests on the same connection.
    - `record_bytes`: Maximum size of a key's record with all siblings. Larger writes fail until the siblings
      are merged.
    - `siblings`: Maximum number of live siblings of a key. Further writes fail until they are merged, because
      each read returns all of them.
    - `version_vector_entries`: Maximum number of entries in a version vector. A write that exceeds it removes
      the oldest ones, which saves space but can bring a replaced value back as a sibling.
    - `clock_skew_ms`: How far a member's clock may be from the others' before it counts as wrong. A lower limit
      finds wrong clocks sooner, but needs clocks that are well synchronised.
    - `record_age_ms`: Maximum age of a record that another node sends, by the clock of the receiver. Older ones
      are rejected and read again, so tombstones can be removed after this time. Must exceed all time limits
      between nodes plus the usual clock error.
    - `client_requests`: Maximum number of requests of one connection that a node handles at once. Further
      requests fail as `Overloaded`, and clients retry them. The default keeps every core busy. A higher limit
      costs memory, but does not increase throughput.
    - `requests_in_flight`: Maximum number of requests in flight on one connection. Further ones fail as
      `Overloaded`.
    - `frame_bytes`: Maximum size of a message between nodes. Checked before memory is allocated for it.
    - `connections`: Maximum number of connections that a node accepts. Each needs a file descriptor and some
      memory.
    - `connections_per_address`: Maximum number of connections from one address, so that one client cannot use
      up all of them.
    - `shards`: Maximum number of shards on each node. A strong bucket has one for each partition, or one in all
      if it is colocated. Each takes about 3 kB once it is used, so this node creates no bucket beyond the
      limit. 0 means as many as fit into an eighth of `memory_bytes`, and no limit if that is 0, too.
    - `fallback_bytes`: Maximum size of the data that this node stores for unavailable owners. Beyond it, the
      node rejects new sloppy writes. Enough for hours of writes to a node that is down.
    """

    key_bytes: int
    value_bytes: int
    record_bytes: int
    siblings: int
    version_vector_entries: int
    clock_skew_ms: int
    record_age_ms: int
    client_requests: int
    requests_in_flight: int
    frame_bytes: int
    connections: int
    connections_per_address: int
    shards: int
    fallback_bytes: int


class RepairSettings(TypedDict, total=False):
    """How nodes repair replicas that lack writes. Within a data centre, repair needs no rate limit: it slows
    down by itself while a node has requests.

    - `handoff_in_flight_max`: Maximum number of hinted records in flight to one owner. Records of one partition
      travel in batches of up to 128, and a batch above this limit travels alone.
    - `anti_entropy_interval_ms`: Interval in which each replica is compared with every other owner's, in the
      background. It limits how long a replica can lack a write unnoticed. Equal replicas cost 20 bytes. 0 turns
      this off.
    - `cross_dc_bytes_per_second_max`: Maximum rate of hinted handoff to each other data centre, after
      compression. Comparing replicas there may use the same again. The default leaves room for other traffic on
      a gigabit link.
    """

    handoff_in_flight_max: int
    anti_entropy_interval_ms: int
    cross_dc_bytes_per_second_max: int


class StorageSettings(TypedDict, total=False):
    """How a node stores data on disk.

    - `sync_interval_ms`: Time between two calls of fdatasync with `durability = "interval"`. A longer time
      means fewer disk writes, and more that a power failure can lose.
    - `memtable_bytes`: Size at which the memtable, and the log behind it, are flushed to disk; at least 64 KiB
      are used. 0 means a sixteenth of `memory_bytes`. Other shares do not shrink for a larger one.
    - `block_cache_bytes`: Size of the block cache, which all tables share. 0 means an eighth of `memory_bytes`.
      Other shares do not shrink for a larger one.
    - `clock_lease_ms`: How far ahead clock times are reserved on disk, so that a restart never uses one twice.
      A longer time means fewer disk writes, and a clock that is further ahead after a crash.
    """

    sync_interval_ms: int
    memtable_bytes: int
    block_cache_bytes: int
    clock_lease_ms: int


class TlsConfig(TypedDict, total=False):
    """TLS certificates for all connections, as paths of PEM files or as PEM text. Nodes need `cert`, `key`
    and `ca`. Without them or a `secret`, traffic is unencrypted. Changed files are loaded again. If that
    fails, the old ones stay in use.

    - `cert`: The certificate of this process, followed by any intermediate certificates.
    - `key`: The private key of this process.
    - `ca`: The certificate authority of the cluster. All certificates that it has signed are accepted.
    - `tokens`: For nodes: the TOML file with the tokens of clients without a certificate. `ringkeep token`
      writes it.
    """

    cert: PathLike
    key: PathLike
    ca: PathLike
    tokens: PathLike


class Settings(TypedDict, total=False):
    """The settings of a node. Names are the same in a settings file, in the environment, on the command line
    and in every language. Sizes are in bytes, and times in milliseconds.

    - `expect`: How many nodes create a cluster together, if one name in `seeds` stands for all of them. Nodes
      that find a cluster join it without waiting for others. Failures never shrink a cluster of ephemeral
      members below this number or three, whichever is smaller.
    - `ephemeral`: This node may be replaced at any time by one with another address and an empty disk. It hands
      over its data when it closes, is removed when it stays away, and joins again by itself.
    - `remove_after_ms`: How long a majority of the voters must miss an ephemeral member before it is removed. A
      shorter time restores the replicas sooner, but copies data after each long pause.
    - `probation_ms`: How long a new ephemeral member runs before it owns data and votes. A release that crashes
      within this time does no harm. A longer time also delays the replacement of a dead member.
    - `wait`: Lets `from_env` wait until an ephemeral member is ready, which holds a deployment back until an
      old replica may stop. Without it, a probe must wait for `ready`.
    - `n`: Replicas of the default bucket. With three, a majority survives the loss of one. More replicas
      survive more failures, and need more disk space and traffic.
    - `kind`: Kind of the default bucket: `strong` or `eventual`. Only used when the cluster is created. Strong
      buckets never return old values; eventual ones can accept writes without a majority of the owners.
    - `secret`: Encrypts and authenticates all connections, in place of the certificates in `tls`. `ringkeep
      secret` prints a new one. Everyone who has it has all rights. For a rotation, separate several by commas:
      the first is used, and all are accepted.
    - `archive`: Keeps all data in object storage, so that it outlives all replicas: `s3://bucket/prefix`,
      `gs://`, `az://` or `file:directory`. A new cluster loads it before it is ready. Each cluster needs its
      own prefix.
    - `archive_secret`: Encrypts the archive, in place of `secret`. Without the secret, nobody can read the
      archive.
    - `archive_interval_ms`: How often the changes of strong buckets are archived. Eventual buckets follow every
      sixth time. A shorter time loses less if all replicas are killed, and costs more requests.
    - `archive_keep_ms`: How far back in time the archive reaches. It stores all changes of this time, about
      three times.
    - `archive_scrub_ms`: The cluster reads all segments of its archive once within this time, and uploads
      damaged ones again.
    - `archive_silence_ms`: Scales the waits before missing members are declared dead: 4/9 of it with evidence
      that their processes are gone, and 40/3 of it without. A shorter time recovers sooner, but may replace
      members that only pause.
    - `archive_caches`: Archives the values of buckets that evict, too. Otherwise they come back empty.
    - `finish_upgrade_after_ms`: How long all members must run a new release before the cluster uses its
      formats. Until then, the release can be rolled back. 0 waits for `ringkeep finish-upgrade`. Give all
      members the same value.
    - `timeout_ms`: Default time limit of an operation. Long enough for a failover, but still bearable for a
      person.
    - `slow_log_ms`: Operations that take at least this long are logged. 0 turns this off.
    - `threads`: Number of threads that serve requests. 0 means one per core; nodes in applications use at most
      four.
    - `memory_bytes`: Memory of the node, for its cache, write buffers and requests. A node without a `path`
      also keeps its data in it, and refuses writes when it is full. 0 means a quarter of the memory of the
      machine or container, and with a `path` at most 512 MiB. Give it at least 64 MiB, and 16 times the largest
      value.
    - `timeouts`: Time limits between nodes.
    - `limits`: Limits of data, requests and clocks.
    - `repair`: Repair of replicas.
    - `storage`: Data on disk.
    - `redis`: The port for Redis clients.
    """

    expect: int
    ephemeral: bool
    remove_after_ms: int
    probation_ms: int
    wait: bool
    n: int
    kind: BucketKind
    secret: str
    archive: str
    archive_secret: str
    archive_interval_ms: int
    archive_keep_ms: int
    archive_scrub_ms: int
    archive_silence_ms: int
    archive_caches: bool
    finish_upgrade_after_ms: int
    timeout_ms: int
    slow_log_ms: int
    threads: int
    memory_bytes: int
    timeouts: TimeoutSettings
    limits: LimitSettings
    repair: RepairSettings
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
