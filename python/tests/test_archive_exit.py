"""Tests that a process archives its last writes however it ends, or else says so with its exit code."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest
import ringkeep
from conftest import TIMEOUT, free_port
from ringkeep import errors

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs SIGTERM and fork")

PRELUDE = """
import os, ringkeep, signal, subprocess, sys, threading, time
def start():
    global db
    db = ringkeep.from_env("data")
    db.ready()
    db.cluster.wait_archived()
def write_and_terminate():
    db.put("last", "value", timeout=60)
    os.kill(os.getpid(), 15)
    time.sleep(600)
"""
IN_A_THREAD = """
thread = threading.Thread(target=start)
thread.start()
thread.join()
write_and_terminate()
"""
IN_A_CHILD = """
start()
reader, writer = os.pipe()
if child := os.fork():
    db.close()
    os.write(writer, b".")
    sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
os.read(reader, 1)
write_and_terminate()
"""
WITH_A_FATAL_SIGINT = """
signal.signal(signal.SIGINT, signal.SIG_DFL)
signal.signal(signal.SIGTERM, print)
start()
db.put("last", "value", timeout=60)
os.kill(os.getpid(), signal.SIGINT)
time.sleep(600)
"""
WITH_GEVENT = """
from gevent import monkey
monkey.patch_all()
start()
db.put("last", "value", timeout=60)
subprocess.Popen(["sh", "-c", f"sleep 1; kill {os.getpid()}"])
time.sleep(600)
"""
WITH_A_RESET_DURING_A_JOB = """
start()
def job(_):
    db.put("last", "value", timeout=60)
    os.kill(os.getpid(), 15)
    reset.wait()
reset = threading.Event()
db.queue("jobs").push("job")
threading.Thread(target=db.queue("jobs").work, args=[job]).start()
while not ringkeep._ringkeep.are_workers_finishing():
    time.sleep(0.01)
signal.signal(signal.SIGTERM, signal.SIG_DFL)
reset.set()
time.sleep(600)
"""
IN_THE_POOL_OF_GEVENT = """
import gevent.monkey, logging
gevent.monkey.patch_all()
pool = gevent.get_hub().threadpool
pool.apply(start)
pool.apply(ringkeep.log_to, [logging.getLogger()])
"""
IN_MANY_THREADS = """
from concurrent.futures import ThreadPoolExecutor
sys.setswitchinterval(1e-6)
def use(name):
    ringkeep.open(name, archive=f"file://{os.getcwd()}/{name}.archive", partitions=1).close()
list(ThreadPoolExecutor(8).map(use, "abcdefgh"))
"""
WITHOUT_ITS_ARCHIVE = """
start()
os.rename("archive", "moved")
open("archive", "w").close()
db.put("last", "value")
"""
CTRL_C_DURING_THE_CLOSE = """
signal.signal(signal.SIGINT, signal.default_int_handler)
def interrupt():
    while not ringkeep._exit.is_ending: time.sleep(0.01)
    os.kill(os.getpid(), signal.SIGINT)
threading.Thread(target=interrupt, daemon=True).start()
"""
AS_A_CHILD = """
import multiprocessing.popen_fork
if os.fork(): sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
"""
TWO_SIGNALS_DURING_THE_CLOSE = """
signals = signal.SIGUSR1, signal.SIGUSR2
for number in signals: signal.signal(number, lambda *_: sys.exit(0))
def interrupt():
    while not ringkeep._exit.is_ending: time.sleep(0.01)
    for number in signals: os.kill(os.getpid(), number)
threading.Thread(target=interrupt, daemon=True).start()
try: os._exit(0)
finally: os.abort()
"""
SIGTERM_AFTER_THE_MAIN_THREAD = """
def terminate():
    threading.main_thread().join()
    write_and_terminate()
