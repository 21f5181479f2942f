"""Tests inside a host process: forks, exits with running operations, Ctrl-C and import time."""

from __future__ import annotations

import logging
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest
import ringkeep
from conftest import TIMEOUT, Run, free_port

OUTSIDE = 'listen="127.0.0.1:0", seeds=["127.0.0.1:9"]'


def test_an_inherited_node_in_memory_raises_forked_and_a_child_opens_its_own(run: Run) -> None:
    run(
        """
        import os, asyncio, ringkeep
        from ringkeep import aio, errors
        db = ringkeep.open()
        db["k"] = "parent"
        bucket, scan = db.bucket("default"), db.scan()
        mirror = asyncio.run(aio.open()._open())
        pid = os.fork()
        if pid == 0:
            status = 1
            try:
                calls = [lambda: db.get("k"), lambda: db.put("k", "v"), lambda: bucket.get("k"), lambda: next(scan),
                         lambda: db.bucket("b"), db.metrics, db.cluster.status,
                         lambda: asyncio.run(mirror.get("k"))]
                for call in calls:
                    try:
                        call()
                    except errors.Forked:
                        continue
                    raise AssertionError("not forked")
                with ringkeep.open() as own:
                    own["k"] = "child"
                    assert own["k"] == b"child"
                status = 0
            finally:
                os._exit(status)
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 0
        assert db["k"] == b"parent"
        db.close()
        """
    )


def test_a_child_of_fork_exits_cleanly_with_inherited_handles(run: Run) -> None:
    done = run(
        f"""
        import os, sys, threading, time, ringkeep
        db, outside = ringkeep.open(), ringkeep.open({OUTSIDE})
        db["k"] = "v"
        def wait():
            try:
                outside.get("k", timeout=3600)
            except ringkeep.errors.Error:
                pass
        thread = threading.Thread(target=wait)
        thread.start()
        time.sleep(0.05)
        if os.fork() == 0:
            sys.exit(0)
        status = os.waitstatus_to_exitcode(os.wait()[1])
        assert status == 0, status
        assert db["k"] == b"v"
        outside.close(timeout=0)
        thread.join()
        """
    )
    assert done.stderr == ""


def test_a_child_that_drops_a_store_leaves_the_parents_loop_alone(run: Run) -> None:
    run(
        f"""
        import asyncio, gc, os
        from ringkeep import aio, errors
        async def fails(db):
            try:
                await db.get("k", timeout=0.05)
            except (errors.Timeout, errors.QuorumUnavailable):
                return
            raise AssertionError
        async def main():
            db = await aio.open({OUTSIDE})
            await fails(db)
            if os.fork() == 0:
                del db
                gc.collect()
                os._exit(0)
            assert os.waitstatus_to_exitcode(os.wait()[1]) == 0
            await asyncio.wait_for(fails(db), 30)
            await db.close()
        asyncio.run(main())
        """
    )


def test_a_store_of_asyncio_that_is_dropped_leaves_nothing_behind(run: Run) -> None:
    run(
        f"""
        import asyncio, gc, os
        from ringkeep import aio, errors
        async def drop():
            db = await aio.open({OUTSIDE})
            try:
                await db.get("k", timeout=0.01)
            except (errors.Timeout, errors.QuorumUnavailable):
                pass
        async def main():
            await drop()
            before = len(os.listdir("/proc/self/fd"))
            for _ in range(10):
                await drop()
            for _ in range(6000):
                gc.collect()
                await asyncio.sleep(0.01)
                if len(os.listdir("/proc/self/fd")) <= before:
                    return
            raise AssertionError(f"{{before}} descriptors became {{len(os.listdir('/proc/self/fd'))}}")
        asyncio.run(main())
        """
    )


@pytest.mark.parametrize("times", range(3))
def test_exit_with_operations_under_way_is_clean(run: Run, times: int) -> None:
    done = run(
        f"""
        import threading, time, ringkeep
        db = ringkeep.open({OUTSIDE})
        local = ringkeep.open()
        def wait():
            while True:
                try:
                    db.get("k", timeout=3600)
                except ringkeep.errors.Closed:
                    return
        def spin():
            try:
                while True:
                    local.put("k", "v")
                    local.get("k")
            except ringkeep.errors.Closed:
                pass
        for work in (wait, wait, wait, spin, spin):
            threading.Thread(target=work, daemon=True).start()
        time.sleep(0.05)
        """
    )
    assert done.stderr == ""


