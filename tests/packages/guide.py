"""Runs the program of a guide while a member of its cluster is killed: `guide.py PROGRAM`.

The cluster has three members, each a process that stores its data in the current directory. Once the program is
at work, a member that stores its data gets SIGKILL and is restarted. In a strong bucket, this is the leader.
"""

from __future__ import annotations

import subprocess
import sys
import time
from pathlib import Path

import ringkeep
from ringkeep.errors import Error

sys.path.append(str(Path(__file__).resolve().parents[2] / "demo"))

from demo import free_addresses

#: A member that keeps its disk: `DIRECTORY SEED...`. The directory is named after its address.
MEMBER = """
import sys, ringkeep
with ringkeep.open(sys.argv[1], listen=sys.argv[1], seeds=sys.argv[2:]) as node:
    node.ready(timeout=180)
    print(node.id, flush=True)
    sys.stdin.read()
"""

#: The bucket of each program, a key that exists for at least a second before the program ends, and the role of
#: the member to kill. Eventual buckets have no leader.
KEYS = {
    "caches": ("default", "price:0", "leader"),
    "carts": ("carts", "ada", "owner"),
    "counters": ("default", "orders", "leader"),
    "feature-flags": ("default", "flags:checkout", "leader"),
    "job-queues": ("default", "mail", "leader"),
    "leader-election": ("newsletter", "{news}:sent", "leader"),
    "loading": ("products", "product:0", "leader"),
    "locks": ("locks", "daily-report", "leader"),
    "rate-limits": ("default", "user:ada", "leader"),
    "schedules": ("default", "{cleanup}last", "leader"),
    "sessions": ("default", "session:", "leader"),
}


class Member:
    """A cluster member in its own process."""

    def __init__(self, listen: str, seeds: list[str]) -> None:
        self.listen, self.seeds, self.id = listen, seeds, ""
        self.start()

    def start(self) -> None:
        command = [sys.executable, "-c", MEMBER, self.listen, *self.seeds]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def wait_until_ready(self) -> None:
        assert self.process.stdout is not None
        self.id = self.process.stdout.readline().strip()
        if not self.id:
            raise SystemExit(f"a member ended with {self.process.wait()}")

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


def find(bucket: ringkeep.Bucket[bytes], key: str) -> str | bytes | None:
    """Returns the key once the program uses it. Queues and rate limits have the leader of the key with their name."""
    if key == "mail":
        return key if bucket.queue(key).stats().waiting else None
    if key == "user:ada":
        return key if bucket.rate_limit(key, limit=100, per=24 * 3600, cost=0).remaining < 100 else None
    if key.endswith(":"):
        return next((found for found, _ in bucket.scan(prefix=key)), None)
    return key if key in bucket else None


def wait_for_member(program: subprocess.Popen[bytes], bucket: ringkeep.Bucket[bytes], key: str, role: str) -> str:
    """Waits until the program has stored the key. Returns the id of the first member with this role for the key."""
    while program.poll() is None:
        try:
            replicas = bucket.explain(found).replicas if (found := find(bucket, key)) else []
        except Error:
            # The bucket does not exist yet, or the machine is slow.
            replicas = []
        for replica in replicas:
            if replica.role == role:
                return replica.id
        time.sleep(0.01)
    raise SystemExit(f"the program ended with {program.returncode} before a member was killed")


def run(path: Path, members: list[Member]) -> int:
    uri = "ringkeep://" + ",".join(member.listen for member in members) + "?timeout=60s"
    name, key, role = KEYS[path.stem]
    with ringkeep.connect(uri) as db:
        program = subprocess.Popen([sys.executable, str(path), uri])
        killed = wait_for_member(program, db.bucket(name), key, role)
        victim = next(member for member in members if member.id == killed)
        victim.kill()
        if program.poll() is not None:
            raise SystemExit("the program ended before the member was killed")
    victim.start()
    return program.wait()


def main(path: Path) -> int:
    addresses = free_addresses(3)
    members = [Member(address, addresses) for address in addresses]
    try:
        for member in members:
            member.wait_until_ready()
        return run(path, members)
    finally:
        for member in members:
            member.kill()


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