threading.Thread(target=terminate).start()
"""
AWAIT_PARENT = "while kill -0 $PPID; do sleep 1; done"
HOLD_THE_GIL_AFTER_THE_CLOSE = """
import atexit, ctypes
atexit.register(ctypes.PyDLL(None).sleep, 600)
atexit.register(ringkeep._exit.end)
"""


def run(directory: Path, main: str, close_ms: int) -> subprocess.CompletedProcess[str]:
    settings = {"ARCHIVE": (directory / "archive").as_uri(), "PARTITIONS": "4", "TIMEOUTS_CLOSE_MS": str(close_ms)}
    variables = os.environ | {f"RINGKEEP_{name}": value for name, value in settings.items()}
    command = [sys.executable, "-c", PRELUDE + main]
    return subprocess.run(command, cwd=directory, env=variables, capture_output=True, text=True, timeout=2 * TIMEOUT)


@pytest.mark.parametrize(
    ("main", "code"),
    [(IN_A_THREAD, 143), (IN_A_CHILD, 143), (WITH_A_FATAL_SIGINT, -2), (WITH_GEVENT, 143), (WITH_A_RESET_DURING_A_JOB, 143)],
    ids=["in_a_thread", "in_a_child", "with_a_fatal_sigint", "with_gevent", "with_a_reset_during_a_job"],
)
def test_a_signal_without_a_handler_archives_the_store(tmp_path: Path, main: str, code: int) -> None:
    ended = run(tmp_path, main, close_ms=60_000)
    assert ended.returncode == code, ended.stderr
    with ringkeep.open() as db:
        db.cluster.restore(tmp_path / "archive").wait()
        assert db.get("last") == b"value"


IN_A_CHILD_THAT_SKIPS_ATEXIT = """
if os.fork() == 0:
    start()
    db.put("last", "value", timeout=60)
    os._exit(0)
sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
"""
IN_A_HOST_THAT_SKIPS_PYTHON = """
import ctypes
start()
db.put("last", "value", timeout=60)
ctypes.PyDLL(None).exit(0)
"""
AFTER_A_FORK_THAT_SKIPS_PYTHON = """
import ctypes
start()
if ctypes.PyDLL(None).fork() == 0:
    from ringkeep import _exit
    signal.alarm(60)
    _exit.end()
    ringkeep._ringkeep.exit_through(os._exit, 0)
assert os.wait()[1] == 0
db.put("last", "value", timeout=60)
"""
BESIDE_THE_ORPHAN_OF_A_KILLED_PROCESS = """
os.environ["RINGKEEP_EPHEMERAL"] = "true"
reader, writer = os.pipe()
if os.fork() == 0:
    os.close(writer)
    start()
    if os.fork() == 0:
        os.read(reader, 1)
    os.kill(os.getpid(), signal.SIGKILL)
