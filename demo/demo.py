"""Demonstration: a cluster in three languages stores real files while each of its processes is replaced.

Each new member has a new address and an empty directory. Two old ones stop gracefully, and one is killed. The files
are in an eventual bucket, so each member can answer from its own copy. A counter in a strong bucket counts them.
At the end, all members stop and lose their disks. New ones load the archive, which is a directory here.

Usage: `demo.py [DATA...]`. Stores all files in these directories under their paths. The default is the Python
standard library and this repository. `make demo` builds the required programs.
"""

from __future__ import annotations

import hashlib
import os
import random
import secrets
import selectors
import shutil
import socket
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from itertools import islice
from pathlib import Path
from typing import IO

import ringkeep

ROOT = Path(__file__).resolve().parent.parent
VALUE_BYTES_MAX = 8 << 20
SKIPPED_FOLDERS = {".git", "target", "build", "dist", "node_modules", "__pycache__", ".venv", "site-packages"}
BAR_WIDTH = 40
COMMANDS = {
    "Rust": [str(ROOT / "build/demo/node")],
    "Python": [sys.executable, str(ROOT / "demo/node.py")],
    "Node.js": ["node", str(ROOT / "build/demo/node.mjs")],
}
SECRET = secrets.token_hex(32)
VARIABLES = {
    "RINGKEEP_SECRET": SECRET,
    "RINGKEEP_EPHEMERAL": "true",
    # Shorter than the defaults, so that the demonstration is.
    "RINGKEEP_PROBATION_MS": "2000",
    "RINGKEEP_REMOVE_AFTER_MS": "5000",
    "RINGKEEP_ARCHIVE_INTERVAL_MS": "1000",
    # Enough for a busy machine.
    "RINGKEEP_TIMEOUT_MS": "60000",
    "RINGKEEP_TIMEOUTS_CLOSE_MS": "120000",
}
#: The writes of a replacement are spread over at most this many seconds, so that they last as long as it does.
SPREAD = 20.0
NEXT = """
Try next:
  build/prefix/bin/ringkeep tools demo                              kill nodes and cut links with single keys
  build/prefix/bin/ringkeep serve --create --admin 127.0.0.1:7480   start a node with a web page at http://127.0.0.1:7480
  build/prefix/bin/ringkeep tools shell                             in another terminal: put and get on that node
"""


class Failed(Exception):
    """The demonstration found an error."""


class Member:
    """An ephemeral member in its own process, with an empty directory."""

    def __init__(self, name: str, folder: Path, address: str, seeds: list[str]) -> None:
        self.name, self.address = name, address
        self.directory = tempfile.mkdtemp(dir=folder)
        archive = (folder / "archive").as_uri()
        own = {"RINGKEEP_LISTEN": address, "RINGKEEP_SEEDS": ",".join(seeds), "RINGKEEP_ARCHIVE": archive}
        others = {key: value for key, value in os.environ.items() if not key.startswith("RINGKEEP_")}
        arguments = [*COMMANDS[name], self.directory]
        self.process = subprocess.Popen(
            arguments, env=others | VARIABLES | own, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )

    def wait_until_ready(self) -> None:
        if (line := self.read_line()) != "ready":
            raise Failed(f"the {self.name} member did not start: {line}")

    def read_line(self) -> str:
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        if not line:
            raise Failed(f"the {self.name} member ended with {self.process.wait()}")
        return line.rstrip("\n")

    def ask(self, key: str) -> str:
        assert self.process.stdin is not None
        self.process.stdin.write(key + "\n")
        self.process.stdin.flush()
        return self.read_line()

    def stop(self) -> None:
        """Asks the member to close, without waiting for it."""
        assert self.process.stdin is not None
        self.process.stdin.close()

    def wait_until_closed(self) -> None:
        if self.process.wait() != 0:
            raise Failed(f"the {self.name} member did not close")


def is_free(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) != 0


def free_addresses(count: int) -> list[str]:
    """Returns free ports below 32768. The system may give a higher one to another program at any moment."""
    ports = random.sample(range(10_000, 32_768), 22_768)
    return [f"127.0.0.1:{port}" for port in islice(filter(is_free, ports), count)]


def list_files(roots: list[Path]) -> list[Path]:
    files = []
    for root in roots:
        for folder, folders, names in os.walk(root):
            folders[:] = sorted(name for name in folders if name not in SKIPPED_FOLDERS)
            paths = (Path(folder) / name for name in sorted(names))
            files += [path for path in paths if path.is_file() and not path.is_symlink()]
    return [path for path in files if "\n" not in str(path) and str(path).isprintable()]


