"""Loads a file of any size."""

import sys
from collections.abc import Iterator

import ringkeep


def products() -> Iterator[tuple[str, str]]:
    """Reads one line after the other, so the file may be larger than the memory."""
    with open("products.csv") as lines:
        for line in lines:
            number, name = line.rstrip().split(",", 1)
            yield f"product:{number}", name


with open("products.csv", "w") as file:
    file.writelines(f"{number},Tea no. {number}\n" for number in range(100_000))

with ringkeep.connect(sys.argv[1]) as db:
    db.cluster.create_bucket("products")
    shop = db.bucket("products", codec="utf8")
    shop.put_many(products())
    print(shop.count(), "products, the last is", shop["product:99999"])
