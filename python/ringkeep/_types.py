"""Types used in signatures: keys, values, consistency levels, options and settings."""

from __future__ import annotations

import os
from collections.abc import Mapping
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Literal, TypeAlias, TypedDict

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


class TlsConfig(TypedDict, total=False):
    """TLS certificates, as paths of PEM files or as PEM text.

    `cert` and `key` belong to this process; `ca` is the certificate authority of the cluster. A client with a
    token needs only `ca`. `tokens` is for nodes: the TOML file with accepted tokens, which `ringkeep token`
    writes.
    """

    cert: PathLike
    key: PathLike
    ca: PathLike
    tokens: PathLike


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


class TimeoutSettings(TypedDict, total=False):
    """How long a node waits for others, and how often it contacts them."""

    peer_ms: int
    connect_ms: int
    close_ms: int
    gossip_interval_ms: int


class LimitSettings(TypedDict, total=False):
    """Limits of data, requests and clocks. A node refuses requests that exceed them."""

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
    fallback_bytes: int


class RepairSettings(TypedDict, total=False):
    """How nodes repair replicas that lack writes, and how much traffic this may cause."""

    handoff_in_flight_max: int
    anti_entropy_interval_ms: int
    cross_dc_bytes_per_second_max: int


class StorageSettings(TypedDict, total=False):
    """How a node stores data on disk."""

    sync_interval_ms: int
    memtable_bytes: int
    block_cache_bytes: int
    clock_lease_ms: int


class Settings(TypedDict, total=False):
    """Further settings of a node, with their names in the settings file. `ringkeep settings` explains them.

    - `n`, `kind`: replicas and kind of the default bucket. Only the node that creates the cluster uses the
      kind.
    - `secret`: encrypts and authenticates all connections, in place of `tls`. `ringkeep secret` prints one.
    - `ephemeral`: the node may be replaced at any time by one with another address and an empty disk.
    """

    secret: str
    expect: int
    ephemeral: bool
    remove_after_ms: int
    n: int
    kind: BucketKind
    timeout_ms: int
    slow_log_ms: int
    protocol_version_max: int
    threads: int
    memory_bytes: int
    timeouts: TimeoutSettings
    limits: LimitSettings
    repair: RepairSettings
    storage: StorageSettings


Config: TypeAlias = Mapping[str, Any] | PathLike
