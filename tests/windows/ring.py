"""Runs one ring with a member on Linux and two under Wine: `ring.py LINUX_PROGRAM WINDOWS_PROGRAM`.

Clients of both systems read each other's values, while members are killed and swap their data directories.
"""

import json
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

LINUX = [sys.argv[1]]
WINDOWS = [str(Path(__file__).resolve().parents[2] / "scripts" / "wine"), sys.argv[2]]
PATIENCE = 120


class Member:
    def __init__(self, path):
        self.path = path
        self.address = "127.0.0.1:0"
        self.process = None

    def start(self, program, *options):
        serve = [*program, "serve", "--path", self.path, "--listen", self.address, "--timeout", "30s", "--json", *options]
        log = Path(f"{self.path}.log")
        with log.open("w") as output:
            self.process = subprocess.Popen(serve, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        wait_for(lambda: '"kind":"ready"' in log.read_text() or self.process.poll() is not None)
        assert self.process.poll() is None, log.read_text()
        listening = next(line for line in log.read_text().splitlines() if '"kind":"listening"' in line)
        self.address = json.loads(listening)["address"]

    def stop(self, how):
        self.process.send_signal(how)
        return self.process.wait(PATIENCE)

    def ask(self, program, *arguments):
        command = [*program, *arguments, "--connect", f"ringkeep://{self.address}", "--timeout", "60s"]
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=PATIENCE)

    def run(self, program, *arguments):
        done = self.ask(program, *arguments)
        assert done.returncode == 0, done
        return done.stdout.strip()


def wait_for(condition):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, "the ring did not get there in time"
        time.sleep(0.5)


def exchange(member, key):
    for writer, reader in ((LINUX, WINDOWS), (WINDOWS, LINUX)):
        for bucket in ("default", "carts"):
            value = f"größe {key} {writer[-1]}"
            member.run(writer, "put", key, value, "--bucket", bucket)
            assert member.run(reader, "get", key, "--bucket", bucket) == value


def play(first, second, third):
    def is_healthy():
        return second.ask(LINUX, "status").stdout.startswith("healthy")

    first.start(LINUX, "--create", "--set", "partitions=8")
    second.start(WINDOWS, "--seeds", first.address)
    third.start(WINDOWS, "--seeds", first.address)
    first.run(WINDOWS, "buckets", "create", "carts", "--kind", "eventual")
    wait_for(is_healthy)
    exchange(first, "all")

    # The members under Wine are a majority by themselves.
    first.stop(signal.SIGKILL)
    exchange(second, "without Linux")
    first.start(WINDOWS)
    wait_for(is_healthy)

    third.stop(signal.SIGKILL)
    third.start(LINUX)
    wait_for(is_healthy)

    # Wine turns this signal into Ctrl-C.
    assert second.stop(signal.SIGINT) == 0
    assert Path(second.path, "STATE").read_text().startswith("clean")
    exchange(third, "swapped")
    for key in ("all", "without Linux"):
        for bucket in ("default", "carts"):
            assert key in first.run(WINDOWS, "get", key, "--bucket", bucket)


with tempfile.TemporaryDirectory() as directory:
    members = [Member(f"{directory}/{name}") for name in ("first", "second", "third")]
    try:
        play(*members)
    finally:
        for member in members:
            if member.process is not None:
                member.stop(signal.SIGKILL)
print("the ring of Linux and Windows works")
