"""Runs redis-py's own tests of the commands on keys of all types and of scripts on the gateway, from its source package.

All of them pass, except those that need commands which the gateway lacks (see docs/REDIS.md).
"""

import os
import re
import subprocess
import sys
import tarfile
from pathlib import Path
from xml.etree import ElementTree

import pytest
import redis

GROUPS = """append copy dbsize decr decrby delete dump echo exists expire expireat expiretime flushdb get getdel getex getrange getset incr
incrby incrbyfloat keys mget move mset msetnx object persist pexpire pexpireat pexpiretime ping psetex pttl randomkey rename renamenx restore
scan sort set setex setnx setrange strlen substr time touch ttl type unlink
bitcount bitfield bitop bitpos getbit setbit h(?!ello|ex|p|ttl|getdel|getex|setex)\\w+ hexists b?l(?:index|insert|len|move|mpop|pop|pos|push|pushx|range|rem|set|trim)
b?r(?:pop|poplpush|push|pushx) s(?:add|card|diff|inter|is|m|pop|rand|rem|scan|union)\\w* b?z\\w+ x(?:add|del|len|range|read|revrange|trim)""".split()
#: Errors of the gateway that explain a failed test: missing commands, and the empty key.
MISSING = re.compile(
    r"unknown command '(DUMP|MOVE|OBJECT|RANDOMKEY)'|the key is empty"
)
CASE = "tests/test_commands.py::TestRedisCommands"


@pytest.fixture(scope="module")
def suite() -> Path:
    """The sources of the installed redis-py version."""
    tools = Path(__file__).resolve().parents[2] / "build" / "tools"
    sources = tools / f"redis-{redis.__version__}"
    if not sources.exists():
        download = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps", "--no-binary", ":all:", "--dest", str(tools)]
        got = subprocess.run([*download, f"redis=={redis.__version__}"], capture_output=True, text=True)
        if got.returncode != 0:
            pytest.fail(f"cannot download the sources of redis-py: {got.stderr[-300:]}")
        with tarfile.open(f"{sources}.tar.gz") as archive:
            archive.extractall(tools, filter="data")
    return sources


def run(suite: Path, *arguments: str) -> str:
    url = f"--redis-url=redis://{os.environ['GATEWAY']}/0"
    command = [sys.executable, "-m", "pytest", "-c", os.devnull, f"--rootdir={suite}", "-p", "no:cacheprovider", "-q"]
    command += ["-m", "not onlycluster", url]
    return subprocess.run([*command, *arguments], cwd=suite, capture_output=True, text=True, check=False).stdout


def failures(report: Path) -> dict[str, str]:
    """Returns the failed tests with their messages."""
    cases = ElementTree.parse(report).iter("testcase")
    faults = ((case.get("name", ""), fault) for case in cases for fault in case if fault.tag in ("failure", "error"))
    return {name: f"{fault.get('message', '')}\n{fault.text}" for name, fault in faults}


def test_redis_py_s_own_tests_pass(suite: Path, tmp_path: Path) -> None:
    listed = re.findall(rf"{CASE}::(test_(\w+))", run(suite, "--collect-only", CASE))
    wanted = [f"{CASE}::{name}" for name, rest in listed if re.match(rf"({'|'.join(GROUPS)})(_|$)", rest)]
    assert len(wanted) > 80, listed
    # The tests expect an empty database. They clear it only after each test.
    redis.Redis.from_url(f"redis://{os.environ['GATEWAY']}/0").flushdb()
    report = tmp_path / "report.xml"
    told = run(suite, f"--junit-xml={report}", *wanted, "tests/test_scripting.py")
    unexplained = {name: text[-600:] for name, text in failures(report).items() if not MISSING.search(text)}
    assert not unexplained, "\n\n".join(f"{name}: {text}" for name, text in unexplained.items())
    passed = re.search(r"(\d+) passed", told)
    assert passed and int(passed[1]) >= 50, told[-2_000:]
