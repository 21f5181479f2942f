"""Measures deployments of ephemeral members: handover.py MEGABYTES ROUNDS PROGRAM...

Three members with values of 1 kB leave at once, for three new ones. A rolling deployment then replaces those, while
the kernel counts the bytes on loopback. Several programs take turns, so that two commits can be compared.
"""

import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

import ringkeep

MEGABYTES = int(sys.argv[1])
ROUNDS = int(sys.argv[2])
PROGRAMS = sys.argv[3:]
SECRET = os.urandom(32).hex()
VARIABLES = {"RINGKEEP_SECRET": SECRET, "RINGKEEP_EPHEMERAL": "true", "RINGKEEP_ARCHIVE": "none", "RINGKEEP_TIMEOUTS_CLOSE_MS": "600000",}
ADDRESSES = (f"127.0.0.1:{port}" for port in range(random.randrange(20_000, 30_000), 32_768))


class Member:
    def __init__(self, program, directory, address, seeds):
        self.address = address
        self.admin = next(ADDRESSES)
        options = ["--path", f"{directory}/{address}", "--listen", address, "--admin", self.admin]
        command = [program, "serve", *options, "--seeds", ",".join(seeds)]
        self.process = subprocess.Popen(command, env=VARIABLES, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def wait_for(self, path):
        while self.process.poll() is None:
            try:
                return urllib.request.urlopen(f"http://{self.admin}{path}").close()
            except OSError:
                time.sleep(0.2)
        raise SystemExit("a member has ended")


def bytes_on_loopback():
    lines = Path("/proc/net/dev").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.split()[0] == "lo:")


def measure(program, directory, members):
    def add():
        members.append(Member(program, directory, next(ADDRESSES), [member.address for member in members]))

    def stop(count):
        for member in members[:count]:
            member.process.terminate()
        for _ in range(count):
            members.pop(0).process.wait()

    def settle():
        for path in ("/started", "/healthy"):
            for member in members:
                member.wait_for(path)

    seeds = [next(ADDRESSES) for _ in range(3)]
    members += [Member(program, directory, seed, seeds) for seed in seeds]
    settle()
    with ringkeep.connect(f"ringkeep://{seeds[0]}", secret=SECRET, timeout=60) as db:
        for megabyte in range(MEGABYTES):
            db.put_many({f"{megabyte}:{index}": os.urandom(1000) for index in range(1000)})
    for _ in range(3):
        add()
    settle()
    began = time.monotonic()
    stop(3)
    seconds = time.monotonic() - began
    settle()
    before = bytes_on_loopback()
    for _ in range(3):
        add()
        members[-1].wait_for("/started")
        stop(1)
    sent = bytes_on_loopback() - before
    with ringkeep.connect(f"ringkeep://{members[0].address}", secret=SECRET, timeout=60) as db:
        assert db.count() == MEGABYTES * 1000
    return {"seconds for three at once": seconds, "bytes of a rolling deployment / data": sent / MEGABYTES / 1e6}


def main():
    results = {program: [] for program in PROGRAMS}
    for program in PROGRAMS * ROUNDS:
        members = []
        with tempfile.TemporaryDirectory() as directory:
            try:
                results[program].append(measure(program, directory, members))
            finally:
                for member in members:
                    member.process.kill()
                    member.process.wait()
        print(program, json.dumps(results[program][-1]), flush=True)
    for program, rounds in results.items():
        for name in rounds[0]:
            print(f"{program}: {name}: {statistics.median(each[name] for each in rounds):.1f}")


if __name__ == "__main__":
    main()
