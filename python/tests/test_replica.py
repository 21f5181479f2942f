"""Tests the process of a replica: its wait, its end, and its log, without any code for them in the application."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest
import ringkeep
from conftest import TIMEOUT, free_port

OPEN = "import ringkeep, time\ndb = ringkeep.from_env('data')\n"
SERVE = "def serve():\n  print('serving', flush=True)\n  time.sleep(600)\n"


class Platform:
    """Starts processes that join a member of this process. They share one directory and one log."""

    def __init__(self, directory: Path, first: ringkeep.Node) -> None:
        self.directory = directory
        self.first = first
        self.others: list[ringkeep.Node] = []
        self.processes: list[subprocess.Popen[bytes]] = []

    def add_member(self) -> None:
        """Adds a second member. A third one is ready only after its probation."""
        seeds = [str(self.first.address)]
        self.others.append(ringkeep.open(self.directory / "second", listen="127.0.0.1:0", seeds=seeds))
        self.others[-1].ready(TIMEOUT)

    def start(self, *arguments: str, wrapper: tuple[str, ...] = (), **settings: str) -> subprocess.Popen[bytes]:
        usual = {"seeds": str(self.first.address), "listen": "127.0.0.1:0", "ephemeral": "true", "probation_ms": "0"}
        usual["archive"] = "none"
        patient = {"timeout_ms": "60000", "timeouts_close_ms": "60000"}
        variables = {f"RINGKEEP_{name.upper()}": value for name, value in (usual | patient | settings).items()}
        with (self.directory / "log").open("a") as log:
            command = [*wrapper, sys.executable, *arguments]
            process = subprocess.Popen(
                command, cwd=self.directory, env=os.environ | variables, stdout=log, stderr=log, process_group=0
            )
        self.processes.append(process)
        return process

    def log(self) -> str:
        return (self.directory / "log").read_text()

    def until(self, probe: Callable[[], object]) -> None:
        deadline = time.monotonic() + TIMEOUT
        while not probe():
            assert time.monotonic() < deadline, self.log()
            time.sleep(0.05)

    def until_logged(self, text: str, times: int = 1) -> None:
        self.until(lambda: self.log().count(text) >= times)

    def members(self) -> list[str]:
        return [member.id for member in self.first.cluster.status().members]

    def assert_hands_over(self, process: subprocess.Popen[bytes], exit_code: int) -> None:
        assert len(self.members()) == len(self.others) + 2
        process.terminate()
        assert process.wait(TIMEOUT) == exit_code, self.log()
        self.until(lambda: len(self.members()) == len(self.others) + 1)
        assert "WARNING ringkeep" not in self.log() and "ERROR" not in self.log()


@pytest.fixture
def platform(tmp_path: Path) -> Iterator[Platform]:
    # It never removes a member.
    settings = {"remove_after_ms": 3_600_000, "probation_ms": 3_600_000, "timeout_ms": 60_000}
    with ringkeep.open(tmp_path / "first", listen="127.0.0.1:0", create=True, partitions=8, config=settings) as first:
        first.put("key", "value")
        platform = Platform(tmp_path, first)
        yield platform
        for process in platform.processes:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()
        for node in platform.others:
            node.close()


@pytest.mark.parametrize(
    "main",
    [
        "serve()",
        "while True:\n  try: serve()\n  except BaseException: pass",
        "import threading\nthreading.Timer(1, serve).start()",
        "import asyncio\nasync def main():\n  print('serving', flush=True)\n  await asyncio.sleep(600)\nasyncio.run(main())",
        "import ctypes\nctypes.PyDLL(None).system(b'echo serving; while kill -0 $PPID 2>&-; do sleep 1; done')",
        "import atexit, ctypes\natexit.register(ctypes.PyDLL(None).sleep, 600)\nserve()",
    ],
    ids=["sleeps", "catches_everything", "has_a_thread", "asyncio", "holds_the_gil_in_native_code", "holds_it_at_exit"],
)
def test_sigterm_hands_over(platform: Platform, main: str) -> None:
    process = platform.start("-c", OPEN + SERVE + main)
    platform.until_logged("serving")
    platform.assert_hands_over(process, 143)


def test_sigterm_ends_a_child_right_after_its_fork(platform: Platform) -> None:
    main = """
