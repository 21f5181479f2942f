"""Tests typical uses of redis-py, redis-cli and redis-benchmark with the gateway."""

import os
import shutil
import subprocess
import time

import pytest
import redis

HOST, PORT = os.environ["GATEWAY"].rsplit(":", 1)
#: A client program hangs if the gateway gets none of its commands for this long.
STALL_SECONDS = 120
#: The commands that `commands_processed` sends itself, with its handshake.
OWN_COMMANDS_MAX = 8


@pytest.fixture(params=[2, 3], ids=["resp2", "resp3"])
def client(request):
    with redis.Redis(HOST, int(PORT), protocol=request.param, socket_timeout=120) as client:
        yield client
        for key in client.scan_iter("py:*"):
            client.delete(key)


def test_strings_and_expiry(client):
    assert client.ping() and client.set("py:a", b"\x00\xff") and client.get("py:a") == b"\x00\xff"
    assert client.set("py:a", "1", ex=10_000) and 9_900 <= client.ttl("py:a") <= 10_000
    assert client.persist("py:a") and client.ttl("py:a") == -1
    assert client.set("py:a", "2", get=True) == b"1"
    assert client.mset({"py:b": 1, "py:c": 2}) and client.mget("py:b", "py:x", "py:c") == [b"1", None, b"2"]
    assert client.exists("py:a", "py:b", "py:x") == 2 and client.delete("py:a", "py:x") == 1
    assert client.strlen("py:b") == 1 and client.getrange("py:b", 0, 0) == b"1" and client.type("py:b") == b"string"
    client.set("py:soon", "x", px=30)
    deadline = time.monotonic() + 60
    while client.get("py:soon") is not None:
        assert time.monotonic() < deadline


def test_a_scan_gives_every_key_once(client):
    client.mset({f"py:{number:03}": number for number in range(500)})
    assert [int(key[3:]) for key in client.scan_iter("py:*", count=7)] == list(range(500))
    assert client.dbsize() >= 500


def test_pipelines(client):
    with client.pipeline(transaction=False) as pipeline:
        for number in range(200):
            pipeline.set("py:p", number).get("py:p")
        assert pipeline.execute()[1::2] == [str(number).encode() for number in range(200)]


def test_atomic_changes(client):
    assert client.set("py:lock", "me", nx=True, px=60_000) and client.set("py:lock", "you", nx=True) is None
    assert client.set("py:lock", "you", xx=True, get=True, keepttl=True) == b"me" and client.pttl("py:lock") > 0
    assert client.incr("py:n") == 1 and client.incrby("py:n", 10) == 11 and client.decr("py:n", 2) == 9
    assert client.incrbyfloat("py:n", 0.5) == 9.5 and client.append("py:n", "x") == 4 and client.getdel("py:n") == b"9.5x"


def test_a_pipeline_is_a_transaction_on_any_keys(client):
    with client.pipeline() as pipeline:
        assert pipeline.set("py:{t}a", 1).incr("py:{t}a").expire("py:{t}a", 100).mget("py:{t}a", "py:{t}b").execute() == [
            True,
            2,
            True,
            [b"2", None],
        ]
        assert pipeline.set("py:a", 1).set("py:b", 1).execute() == [True, True]
        with pytest.raises(redis.ResponseError, match="not an integer"):
            pipeline.set("py:{t}a", "x").incr("py:{t}a").execute()
    assert client.get("py:{t}a") == b"x" and client.exists("py:a", "py:b") == 2


def test_optimistic_locking(client):
    client.mset({"py:{bank}ada": 100, "py:{bank}bob": 0})
    runs = []

    def pay(pipeline):
        ada, bob = (int(pipeline.get(f"py:{{bank}}{name}")) for name in ("ada", "bob"))
        runs.append(ada)
        if len(runs) == 1:
            client.decrby("py:{bank}ada", 30)
        pipeline.multi()
        pipeline.set("py:{bank}ada", ada - 10).set("py:{bank}bob", bob + 10)

    assert client.transaction(pay, "py:{bank}ada", "py:{bank}bob") == [True, True]
    assert runs == [100, 70] and client.mget("py:{bank}ada", "py:{bank}bob") == [b"60", b"10"]


def test_information_about_the_server(client):
    assert client.info()["redis_version"] and client.info("server")["tcp_port"] == int(PORT)
    assert client.config_get("save") == {"save": ""}
    assert client.client_setname("me") and client.client_getname() in ("me", b"me") and client.client_id() > 0
    assert "get" in client.command()
    assert client.select(0)


def test_a_cluster_client_finds_its_way():
    with redis.RedisCluster(HOST, int(PORT), socket_timeout=120) as cluster:
        for number in range(50):
            cluster.set(f"py:c{number}", number)
        assert [int(cluster.get(f"py:c{number}")) for number in range(50)] == list(range(50))
        cluster.delete(*(f"py:c{number}" for number in range(50)))


def commands_processed():
    with redis.Redis(HOST, int(PORT), socket_timeout=120) as client:
        return client.info("stats")["total_commands_processed"]


def run(*command, text=None):
    """Runs a client program and returns its output. It may take any time while the gateway gets its commands."""
    assert shutil.which(command[0]), f"{command[0]} is missing; on Debian: apt-get install redis-tools"
    arguments = [command[0], "-h", HOST, "-p", PORT, *command[1:]]
    pipe = subprocess.PIPE
    processed = commands_processed()
    with subprocess.Popen(arguments, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as process:
        while True:
            try:
                output, errors = process.communicate(text, timeout=STALL_SECONDS)
                break
            except subprocess.TimeoutExpired:
                text = None
                before, processed = processed, commands_processed()
                if processed - before <= OWN_COMMANDS_MAX:
                    process.kill()
                    raise
    assert process.returncode == 0, errors
    return output


def test_redis_cli():
    assert run("redis-cli", "set", "py:cli", "a b") == "OK\n"
    assert run("redis-cli", "get", "py:cli") == "a b\n"
    assert run("redis-cli", "-3", "config", "get", "save").split() == ["save"]
    assert run("redis-cli", text="set py:cli x\nget py:cli\ndel py:cli\nnope\n").splitlines()[:3] == ["OK", "x", "1"]
    assert "errors: 0, replies: 3" in run("redis-cli", "--pipe", text="SET py:cli 1\r\nSET py:cli 2\r\nDEL py:cli\r\n")
    run("redis-cli", "set", "py:scan", "1")
    assert run("redis-cli", "--scan", "--pattern", "py:scan") == "py:scan\n"
    run("redis-cli", "del", "py:scan")


@pytest.mark.parametrize("more", [[], ["-P", "16"], ["-3"]], ids=" ".join)
def test_redis_benchmark(more):
    done = run("redis-benchmark", "-c", "8", "-n", "2000", "-r", "100", "-t", "ping,set,get,incr,mset,lpush,lpop,hset", "--csv", *more)
    assert sum(f'"{name}"' in done for name in ("SET", "GET", "INCR", "LPUSH", "LPOP", "HSET")) == 6
