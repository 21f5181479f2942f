"""Under gevent, a greenlet that waits for Ringkeep lets the others run."""

from __future__ import annotations

import pytest
from conftest import Run

PATCH = "from gevent import monkey; monkey.patch_all()"


@pytest.mark.parametrize("first", [PATCH, ""])
def test_a_greenlet_that_waits_for_a_lock_lets_the_holder_run(run: Run, first: str) -> None:
    script = f"""
        {first}
        import gevent, ringkeep
        db = ringkeep.open()
        def work():
            with db.lock("k", wait=60):
                gevent.sleep(0)
                return db.incr("done")
        print(sorted(one.get() for one in [gevent.spawn(work) for _ in range(3)]))
        print(gevent.wait(timeout=60))
    """
    assert run(script).stdout == "[1, 2, 3]\nTrue\n"


def test_a_timeout_of_gevent_ends_a_wait_also_after_a_fork(run: Run) -> None:
    script = f"""
        {PATCH}
        import gevent, os, ringkeep
        def wait():
            with ringkeep.open() as db:
                with db.lock("k"), gevent.Timeout(0.05, False):
                    db.lock("k", wait=600)
                db.lock("k", wait=60).release()
        gevent.spawn(wait).get()
        child = os.fork()
        wait()
        if child:
            print(os.waitpid(child, 0)[1])
    """
    assert run(script).stdout == "0\n"


def test_a_logger_blocks_no_greenlet(run: Run) -> None:
    script = f"""
        {PATCH}
        import gevent.event, logging, ringkeep
        logged, logger = gevent.event.Event(), logging.Logger("test")
        logger.getChild = lambda _: logger
        logger.handle = lambda _: logged.set()
        ringkeep.log_to(logger)
        with ringkeep.open() as db:
            db.cluster.create_bucket("logged")
            print(logged.wait(60))
    """
    assert run(script).stdout == "True\n"


def test_a_logger_lets_the_hub_end(run: Run) -> None:
    script = f"""
        {PATCH}
        import gevent, logging, ringkeep
        for _ in range(2):
            ringkeep.log_to(logging.getLogger("store"))
            ringkeep.open().close()
            print(gevent.wait(timeout=20))
    """
    assert run(script).stdout == "True\nTrue\n"