def test_exit_with_coroutines_under_way_is_clean(run: Run) -> None:
    done = run(
        f"""
        import asyncio
        from ringkeep import aio
        async def main():
            db = await aio.open({OUTSIDE})
            loop = asyncio.get_running_loop()
            loop.tasks = [asyncio.create_task(db.get(f"k{{i}}", timeout=3600)) for i in range(50)]
            await asyncio.sleep(0.01)
        asyncio.run(main())
        """
    )
    assert done.stderr == ""


def test_a_store_that_is_not_closed_is_closed_at_exit(run: Run, tmp_path: os.PathLike[str]) -> None:
    path = os.path.join(tmp_path, "data")
    run("import sys, ringkeep; db = ringkeep.open(sys.argv[1]); db['k'] = 'v'", path)
    run("import sys, ringkeep; db = ringkeep.open(sys.argv[1]); assert db['k'] == b'v'", path)


def test_a_store_that_is_dropped_gives_its_directory_back(run: Run, tmp_path: os.PathLike[str]) -> None:
    run(
        """
        import sys, time, ringkeep
        for _ in range(3):
            for attempt in range(6000):
                try:
                    db = ringkeep.open(sys.argv[1])
                    break
                except ringkeep.errors.Locked:
                    time.sleep(0.01)
            db["k"] = "v"
            del db
        """,
        os.path.join(tmp_path, "data"),
    )


@pytest.mark.parametrize("call", ['db.get("k", timeout=3600)', "db.ready(3600)", "next(cluster.events())"])
def test_ctrl_c_is_noticed_while_an_operation_waits(call: str) -> None:
    code = f"""
import signal, ringkeep
# A shell has its background jobs ignore it, and these tests may be one.
signal.signal(signal.SIGINT, signal.default_int_handler)
with ringkeep.open({OUTSIDE}) as db:
    cluster = db.cluster  # Imports a module. Ctrl-C in an `exec` there makes CPython exit with SIGINT.
    try:
        print("ready", flush=True)
        {call}
    except KeyboardInterrupt:
        print("interrupted", flush=True)
"""
    process = subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    assert process.stdout is not None and process.stdout.readline() == "ready\n"
    time.sleep(0.2)  # Lets the call start waiting. An earlier signal has the same effect.
    os.kill(process.pid, signal.SIGINT)
    out, err = process.communicate(timeout=TIMEOUT)
    assert out == "interrupted\n" and process.returncode == 0, err


def test_a_signal_handler_runs_while_an_operation_waits(run: Run) -> None:
    run(
        f"""
        import signal, ringkeep
        class Alarm(Exception): pass
        def ring(*_): raise Alarm
        signal.signal(signal.SIGALRM, ring)
        with ringkeep.open({OUTSIDE}) as db:
            try:
                signal.setitimer(signal.ITIMER_REAL, 0.1)
                db.get("k", timeout=3600)
            except Alarm:
                pass
            else:
                raise AssertionError("the handler did not run")
        """
    )


def test_other_threads_run_while_an_operation_waits(run: Run) -> None:
    run(
        f"""
        import threading, time, ringkeep
        with ringkeep.open({OUTSIDE}) as db:
            count = 0
            def work():
                global count
                for _ in range(20):
                    time.sleep(0.001)
                    count += 1
                db.close(timeout=0)
            thread = threading.Thread(target=work)
            thread.start()
            try:
                db.get("k", timeout=3600)
            except ringkeep.errors.Closed:
                pass
            assert count == 20, count
            thread.join()
        """
    )


def test_import_is_quick_and_brings_no_more_than_it_needs(run: Run) -> None:
    code = """
        import sys, time
        before = set(sys.modules)
        start = time.process_time()
        import ringkeep
        print((time.process_time() - start) * 1000)
        assert not {"asyncio", "json", "dataclasses", "inspect", "tomllib"} & (set(sys.modules) - before)
        """
    # Ten times the CPU time on an idle machine. That may include time for which the machine stood still, so one
    # of several measurements is enough.
    assert any(float(run(code).stdout) < 500 for _ in range(10))


def test_lazy_imports_are_available(run: Run) -> None:
    run(
        """
        import ringkeep
        assert ringkeep.aio.open and ringkeep.testing.Cluster and ringkeep.Status and ringkeep.ClusterAdmin
        assert {"aio", "testing", "open", "errors"} <= set(dir(ringkeep))
        from ringkeep import *
        for name in ringkeep.__all__:
            getattr(ringkeep, name)
        try:
            ringkeep.nothing
        except AttributeError as error:
            assert "nothing" in str(error)
        else:
            raise AssertionError
        """
    )


