"""Tests `ringkeep` with the empty archive whose URL is in TEST_ARCHIVE: `scenes.py PROGRAM (restart|restore)`. The program
needs the Cargo feature `cloud`."""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager

PROGRAM = sys.argv[1]
TIMEOUT_S = 300
KEYS = 20
STARTS = 3
SECRET = "a secret that only encrypts the archive of this test"
ARCHIVE = os.environ["TEST_ARCHIVE"]
os.environ.update(RINGKEEP_ARCHIVE=ARCHIVE, RINGKEEP_ARCHIVE_SECRET=SECRET, RINGKEEP_TIMEOUTS_CLOSE_MS="60000")


def run(url: str, *arguments: str) -> str:
    command = [PROGRAM, *arguments, "--connect", url]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_S, check=True).stdout


@contextmanager
def new_node() -> Iterator[str]:
    """Starts a node in an empty directory, and yields its URL. Then stops it with SIGTERM, and deletes the directory."""
    with tempfile.TemporaryDirectory() as directory:
        serve = [PROGRAM, "serve", "--create", "--listen", "127.0.0.1:0", "--path", f"{directory}/data", "--json"]
        with subprocess.Popen(serve, stdout=subprocess.PIPE, text=True) as node:
            try:
                events = map(json.loads, node.stdout)
                address = next(events)["address"]
                assert any(event["kind"] == "ready" for event in events), "the node ended before it was ready"
                yield f"ringkeep://{address}"
                node.terminate()
                node.communicate(timeout=TIMEOUT_S)
                assert node.returncode == 0
            finally:
                node.kill()


def restart() -> None:
    """The data outlives the directory of its node."""
    written: dict[str, str] = {}
    for start in range(STARTS):
        with new_node() as url:
            for key, value in written.items():
                assert run(url, "get", key) == value, key
            for number in range(KEYS):
                key = f"key-{start}-{number}"
                written[key] = f"value of {key}"
                run(url, "put", key, written[key])


def restore() -> None:
    """A backup in the bucket undoes a wrong write."""
    backup = ARCHIVE.replace("/app", "/backup")
    with new_node() as url:
        run(url, "archive", "check")
        run(url, "put", "key", "good")
        run(url, "cluster", "backup", backup)
        run(url, "put", "key", "wrong")
        run(url, "cluster", "restore", backup, "--replace")
        assert run(url, "get", "key") == "good"


{"restart": restart, "restore": restore}[sys.argv[2]]()
print("1 passed, 0 failed")