import os, signal
for _ in range(20):
  child = os.fork()
  if not child: time.sleep(600)
  os.kill(child, signal.SIGTERM)
  assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == -signal.SIGTERM
"""
    assert platform.start("-c", OPEN + main).wait(TIMEOUT) == 0, platform.log()


def test_a_handler_of_the_application_stays(platform: Platform) -> None:
    handler = "import signal, sys\nsignal.signal(signal.SIGTERM, lambda *_: sys.exit(7))\n"
    process = platform.start("-c", handler + OPEN + SERVE + "serve()")
    platform.until_logged("serving")
    platform.assert_hands_over(process, 7)


AT_IMPORT = OPEN + "app = Starlette()"
IN_LIFESPAN = """
import contextlib, ringkeep.aio

@contextlib.asynccontextmanager
async def lifespan(app):
    app.state.db = await ringkeep.aio.from_env("data")
    yield

app = Starlette(lifespan=lifespan)
"""
THREAD = "import threading\nthreading.Timer(600, print).start()"
WRAP_HANDLER = "import signal; previous = signal.signal(signal.SIGTERM, lambda *arguments: previous(*arguments)); "
BEHIND_ITS_OWN_HANDLER = IN_LIFESPAN.replace("app.state.db", WRAP_HANDLER + "app.state.db")


@pytest.mark.parametrize(
    ("app", "workers", "exit_code"),
    [(AT_IMPORT, 1, 143), (AT_IMPORT, 2, 0), (IN_LIFESPAN, 1, 0), (BEHIND_ITS_OWN_HANDLER, 1, 0), (IN_LIFESPAN + THREAD, 1, 143)],
    ids=["at_import", "with_workers", "in_lifespan", "behind_its_own_handler", "beside_a_thread"],
)
def test_plain_uvicorn_hands_over(platform: Platform, app: str, workers: int, exit_code: int) -> None:
    (platform.directory / "app.py").write_text("from starlette.applications import Starlette\n" + app)
    options = [f"--port={free_port()}", f"--workers={workers}", "--timeout-worker-healthcheck=120"]
    process = platform.start("-m", "uvicorn", "app:app", *options)
    platform.until_logged("Application startup complete", workers)
    platform.assert_hands_over(process, exit_code)


@pytest.mark.parametrize("app", [AT_IMPORT, IN_LIFESPAN], ids=["at_import", "in_lifespan"])
@pytest.mark.parametrize("moment", ["before_the_close", "after_it"])
def test_native_code_cannot_hold_the_process_after_uvicorn(platform: Platform, app: str, moment: str) -> None:
    hook = "import atexit, ctypes\natexit.register(ctypes.PyDLL(None).sleep, 600)\n"
    app = f"from starlette.applications import Starlette\n{app}\n"
    # The last hook runs first.
    (platform.directory / "app.py").write_text(app + hook if moment == "before_the_close" else hook + app)
    process = platform.start("-m", "uvicorn", "app:app", f"--port={free_port()}")
    platform.until_logged("Application startup complete")
    platform.assert_hands_over(process, 143)


def test_sigterm_ends_a_process_that_hangs_after_ctrl_c_has_ended_uvicorn(platform: Platform) -> None:
    hook = "import atexit, ctypes\natexit.register(ctypes.PyDLL(None).system, b'echo hanging; while kill -0 $PPID 2>&-; do sleep 1; done')\n"
    (platform.directory / "app.py").write_text(hook + "from starlette.applications import Starlette\n" + AT_IMPORT)
    process = platform.start("-m", "uvicorn", "app:app", f"--port={free_port()}")
    platform.until_logged("Application startup complete")
    process.send_signal(signal.SIGINT)
    platform.until_logged("hanging")
    process.terminate()
    assert process.wait(TIMEOUT) == 143, platform.log()


STOPS_ITS_SERVER = """
import asyncio, contextlib, uvicorn
from starlette.applications import Starlette

