"""A phone and a laptop change the same shopping cart at the same time. No change is lost."""

import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

import ringkeep
from ringkeep.errors import Error

Cart = dict[str, list[float]]


def merged(siblings: Sequence[Cart]) -> Cart:
    """Merges carts. A cart has the time and the amount of the last change of each product. The latest one counts."""
    cart: Cart = {}
    for sibling in siblings:
        for product, change in sibling.items():
            cart[product] = max(change, cart.get(product, change))
    return cart


def set_amount(carts: ringkeep.Bucket[Cart], user: str, product: str, amount: int) -> Cart | None:
    """Changes one product. Doing this twice is the same as doing it once, so it can always be repeated."""
    change = {product: [time.time(), amount]}
    while True:
        try:
            return carts.merge(user, lambda siblings: merged([*siblings, change]))
        except Error as error:
            if not error.retryable:
                raise


def shop(carts: ringkeep.Bucket[Cart], device: str) -> None:
    """Puts ten products into Ada's cart, and takes one of them out again."""
    for number in range(10):
        set_amount(carts, "ada", f"{device} product {number}", 1)
        time.sleep(0.2)  # Ada looks for the next product
    set_amount(carts, "ada", f"{device} product 0", 0)


with ringkeep.connect(sys.argv[1]) as db:
    db.cluster.create_bucket("carts", kind="eventual")
    carts = db.bucket("carts", codec="json")
    with ThreadPoolExecutor() as pool:
        list(pool.map(shop, [carts, carts], ["phone", "laptop"]))
    cart = merged(carts.read("ada").siblings)
    print("Ada buys", sum(amount for _, amount in cart.values()), "of", len(cart), "products")
