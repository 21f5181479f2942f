"""Two candidates elect a leader, which sends newsletters. After three of them it retires, and the other takes over."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor

import ringkeep


def send_next(bucket: ringkeep.Bucket[bytes], lock: ringkeep.Lock, name: str) -> None:
    """Counts the next newsletter and notes its sender. Fails if a later leader has begun."""

    def steps(t: ringkeep.Transaction[bytes]) -> None:
        if int(t.get("{news}:fence") or 0) > lock.fence:
            raise RuntimeError(f"{name} is no longer the leader")
        number = int(t.get("{news}:sent") or 0) + 1
        t.put("{news}:fence", str(lock.fence))
        t.put("{news}:sent", str(number))
        t.put(f"{{news}}:sender:{number}", name)

    bucket.transaction(steps)


def run(bucket: ringkeep.Bucket[bytes], name: str) -> None:
    """Waits until it is the leader, then works. A real service does this in a loop."""
    with bucket.lock("{news}:leader", ttl=10, wait=60) as lock:
        for _ in range(3):
            lock.check()
            time.sleep(0.3)  # write the newsletter here
            send_next(bucket, lock, name)


with ringkeep.connect(sys.argv[1]) as db:
    db.cluster.create_bucket("newsletter", kind="strong")
    bucket = db.bucket("newsletter")
    with ThreadPoolExecutor() as pool:
        for candidate in [pool.submit(run, bucket, name) for name in ("Ada", "Bob")]:
            candidate.result()
    senders = [sender.decode() for _, sender in bucket.scan(prefix="{news}:sender:")]
    print(len(senders), "newsletters by", " and ".join(sorted(set(senders))))
