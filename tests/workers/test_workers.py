"""Tests servers with forked workers that share one node.

Under load, a worker is killed every second, alternately the one with the node and another. No acknowledged
write is lost, and requests to the other workers succeed.
"""

from __future__ import annotations

import http.client
import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

TOP = Path(__file__).resolve().parents[2]
CLIENTS = 6
WORKERS = 4
KILLS = 8
#: Seconds between two kills.
PAUSE = 1.0
#: Time limit in seconds. Longer than any successful operation takes, even on a loaded machine.
PATIENCE = 180.0

GUNICORN = [sys.executable, "-m", "gunicorn", f"--workers={WORKERS}", "--threads=4", "--bind=127.0.0.1:0"]
GUNICORN += [f"--chdir={TOP / 'examples' / 'python'}", "workers:app"]

STARTED = re.compile(r"serves port|Booting worker")


class Load:
    """Clients that write their own keys and remember the acknowledged writes."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.acknowledged: dict[str, bytes] = {}
        #: All failures except 500, which means that the outcome of the write is unknown.
        self.failures: list[tuple[int, bytes]] = []
        self.ended = threading.Event()
        self.threads = [threading.Thread(target=self.write, args=(client,)) for client in range(CLIENTS)]
        for thread in self.threads:
            thread.start()

    def ask(self, method: str, key: str, body: bytes | None = None) -> tuple[int, bytes]:
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE)
        try:
            connection.request(method, key, body)
            answer = connection.getresponse()
            return answer.status, answer.read()
        finally:
            connection.close()

    def write(self, client: int) -> None:
        turn = 0
        while not self.ended.is_set():
            key, value, turn = f"/{client}/{turn}", os.urandom(16), turn + 1
            try:
                status, answer = self.ask("PUT", key, value)
            except (OSError, http.client.HTTPException):
                # The worker of this connection was killed.
                continue
            if status == 204:
                self.acknowledged[key] = value
            elif status != 500:
                self.failures.append((status, answer))

    def end(self) -> None:
        self.ended.set()
        for thread in self.threads:
            thread.join()


def wait_for(what: str, seen: object) -> None:
    until = time.monotonic() + PATIENCE
    while not seen():  # type: ignore[operator]
        assert time.monotonic() < until, what
        time.sleep(0.005)


@pytest.fixture(params=["gunicorn", "node"])
def server(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[int, int, Path]]:
    """Starts a server with four workers. Returns its port, its process id, and the directory with `data` and `log`."""
    modules = tmp_path / "node_modules"
    modules.mkdir()
    (modules / "ringkeep").symlink_to(TOP / "node")
    data, log = tmp_path / "data", tmp_path / "log"
    command = GUNICORN if request.param == "gunicorn" else ["node", str(TOP / "examples" / "node" / "workers.js")]
    environment = os.environ | {"DATA": str(data), "NODE_PATH": str(modules), "PORT": "0"}
    with log.open("w") as out:
        process = subprocess.Popen(command, env=environment, stdout=out, stderr=out, start_new_session=True)
    listening = re.compile(r"(?:127\.0\.0\.1:|serves port )(\d+)")
    try:
        wait_for("the server listens", lambda: listening.search(log.read_text()))
        found = listening.search(log.read_text())
        assert found
        yield int(found[1]), process.pid, tmp_path
        assert process.poll() is None, log.read_text()
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def workers(server: int) -> list[int]:
    return [int(child) for child in Path(f"/proc/{server}/task/{server}/children").read_text().split()]


def test_workers_share_a_node_while_one_of_them_is_killed_every_second(server: tuple[int, int, Path]) -> None:
    port, process, directory = server
    holder, log = directory / "data" / "LOCK", directory / "log"
    load = Load(port)
    #: Seconds without a successful write after each kill of the node.
    gaps = []
    try:
        wait_for("the first write", lambda: load.acknowledged)
        began = time.monotonic()
        for turn in range(KILLS):
            time.sleep(max(0.0, began + (turn + 1) * PAUSE - time.monotonic()))
            # Node.js closes a shared port when the last worker that listens on it ends.
            wait_for("all workers run", lambda: len(STARTED.findall(log.read_text())) >= WORKERS + turn)
            node, killed = int(holder.read_text()), time.monotonic()
            if turn % 2:
                os.kill(next(worker for worker in workers(process) if worker != node), signal.SIGKILL)
            else:
                os.kill(node, signal.SIGKILL)
                wait_for("another worker takes over", lambda: holder.read_text().strip() not in ("", str(node)))
            after = len(load.acknowledged)
            wait_for("writes go on", lambda: len(load.acknowledged) > after)
            if turn % 2 == 0:
                gaps.append(time.monotonic() - killed)
    finally:
        load.end()
    print(f"{len(load.acknowledged)} writes; back after {' '.join(f'{gap * 1000:.0f}' for gap in gaps)} ms")
    if os.environ.get("RINGKEEP_MEASURE"):
        assert max(gaps) < 1.0, gaps
    assert load.failures == []
    for key, value in load.acknowledged.items():
        assert load.ask("GET", key) == (200, value), key
