"""Tests `from_env`, with variables that the process sets while it runs."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

import pytest
import ringkeep
from conftest import TIMEOUT, Run, free_port
from ringkeep import aio, errors

SECRET = "0123456789abcdef0123456789abcdef"


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGKEEP_TIMEOUT_MS", "60000")


def test_without_variables_a_directory_is_one_shared_node(tmp_path: Path) -> None:
    with ringkeep.from_env(tmp_path) as first, ringkeep.from_env(tmp_path) as second, ringkeep.from_env() as apart:
        assert [db.incr("visits") for db in (first, second, apart)] == [1, 2, 1]
        assert isinstance(first, ringkeep.Node) and first.address is None


def test_the_variables_make_a_member_or_a_client(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    async def visit(kind: type) -> int:
        async with aio.from_env(tmp_path) as db:
            assert isinstance(db, kind)
            return await db.incr("visits")

    with ringkeep.open(listen="127.0.0.1:0", create=True, secret=SECRET) as first:
        monkeypatch.setenv("RINGKEEP_SECRET", SECRET)
        monkeypatch.setenv("RINGKEEP_LISTEN", "127.0.0.1:0")
        monkeypatch.setenv("RINGKEEP_SEEDS", str(first.address))
        with ringkeep.from_env(tmp_path) as member:
            member.ready(TIMEOUT)
            assert (member.incr("visits"), asyncio.run(visit(aio.Node))) == (1, 2)
            monkeypatch.setenv("RINGKEEP_CONNECT", f"ringkeep://{first.address}")
            with ringkeep.from_env(tmp_path) as client:
                assert isinstance(client, ringkeep.Client)
                assert (client.incr("visits"), asyncio.run(visit(aio.Client))) == (3, 4)
            with ringkeep.connect(f"ringkeep://{first.address}", secret=SECRET, timeout=TIMEOUT) as client:
                assert client.incr("visits") == 5


@pytest.mark.parametrize("end", ["pass", "del db"])
def test_an_ephemeral_member_leaves_when_its_process_ends(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, run: Run, end: str
) -> None:
    with ringkeep.open(listen="127.0.0.1:0", create=True, remove_after_ms=3_600_000, timeout_ms=60_000) as first:
        variables = {"SEEDS": first.address, "LISTEN": "127.0.0.1:0", "EPHEMERAL": "true", "TIMEOUTS_CLOSE_MS": "60000"}
        variables["ARCHIVE"] = "none"
        monkeypatch.setenv("RINGKEEP_PROBATION_MS", "0")
        for name, value in variables.items():
            monkeypatch.setenv(f"RINGKEEP_{name}", str(value))
        run(f"import ringkeep, sys; db = ringkeep.from_env(sys.argv[1]); db.ready(); db.incr('n'); {end}", str(tmp_path))
        # With two members, this needs both.
        assert first.incr("n") == 2


def test_a_misspelt_variable_is_an_error_of_from_env_only(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OTHER", "\udcff")
    monkeypatch.setenv("RINGKEEP_SEED", "app.internal:7400")
    with pytest.raises(errors.InvalidArgument, match="Did you mean RINGKEEP_SEEDS"):
        ringkeep.from_env()
    ringkeep.open().close()


def test_an_attached_handle_lists_what_its_node_knows_now(tmp_path: Path) -> None:
    seed = f"127.0.0.1:{free_port()}"
    options: dict[str, Any] = {"attach": True, "listen": "127.0.0.1:0", "seeds": [seed], "config": {"timeout_ms": 60_000}}
    with ringkeep.open(tmp_path, **options) as node, ringkeep.open(tmp_path, **options) as attached:
        with ringkeep.open(listen=seed, create=True, partitions=8):
            node.ready(TIMEOUT)
            assert [bucket.name for bucket in attached.cluster.buckets()] == ["default"]
            node.cluster.create_bucket("later")
            assert [bucket.name for bucket in attached.cluster.buckets()] == ["default", "later"]
            assert len(attached.cluster.ring()) == 8
