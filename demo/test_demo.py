"""Tests `make demo`: no file is lost, and the commands that it prints at the end work."""

import os
import re
import subprocess
from itertools import takewhile
from pathlib import Path
from urllib.request import urlopen

TOP = Path(__file__).resolve().parents[1]
#: Time limit in seconds. Longer than any successful command takes, even on a loaded machine.
PATIENCE = 300.0


def run(command: str, text: str = "", **environment: str) -> str:
    """Runs a command in the repository, with `text` as its input. Returns its output."""
    done = subprocess.run(
        command.split(), cwd=TOP, env=os.environ | environment, input=text, stdout=subprocess.PIPE, text=True, timeout=PATIENCE
    )
    assert done.returncode == 0, done
    return done.stdout


def test_the_demo_loses_no_file_and_prints_commands_that_work() -> None:
    shown = run("scripts/demo core")
    assert shown.endswith("mismatches 0\n")
    assert re.search(r"disks are deleted\n(.*\n){3}Archive: the new cluster has ([1-9]\d*) of \2 files", shown)
    demo, serve, shell = re.findall(r"^  (build/prefix/bin/ringkeep .*?)  ", shown, re.MULTILINE)
    run(demo, "q")
    # On free ports, because the usual ones may be in use.
    command = serve.replace(":7480", ":0").split()
    environment = os.environ | {"RINGKEEP_LISTEN": "127.0.0.1:0"}
    with subprocess.Popen(command, cwd=TOP, env=environment, stderr=subprocess.PIPE, text=True) as node:
        try:
            assert node.stderr is not None
            log = "".join(takewhile(lambda line: line != "ringkeep: ready\n", node.stderr))
            listening = re.search(r"listens on (\S+), dashboard on (\S+)", log)
            assert listening, log
            with urlopen(listening[2], timeout=PATIENCE) as page:
                assert page.status == 200
            assert run(shell, "put key value\nget key\n", RINGKEEP_CONNECT=f"ringkeep://{listening[1]}?timeout=60s") == "value"
        finally:
            node.terminate()
