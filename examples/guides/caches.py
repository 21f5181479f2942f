"""Caches the prices of a slow service for five minutes. One caller asks for each price, and the others wait for it."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor

import ringkeep

asked: list[str] = []


def ask_service(product: str) -> int:
    asked.append(product)
    time.sleep(0.2)
    return len(product)


def price(product: str) -> int:
    return cache.get_or_set(f"price:{product}", lambda: ask_service(product), ttl=300)


with ringkeep.connect(sys.argv[1]) as db, ThreadPoolExecutor(4) as pool:
    cache: ringkeep.Bucket[int] = db.bucket("default", codec="json")
    prices = list(pool.map(price, [number for number in "0123456789" for _ in range(4)]))
    print(len(prices), "prices from", len(asked), "questions")
