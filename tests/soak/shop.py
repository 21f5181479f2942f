"""A web shop for uvicorn, with sessions, a cache, jobs and carts. Its environment configures the store.

`POST /NAME` calls a method of `Shop` with the arguments in its body. An error of the store is the status 500.
"""

import asyncio
import contextlib
import dataclasses
import logging
import os

from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Route

import ringkeep.aio
from ringkeep.errors import Error


class Shop:
    def __init__(self, db):
        self.db = db
        self.mail = self.bucket("default").queue("{orders}mail")

    def bucket(self, name):
        return self.db.bucket(name, codec="json")

    async def visit(self, session):
        """Returns the number of visits in a session."""

        def count(old):
            return {"visits": old["visits"] + 1 if old else 1, "token": os.urandom(100).hex()}

        return (await self.bucket("sessions").update(session, count))["visits"]

    async def page(self, product):
        async def render():
            return await self.bucket("default").get(product) + await self.bucket("reviews").get(product)

        return await self.bucket("pages").get_or_set(product, render)

    async def add_to_cart(self, bucket, cart, item, **options):
        return await self.bucket(bucket).merge(cart, lambda siblings: sorted({item}.union(*siblings)), **options)

    async def cart(self, bucket, cart, **options):
        entry = await self.bucket(bucket).read(cart, **options)
        return sorted(set().union(*entry.siblings))

    async def order(self, customer):
        """Counts an order and queues its mail, both or neither. Returns the number of the customer's orders."""

        async def place(transaction):
            number = await transaction.get(f"{{orders}}{customer}", 0) + 1
            transaction.put(f"{{orders}}{customer}", number)
            transaction.push("{orders}mail", f"{customer}/{number}")
            return number

        return await self.bucket("default").transaction(place)

    async def send_mails(self):
        """Notes each step in a file that all replicas share, so the check does not depend on the store."""
        with open("../mails", "a", buffering=1) as journal:
            async for job in self.mail.jobs(ttl=10):
                journal.write(f"sent {job.value}\n")
                await asyncio.sleep(0.1)
                with contextlib.suppress(Error):
                    await job.done()
                    journal.write(f"done {job.value}\n")

    async def jobs_left(self):
        stats = await self.mail.stats()
        return stats.waiting + stats.claimed + stats.dead

    async def get(self, bucket, key):
        return await self.bucket(bucket).get(key)

    async def incr(self, bucket, key):
        return await self.bucket(bucket).incr(key)

    async def delete(self, bucket, key):
        await self.bucket(bucket).delete(key)

    async def load(self, bucket, items):
        await self.bucket(bucket).put_many(items, timeout=60)

    async def create_bucket(self, name, **settings):
        await self.db.cluster.create_bucket(name, **settings)

    async def hashes(self, bucket, key):
        """Returns the hash of each owner's record, without a read repair."""
        explanation = await self.bucket(bucket).explain(key)
        owners = [replica for replica in explanation.replicas if replica.role != "fallback"]
        return [owner.record and owner.record.hash for owner in owners]

    async def wait_archived(self):
        await self.db.cluster.wait_archived(300)

    async def status(self):
        return dataclasses.asdict(await self.db.cluster.status())


@contextlib.asynccontextmanager
async def lifespan(app):
    logging.basicConfig(level="INFO", format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    ringkeep.log_to(logging.getLogger("ringkeep"))
    async with ringkeep.aio.from_env("data") as db:
        await db.ready(300)
        app.state.shop = Shop(db)
        workers = asyncio.gather(*(app.state.shop.send_mails() for _ in range(2)))
        yield
    await workers


async def handle(request):
    method = getattr(request.app.state.shop, request.path_params["name"])
    arguments, options = await request.json()
    try:
        return JSONResponse(await method(*arguments, **options))
    except Error as error:
        return JSONResponse(f"{type(error).__name__}: {error}", 500)


app = Starlette(routes=[Route("/{name}", handle, methods=["POST"])], lifespan=lifespan)
