"""Gives each order a number of its own."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor

import ringkeep


def order(db: ringkeep.Store) -> int:
    number = db.incr("orders")
    time.sleep(0.15)  # handle the order here
    return number


with ringkeep.connect(sys.argv[1]) as db, ThreadPoolExecutor(8) as pool:
    numbers = set(pool.map(order, [db] * 100))
    print(len(numbers), "orders with numbers from", min(numbers), "to", max(numbers))
