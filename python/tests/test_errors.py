"""Tests of the error classes: codes, built-in base classes, fields and pickling."""

from __future__ import annotations

import builtins
import copy
import errno
import pickle
from collections.abc import Callable
from typing import Any

import pytest

import ringkeep
from ringkeep import errors

KINDS = [getattr(errors, name) for name in errors.__all__ if name != "Error"]
BUILTINS = {
    errors.Timeout: builtins.TimeoutError,
    errors.QuorumUnavailable: ConnectionError,
    errors.InvalidArgument: ValueError,
    errors.NoSuchBucket: errors.InvalidArgument,
    errors.Locked: OSError,
    errors.Forked: RuntimeError,
    errors.StorageFull: OSError,
    errors.Corruption: OSError,
    errors.Unauthorized: PermissionError,
    errors.IoError: OSError,
}


@pytest.mark.parametrize("kind", KINDS)
def test_every_kind_is_an_error_with_a_code_and_its_builtin(kind: type[errors.Error]) -> None:
    error = kind("the message")
    assert isinstance(error, errors.Error) and isinstance(error, BUILTINS.get(kind, Exception))
    assert str(error) == "the message" and error.code == kind.code
    assert error.retryable is (kind in (errors.Timeout, errors.QuorumUnavailable, errors.Overloaded))
    assert error.maybe_applied is False


def test_codes_are_unique() -> None:
    assert len({kind.code for kind in KINDS}) == len(KINDS) == 20


@pytest.mark.parametrize("kind", KINDS)
def test_errors_survive_pickling_and_copying(kind: type[errors.Error]) -> None:
    error = kind("text", maybe_applied=True, needed=2, replicas={"n2": "down"}, pid=7)
    for same in (pickle.loads(pickle.dumps(error)), copy.copy(error), copy.deepcopy(error)):
        assert type(same) is kind and str(same) == "text"
        assert same.__dict__ == error.__dict__ and same.maybe_applied
        if isinstance(error, OSError):
            assert same.errno == error.errno


def test_system_errors_have_their_number() -> None:
    assert errors.StorageFull("full").errno == errno.ENOSPC
    assert errors.Locked("held").errno == errno.EAGAIN


def test_a_conflict_carries_what_ends_it(db: ringkeep.Node) -> None:
    db.cluster.create_bucket("carts", kind="eventual", resolver="siblings")
    carts = db.bucket("carts")
    carts.put("k", "milk")
    carts.put("k", "eggs")
    with pytest.raises(errors.Conflict) as raised:
        carts.get("k")
    conflict = pickle.loads(pickle.dumps(raised.value))
    assert conflict.key == b"k" and sorted(conflict.siblings) == [b"eggs", b"milk"]
    carts.put("k", "both", context=conflict.context)
    assert carts["k"] == b"both"
    entry = carts.read("k")
    assert not entry.conflicted and entry.value == b"both"


def test_a_missing_bucket_is_its_own_error(db: ringkeep.Node) -> None:
    with pytest.raises(errors.NoSuchBucket, match="nowhere"):
        db.bucket("nowhere").get("k")
    for name in ("", 3):
        with pytest.raises(errors.InvalidArgument, match="name"):
            db.bucket(name)  # type: ignore[call-overload]


@pytest.mark.parametrize(
    ("call", "says"),
    [
        (lambda db: db.cluster.leave(), "leave: .*last"),
        (lambda db: db.cluster.remove("nobody"), "remove: .*nobody"),
        (lambda db: db.cluster.remove(7), "remove: "),
        (lambda db: db.cluster.backup(""), "backup: .*empty"),
        (lambda db: db.cluster.backup(b"s3:/x/y"), "backup: .*is a URL"),
        (lambda db: db.cluster.backup(7), "path is int"),
    ],
)
def test_an_operation_that_a_node_cannot_begin_is_refused_at_once(db: ringkeep.Node, call: object, says: str) -> None:
    assert callable(call)
    with pytest.raises(errors.InvalidArgument, match=says):
        call(db)


def test_an_error_names_the_command_that_explains_it(db: ringkeep.Node) -> None:
    with pytest.raises(errors.NoSuchBucket) as raised:
        db.bucket("none").get("k")
    assert raised.value.__notes__ == ["`ringkeep tools error NO_SUCH_BUCKET` says what it means and what to do"]
    assert "ringkeep tools error" not in str(raised.value)


def test_a_message_names_the_type_of_what_is_wrong_and_never_the_value(db: ringkeep.Node) -> None:
    secret: Any = {"password": "hunter2"}
    calls: list[Callable[[], object]] = [
        lambda: db.put("k", secret),
        lambda: db.get(secret),
        lambda: db.get("k", timeout=secret),
        lambda: db.put("k", "v", ttl=secret),
        lambda: db.put("k", "v", context=secret),
        lambda: db.get("k", consistency=secret),
        lambda: ringkeep.open(config=secret),
        lambda: ringkeep.connect(token=secret),
    ]
    for call in calls:
        with pytest.raises((ringkeep.errors.InvalidArgument, TypeError)) as refused:
            call()
        assert "hunter2" not in str(refused.value)