os.wait()
start()
db.put("last", "value", timeout=60)
db.close()
"""
BESIDE_A_SCRIPT_WITHOUT_THE_ARCHIVE = """
os.environ["RINGKEEP_EPHEMERAL"] = "true"
start()
command = [sys.executable, "-c", "import ringkeep; db = ringkeep.from_env('data'); print(flush=True); input()"]
script = subprocess.Popen(command, env=os.environ | {"RINGKEEP_ARCHIVE": "none"}, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
script.stdout.readline()
db.put("last", "value", timeout=60)
db.close()
script.communicate(b"end")
assert os.path.exists("data/attach.archive")
"""
AFTER_A_SCRIPT_WITHOUT_THE_VARIABLES = """
start()
script = "import ringkeep; db = ringkeep.from_env('data'); print(flush=True); input()"
variables = {name: value for name, value in os.environ.items() if not name.startswith("RINGKEEP")}
running = subprocess.Popen([sys.executable, "-c", script], env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
running.stdout.readline()
db.close()
late = subprocess.run([sys.executable, "-c", script], env=variables, capture_output=True, input=b"")
assert b"may not run its node" in late.stderr, late
start()
db.put("last", "value", timeout=60)
db.close()
running.kill()
"""


@pytest.mark.parametrize(
    "main",
    [
        IN_A_CHILD_THAT_SKIPS_ATEXIT,
        IN_A_HOST_THAT_SKIPS_PYTHON,
        AFTER_A_FORK_THAT_SKIPS_PYTHON,
        BESIDE_THE_ORPHAN_OF_A_KILLED_PROCESS,
        BESIDE_A_SCRIPT_WITHOUT_THE_ARCHIVE,
        AFTER_A_SCRIPT_WITHOUT_THE_VARIABLES,
    ],
    ids=["in_a_child", "in_a_host", "after_a_fork_of_c", "beside_an_orphan", "beside_a_script", "after_a_script"],
)
def test_a_normal_end_archives_the_store(tmp_path: Path, main: str) -> None:
    ended = run(tmp_path, main, close_ms=60_000)
    assert ended.returncode == 0, ended.stderr
    with ringkeep.open() as db:
        db.cluster.restore(tmp_path / "archive").wait()
        assert db.get("last") == b"value"


def assert_reports(db: ringkeep.Node, name: str) -> None:
    db.put("key", "value", timeout=TIMEOUT)
    status = db.cluster.status()
    assert status.health == "degraded" and f"another setting {name} or none" in status.notes[0], status


@pytest.mark.parametrize(
    ("name", "other"),
    [("archive", None), ("archive", "other"), ("archive_secret", None), ("archive_secret", "b" * 32), ("archive_caches", False)],
)
def test_a_process_reports_that_the_process_of_its_node_lacks_its_archive(tmp_path: Path, name: str, other: object) -> None:
    reason = "the archive lacks the writes of this process"
    own = {"archive": (tmp_path / "archive").as_uri(), "archive_secret": "a" * 32, "archive_caches": True}
    of_script = own | {name: (tmp_path / "other").as_uri() if other == "other" else other}
    with ringkeep.open(tmp_path / "data", partitions=4, config={key: value for key, value in of_script.items() if value}):
        db = ringkeep.open(tmp_path / "data", attach=True, config=own)
        assert_reports(db, name)
        assert db.cluster.status().archive_lag is None
        with pytest.raises(errors.Timeout, match=reason):
            db.cluster.wait_archived(timeout=0.5)
        with pytest.raises(errors.InvalidArgument, match=reason):
            db.close()


def test_a_script_reports_that_a_command_runs_its_node_without_the_archive(tmp_path: Path) -> None:
    data, archive, address = tmp_path / "data", (tmp_path / "archive").as_uri(), f"127.0.0.1:{free_port()}"
    with ringkeep.open(data, partitions=4, archive=archive, listen=address, seeds=[address], config={"expect": 1}) as db:
        db.put("key", "value", timeout=TIMEOUT)
    with subprocess.Popen([sys.executable, "-m", "ringkeep", "keys", "watch", "--path", data, "key"]) as command:
        try:
            with ringkeep.open(data, attach=True, archive=archive, config={"timeout_ms": 60_000}) as db:
                status = db.cluster.status()
        finally:
            command.terminate()
    assert status.health == "degraded" and "a command with --path" in status.notes[0], status


def test_a_process_may_attach_during_the_rotation_of_the_secret(tmp_path: Path) -> None:
    old, new, archive = "a" * 32, "b" * 32, (tmp_path / "archive").as_uri()
    with ringkeep.open(tmp_path / "data", partitions=4, archive=archive, config={"archive_secret": old}):
        with ringkeep.open(tmp_path / "data", attach=True, archive=archive, config={"archive_secret": f"{new},{old}"}) as db:
            db.cluster.wait_archived(TIMEOUT)


def test_a_process_reports_that_the_process_of_its_node_does_not_sync(tmp_path: Path) -> None:
    with ringkeep.open(tmp_path, partitions=4), ringkeep.open(tmp_path, attach=True, durability="sync") as db:
        assert_reports(db, "durability")


def test_the_program_does_not_confirm_another_archive_than_that_of_its_variables(tmp_path: Path) -> None:
    def wait(archive: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "ringkeep", "archive", "wait", "--path", tmp_path / "data"]
        return subprocess.run(command, env=os.environ | {"RINGKEEP_ARCHIVE": archive}, capture_output=True, text=True)

    archive = (tmp_path / "archive").as_uri()
    with ringkeep.open(tmp_path / "data", partitions=4, archive=archive):
        assert wait(archive).returncode == 0
        other = wait(archive + "2")
    assert other.returncode != 0 and "another setting archive" in other.stderr, other.stderr


def test_threads_open_their_stores_at_once(tmp_path: Path) -> None:
    ended = run(tmp_path, IN_MANY_THREADS, close_ms=60_000)
    assert ended.returncode == 0, ended.stderr


def test_the_pool_of_gevent_gets_no_log_thread_that_would_hold_up_the_exit(tmp_path: Path) -> None:
    ended = run(tmp_path, IN_THE_POOL_OF_GEVENT, close_ms=60_000)
    assert ended.returncode == 1 and "call it in the main thread" in ended.stderr, ended.stderr


@pytest.mark.parametrize(
    "main",
    [
        WITHOUT_ITS_ARCHIVE,
        WITHOUT_ITS_ARCHIVE + "threading.Timer(600, print).start()\nwrite_and_terminate()",
        WITHOUT_ITS_ARCHIVE + "import ctypes\nctypes.PyDLL(None).system(b'kill $PPID; exec >&- 2>&-; " + AWAIT_PARENT + "')",
        WITHOUT_ITS_ARCHIVE + HOLD_THE_GIL_AFTER_THE_CLOSE + "write_and_terminate()",
        WITHOUT_ITS_ARCHIVE + "del db\ntime.sleep(4)",
        WITHOUT_ITS_ARCHIVE + CTRL_C_DURING_THE_CLOSE,
        AS_A_CHILD + WITHOUT_ITS_ARCHIVE + TWO_SIGNALS_DURING_THE_CLOSE,
        WITHOUT_ITS_ARCHIVE + CTRL_C_DURING_THE_CLOSE + SIGTERM_AFTER_THE_MAIN_THREAD,
    ],
    ids=["normal", "forced", "in_native_code", "after_the_close", "dropped", "interrupted", "interrupted_child", "interrupted_sigterm"],
)
def test_a_close_that_fails_at_the_exit_changes_the_exit_code(tmp_path: Path, main: str) -> None:
    ended = run(tmp_path, main, close_ms=2_000)
    assert ended.returncode == 1 and "without archiving" in ended.stderr, ended.stderr


AFTER_A_FAILED_CLOSE = """
import logging
class Handler(logging.Handler):
    def emit(self, record): failed.set()
failed = threading.Event()
logging.getLogger("ringkeep").addHandler(Handler(logging.ERROR))
del db
failed.wait()
# The close ends soon after its message.
time.sleep(1)
"""
IN_A_NEW_CHILD = """
if not os.fork(): sys.exit(0)
os.execvp("sh", ["sh", "-c", f"exit {os.waitstatus_to_exitcode(os.wait()[1])}"])
"""
IN_A_NEW_DIRECTORY = """
os.rename("data", "former")
os.remove("archive")
start()
"""


@pytest.mark.parametrize(("end", "code"), [(IN_A_NEW_CHILD, 0), (IN_A_NEW_DIRECTORY, 1)], ids=["in_a_new_child", "in_a_new_directory"])
def test_a_failed_close_counts_until_the_end_of_its_own_process(tmp_path: Path, end: str, code: int) -> None:
    ended = run(tmp_path, WITHOUT_ITS_ARCHIVE + AFTER_A_FAILED_CLOSE + end, close_ms=10_000)
    assert ended.returncode == code and "Traceback" not in ended.stderr, ended.stderr


def test_since_is_a_past_time(tmp_path: Path) -> None:
    with ringkeep.open(tmp_path / "data", archive=(tmp_path / "archive").as_uri(), partitions=4) as db:
        db.ready(TIMEOUT)
        db.cluster.wait_archived(TIMEOUT, since=time.time())
        for since in (time.time() * 1000, -1.0, float("nan")):
            with pytest.raises(ringkeep.errors.InvalidArgument, match="since"):
                db.cluster.wait_archived(since=since)
