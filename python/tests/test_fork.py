"""A forked child uses the handles of its parent. Locks and claims stay with the parent."""

from __future__ import annotations

import os
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

import pytest
import ringkeep
from conftest import TIMEOUT, Run, free_port

FORKS = 1000 if os.environ.get("TEST_ALL") else 100


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("RINGKEEP_TIMEOUT_MS", "60000")
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("store", ["from_env('data')", "connect(f'ringkeep://{node.address}', timeout=60)"])
def test_the_workers_of_multiprocessing_use_inherited_handles(run: Run, store: str) -> None:
    run(
        f"""
        import asyncio, multiprocessing, os, ringkeep
        node = ringkeep.open(listen="127.0.0.1:0", create=True)
        db = ringkeep.{store}
        other = asyncio.run(ringkeep.aio.{store})
        json, queue, flags = db.bucket("default", codec="json"), db.queue("q"), db.mirror(prefix="flag")
        queue.push("job")
        job, lock = queue.claim(ttl=600), db.lock("lock", ttl=600)

        def work(number):
            os.chdir("/")
            json.put(f"flag{{number}}", number)
            flags.sync()
            assert flags[f"flag{{number}}"] and queue.claim() is None and list(db) and db.cluster.status()
            asyncio.run(other.incr("count"))
            try:
                lock.release()
            except ringkeep.errors.Forked:
                db.close()
                return True

        with multiprocessing.get_context("fork").Pool(2, maxtasksperchild=1) as pool:
            assert all(pool.map(work, range(4), 1))
        job.done(), lock.release()
        assert db["count"] == b"4"
        """
    )


def test_a_child_opens_no_new_store_in_place_of_a_moved_one(run: Run) -> None:
    run(
        """
        import os, pytest, ringkeep
        db = ringkeep.from_env("data")
        db["k"] = "v"
        os.rename("data", "moved")
        if os.fork() == 0:
            with pytest.raises(ringkeep.errors.IoError, match="deleted or moved"):
                db.get("k")
            os._exit(0)
        assert os.wait()[1] == 0 and os.listdir() == ["moved"]
        """
    )


def test_no_child_of_a_busy_parent_hangs() -> None:
    code = f"""if True:
        import os, signal, threading, ringkeep
        db = ringkeep.from_env("data")
        def work():
            while True:
                with db.lock("lock", ttl=600):
                    db.put("value", bytes(1000))
        for _ in range(3):
            threading.Thread(target=work, daemon=True).start()
        for _ in range({FORKS}):
            if os.fork() == 0:
                signal.alarm({int(TIMEOUT)})
                db.incr("count")
                os._exit(0)
            assert os.wait()[1] == 0
        os._exit(int(db["count"]) != {FORKS})
    """
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.mark.parametrize("parent", ["db.close()", "pass"])
def test_a_child_that_closes_all_descriptors_keeps_its_own_sockets(run: Run, parent: str) -> None:
    run(
        f"""
        import asyncio, gc, os, socket, traceback, ringkeep
        db = ringkeep.from_env("data")
        watch, mirror = db.watch(), db.mirror()
        async def count():
            async with ringkeep.aio.from_env("data") as other:
                await other.incr("count")
        asyncio.run(count())
        {parent}

        def daemon(sockets):
            global db, watch, mirror
            os.closerange(3, 1024)
            ends = [end for _ in range(sockets) for end in socket.socketpair()]
            for end in ends:
                end.send(b"input")
            ringkeep.from_env("data").incr("count")
            asyncio.run(count())
            del db, watch, mirror
            gc.collect()
            assert all(end.recv(9, socket.MSG_DONTWAIT) == b"input" for end in ends)

        for sockets in (0, 50):
            if os.fork() == 0:
                try:
                    daemon(sockets)
                except BaseException:
                    traceback.print_exc()
                    os._exit(1)
                os._exit(0)
            assert os.wait()[1] == 0
        assert ringkeep.from_env("data")["count"] == b"5"
        """
    )


APP = """
import celery, ringkeep
db = ringkeep.from_env("data")

def wsgi(environ, start_response):
    start_response("200 OK", [])
    return [b"%d" % db.incr("count")]

folders = {"data_folder_in": "broker", "data_folder_out": "broker"}
app = celery.Celery(broker="filesystem://", broker_transport_options=folders)

@app.task(name="count")
def count():
    return db.incr("count")
"""


def test_gunicorn_may_preload_the_application() -> None:
    Path("app.py").write_text(APP)
    address = f"127.0.0.1:{free_port()}"
    command = [sys.executable, "-m", "gunicorn", "app:wsgi", "--preload", "-w2", "--max-requests=3", "--no-control-socket"]
    with subprocess.Popen([*command, f"-b{address}"], stderr=subprocess.PIPE) as server:
        try:
            assert server.stderr and any(b"Listening" in line for line in server.stderr)
            counts = [int(urllib.request.urlopen(f"http://{address}", timeout=TIMEOUT).read()) for _ in range(10)]
            assert counts == list(range(1, 11))
        finally:
            server.terminate()
            server.communicate()


def test_the_prefork_pool_of_celery_uses_the_store_of_its_module(run: Run) -> None:
    Path("app.py").write_text(APP)
    Path("broker").mkdir()
    run("import app\nfor _ in range(4): app.count.delay()")
    command = [sys.executable, "-m", "celery", "-A", "app", "worker", "--pool=prefork", "--concurrency=2"]
    with ringkeep.from_env("data") as db, subprocess.Popen(command) as worker:
        try:
            deadline = time.monotonic() + TIMEOUT
            while db.get("count") != b"4":
                assert time.monotonic() < deadline and worker.poll() is None
                time.sleep(0.1)
        finally:
            worker.terminate()


def test_the_worker_loop_of_a_child_outlasts_an_outage(run: Run, tmp_path: Path) -> None:
    code = """
        import os, sys, time, ringkeep
        with ringkeep.open(sys.argv[1], listen=sys.argv[2], create=True):
            db = ringkeep.connect("ringkeep://" + sys.argv[2])
            db.queue("mail").push("hello", timeout=60)
        if os.fork() == 0:
            print(next(db.queue("mail").jobs()).value, flush=True)
            os._exit(0)
        time.sleep(6)
        with ringkeep.open(sys.argv[1], listen=sys.argv[2]):
            os.wait()
    """
    assert "hello" in run(code, str(tmp_path), f"127.0.0.1:{free_port()}").stdout


def test_the_forked_child_of_a_handler_ends_with_it(run: Run) -> None:
    script = """
        import os, sys, ringkeep
        def handle(job):
            if (child := os.fork()) == 0:
                sys.exit(7)
            print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
        with ringkeep.open() as db:
            db.queue("mail").push("a")
            db.queue("mail").work(handle, wait=0)
        """
    assert run(script).stdout == "7\n"
