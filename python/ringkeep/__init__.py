"""Ringkeep: a replicated key-value store that runs inside your process.

`open` starts a cluster member in this process; `connect` opens a client; `from_env` lets environment variables
decide. All return a store with the same operations. `ringkeep.aio` is the asyncio API, `ringkeep.testing` starts
test clusters in one process, and `ringkeep.errors` lists all errors.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Unpack

from . import _exit as _exit
from . import _ringkeep, errors
from ._ringkeep import (
    Bucket,
    Claim,
    Client,
    Context,
    Entry,
    Feed,
    Lock,
    Mirror,
    Node,
    Queue,
    Receipt,
    Scan,
    Store,
    Task,
    Transaction,
)
from ._types import (
    BucketKind,
    Change,
    Codec,
    Config,
    ConnectOptions,
    Consistency,
    DeadJob,
    Durability,
    Key,
    Message,
    PathLike,
    QueueStats,
    RateLimit,
    ReadOptions,
    Resolver,
    Seconds,
    Settings,
    TlsConfig,
    Value,
    WriteOptions,
)

if TYPE_CHECKING:
    from . import aio, testing
    from ._admin import (
        BucketInfo,
        BucketSettings,
        ClusterAdmin,
        Explanation,
        HeldRecord,
        Member,
        ReadAnswer,
        Replica,
        RestoreOptions,
        Status,
    )
    from ._events import ClusterEvent
    from ._log import log_to
    from ._mapping import BucketMapping
    from ._ringkeep import EventualBucket, StrongBucket
else:
    # Only the cluster knows the kind of a bucket, so one class serves both.
    EventualBucket = StrongBucket = Bucket

__all__ = [
    "Bucket",
    "BucketInfo",
    "BucketKind",
    "BucketMapping",
    "BucketSettings",
    "Change",
    "Claim",
    "Client",
    "ClusterAdmin",
    "ClusterEvent",
    "Codec",
    "ConnectOptions",
    "Consistency",
    "Context",
    "DeadJob",
    "Durability",
    "Entry",
    "EventualBucket",
    "Explanation",
    "Feed",
    "HeldRecord",
    "Key",
    "Lock",
    "Member",
    "Message",
    "Mirror",
    "Node",
    "Queue",
    "QueueStats",
    "RateLimit",
    "ReadAnswer",
    "ReadOptions",
    "Receipt",
    "Replica",
    "Resolver",
    "RestoreOptions",
    "Scan",
    "Status",
    "Store",
    "StrongBucket",
    "Task",
    "TlsConfig",
    "Transaction",
    "Value",
    "WriteOptions",
    "aio",
    "connect",
    "errors",
    "from_env",
    "log_to",
    "open",
    "testing",
]
__version__: str = _ringkeep.__version__

Mapping.register(Mirror)


def _work(
    self: Queue[Any],
    handler: Callable[[Claim[Any]], object],
    /,
    *,
    concurrency: int = 8,
    ttl: Seconds = 30,
    wait: Seconds | None = None,
) -> None:
    """Calls `handler` with each job, in up to `concurrency` threads. The job is done if that returns, and fails if it raises.

    The worker outlasts outages. It stops at `close` and at SIGTERM, or if there is no job for `wait` seconds. This call
    returns once its running jobs have ended, or have run out of time.
    """
    from ._worker import work

    work(self, handler, concurrency=concurrency, ttl=ttl, wait=wait)


# Not a native method: at its exit, Python aborts if it ends a daemon thread within one.
Queue.work = _work  # type: ignore[method-assign]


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
) -> Node:
    """Opens a node, which is a cluster member in this process.

    The node keeps its data in memory, or on disk if `path` is given. It forms a cluster with others through
    `listen` and `seeds`.

    - `attach` shares one node between all processes that open the same `path` with it. The first process runs
      the node and the others are its clients. If its process ends, another one takes over. Only the process
      with the node can call `cluster.leave`.
    - `replace` is the id of a dead member that this node replaces when it joins.
    - `config` is a mapping with settings, or the path of a TOML file. Arguments take precedence over it.
    """
    arguments = locals()
    from ._settings import node_settings

    return _ringkeep.open_node(*node_settings(arguments, open.__kwdefaults__))


def connect(
    uri: str | Sequence[str] = "ringkeep://127.0.0.1:7400", **options: Unpack[ConnectOptions]
) -> Client:
    """Connects a client, which stores no data itself.

    The URI has the addresses of one or more nodes. The client learns the others from them. These options can be
    arguments or part of the URI, as in `ringkeep://host:port,host:port?cluster_name=shop&timeout=2s`:

    - `cluster_name`: name of the cluster. Nodes of clusters with another name are refused.
    - `timeout`: default timeout of an operation, in seconds. 5 seconds if it is not set.
    - `location`: where the client runs, such as `cloud/region/zone`. It prefers nodes in its data centre.
    - `secret`: the secret of the cluster, in place of certificates.
    - `tls`: certificates. In the URI, these are the options `tls.ca`, `tls.cert` and `tls.key`.
    - `token`: token of a client without a certificate. Requires the `ca` of `tls`.
    - `consistency` and `sloppy`: defaults for the default bucket, if that is eventual.
    """
    from ._settings import client_options, uris

    return _ringkeep.connect_client(uris(uri), client_options(options))


def from_env(path: PathLike | None = None, *, wait_for_ready: bool = True) -> Node | Client:
    """Opens the store that the environment variables `RINGKEEP_*` describe.

    Without any, it is a single node. With `RINGKEEP_SEEDS` it is a member that listens on port 7400, and with
    `RINGKEEP_CONNECT` a client. Every setting has a variable, such as `RINGKEEP_SECRET`. An unknown variable raises
    InvalidArgument.

    `path` is the data directory of a node, unless `RINGKEEP_PATH` names another one. All processes that give the
    same one share a node. A forked child attaches at its first call.

    With `RINGKEEP_EPHEMERAL`, it returns once the replica is ready, so that an old one may stop, unless `wait_for_ready` is
    false. It raises InvalidArgument if the name in the seeds does not list this process for a minute. If the
    application has no handler for SIGTERM, that signal raises SystemExit, and the node hands over its data.
    """
    from ._settings import environment

    return _ringkeep.open_from_env(*environment(path, wait_for_ready))


_LAZY_IMPORTS = {
    "aio": "aio",
    "testing": "testing",
    "BucketInfo": "_admin",
    "BucketMapping": "_mapping",
    "BucketSettings": "_admin",
    "ClusterAdmin": "_admin",
    "ClusterEvent": "_events",
    "Explanation": "_admin",
    "HeldRecord": "_admin",
    "Member": "_admin",
    "ReadAnswer": "_admin",
    "Replica": "_admin",
    "RestoreOptions": "_admin",
    "Status": "_admin",
    "log_to": "_log",
}


def __getattr__(name: str) -> Any:
    # Imports modules that need asyncio, json or dataclasses on first use, to keep `import ringkeep` fast.
    home = _LAZY_IMPORTS.get(name)
    if home is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from importlib import import_module

    module = import_module(f".{home}", __name__)
    found = module if home == name else getattr(module, name)
    globals()[name] = found
    return found


def __dir__() -> list[str]:
    return sorted(set(globals()) | set(__all__))
