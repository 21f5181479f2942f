"""Runs the tests that `limits` has for storages on `ringkeep.limits`: `limits_suite.py SOURCES URI`.

Their own fixtures need Docker, so this calls them directly. The tests that fail on a slow machine run only with
TIMED=1.
"""

import inspect
import os
import sys
from concurrent.futures import ThreadPoolExecutor

from ringkeep.limits import RingkeepStorage

sources, uri = sys.argv[1:]
sys.path.insert(0, sources)

from tests import test_storage, test_strategy
from tests.integration import test_concurrency

CLASSES = [
    test_storage.TestConcreteStorages,
    test_strategy.TestFixedWindow,
    test_strategy.TestMovingWindow,
    test_strategy.TestSlidingWindow,
    test_concurrency.TestConcurrency,
]


def is_timed(test):
    return "PerSecond" in inspect.getsource(test) or test.__name__ == "test_moving_window_stats"


def run(test):
    known = {"uri": uri, "args": {"prefix": test.__qualname__ + ":"}, "expected_instance": RingkeepStorage, "fixture": None}
    test(**{name: known[name] for name in inspect.signature(test).parameters})


timed = bool(os.environ.get("TIMED"))
tests = [getattr(each(), name) for each in CLASSES for name in dir(each) if name.startswith("test_")]
tests = [test for test in tests if timed or not is_timed(test)]
assert len(tests) > 15
# Most of them begin by waiting for the next full second.
with ThreadPoolExecutor(1 if timed else 4) as pool:
    list(pool.map(run, tests))
print(len(tests), "tests")