def test_opening_and_closing_leaves_nothing_behind(run: Run) -> None:
    run(
        """
        import os, asyncio, time, ringkeep
        from ringkeep import aio
        async def one():
            async with aio.open() as db:
                await db.put("k", "v")
        def cycle():
            with ringkeep.open() as db:
                db["k"] = "v"
            asyncio.run(one())
        def held():
            return [len(os.listdir(f"/proc/self/{kind}")) for kind in ("fd", "task")]
        for _ in range(5):
            cycle()
        before = held()
        for _ in range(50):
            cycle()
        # Tasks of a closed store may end a moment later, and so may idle threads of the runtime.
        for _ in range(600):
            after = held()
            if after[0] <= before[0] and after[1] <= before[1]:
                break
            time.sleep(0.1)
        else:
            raise AssertionError((before, after))
        """
    )


def test_changes_of_the_cluster_are_in_the_log_of_the_program(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "store")
    ringkeep.log_to(logging.getLogger("store"))
    with ringkeep.open() as db:
        db.cluster.create_bucket("logged")
    ringkeep.log_to(None)
    audit = [record for record in caplog.records if record.name == "store.audit"]
    assert any("create_bucket logged" in record.getMessage() and "this process" in record.getMessage() for record in audit)
    with pytest.raises(ringkeep.errors.InvalidArgument, match="loud"):
        ringkeep.log_to(logging.getLogger("store"), "loud")  # type: ignore[arg-type]


