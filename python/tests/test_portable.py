"""Tests the features whose code differs between Unix and Windows. These tests run on both, so they never fork."""

from __future__ import annotations

import asyncio
import ctypes
import json
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import ringkeep
from conftest import TIMEOUT, free_port
from ringkeep import aio, errors

PROGRAM = [sys.executable, "-m", "ringkeep"]
PATIENT_MS = 60_000
IS_WINE = sys.platform == "win32" and hasattr(ctypes.windll.ntdll, "wine_get_version")
#: The program, which asks itself to stop after a line of input.
STOPS_ITSELF = """
import os, signal, sys, threading
from ringkeep.__main__ import main

def stop():
    os.read(0, 1)
    os.kill(*((0, signal.CTRL_BREAK_EVENT) if sys.platform == "win32" else (os.getpid(), signal.SIGTERM)))

threading.Thread(target=stop).start()
sys.exit(main())
"""

Start = Callable[..., subprocess.Popen[str]]


@pytest.fixture
def start() -> Iterator[Start]:
    """Starts processes with pipes, and kills them after the test."""
    processes: list[subprocess.Popen[str]] = []

    def start(*command: str, **options: Any) -> subprocess.Popen[str]:
        processes.append(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, **options))
        return processes[-1]

    yield start
    for process in processes:
        process.kill()
        process.communicate(timeout=TIMEOUT)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[ringkeep.Node]:
    with ringkeep.open(tmp_path / "node", listen="127.0.0.1:0", create=True, timeout_ms=PATIENT_MS) as node:
        node.ready(TIMEOUT)
        yield node


def line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    return str(process.stdout.readline().strip())


def command(node: ringkeep.Node, name: str, *arguments: str) -> list[str]:
    return [*PROGRAM, *name.split(), "--connect", f"ringkeep://{node.address}", "--timeout", "60s", *arguments]


def test_an_attached_process_takes_over_from_a_killed_one(start: Start, tmp_path: Path) -> None:
    code = "import ringkeep, sys; db = ringkeep.open(sys.argv[1], attach=True); db['a'] = '1'; print('open', flush=True); input()"
    first = start(sys.executable, "-c", code, str(tmp_path))
    assert line(first) == "open"
    with pytest.raises(errors.Locked):
        ringkeep.open(tmp_path)
    with ringkeep.open(tmp_path, attach=True, timeout_ms=PATIENT_MS) as db:
        assert db["a"] == b"1"
        db["large"] = bytes(500_000)
        if IS_WINE:
            # Its server can keep the socket of a process that is killed just after a reply.
            time.sleep(1)
        first.kill()
        first.wait(TIMEOUT)
        assert db["large"] == bytes(500_000)
        assert db.incr("count") == 1


def test_an_ephemeral_node_leaves_when_its_process_ends(node: ringkeep.Node, start: Start, tmp_path: Path) -> None:
    settings = {"seeds": node.address, "listen": "127.0.0.1:0", "ephemeral": "true", "timeouts_close_ms": PATIENT_MS}
    settings["archive"] = "none"
    variables = {f"RINGKEEP_{name.upper()}": str(value) for name, value in settings.items()}
    code = "import ringkeep, sys; db = ringkeep.from_env(sys.argv[1]); print('ready', flush=True); input()"
    replica = start(sys.executable, "-c", code, str(tmp_path / "replica"), env=os.environ | variables)
    assert line(replica) == "ready"
    assert len(node.cluster.status().members) == 2
    replica.communicate("\n", TIMEOUT)
    assert replica.returncode == 0
    assert [(member.phase, member.waits_for) for member in node.cluster.status().members] == [("serving", "")]


class LoopWithoutReaders(asyncio.SelectorEventLoop):
    """Lacks the same methods as the default event loop of Windows."""

    def add_reader(self, *_arguments: Any) -> None:  # type: ignore[override]
        raise NotImplementedError

    def remove_reader(self, _fd: Any) -> bool:
        raise NotImplementedError


