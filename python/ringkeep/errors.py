"""All errors, one class per kind. Each says whether to retry and whether a write may have been applied.

Each class also inherits from the matching built-in exception, such as `TimeoutError`, `ValueError` or
`OSError`. All errors can be pickled and copied.
"""

from __future__ import annotations

import builtins
import errno
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from ._ringkeep import Context

# Start of the names that scripts/generate writes. Do not edit.
__all__ = [
    "Canceled",
    "ClockSkew",
    "Closed",
    "ConditionFailed",
    "Conflict",
    "Corruption",
    "Error",
    "Forked",
    "Internal",
    "InvalidArgument",
    "IoError",
    "Locked",
    "NoSuchBucket",
    "Overloaded",
    "PartialFailure",
    "QuorumUnavailable",
    "StorageFull",
    "Timeout",
    "TooManySiblings",
    "Unauthorized",
    "VersionMismatch",
]
# End of the generated names.


class Error(Exception):
    """Base class of all errors. The message says what happened and what to do.

    - `code`: stable error code, the same in every language. `ringkeep tools error CODE` explains it.
    - `retryable`: whether the same call may succeed later. Then repeat it with `retry=error.request`.
    - `maybe_applied`: whether the write may have been stored, or may still be. False guarantees that it was not.
    - `request`: names the call if a write in a strong bucket may have been stored. If the call is repeated with this
      as `retry`, it is not applied twice. Otherwise None.
    """

    code: str = "INTERNAL"
    retryable: bool = False
    maybe_applied: bool = False
    request: str | None = None

    def __init__(self, message: str = "", /, **fields: Any) -> None:
        super().__init__(message)
        self.__dict__.update(fields)


# Start of the errors that scripts/generate writes. Do not edit.
class Timeout(Error, builtins.TimeoutError):
    """The call timed out. A write may have been stored: see `maybe_applied`.

    - `needed`: The number of replicas that had to answer, or 0 if the operation did not get that far.
    - `received`: The number of replicas that answered.
    """

    code = "TIMEOUT"
    retryable = True
    needed: int = 0
    received: int = 0


class QuorumUnavailable(Error, builtins.ConnectionError):
    """Too few replicas answered. Retry later, or use a lower consistency level.

    - `needed`: The number of replicas that had to answer, or 0 if the operation did not get that far.
    - `received`: The number of replicas that answered.
    - `replicas`: The replicas that failed, with the reason.
    """

    code = "QUORUM_UNAVAILABLE"
    retryable = True
    needed: int = 0
    received: int = 0
    replicas: Mapping[str, str]

    def __init__(self, message: str = "", /, **fields: Any) -> None:
        super().__init__(message, **{"replicas": {}, **fields})


class Conflict(Error):
    """The key has several live values (siblings). Use `merge`, or read, merge and put with the context.

    - `key`: The key. Empty if a lock was lost.
    - `siblings`: The live values, decoded by the codec of the bucket. One that does not fit the codec stays
      bytes.
    - `context`: The context for the put of the merged value.
    """

    code = "CONFLICT"
    key: bytes = b""
    siblings: Sequence[Any] = ()
    context: Context


class ConditionFailed(Error):
    """A condition such as `if_absent` does not hold, so nothing was written. Read the key and decide again. A
    lock fails with this if another process holds it, or if this process has lost it.

    - `key`: The key. Empty if a lock was lost.
    - `value`: The present value, if there is one, decoded by the codec of the bucket. It stays bytes if it does
      not fit the codec.
    - `version`: The version of the present value.
    """

    code = "CONDITION_FAILED"
    key: bytes = b""
    value: Any = None
    version: int | None = None


class TooManySiblings(Error):
    """The key has reached its limit of live siblings. Read, merge and put with the context.

    - `limit`: The most siblings that a key may have.
    """

    code = "TOO_MANY_SIBLINGS"
    limit: int = 0


class InvalidArgument(Error, builtins.ValueError):
    """An argument is invalid."""

    code = "INVALID_ARGUMENT"


class NoSuchBucket(InvalidArgument):
    """The bucket does not exist. Create it, or check its name."""

    code = "NO_SUCH_BUCKET"


class Closed(Error):
    """The store is closed."""

    code = "CLOSED"


class Locked(Error, builtins.OSError):
    """Another process or store uses the data directory.

    - `pid`: The id of the process that uses the directory, or 0 if it is unknown.
    """

    code = "LOCKED"
    pid: int = 0

    def __init__(self, message: str = "", /, **fields: Any) -> None:
        super().__init__(message, **fields)
        self.errno = errno.EAGAIN


class Forked(Error, builtins.RuntimeError):
    """The store was inherited through a fork. Open a new one in this process."""

    code = "FORKED"


class Overloaded(Error):
    """The store is overloaded and refused the request. Retry after a pause."""

    code = "OVERLOADED"
    retryable = True


class ClockSkew(Error):
    """A clock is too far ahead. Check the time synchronisation of all machines."""

    code = "CLOCK_SKEW"


class StorageFull(Error, builtins.OSError):
    """The disk is full. Reads still work; writes are refused until there is space."""

    code = "STORAGE_FULL"

    def __init__(self, message: str = "", /, **fields: Any) -> None:
        super().__init__(message, **fields)
        self.errno = errno.ENOSPC


class Corruption(Error, builtins.OSError):
    """Stored data is damaged. Contact the operator."""

    code = "CORRUPTION"


class Unauthorized(Error, builtins.PermissionError):
    """The credentials do not permit this operation."""

    code = "UNAUTHORIZED"


class Canceled(Error):
    """The operation was canceled."""

    code = "CANCELED"


class IoError(Error, builtins.OSError):
    """The operating system reported an error. Contact the operator."""

    code = "IO"


class VersionMismatch(Error):
    """The two sides have no common protocol version. Upgrade the older one."""

    code = "VERSION_MISMATCH"


class Internal(Error):
    """A bug in Ringkeep."""

    code = "INTERNAL"


class PartialFailure(Error):
    """Some items of `get_many` or `put_many` failed. The others succeeded.

    - `errors`: The failed keys with their errors.
    - `values`: The values that `get_many` found.
    """

    code = "PARTIAL"
    errors: Mapping[bytes, Error]
    values: Mapping[Any, Any]

    def __init__(self, message: str = "", /, **fields: Any) -> None:
        super().__init__(message, **{"errors": {}, "values": {}, **fields})
# End of the generated errors.

_BY_CODE: dict[str, type[Error]] = {kind.code: kind for kind in (globals()[name] for name in __all__) if kind is not Error}


def _make(code: str, message: str, fields: dict[str, Any]) -> Error:
    """Creates the error for a code. Called by the native module."""
    error = _BY_CODE.get(code, Internal)(message, **fields)
    # Python prints notes below the message of an uncaught error.
    error.add_note(f"`ringkeep tools error {code}` says what it means and what to do")
    return error