def sha256(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


def show_bar(label: str, done: int, total: int) -> None:
    filled = BAR_WIDTH * done // max(total, 1)
    end = "\n" if done >= total else ""
    if sys.stderr.isatty() or end:
        bar = "#" * filled + "." * (BAR_WIDTH - filled)
        print(f"\r{label:<28}[{bar}] {done}/{total}{end}", end="", file=sys.stderr, flush=True)


def uri_of(members: list[Member]) -> str:
    return f"ringkeep://{','.join(member.address for member in members)}?timeout=60s"


def say(text: str) -> None:
    """Prints a line in place of the progress bar."""
    print(f"\r\x1b[K{text}" if sys.stderr.isatty() else text, file=sys.stderr, flush=True)


def start_cluster(members: list[Member], folder: Path) -> None:
    """Starts a member in each language. They create a cluster once a majority of them runs."""
    seeds = free_addresses(len(COMMANDS))
    members.extend(Member(name, folder, address, seeds) for name, address in zip(COMMANDS, seeds, strict=True))
    for member in members:
        member.wait_until_ready()
        print(f"{member.name} member serves at {member.address}", flush=True)


def delete_cluster(members: list[Member]) -> None:
    """Stops all members at once, and deletes their directories."""
    for member in members:
        member.stop()
    for member in members:
        member.wait_until_closed()
        shutil.rmtree(member.directory)
    members.clear()
    print("All three members have stopped, and their disks are deleted", flush=True)


def replace(old: Member, members: list[Member], folder: Path) -> None:
    """Starts a new member, and stops the old one once the new one is ready."""
    new = Member(old.name, folder, free_addresses(1)[0], [member.address for member in members])
    members.append(new)
    new.wait_until_ready()
    if old.name == "Python":
        old.process.kill()
        old.process.wait()
        end = "gets SIGKILL"
    else:
        old.stop()
        old.wait_until_closed()
        end = "has left"
    members.remove(old)
    say(f"A new {new.name} member is ready at {new.address}; the old one {end}")


def deploy(members: list[Member], folder: Path, files: list[Path], client: IO[str]) -> None:
    """Replaces each member, and meanwhile gives a third of the files to the client."""
    with client, ThreadPoolExecutor(1) as pool:
        for number, old in enumerate(list(members)):
            replaced, share = pool.submit(replace, old, members, folder), files[number :: len(COMMANDS)]
            for path in share:
                print(path, file=client, flush=True)
                wait([replaced], SPREAD / len(share))
            replaced.result()


def store_files(members: list[Member], folder: Path, files: list[Path]) -> tuple[dict[str, str], int]:
    """Stores all files through the C client during a deployment. Returns the skipped files and the number of retries."""
    command = [str(ROOT / "build/demo/store")]
    variables = {"RINGKEEP_CONNECT": uri_of(members), "RINGKEEP_SECRET": SECRET}
    client = subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    assert client.stdin is not None and client.stdout is not None
    skipped: dict[str, str] = {}
    retries, stored = 0, 0
    with ThreadPoolExecutor(1) as pool:
        deployed = pool.submit(deploy, members, folder, files, client.stdin)
        for line in client.stdout:
            word, *rest = line.split(maxsplit=2)
            if word == "skipped":
                skipped[rest[1].rstrip("\n")] = rest[0]
            elif word == "stored":
                stored = int(rest[0])
            elif word == "done":
                stored, retries = int(rest[0]), int(rest[1].split()[1])
            # The bar ends its line when it is full, so that must wait for the last replacement.
            show_bar("C client stores", min(stored + len(skipped), len(files) - 1), len(files))
        if client.wait() != 0:
            raise Failed("the C client gave up")
        deployed.result()
    show_bar("C client stores", stored + len(skipped), len(files))
    return skipped, retries


def read_by_python(uri: str, keys: list[str]) -> dict[str, str]:
    seen = {}
    with ringkeep.connect(uri, secret=SECRET) as client:
        files = client.bucket("files")
        for at in range(0, len(keys), 64):
            batch = keys[at : at + 64]
            for key, value in files.get_many(batch).items():
                seen[str(key)] = hashlib.sha256(value).hexdigest()
            show_bar("Python client reads", min(at + 64, len(keys)), len(keys))
    return seen


def read_by_node(uri: str, keys: list[str]) -> dict[str, str]:
    variables = {"PATH": os.environ["PATH"], "RINGKEEP_CONNECT": uri, "RINGKEEP_SECRET": SECRET}
    command = ["node", str(ROOT / "build/demo/read.mjs")]
    reader = subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    assert reader.stdin is not None and reader.stdout is not None
    text = "".join(f"{key}\n" for key in keys).encode()
    lines: list[str] = []
    rest, sent = b"", 0
    selector = selectors.DefaultSelector()
    os.set_blocking(reader.stdin.fileno(), False)
    selector.register(reader.stdin, selectors.EVENT_WRITE)
    selector.register(reader.stdout, selectors.EVENT_READ)
    while selector.get_map():
        for event, _ in selector.select():
            if event.fileobj is reader.stdin:
                sent += os.write(reader.stdin.fileno(), text[sent : sent + 65536])
                if sent == len(text):
                    selector.unregister(reader.stdin)
                    reader.stdin.close()
            else:
                chunk = os.read(reader.stdout.fileno(), 65536)
                if not chunk:
                    selector.unregister(reader.stdout)
                    continue
                *whole, rest = (rest + chunk).split(b"\n")
                lines += [line.decode() for line in whole]
                show_bar("Node.js client reads", len(lines), len(keys))
    if reader.wait() != 0:
        raise Failed("the Node.js reader failed")
    return dict(zip(keys, lines, strict=True))


def show_owners(uri: str, members: list[Member]) -> None:
    names = {member.address: member.name for member in members}
    with ringkeep.connect(uri, secret=SECRET) as client:
        ring = client.cluster.ring()
        first = Counter(owners[0] for owners in ring)
        every = Counter(owner for owners in ring for owner in owners)
        print(f"Ownership: {len(ring)} partitions, epoch {client.cluster.status().epoch}")
        for member in client.cluster.status().members:
            owns, leads = every[member.id], first[member.id]
            print(f"  n{member.number} {names[member.address]:<8} {member.address:<22} owner of {owns}, first of {leads}")


def create_bucket(uri: str) -> None:
    with ringkeep.connect(uri, secret=SECRET) as client:
        client.cluster.create_bucket("files", kind="eventual")


def check_counter(uri: str, stored: int) -> int:
    """Returns how far the counter in the strong bucket is off."""
    with ringkeep.connect(uri, secret=SECRET) as client:
        counted = int(client["files"])
    print(f"Strong bucket: {counted} of {stored} files were counted, although every member was replaced")
    return abs(counted - stored)


def count_mismatches(expected: dict[str, str], seen: dict[str, str]) -> int:
    return sum(seen.get(key) != digest for key, digest in expected.items())


def check_restored(uri: str, expected: dict[str, str]) -> int:
    """Returns how many files a restored cluster lacks, plus how far its counter is off."""
    missing = count_mismatches(expected, read_by_python(uri, list(expected)))
    with ringkeep.connect(uri, secret=SECRET) as client:
        counted = int(client.get("files") or 0)
    print(f"Archive: the new cluster has {len(expected) - missing} of {len(expected)} files, and its counter is {counted}")
    return missing + abs(counted - len(expected))


def wait_until_it_serves(member: Member, expected: dict[str, str]) -> int:
    """Waits until a member has the latest writes.

    Returns the number of keys that it serves from its own copy.
    """
    deadline = time.monotonic() + 60
    while True:
        good = 0
        for key, digest in expected.items():
            if member.ask(key) != digest:
                break
            good += 1
            show_bar(f"{member.name} member, own copy", good, len(expected))
        if good == len(expected) or time.monotonic() > deadline:
            return good
        time.sleep(0.2)


def run(files: list[Path], folder: Path) -> int:
    started = time.monotonic()
    members: list[Member] = []
    try:
        start_cluster(members, folder)
        show_owners(uri_of(members), members)
        create_bucket(uri_of(members))
        skipped, retries = store_files(members, folder, files)
        uri = uri_of(members)
        stored = [path for path in files if str(path) not in skipped]
        expected = {str(path): sha256(path) for path in stored}
        mismatches = check_counter(uri, len(stored))
        mismatches += count_mismatches(expected, read_by_python(uri, list(expected)))
        mismatches += count_mismatches(expected, read_by_node(uri, list(expected)))
        served = wait_until_it_serves(members[1], expected)
        print(f"Eventual bucket: the new {members[1].name} member serves {served} files from its own copy")
        mismatches += len(expected) - served
        delete_cluster(members)
        start_cluster(members, folder)
        mismatches += check_restored(uri_of(members), expected)
        seconds = time.monotonic() - started
        for path, reason in skipped.items():
            print(f"  not stored ({reason}): {path}")
        size = sum(path.stat().st_size for path in stored)
        print(NEXT)
        print(
            f"Summary: files {len(stored)}, bytes {size}, skipped {len(skipped)}, seconds {seconds:.1f}, "
            f"retries {retries}, served by a new member {served}, mismatches {mismatches}"
        )
        return 0 if mismatches == 0 else 1
    finally:
        # The data is deleted anyway.
        for member in members:
            member.process.kill()
            member.process.wait()


def main(roots: list[str]) -> int:
    default = [Path(sysconfig.get_path("stdlib")), ROOT]
    files = list_files([Path(root).resolve() for root in roots] or default)
    if not files:
        print("there are no files under DATA", file=sys.stderr)
        return 2
    folder = Path(tempfile.mkdtemp(prefix="ringkeep-demo-"))
    try:
        return run(files, folder)
    except Failed as failure:
        print(f"demo: {failure}", file=sys.stderr)
        return 1
    finally:
        shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
