"""A relative path keeps its meaning if the program changes its working directory."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest
import ringkeep
from conftest import TIMEOUT


@pytest.fixture(autouse=True)
def elsewhere(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("RINGKEEP_TIMEOUT_MS", "60000")
    monkeypatch.chdir(tmp_path)
    os.mkdir("elsewhere")


@pytest.fixture
def certificates(monkeypatch: pytest.MonkeyPatch, elsewhere: None) -> None:
    tool("certs", "tls")
    for name, file in [("CA", "ca.pem"), ("CERT", "member.pem"), ("KEY", "member.key.pem")]:
        monkeypatch.setenv(f"RINGKEEP_TLS_{name}", f"tls/{file}")
    monkeypatch.setenv("RINGKEEP_LISTEN", "127.0.0.1:0")
    monkeypatch.setenv("RINGKEEP_CREATE", "true")


def tool(*arguments: str) -> str:
    return subprocess.check_output([sys.executable, "-m", "ringkeep", "tools", *arguments], text=True).strip()


def test_a_takeover_opens_the_same_directory_with_the_same_certificates(certificates: None) -> None:
    first = ringkeep.from_env("data")
    with ringkeep.from_env("data") as second:
        second["k"] = "v"
        os.chdir("elsewhere")
        first.close()
        assert second.get("k") == b"v"
    assert os.listdir() == []


def test_a_token_can_still_be_revoked(certificates: None, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    token = tool("token", "app", "--role", "writer", "--file", "tokens.toml")
    monkeypatch.setenv("RINGKEEP_TLS_TOKENS", "tokens.toml")
    with ringkeep.from_env("data") as node:
        uri = f"ringkeep://{node.address}?tls.ca=tls/ca.pem"
        with ringkeep.connect(uri, token=token) as client:
            os.chdir("elsewhere")
            client["k"] = "v"
            (tmp_path / "tokens.toml").write_text("")
            deadline = time.monotonic() + TIMEOUT
            with pytest.raises(ringkeep.errors.Unauthorized):
                while time.monotonic() < deadline:
                    client.get("k")
                    time.sleep(0.05)
