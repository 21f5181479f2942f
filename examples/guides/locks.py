"""Writes a report to a database outside the cluster. One process at a time may do so, and late writes are refused."""

import sqlite3
import sys
import time

import ringkeep

archive = sqlite3.connect("archive.db")
archive.execute("CREATE TABLE IF NOT EXISTS reports (name TEXT PRIMARY KEY, fence INTEGER, text TEXT)")


def save(text: str, fence: int) -> bool:
    """Stores the report, unless a later holder of the lock has stored one. Returns whether it did."""
    with archive:
        stored = archive.execute(
            "INSERT INTO reports VALUES ('daily', ?, ?) ON CONFLICT (name) DO UPDATE "
            "SET fence = excluded.fence, text = excluded.text WHERE excluded.fence >= reports.fence",
            (fence, text),
        )
    return stored.rowcount == 1


def write_report(lock: ringkeep.Lock, author: str) -> str:
    """Does the work that the lock protects."""
    lines = [f"Report by {author}"]
    for region in ["north", "south"]:
        lock.check()  # raises ConditionFailed once the lock is lost, so that no time is wasted
        time.sleep(0.5)  # collect the figures here
        lines.append(f"{region}: all is well")
    return "\n".join(lines)


with ringkeep.connect(sys.argv[1]) as db:
    db.cluster.create_bucket("locks", kind="strong")
    locks = db.bucket("locks")
    with locks.lock("daily-report", ttl=10) as ada:
        print("Ada's report is stored:", save(write_report(ada, "Ada"), ada.fence))
    with locks.lock("daily-report", ttl=10) as bob:
        print("Bob's report is stored:", save(write_report(bob, "Bob"), bob.fence))
    # Ada's process was paused and does not know that its lock is gone. The fence gives it away.
    print("Ada's late report is stored:", save("Report by Ada, again", ada.fence))