@pytest.mark.parametrize("factory", [asyncio.new_event_loop, asyncio.SelectorEventLoop, LoopWithoutReaders])
def test_every_event_loop_gets_its_completions(node: ringkeep.Node, factory: Callable[[], asyncio.AbstractEventLoop]) -> None:
    async def count() -> list[int]:
        async with await aio.connect(f"ringkeep://{node.address}", timeout=TIMEOUT) as db:
            together = await asyncio.gather(*(db.incr("count") for _ in range(100)))
            return sorted(together) + [await db.incr("count") for _ in range(100)]

    with asyncio.Runner(loop_factory=factory) as runner:
        assert runner.run(count()) == list(range(1, 201))
    for thread in threading.enumerate():
        if thread.name == "ringkeep-completions":
            thread.join(TIMEOUT)
            assert not thread.is_alive()


def test_a_script_catches_its_own_error() -> None:
    port = free_port()
    script = b"local ok = pcall(error, 'no') return ok and 1 or redis.call('incrby', 'count', 7)"
    with ringkeep.open(config={"redis": {"listen": f"127.0.0.1:{port}"}}, timeout_ms=PATIENT_MS):
        with socket.create_connection(("127.0.0.1", port), TIMEOUT) as connection, connection.makefile("rb") as replies:
            for source in (script, b"return redis.call('incr')"):
                connection.sendall(b"*3\r\n$4\r\nEVAL\r\n$%d\r\n%s\r\n$1\r\n0\r\n" % (len(source), source))
            assert replies.readline() == b":7\r\n"
            assert replies.readline().startswith(b"-ERR")


def test_a_backup_goes_to_a_relative_directory(node: ringkeep.Node, tmp_path: Path) -> None:
    node["key"] = b"\r\n\x1a"
    subprocess.run(command(node, "cluster backup", "a b"), cwd=tmp_path, capture_output=True, check=True, timeout=TIMEOUT)
    del node["key"]
    subprocess.run(command(node, "cluster restore", "a b"), cwd=tmp_path, capture_output=True, check=True, timeout=TIMEOUT)
    assert node["key"] == b"\r\n\x1a"


def test_the_program_runs_a_command_under_a_lock(node: ringkeep.Node) -> None:
    code = "import os, sys; print(os.environ['RINGKEEP_FENCE']); sys.exit(7)"
    locked = command(node, "lock", "job", "--ttl", "60s", "--", sys.executable, "-c", code)
    done = subprocess.run(locked, capture_output=True, timeout=TIMEOUT)
    assert done.returncode == 7 and int(done.stdout) > 0


def test_the_command_ends_if_the_holder_of_its_lock_is_killed(node: ringkeep.Node, start: Start) -> None:
    code = "import time; print('running', flush=True); time.sleep(600)"
    holder = start(*command(node, "lock", "job", "--ttl", "60s", "--", sys.executable, "-c", code))
    assert line(holder) == "running"
    holder.kill()
    # This waits until the command has closed the pipe, too.
    holder.communicate(timeout=TIMEOUT)


def test_the_program_stops_in_order_on_request(start: Start, tmp_path: Path) -> None:
    serve = ["serve", "--create", "--listen", "127.0.0.1:0", "--path", str(tmp_path), "--json"]
    # Only the processes of a console can send it Ctrl-Break, so this one gets its own.
    server = start(sys.executable, "-c", STOPS_ITSELF, *serve, creationflags=getattr(subprocess, "CREATE_NO_WINDOW", 0))
    while json.loads(line(server))["kind"] != "ready":
        pass
    server.communicate("\n", TIMEOUT)
    assert server.returncode == 0
    assert (tmp_path / "STATE").read_text().startswith("clean")


def test_a_client_encrypts_its_backup_with_the_secret_of_the_cluster(tmp_path: Path) -> None:
    secret = "correct-horse-battery-staple-pony"
    port = free_port()
    with ringkeep.open(listen=f"127.0.0.1:{port}", create=True, secret=secret, partitions=4) as node:
        node.ready(TIMEOUT)
        with ringkeep.connect(f"ringkeep://127.0.0.1:{port}", secret=secret) as client:
            client.cluster.backup(tmp_path / "backup").wait()
    with ringkeep.open() as other:
        with pytest.raises(ringkeep.errors.Unauthorized):
            other.cluster.restore(tmp_path / "backup").wait()
        other.cluster.restore(tmp_path / "backup", secret=secret).wait()