@contextlib.asynccontextmanager
async def lifespan(app):
    asyncio.get_running_loop().call_later(1, setattr, server, "should_exit", True)
    yield
    # Long enough for the thread that watches the server.
    await asyncio.sleep(2)

server = uvicorn.Server(uvicorn.Config(Starlette(lifespan=lifespan), port=0))
server.run()
db.queue("jobs").push("a later job")
db.queue("jobs").work(lambda job: print("has worked"), wait=1)
"""


def test_a_server_that_ends_without_a_signal_stops_no_worker(platform: Platform) -> None:
    assert platform.start("-c", "import uvicorn\n" + OPEN + STOPS_ITS_SERVER).wait(TIMEOUT) == 0, platform.log()
    assert "has worked" in platform.log()


STREAMS = """
import asyncio

async def asgi(scope, receive, send):
    print("streaming", flush=True)
    await asyncio.sleep(600)

def wsgi(environ, start_response):
    print("streaming", flush=True)
    time.sleep(600)
"""


UVICORN = "uvicorn app:asgi --lifespan=off --port={}"
GUNICORN = "gunicorn app:wsgi -t0 --graceful-timeout=600 --no-control-socket -b127.0.0.1:{}"
OWN_METHOD = (
    "import signal, types; server = signal.getsignal(signal.SIGTERM).__self__; "
    "signal.signal(signal.SIGTERM, types.MethodType(lambda self, *_: setattr(self, 'should_exit', True), server)); "
)


@pytest.mark.parametrize(
    ("server", "wrapper"),
    [(UVICORN, ""), (UVICORN, WRAP_HANDLER), (UVICORN, OWN_METHOD), (GUNICORN, "")],
    ids=["uvicorn", "behind_its_own_handler", "with_its_own_method", "gunicorn"],
)
def test_a_server_that_waits_for_a_stream_hands_over_meanwhile(platform: Platform, server: str, wrapper: str) -> None:
    (platform.directory / "app.py").write_text(OPEN + STREAMS.replace("print(", wrapper + "print(", 1))
    port = free_port()
    process = platform.start("-m", *server.format(port).split())
    platform.until_logged(f"http://127.0.0.1:{port}")
    with socket.create_connection(("127.0.0.1", port)) as stream:
        stream.sendall(b"GET / HTTP/1.1\r\nhost: app\r\n\r\n")
        platform.until_logged("streaming")
        process.terminate()
        platform.until(lambda: len(platform.members()) == 1)
        assert process.poll() is None


def test_celery_hands_over_during_a_long_task(platform: Platform) -> None:
    tasks = "import celery\napp = celery.Celery(broker='memory://')\n@app.task\n" + SERVE + "serve.delay()"
    (platform.directory / "app.py").write_text(OPEN + tasks)
    process = platform.start("-m", "celery", "-A", "app", "worker", "-c1")
    platform.until_logged("serving")
    process.terminate()
    platform.until(lambda: len(platform.members()) == 1)
    assert process.poll() is None


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
@pytest.mark.parametrize(("family", "address"), [("AF_INET", ("127.0.0.1", 0)), ("AF_UNIX", "")])
def test_a_replica_without_an_archive_refuses_a_first_open_while_it_serves(platform: Platform, family: str, address: object) -> None:
    listen = f"""
import ringkeep, socket
server = socket.create_server({address!r}, family=socket.{family})
client = socket.socket(socket.{family})
client.connect(server.getsockname())
"""
    accept = "accepted = server.accept()\n"
    assert platform.start("-c", listen + accept + OPEN).wait(TIMEOUT) == 1
    assert "serves requests before it has opened its store" in platform.log()
    assert platform.start("-c", listen + OPEN + accept + OPEN).wait(TIMEOUT) == 0, platform.log()


def probe(port: int) -> int:
    """Returns the status, once the server has closed the connection."""
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
        return int(connection.makefile("rb").read().split()[1])


OPENS_AT_A_SIGNAL = """
import ringkeep, signal, threading
signal.signal(signal.SIGURG, lambda *_: threading.Timer(1, ringkeep.from_env, ["data"]).start())

