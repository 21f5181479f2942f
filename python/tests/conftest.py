"""Fixtures: stores for the sync and the asyncio API, and a runner for Python code in a separate process."""

from __future__ import annotations

import random
import socket
import subprocess
import sys
import textwrap
from collections.abc import Callable, Iterator

import pytest

import ringkeep

#: Time limit in seconds. Longer than any successful operation takes, even on a loaded machine.
TIMEOUT = 120.0


@pytest.fixture
def db() -> Iterator[ringkeep.Node]:
    with ringkeep.open() as node:
        yield node


@pytest.fixture
def eventual() -> Iterator[ringkeep.Node]:
    """A node whose default bucket is eventual."""
    with ringkeep.open(kind="eventual") as node:
        yield node


def free_port() -> int:
    """Returns a free port below 32768. The system may give a higher one to another test at any moment."""
    while True:
        port = random.randrange(10_000, 32_768)
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) != 0:
                return port


Run = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture
def run() -> Run:
    def run(code: str, *arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(
            [sys.executable, "-W", "ignore::DeprecationWarning", "-c", textwrap.dedent(code), *arguments],
            capture_output=True,
            text=True,
            timeout=TIMEOUT,
        )
        if check:
            assert done.returncode == 0, (done.returncode, done.stdout, done.stderr)
        return done

    return run


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Prints the reasons of skipped tests in the format that `make test` collects."""
    for report in terminalreporter.stats.get("skipped", []):
        if isinstance(report.longrepr, tuple):
            terminalreporter.write_line(f"SKIPPED: {report.longrepr[2].removeprefix('Skipped: ')}")