def test_a_blocked_log_handler_does_not_delay_the_store() -> None:
    lock = threading.Lock()
    logged: list[str] = []

    class Asking(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            with lock:
                db["logged"] = record.getMessage()
                logged.append(record.getMessage())

    logger = logging.getLogger("asking")
    logger.setLevel(logging.INFO)
    logger.addHandler(Asking())
    with ringkeep.open() as db:
        ringkeep.log_to(logger)
        with lock:
            for number in range(10):
                db.cluster.create_bucket(f"logged{number}")
                db["k"] = "v"
            assert logged == []
        ringkeep.log_to(None)
        assert sum("create_bucket" in message for message in logged) == 10
        assert db["logged"] == logged[-1].encode()


def test_writes_go_on_after_a_moment_without_file_descriptors(run: Run, tmp_path: os.PathLike[str]) -> None:
    run(
        """
        import resource, sys, ringkeep
        resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
        with ringkeep.open(sys.argv[1], memory_bytes=16 << 20, durability="sync") as db:
            db["first"] = "1"
            # With a few left, a new log file can be created, but nothing can be opened after it.
            for left in [0, 1, 2, 3] * 3:
                taken = []
                try:
                    while True:
                        taken.append(open("/dev/null"))
                except OSError:
                    pass
                del taken[:left]
                for number in range(100):
                    try:
                        db.put(f"k{number}", bytes(100_000))
                    except ringkeep.errors.Error:
                        break
                taken.clear()
                db["after"] = "1"
        with ringkeep.open(sys.argv[1]) as db:
            assert db["first"] == db["after"] == b"1"
        """,
        os.path.join(tmp_path, "data"),
    )


CROWD = """
import resource, socket, sys
hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
host, _, port = sys.argv[1].rpartition(":")
family, address = (socket.AF_INET, (host, int(port))) if host else (socket.AF_UNIX, sys.argv[1])
held = [socket.socket(family) for _ in range(300)]
for one in held:
    one.connect(address)
print("connected", flush=True)
sys.stdin.read()
"""


@pytest.mark.parametrize("attach", ["", "attach"])
def test_clients_leave_file_descriptors_to_the_store(run: Run, tmp_path: os.PathLike[str], attach: str) -> None:
    run(
        """
        import resource, subprocess, sys, time, ringkeep
        resource.setrlimit(resource.RLIMIT_NOFILE, (128, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
        # Keeps connections without a handshake for a minute, so that they are there during all writes.
        settings = {"memory_bytes": 16 << 20, "timeouts": {"peer_ms": 120_000}}
        with ringkeep.open(sys.argv[1], listen="127.0.0.1:0", create=True, attach=bool(sys.argv[3]), **settings) as db:
            address = sys.argv[1] + "/attach.sock" if sys.argv[3] else db.address
            crowd = subprocess.Popen([sys.executable, "-c", sys.argv[2], address], stdin=subprocess.PIPE,
                                     stdout=subprocess.PIPE, text=True)
            assert crowd.stdout.readline() == "connected\\n"
            # Connections are there for a moment before the node accepts them.
            while db.metrics()["problem_descriptors_low"] == 0:
                time.sleep(0.01)
            for number in range(50):
                db.put(f"k{number}", bytes(100_000))
            crowd.communicate("")
        """,
        os.path.join(tmp_path, "data"),
        CROWD,
        attach,
    )


def test_a_closed_store_keeps_neither_files_nor_memory(run: Run, monkeypatch: pytest.MonkeyPatch, tmp_path: os.PathLike[str]) -> None:
    # glibc returns memory with its own mapping immediately, and other memory at some later time.
    monkeypatch.setenv("MALLOC_MMAP_THRESHOLD_", "65536")
    run(
        """
        import os, sys, time, ringkeep
        def megabytes():
            with open("/proc/self/statm") as file:
                return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE") >> 20
        for path in (None, sys.argv[1]):
            db = ringkeep.open(path, memory_bytes=4 << 30)
            for number in range(40):
                db[f"k{number}"] = os.urandom(2 << 20)
            full = megabytes()
            db.close()
            # Running operations end first.
            for _ in range(600):
                if megabytes() < full - 60:
                    break
                time.sleep(0.1)
            else:
                raise AssertionError((path, full, megabytes()))
        files = [os.readlink(entry.path) for entry in os.scandir("/proc/self/fd") if os.path.lexists(entry.path)]
        assert not [file for file in files if file.startswith(sys.argv[1])], files
        """,
        os.path.join(tmp_path, "data"),
    )


def test_no_data_file_takes_the_place_of_a_closed_stream(run: Run, tmp_path: Path) -> None:
    code = """
        import contextlib, os, sys, ringkeep
        with ringkeep.open(sys.argv[1], config={"memory_bytes": 64 << 20}) as db:
            os.closerange(0, 3)
            for number in range(5000):
                db.put(str(number), bytes(10_000), timeout=60)
                for stream in range(3):
                    with contextlib.suppress(OSError):
                        os.write(stream, b"a line of the log")
    """
    run(code, str(tmp_path / "data"))
    with ringkeep.open(tmp_path / "data") as db:
        assert sum(value == bytes(10_000) for _, value in db.scan()) == 5000


def test_a_process_that_reads_its_own_directory_keeps_the_lock(run: Run, tmp_path: Path) -> None:
    code = """
        import sys, ringkeep
        try:
            ringkeep.open(sys.argv[1])
        except ringkeep.errors.Locked as error:
            print(error.pid)
    """
    directory = tmp_path / "data"
    with ringkeep.open(directory):
        for name in ("LOCK", "OWNER"):
            (directory / name).read_bytes()
        assert run(code, str(directory)).stdout == f"{os.getpid()}\n"


def test_a_forked_child_does_not_lock_the_directory_of_its_killed_parent(run: Run) -> None:
    run(
        """
        import os, signal, sys, tempfile, time, ringkeep
        path = tempfile.mkdtemp()
        settings = {"attach": True, "create": True, "listen": f"127.0.0.1:{sys.argv[1]}"}
        attached, attach = os.pipe()
        ready, there = os.pipe()
        node = os.fork()
        if node == 0:
            db = ringkeep.open(path, **settings)
            db["k"] = "v"
            os.write(there, b"open")
            os.read(attached, 1)
            child = os.fork()
            if child > 0:
                os.write(there, str(child).encode())
            time.sleep(600)
        assert os.read(ready, 20) == b"open"
        db = ringkeep.open(path, **settings)
        os.write(attach, b"1")
        child = int(os.read(ready, 20))
        os.kill(node, signal.SIGKILL)
        os.waitpid(node, 0)
        try:
            assert db["k"] == b"v"
            assert db.address == settings["listen"]
            os.kill(child, 0)
        finally:
            os.kill(child, signal.SIGKILL)
        db.close()
        """,
        str(free_port()),
    )


def test_git_ignores_a_data_directory_and_one_with_only_that_mark_is_empty(tmp_path: Path) -> None:
    ringkeep.open(tmp_path / "old").close()
    (tmp_path / "new").mkdir()
    assert (tmp_path / "old/.gitignore").rename(tmp_path / "new/.gitignore").read_text() == "*\n"
    ringkeep.open(tmp_path / "new").close()