async def asgi(scope, receive, send):
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body"})

def wsgi(environ, start_response):
    start_response("200 OK", [])
    return []
"""


@pytest.mark.parametrize("server", [UVICORN, GUNICORN], ids=["uvicorn", "gunicorn"])
def test_an_idle_server_without_an_archive_refuses_a_first_open(platform: Platform, server: str) -> None:
    (platform.directory / "app.py").write_text(OPENS_AT_A_SIGNAL)
    port = free_port()
    process = platform.start("-m", *server.format(port).split())
    platform.until_logged(f"http://127.0.0.1:{port}")
    assert probe(port) == 200
    os.killpg(process.pid, signal.SIGURG)
    platform.until_logged("serves requests before it has opened its store")


OPENS_IN_A_TASK = """
import asyncio, ringkeep.aio

async def asgi(scope, receive, send):
    if scope["type"] == "lifespan":
        asgi.opening = asyncio.create_task(ringkeep.aio.from_env("data"))
        await send({"type": "lifespan.startup.complete"})
        await asyncio.sleep(600)
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body"})
"""


@pytest.mark.parametrize("wrapper", ["", WRAP_HANDLER], ids=["plain", "behind_its_own_handler"])
def test_a_server_that_does_not_await_its_open_answers_with_503_until_then(platform: Platform, wrapper: str) -> None:
    (platform.directory / "app.py").write_text(OPENS_IN_A_TASK.replace("asgi.opening", wrapper + "asgi.opening"))
    port, seed = free_port(), f"127.0.0.1:{free_port()}"
    platform.start("-m", "uvicorn", "app:asgi", f"--port={port}", seeds=seed)
    platform.until_logged(f"http://127.0.0.1:{port}")
    assert probe(port) == 503
    with ringkeep.open(platform.directory / "seed", listen=seed, create=True, partitions=8):
        platform.until(lambda: probe(port) == 200)


def test_sigterm_ends_an_open_that_uvicorn_has_left_to_a_thread(platform: Platform) -> None:
    in_a_thread = OPENS_IN_A_TASK.replace("ringkeep.aio.from_env(", "asyncio.to_thread(ringkeep.from_env, ")
    (platform.directory / "app.py").write_text(in_a_thread.replace("await asyncio.sleep(600)", "return await receive()"))
    archive = (platform.directory / "archive").as_uri()
    process = platform.start("-m", "uvicorn", "app:asgi", f"--port={free_port()}", seeds="127.0.0.1:1", archive=archive, secret="a" * 32)
    platform.until_logged("Uvicorn running")
    platform.until((platform.directory / "data/attach.sock").exists)
    process.terminate()
    assert process.wait(TIMEOUT) in (0, 143), platform.log()


HAS_A_CLIENT_OF_METRICS = """
import socket
server = socket.create_server(("127.0.0.1", 0))
ends = socket.create_connection(server.getsockname()), server.accept()
"""


def test_a_worker_of_gunicorn_may_inherit_a_client_of_another_port(platform: Platform) -> None:
    (platform.directory / "gunicorn.conf.py").write_text(HAS_A_CLIENT_OF_METRICS)
    (platform.directory / "app.py").write_text(OPEN + "print('opened')" + STREAMS)
    platform.start("-um", "gunicorn", "app:wsgi", "-t0", "--no-control-socket", f"-b127.0.0.1:{free_port()}")
    platform.until_logged("opened\n")


@pytest.mark.parametrize("seeds", [[], ["127.0.0.1:1"]], ids=["none", "others"])
def test_a_replica_does_not_attach_to_a_script_without_its_seeds(platform: Platform, seeds: list[str]) -> None:
    with ringkeep.open(platform.directory / "data", attach=True, listen="127.0.0.1:0", create=not seeds, seeds=seeds):
        assert platform.start("-c", OPEN, timeout_ms="3000").wait(TIMEOUT) == 1
    assert "this process would be apart from its cluster" in platform.log()


def test_a_script_without_the_seeds_does_not_run_a_member(platform: Platform) -> None:
    process = platform.start("-c", OPEN + SERVE + "serve()")
    platform.until_logged("serving")
    process.kill()
    process.wait()
    with pytest.raises(ringkeep.errors.InvalidArgument, match="lacks the setting seeds"):
        ringkeep.from_env(platform.directory / "data")


def test_a_script_does_not_make_a_server_leave(platform: Platform) -> None:
    seeds = [str(platform.first.address)]
    with ringkeep.open(platform.directory / "data", listen="127.0.0.1:0", seeds=seeds, ephemeral=True) as server:
        server.ready(TIMEOUT)
        assert platform.start("-c", OPEN, wait_for_ready="false", timeouts_close_ms="600000").wait(TIMEOUT) == 0
        assert len(platform.members()) == 2


POOL = """
import multiprocessing

