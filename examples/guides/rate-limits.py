"""Allows each user 100 requests a day, on all replicas together."""

import math
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import ringkeep


def handle(user: str) -> tuple[int, dict[str, int]]:
    """Returns the status and the headers of a response."""
    limit = db.rate_limit(f"user:{user}", limit=100, per=24 * 3600)
    if not limit.allowed:
        return 429, {"Retry-After": math.ceil(limit.retry_after)}
    time.sleep(0.15)  # do the work here
    return 200, {"RateLimit-Remaining": limit.remaining}


with ringkeep.connect(sys.argv[1]) as db, ThreadPoolExecutor(8) as pool:
    statuses = [status for status, _ in pool.map(handle, ["ada"] * 150)]
    print(statuses.count(200), "requests served,", statuses.count(429), "refused")
