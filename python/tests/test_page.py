"""Tests of the web page and the Redis port of a node opened from Python."""

from __future__ import annotations

import http.client
import logging
import socket
import time
from pathlib import Path

import pytest
from conftest import TIMEOUT, free_port

import ringkeep


def test_a_node_serves_its_page_until_it_is_closed() -> None:
    port = free_port()

    def status(path: str) -> int:
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)
        try:
            connection.request("GET", path)
            return connection.getresponse().status
        finally:
            connection.close()

    with ringkeep.open(admin=f"127.0.0.1:{port}"):
        assert [status(path) for path in ("/", "/ready", "/metrics", "/nowhere")] == [200, 200, 200, 404]
        with pytest.raises(OSError, match=f"admin: cannot listen on 127.0.0.1:{port}"):
            ringkeep.open(admin=f"127.0.0.1:{port}")
    with pytest.raises(ConnectionError):
        status("/health")


def test_an_attached_client_starts_no_page(tmp_path: Path) -> None:
    admin = f"127.0.0.1:{free_port()}"
    with ringkeep.open(tmp_path, attach=True, admin=admin) as first, ringkeep.open(tmp_path, attach=True, admin=admin) as second:
        first.put("k", b"v")
        assert second.get("k") == b"v"


def test_an_attached_client_warns_of_a_port_that_its_node_lacks(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    admin, redis = f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
    ringkeep.log_to(logging.getLogger("store"))
    with ringkeep.open(tmp_path, attach=True, admin=admin), ringkeep.open(tmp_path, attach=True, admin=admin, redis={"listen": redis}):
        deadline = time.monotonic() + TIMEOUT
        while "the port is closed" not in caplog.text and time.monotonic() < deadline:
            time.sleep(0.05)
    ringkeep.log_to(None)
    [warning] = [message for message in caplog.messages if "the port is closed" in message]
    assert "redis.listen" in warning and redis in warning


def test_the_redis_port_moves_with_a_shared_node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    port = free_port()

    def ask(command: bytes) -> bytes:
        with socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT) as connection, connection.makefile("rb") as stream:
            connection.sendall(command + b"\r\n")
            return stream.readline()

    monkeypatch.setenv("RINGKEEP_REDIS_LISTEN", f"127.0.0.1:{port}")
    with ringkeep.from_env(tmp_path) as first, ringkeep.open(tmp_path, attach=True, redis={"listen": f"127.0.0.1:{port}"}) as second:
        assert ask(b"RPUSH jobs a b") == b":2\r\n"
        first.close()
        second.put("k", b"v", timeout=TIMEOUT)
        assert ask(b"LLEN jobs") == b":2\r\n"
