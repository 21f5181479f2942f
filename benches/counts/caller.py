"""The member of counts.py that makes the calls in Python. Usage: caller.py DIRECTORY SEEDS

Each line of its input names an operation and a count. It prints a line when it is ready, and after each of these.
"""

import itertools
import json
import sys
import time

import ringkeep

VALUE = b"v" * 100


def is_settled(status):
    return status.health == "healthy" and len(status.members) == 3 and not status.partitions_moving


def keys_led_by(db, address):
    """Returns 500 keys. Their tag puts them into one shard, so each member has one role."""
    leader = next(member for member in db.cluster.status().members if member.address == address)
    for tag in itertools.count():
        keys = [b"{%03d}%08d" % (tag, number) for number in range(500)]
        if db.explain(keys[0]).replicas[0].id == leader.id:
            return keys


def hundred(keys, number):
    start = number * 100 % len(keys)
    return keys[start : start + 100]


def main():
    seeds = sys.argv[2].split(",")
    db = ringkeep.open(sys.argv[1], listen=seeds[0], seeds=seeds)
    db.ready()
    while not is_settled(db.cluster.status()):
        time.sleep(0.2)
    own = keys_led_by(db, seeds[0])
    other = keys_led_by(db, seeds[1])
    spread = [b"user:%08d" % number for number in range(1000)]
    db.put_many((key, VALUE) for key in own + other + spread)
    operations = {
        "put, caller leads": lambda n: db.put(own[n % 500], VALUE),
        "put, second leads": lambda n: db.put(other[n % 500], VALUE),
        "put, all shards": lambda n: db.put(spread[n % 1000], VALUE),
        "get, caller leads": lambda n: db.get(own[n % 500]),
        "get, second leads": lambda n: db.get(other[n % 500]),
        "get_many of 100": lambda n: db.get_many(hundred(spread, n)),
        "get_many of 100, one shard": lambda n: db.get_many(hundred(other, n)),
        "put_many of 100": lambda n: db.put_many((key, VALUE) for key in hundred(spread, n)),
        "put_many of 100, one shard": lambda n: db.put_many((key, VALUE) for key in hundred(other, n)),
    }
    print(flush=True)
    for line in sys.stdin:
        name, count = json.loads(line)
        call = operations[name]
        for number in range(count):
            call(number)
        print(flush=True)


main()
