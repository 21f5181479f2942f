"""Tests of arguments and results at the edges: callbacks, codecs in errors, reused buffers, URLs and secrets."""

from __future__ import annotations

import asyncio
import gc
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import ringkeep
from ringkeep import aio, errors
from ringkeep.testing import Cluster


async def coroutine(_: Any) -> None:
    pass


def generator(_: Any) -> Any:
    yield


async def async_generator(_: Any) -> Any:
    yield


@pytest.fixture
def carts(db: ringkeep.Node) -> ringkeep.Bucket[Any]:
    """An eventual bucket of JSON, whose key `k` has two siblings."""
    db.cluster.create_bucket("carts", kind="eventual", resolver="siblings")
    carts = db.bucket("carts", codec="json")
    carts.put("k", [1])
    carts.put("k", [2])
    return carts


@pytest.mark.parametrize("fn", [coroutine, generator, async_generator, lambda given: coroutine(given)])
def test_a_function_whose_steps_would_never_run_is_refused(db: ringkeep.Node, carts: Any, fn: Any) -> None:
    resolved = db.bucket("carts", resolve=fn)
    for call in [db.transaction, lambda fn: db.update("k", fn), lambda fn: carts.merge("k", fn), lambda _: resolved["k"]]:
        with pytest.raises(TypeError, match="the function returned"):
            call(fn)


def test_asyncio_refuses_steps_that_nobody_awaits() -> None:
    async def forgets(transaction: Any) -> Any:
        transaction.put("k", "v")
        return coroutine(transaction)

    async def main() -> None:
        async with aio.open() as db:
            for call in [db.transaction(forgets), db.update("k", generator), db.update("k", async_generator)]:
                with pytest.raises(TypeError, match="the function returned"):
                    await call
            assert await db.get("k") is None

    asyncio.run(main())


def error_of(call: Callable[[], object]) -> Any:
    with pytest.raises(errors.Error) as caught:
        call()
    return caught.value


def test_the_codec_decodes_the_values_in_errors_and_for_resolve(db: ringkeep.Node, carts: Any) -> None:
    orders = db.bucket("default", codec="json")
    orders["k"] = {"state": "done"}
    assert error_of(lambda: orders.put("k", 1, if_absent=True)).value == {"state": "done"}
    assert error_of(lambda: orders.delete("k", if_match=1)).value == {"state": "done"}
    assert error_of(lambda: orders.put_many({"k": 1}, if_absent=True)).errors[b"k"].value == {"state": "done"}
    db["k"] = "{"
    assert error_of(lambda: orders.put("k", 1, if_absent=True)).value == b"{"
    for read in [lambda: carts["k"], lambda: carts.read("k").value, lambda: list(carts.scan())]:
        assert error_of(read).siblings == [[1], [2]]
    assert error_of(lambda: carts.get_many(["k"])).errors[b"k"].siblings == [[1], [2]]
    assert db.bucket("carts", codec="json", resolve=lambda siblings: sum(siblings, []))["k"] == [1, 2]

    async def main() -> None:
        async with aio.open() as db:
            names = db.bucket("default", codec="utf8")
            await names.put("k", "Ada")
            await names.put("k", "Bob", if_absent=True)

    assert error_of(lambda: asyncio.run(main())).value == "Ada"


def test_a_call_writes_the_key_that_it_has_read(db: ringkeep.Node, carts: Any) -> None:
    key = bytearray(b"k")

    def reuse(_: Any) -> str:
        key[:] = b"x"
        return "new"

    db.update(key, reuse)
    key[:] = b"k"
    carts.merge(key, reuse)
    assert (db["k"], carts["k"]) == (b"new", "new")


def test_a_url_is_refused_as_a_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    with ringkeep.open("data") as db:
        for url in ["s3://x/y", Path("s3://x/y"), "file:///x"]:
            for call in [ringkeep.open, lambda url: Cluster(1, path=url)]:
                with pytest.raises(errors.InvalidArgument, match="is a URL"):
                    call(url)
    assert [path.name for path in tmp_path.iterdir()] == ["data"]


SECRET = "0123456789abcdef"


@pytest.mark.parametrize("secret", [SECRET * 4, f"-----BEGIN KEY-----\n{SECRET}\n-----END KEY-----\n"])
def test_no_error_shows_a_secret_that_was_given_in_the_wrong_place(secret: Any, db: ringkeep.Node) -> None:
    tls: Any = {"ca": secret, "cert": secret, "key": secret}
    for call in [
        lambda: ringkeep.open(listen="127.0.0.1:0", tls=tls),
        lambda: ringkeep.open(config=secret),
        lambda: ringkeep.open(cluster_name=secret),
        lambda: ringkeep.connect(tls=tls),
        lambda: ringkeep.connect(secret),
        lambda: db.bucket(secret).get("k"),
        lambda: db.get("k", consistency=secret),
    ]:
        assert SECRET not in "".join(traceback.format_exception(error_of(call)))


def test_a_test_cluster_runs_as_long_as_its_client_is_in_use() -> None:
    with Cluster(3).client() as db:
        gc.collect()
        db.put("k", "v", timeout=60)


def test_a_transaction_on_a_killed_node_takes_no_writes() -> None:
    def steps(transaction: Any) -> None:
        cluster.kill(0)
        assert isinstance(error_of(lambda: transaction.put("k", "v")), errors.Closed)

    with Cluster(1) as cluster, pytest.raises(errors.Closed):
        cluster.nodes[0].transaction(steps)
