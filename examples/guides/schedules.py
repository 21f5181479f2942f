"""Three replicas run the same loop. In each period, one of them cleans up."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor

import ringkeep

PERIOD = 1  # seconds; 60 for each minute
cleaned: list[int] = []


def schedule(t: ringkeep.Transaction[int]) -> None:
    """Adds the job of this period, unless another replica was faster."""
    period = int(time.time() // PERIOD)
    if t.get("{cleanup}last", 0) < period:
        t["{cleanup}last"] = period
        t.push("{cleanup}", period)


def replica(data: ringkeep.Bucket[int]) -> None:
    while len(cleaned) < 4:  # a real replica runs for ever
        data.transaction(schedule)
        if job := data.queue("{cleanup}").claim(wait=PERIOD - time.time() % PERIOD):
            with job:
                cleaned.append(job.value)  # clean up here


with ringkeep.connect(sys.argv[1]) as db, ThreadPoolExecutor(3) as pool:
    list(pool.map(replica, [db.bucket("default", codec="json")] * 3))
    print("periods that ran twice:", len(cleaned) - len(set(cleaned)))
