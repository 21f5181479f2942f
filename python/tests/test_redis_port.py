"""The Redis port of a node in this process: limits of scripts, blocking pops, and buckets that evict."""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
import ringkeep
from conftest import TIMEOUT, Run, free_port


@pytest.fixture
def port() -> int:
    return free_port()


@pytest.fixture
def node(port: int) -> Iterator[ringkeep.Node]:
    with ringkeep.open(config={"redis": {"listen": f"127.0.0.1:{port}"}}, timeout_ms=60_000) as node:
        yield node


@pytest.fixture
def client(node: ringkeep.Node, port: int) -> redis.Redis:
    return redis.Redis("127.0.0.1", port, socket_timeout=TIMEOUT, protocol=2)


def test_a_deep_recursion_and_a_long_invalid_script_are_refused(client: redis.Redis) -> None:
    with pytest.raises(redis.ResponseError, match="exceeded its limit"):
        client.eval("local function walk(n) while n == 150000 do end return 1 + walk(n + 1) end return walk(1)", 0)
    with pytest.raises(redis.ResponseError, match="compiling"):
        client.script_load("=" * 1_000_000)


def test_a_blocked_pop_of_several_elements_gets_no_batch_with_a_hole(client: redis.Redis) -> None:
    first, second = (client.connection_pool.get_connection() for _ in range(2))
    for key in "abcde":
        first.send_command("BLMPOP", 0, 1, key, "LEFT", "COUNT", 4)
        time.sleep(0.1)
        second.send_command("BLPOP", key, 0)
        time.sleep(0.1)
        client.rpush(key, *"12345")
        assert b"".join(first.read_response()[1]) in b"12345" and second.read_response()


def test_a_database_with_max_bytes_evicts_collections_with_their_pages(node: ringkeep.Node, client: redis.Redis) -> None:
    client.set("first", 1)
    [name] = (bucket.name for bucket in node.cluster.buckets() if bucket.colocated)
    node.cluster.alter_bucket(name, max_bytes=500_000)
    for number in range(100):
        client.rpush(f"list:{number}", *[bytes(500)] * 100)
    deadline = time.monotonic() + TIMEOUT
    while not 3 <= client.dbsize() <= 10:
        assert time.monotonic() < deadline
        time.sleep(0.1)


def test_a_process_that_runs_a_node_without_its_redis_port_says_so(run: Run, tmp_path: Path, port: int) -> None:
    ringkeep.open(tmp_path, attach=True, config={"redis": {"listen": f"127.0.0.1:{port}"}}).close()
    assert "the Redis port is closed" in run("import ringkeep, sys; ringkeep.from_env(sys.argv[1])", str(tmp_path)).stderr


def test_a_loaded_script_is_known_to_a_port_that_opens_later(tmp_path: Path) -> None:
    port = free_port()
    config = {"redis": {"listen": f"127.0.0.1:{port}"}}
    with ringkeep.open(tmp_path, config=config, timeout_ms=60_000):
        hashes = [redis.Redis("127.0.0.1", port).script_load(f"return {number}") for number in range(4)]
    with ringkeep.open(tmp_path, config=config, timeout_ms=60_000):
        client = redis.Redis("127.0.0.1", port)
        assert client.script_exists(hashes[0], "0" * 40) == [True, False]
        assert client.evalsha(hashes[1], 0) == 1
        assert client.pipeline().evalsha(hashes[2], 0).execute() == [2]
        client.script_flush()
        assert client.script_exists(*hashes) == [False] * 4
        assert client.pipeline().script_load("return 3").evalsha(hashes[3], 0).execute() == [hashes[3], 3]


def test_put_and_delete_refuse_a_collection_of_a_sharded_bucket(port: int) -> None:
    with ringkeep.open(config={"redis": {"listen": f"127.0.0.1:{port}", "bucket": "default"}}, timeout_ms=60_000) as db:
        client = redis.Redis("127.0.0.1", port)
        client.rpush("list", "a")
        with pytest.raises(ringkeep.errors.InvalidArgument):
            db.put("list", "b")
        with pytest.raises(ringkeep.errors.InvalidArgument):
            db.delete("list")
        assert client.lrange("list", 0, -1) == [b"a"]


def test_a_cache_frees_the_pages_of_a_replaced_collection(node: ringkeep.Node, client: redis.Redis) -> None:
    client.rpush("list", *[bytes(500)] * 200)
    node.cluster.alter_bucket("redis0", max_bytes=500_000)
    client.set("list", "v")
    deadline = time.monotonic() + TIMEOUT
    while node.metrics()["cache_bytes"] != len("listv"):
        assert time.monotonic() < deadline
        time.sleep(0.1)


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_commands_on_many_large_values_do_not_hold_them_all(run: Run, port: int, tmp_path: Path) -> None:
    code = """
        import contextlib, pathlib, re, sys, redis, ringkeep
        config = {"redis": {"listen": f"127.0.0.1:{sys.argv[2]}"}, "memory_bytes": 128 << 20, "timeout_ms": 60_000}
        with ringkeep.open(sys.argv[1], config=config):
            client = redis.Redis("127.0.0.1", int(sys.argv[2]), socket_timeout=120)
            keys = list(range(200))
            for key in keys:
                client.set(key, b"v" * 1_000_000), client.hset("h", key, b"v" * 1_000_000)
            for read in (lambda: client.mget(keys), lambda: client.hmget("h", keys)):
                with contextlib.suppress(redis.ResponseError):
                    read()
            assert len(client.hkeys("h")) == 200 and len(client.pipeline().keys().execute()[0]) == 201
            print(re.search(r"VmHWM:\\s+(\\d+)", pathlib.Path("/proc/self/status").read_text())[1])
    """
    assert int(run(code, str(tmp_path), str(port)).stdout) < 200 << 10