def count(timeout):
    return db.incr("count", timeout=timeout)

with multiprocessing.get_context("fork").Pool(1) as pool:
    pool.apply(count, [60])
    db.close()
    time.sleep(1)
    pool.apply(count, [2])
"""


def test_a_forked_child_does_not_join_again_after_its_parent_has_left(platform: Platform) -> None:
    assert platform.start("-c", OPEN + POOL).wait(TIMEOUT) == 1
    assert "call from_env after the fork" in platform.log()
    platform.until(lambda: len(platform.members()) == 1)


ATTACHING_CHILDREN = """
import os

def attach_again_and_again():
    while True:
        if os.fork() == 0:
            try:
                db.get("key")
                print("attached", flush=True)
            finally:
                os._exit(0)
        os.wait()

for _ in range(3):
    if os.fork() == 0:
        attach_again_and_again()
"""


def test_children_that_attach_during_a_handover_do_not_cancel_it(platform: Platform) -> None:
    process = platform.start("-Wignore", "-c", OPEN + ATTACHING_CHILDREN + SERVE + "serve()")
    try:
        platform.until_logged("serving")
        platform.until_logged("attached", 3)
        platform.assert_hands_over(process, 143)
        assert platform.first.get("key") == b"value"
    finally:
        os.killpg(process.pid, signal.SIGKILL)


def test_a_reload_of_gunicorn_keeps_the_member(platform: Platform) -> None:
    (platform.directory / "app.py").write_text("import time\ntime.sleep(4)\n" + OPEN + "print('opened')" + STREAMS)
    port = free_port()
    process = platform.start("-um", "gunicorn", "app:wsgi", "-t0", "--no-control-socket", f"-b127.0.0.1:{port}")
    platform.until_logged("opened")
    members = platform.members()
    with socket.create_connection(("127.0.0.1", port)) as stream:
        stream.sendall(b"GET / HTTP/1.1\r\nhost: app\r\n\r\n")
        platform.until_logged("streaming")
        process.send_signal(signal.SIGHUP)
        platform.until_logged("opened", 2)
        assert platform.members() == members


DRAINS = OPEN + SERVE + """
import signal
def drain(*arguments):
    try:
        previous(*arguments)
    except SystemExit:
        pass
