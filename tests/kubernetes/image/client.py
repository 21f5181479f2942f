"""Acts for a scene inside the cluster, where pods can be reached. Each line of input is a call in JSON."""

import json
import random
import sys
import time
from urllib.request import urlopen

import ringkeep

clients = []


def connect():
    """Waits for the DNS, which may still list the pods of the last release."""
    deadline = time.monotonic() + 90
    while True:
        try:
            return ringkeep.from_env()
        except ringkeep.errors.Error:
            if time.monotonic() > deadline:
                raise
            time.sleep(1)


def megabyte(number):
    """Returns 100 values that do not compress."""
    return {f"fill:{number}:{index}": random.Random(number * 100 + index).randbytes(10_000) for index in range(100)}


def fill(megabytes):
    with connect() as db:
        for number in range(megabytes):
            db.put_many(megabyte(number))


def count_lost(megabytes, keys):
    def lost(items):
        found = db.get_many(items)
        return sum(found.get(key) != value for key, value in items.items())

    with connect() as db:
        return sum(lost(megabyte(number)) for number in range(megabytes)) + lost(dict.fromkeys(keys, b"x"))


def status():
    with connect() as db:
        found = db.cluster.status()
    return {"health": found.health, "members": len(found.members), "notes": list(found.notes), "lag": found.archive_lag}


def visit(address, key):
    with urlopen(f"http://{address}:8000{key}", timeout=10) as response:
        return int(response.read())


def write(_address, key):
    """Does what a visit does, for servers without an application."""
    if not clients:
        clients.append(connect())
    clients[0].put(key, "x")
    return clients[0].incr("visits")


CALLS = {call.__name__: call for call in (fill, count_lost, status, visit, write)}
for line in sys.stdin:
    name, *arguments = json.loads(line)
    try:
        answer = {"result": CALLS[name](*arguments)}
    except Exception as error:
        answer = {"error": f"{type(error).__name__}: {error}"[:300]}
    print(json.dumps(answer), flush=True)
