"""Builds a Rust member with the default features of the crate `ringkeep`, and lets it meet members that run the
commands of Redis. All other tests have the feature `redis`, because Cargo unifies the features of a workspace."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
import redis

import ringkeep

TOP = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(TOP / "demo"))

from demo import free_addresses

TIMEOUT = 180
FIRST = {"create": True, "ephemeral": True, "timeout_ms": 60_000}


@pytest.fixture(scope="module")
def program() -> str:
    """The Rust member of the demo, in a directory of its own, so that it does not replace that of the demo."""
    build = ["cargo", "build", "-p", "ringkeep-demo", "--target-dir", "build/without-redis", "--message-format=json"]
    lines = subprocess.run(build, cwd=TOP, stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()
    artifacts = {message["target"]["name"]: message for message in map(json.loads, lines) if "executable" in message}
    assert "ringkeep_node" in artifacts
    assert not {"mlua", "ringkeep_redis"} & artifacts.keys()
    return artifacts["demo-node"]["executable"]


def join(program: str, path: Path, seed: str) -> subprocess.Popen[str]:
    # Only an ephemeral member waits until it has joined.
    variables = os.environ | {"RINGKEEP_EPHEMERAL": "1", "RINGKEEP_ARCHIVE": "none", "RINGKEEP_PROBATION_MS": "1000"}
    variables |= {"RINGKEEP_LISTEN": "127.0.0.1:0", "RINGKEEP_SEEDS": seed}
    pipe = subprocess.PIPE
    return subprocess.Popen([program, path], env=variables, stdin=pipe, stdout=pipe, stderr=pipe, text=True)


def test_it_joins_a_cluster_without_a_redis_port_which_then_gets_none(program: str, tmp_path: Path) -> None:
    seed, port = free_addresses(2)
    with ringkeep.open(tmp_path / "first", listen=seed, **FIRST) as first:
        with join(program, tmp_path / "rust", seed) as member:
            assert member.stdout.readline() == "ready\n"
            assert first.incr("visits") == 1
            with ringkeep.open(listen="127.0.0.1:0", seeds=[seed], redis={"listen": port}) as third:
                third.ready(timeout=TIMEOUT)
                with pytest.raises(redis.RedisError, match="was built without Redis commands"):
                    redis.Redis.from_url(f"redis://{port}", socket_timeout=TIMEOUT).rpush("list", "a")


def test_it_cannot_join_a_cluster_with_a_redis_port(program: str, tmp_path: Path) -> None:
    seed, port = free_addresses(2)
    with ringkeep.open(tmp_path / "first", listen=seed, redis={"listen": port}, **FIRST):
        assert redis.Redis.from_url(f"redis://{port}", socket_timeout=TIMEOUT).rpush("list", "a") == 1
        member = join(program, tmp_path / "rust", seed)
        _, error = member.communicate(timeout=TIMEOUT)
        assert member.returncode != 0
        assert "enable the Cargo feature" in error
