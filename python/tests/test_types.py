"""Tests of the type annotations.

They match the native module, and strict type checkers accept the package.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

PYTHON = Path(__file__).resolve().parents[1]
EXAMPLE = '''
import ringkeep
from ringkeep import aio
from ringkeep.opentelemetry import traced

with ringkeep.open("data", listen="127.0.0.1:0", create=True, n=1) as db:
    value: bytes | None = db.get("k", timeout=1.5)
    text: str = db.bucket("names", codec="utf8")["k"]
    size: int = len(db.read("k").siblings[0])
    fallback: bytes | int = db.get("k", 3)
    db.put("k", "v", w=2, context=db.read("k").context)
    db.merge("k", lambda siblings: b",".join(siblings))
    stock = db.bucket("stock", codec="json")
    left: int = stock.incr("apples", -1, timeout=2)
    stock.put("pears", 3, if_absent=True)
    seats: ringkeep.StrongBucket[bytes] = db.bucket("seats")
    seats.incr("free")
    seats.merge("free", max)  # type: ignore[attr-defined]
    carts: ringkeep.EventualBucket[str] = db.bucket("carts", codec="utf8")
    carts.merge("k", ",".join)
    carts.incr("k")  # type: ignore[attr-defined]
    moved: str = db.transaction(lambda transaction: str(transaction.get("a", b"")))
    again: str | None = db.transaction(lambda transaction: "moved", retry="request")
    with db.lock("job", ttl=30) as lock:
        fence: int = lock.fence
    names = db.bucket("names", codec="utf8")
    for change in names.watch(prefix="a"):
        changed: str | None = change.value
    beta: str = names.mirror(prefix="flags:").get("flags:beta", "off")
    if job := names.queue("mail").claim(ttl=30, wait=20):
        with job:
            mail: str = job.value
    pause: float = db.rate_limit("user:7", limit=100, per=60).retry_after
    traced_name: str = traced(names, keys=True)["k"]
    report: str = names.get_or_set("report", lambda: "text", ttl=60)

ringkeep.open(tls={"cert": "member.pem", "key": "member.key.pem", "ca": "ca.pem", "tokens": "tokens.toml"})
ringkeep.connect(tls={"ca": "ca.pem"}, token="a secret", location="cloud/eu/b")


async def main() -> None:
    async with aio.open() as db:
        found: bytes | None = await db.get("k")
        traced_node: aio.Node = traced(db)
        drafts: aio.EventualBucket[bytes] = db.bucket("drafts")
        drafts.lock("k")  # type: ignore[attr-defined]
        async for key, name in db.bucket("names", codec="utf8").scan(prefix="a"):
            joined: str = key.decode() + name

        async def move(transaction: aio.Transaction[bytes]) -> int:
            transaction.put("b", await transaction.get("a") or b"")
            return 1

        done: int = await db.transaction(move)
        changed: bytes | None = await db.update("k", lambda value: value)
        async with db.lock("job", wait=0) as lock:
            fence: int = lock.fence
        async for message in db.subscribe("room:1"):
            said: bytes = message.value
        flag: bytes | None = (await db.mirror(prefix="flags:")).get("flags:beta")
'''


def check(directory: Path, *arguments: str) -> None:
    done = subprocess.run([sys.executable, "-m", *arguments], cwd=directory, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_stubs_agree_with_the_module(tmp_path: Path) -> None:
    # Runs in another directory, to check the installed package instead of the sources next to it.
    # `typing` adds this method to generic named tuples, and names its parameter otherwise than typeshed does.
    # The kinds of bucket differ only for type checkers.
    (tmp_path / "allowed").write_text(r"(ringkeep\._types\.\w+\.__class_getitem__|ringkeep\.(Strong|Eventual)Bucket.*)?")
    options = ["--mypy-config-file", str(PYTHON / "pyproject.toml"), "--allowlist", str(tmp_path / "allowed")]
    check(tmp_path, "mypy.stubtest", "ringkeep", *options)


def test_the_generated_code_of_all_languages_is_up_to_date() -> None:
    done = subprocess.run([sys.executable, PYTHON.parent / "bindings/generate", "--check"], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_package_is_strictly_typed() -> None:
    check(PYTHON, "mypy", "ringkeep")


def test_an_example_is_strictly_typed(tmp_path: Path) -> None:
    file = tmp_path / "example.py"
    file.write_text(EXAMPLE)
    # With its own cache: the tests may run at the same time, and one would find the other's database locked.
    check(PYTHON, "mypy", "--cache-dir", str(PYTHON / ".mypy_cache" / "example"), str(file))