previous = signal.signal(signal.SIGTERM, drain)
serve()
"""


def test_a_new_process_lets_a_node_that_has_left_join_again(platform: Platform) -> None:
    old = platform.start("-c", DRAINS)
    platform.until_logged("serving")
    old.terminate()
    platform.until(lambda: len(platform.members()) == 1)
    platform.start("-c", OPEN + SERVE + "serve()")
    platform.until_logged("serving", 2)
    assert len(platform.members()) == 2 and old.poll() is None


def test_a_draining_process_that_takes_the_node_over_leaves_again(platform: Platform) -> None:
    workers = []
    for count in (1, 2):
        workers.append(platform.start("-c", DRAINS))
        platform.until_logged("serving", count)
    for worker in workers:
        worker.terminate()
    platform.until(lambda: len(platform.members()) == 1)
    epoch = platform.first.cluster.status().epoch
    workers[0].kill()
    platform.until(lambda: platform.first.cluster.status().epoch > epoch and len(platform.members()) == 1)


def test_a_failed_handover_is_logged_while_the_application_drains(platform: Platform) -> None:
    process = platform.start("-c", DRAINS, seeds="", create="true")
    platform.until_logged("serving")
    process.terminate()
    platform.until_logged("ERROR ringkeep: this node closes without having handed over")


CONTAINER = ("unshare", "--pid", "--fork", "--mount-proc", "--kill-child")
needs_container = pytest.mark.skipif(
    subprocess.run(" ".join([*CONTAINER, "true"]), shell=True, capture_output=True).returncode != 0,
    reason="the tests of process 1 need root",
)


@needs_container
def test_process_1_hands_over_although_its_child_shares_the_node(platform: Platform) -> None:
    child = f"subprocess.Popen([sys.executable, '-c', {OPEN + SERVE + 'serve()'!r}], stdout=subprocess.PIPE)"
    script = f"{OPEN}import os, subprocess, sys\n{child}.stdout.readline()\nos.kill(1, 15)\ntime.sleep(600)"
    assert platform.start("-c", script, wrapper=CONTAINER).wait(TIMEOUT) == 143, platform.log()
    platform.until(lambda: len(platform.members()) == 1)


@needs_container
def test_a_replica_behind_a_shell_is_refused(platform: Platform) -> None:
    process = platform.start("-c", OPEN, wrapper=(*CONTAINER, "sh", "-c", '"$@"; exit', "-"), seeds="app.invalid:1")
    assert process.wait(TIMEOUT) == 1
    assert "process 1 is a shell that ignores SIGTERM" in platform.log()
    assert not (platform.directory / "data").exists()


def test_an_interrupted_wait_keeps_the_member_for_the_next_process(platform: Platform) -> None:
    platform.add_member()
    workers = [platform.start("-c", OPEN + "print('serving')", probation_ms="3600000") for _ in range(2)]
    platform.until_logged("INFO ringkeep: this replica is not ready yet")
    members = platform.members()
    for worker in workers:
        worker.send_signal(signal.SIGINT)
    assert all(worker.wait(TIMEOUT) != 0 for worker in workers)
    assert "serving\n" not in platform.log()

    platform.start("-c", OPEN + SERVE + "serve()")
    platform.until_logged("serving\n")
    assert platform.members() == members


def test_sigterm_ends_the_wait_and_the_membership(platform: Platform) -> None:
    platform.add_member()
    process = platform.start("-c", OPEN, probation_ms="3600000")
    platform.until_logged("not ready yet")
    platform.assert_hands_over(process, 143)


def test_an_option_turns_the_wait_off(platform: Platform) -> None:
    process = platform.start("-c", "import ringkeep; ringkeep.from_env(wait_for_ready=False)", seeds="127.0.0.1:1")
    assert process.wait(TIMEOUT) == 0


def test_a_replica_with_another_secret_waits_and_says_why(platform: Platform) -> None:
    with ringkeep.open(listen="127.0.0.1:0", create=True, secret="0123456789abcdef" * 2) as old:
        process = platform.start("-c", OPEN, seeds=str(old.address), secret="fedcba9876543210" * 2)
        platform.until_logged("WARNING ringkeep: this node does not belong to a cluster yet")
        assert "secret" in platform.log() and process.poll() is None


def test_losses_reach_the_log_without_log_to(platform: Platform) -> None:
    process = platform.start("-c", "import logging; logging.basicConfig()\n" + OPEN + SERVE + "db.ready(120); serve()")
    platform.until_logged("serving")
    platform.first.close()
    platform.until_logged("ERROR:ringkeep.deployment:the majority is lost")
    process.terminate()
    platform.until_logged("ERROR:ringkeep.deployment:this node closes without having handed over 8 partitions")

    platform.start("-c", OPEN, path="other", seeds="", create="true")
    platform.until_logged("WARNING ringkeep: a new, empty cluster was created")


def test_a_system_check_of_django_asks_for_the_line_in_wsgi_py(tmp_path: Path) -> None:
    def check() -> str:
        return subprocess.run([sys.executable, tmp_path / "manage.py", "check"], capture_output=True, text=True).stderr

    subprocess.run([sys.executable, "-m", "django", "startproject", "shop", tmp_path], check=True)
    with (tmp_path / "shop/settings.py").open("a") as settings:
        print('CACHES = {"default": {"BACKEND": "ringkeep.django.RingkeepCache", "LOCATION": "data"}}', file=settings)
    assert "ringkeep.W001" in check()
    with (tmp_path / "shop/wsgi.py").open("a") as wsgi:
        print('import ringkeep\ndb = ringkeep.from_env("data")', file=wsgi)
    assert check() == ""


def test_a_restore_gives_a_queue_that_is_in_use_the_jobs_of_its_point(tmp_path: Path) -> None:
    with ringkeep.open(tmp_path / "data", archive=(tmp_path / "archive").as_uri(), partitions=4) as db:
        db.ready(TIMEOUT)
        queue = db.queue("mail", max_attempts=1)
        for value in ("dead", "claimed", "waiting"):
            queue.push(value)
        queue.push("delayed", delay=3600)
        claims = [queue.claim(ttl=600), queue.claim(ttl=600)]
        assert claims[0] is not None
        claims[0].release()
        db.cluster.wait_archived()
        at = datetime.now(UTC)
        queue.push("later")
        db.cluster.wait_archived()
        for _ in range(2):
            db.cluster.restore(at=at, replace=True).wait()
        values = []
        while job := queue.claim():
            with job:
                values.append(job.value)
        assert values == [b"claimed", b"waiting"]
        assert [job.value for job in queue.dead()] == [b"dead"]
        assert (queue.stats().waiting, queue.stats().dead) == (1, 1)


def test_a_restore_whose_store_has_closed_may_have_changed_keys(tmp_path: Path) -> None:
    with ringkeep.open(tmp_path / "data", partitions=4) as db:
        db.put("key", "old")
        db.cluster.backup(tmp_path / "backup").wait()
        restore = db.cluster.restore(tmp_path / "backup", replace=True)
    with pytest.raises(ringkeep.errors.Closed) as raised:
        restore.wait()
    assert raised.value.maybe_applied


@pytest.mark.skipif(sys.platform == "win32" or os.geteuid() != 0, reason="needs root")
def test_files_that_root_creates_belong_to_the_owner_of_their_directory(tmp_path: Path) -> None:
    os.chown(tmp_path, 65534, 65534)
    for _ in range(2):
        with ringkeep.open(tmp_path / "data", archive=(tmp_path / "archive").as_uri(), partitions=4) as db:
            db.ready(TIMEOUT)
            db.incr("runs")
    assert [path for path in tmp_path.rglob("*") if path.lstat().st_uid != 65534] == []


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_our_threads_leave_signals_to_the_application(platform: Platform) -> None:
    main = """
import glob, os, pathlib, re, signal
def takers():
  texts = [pathlib.Path(path).read_text() for path in glob.glob("/proc/self/task/*/status")]
  ours = [text for text in texts if f"\\nPid:\\t{os.getpid()}\\n" not in text]
  assert ours
  return [text for text in ours if not int(re.search(r"SigBlk:\\s(\\w+)", text)[1], 16) >> signal.SIGTERM - 1 & 1]
while takers(): time.sleep(0.01)
"""
    assert platform.start("-c", OPEN + main).wait(TIMEOUT) == 0, platform.log()
