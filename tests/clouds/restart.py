"""Tests that the data of `ringkeep serve` outlives its directory: `restart.py PROGRAM`, with the URL of an empty archive
in TEST_ARCHIVE. The program needs the Cargo feature `cloud`."""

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


def run(url: str, *arguments: str) -> str:
    command = [PROGRAM, *arguments, "--connect", url]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT_S, check=True).stdout


@contextmanager
def new_node() -> Iterator[str]:
    """Starts a node in an empty directory, and yields its URL. Then stops it with SIGTERM, and deletes the directory."""
    variables = os.environ | {"RINGKEEP_ARCHIVE": os.environ["TEST_ARCHIVE"], "RINGKEEP_ARCHIVE_SECRET": SECRET}
    with tempfile.TemporaryDirectory() as directory:
        serve = [PROGRAM, "serve", "--create", "--listen", "127.0.0.1:0", "--path", f"{directory}/data", "--json"]
        with subprocess.Popen(serve, env=variables, stdout=subprocess.PIPE, text=True) as node:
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


written: dict[str, str] = {}
for start in range(STARTS):
    with new_node() as url:
        for key, value in written.items():
            assert run(url, "get", key) == value, key
        for number in range(KEYS):
            key = f"key-{start}-{number}"
            written[key] = f"value of {key}"
            run(url, "put", key, written[key])
print("1 passed, 0 failed")
