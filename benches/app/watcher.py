"""The other process of caller.py. Prints a line when it is ready, and then the time at which each change arrives."""

import json
import sys
import time

import redis

import ringkeep

STORE, PLAN = sys.argv[1], json.loads(sys.argv[2])

if STORE == "ring":
    db = ringkeep.connect(PLAN["seeds"])
    arrivals = db.bucket("watched").watch("signal")
else:
    channel = redis.Redis(host="127.0.0.1", port=PLAN["redis_port"]).pubsub()
    channel.subscribe("signal")
    arrivals = channel.listen()

# The first item is the present value, or the confirmation of the subscription.
for _ in arrivals:
    print(time.monotonic(), flush=True)
