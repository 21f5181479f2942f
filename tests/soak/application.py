"""Runs the shop on three ephemeral replicas with an archive: application.py MINUTES REQUESTS_PER_SECOND.

One replica lasts, so that its leaks show. The other two are deployed and killed in turns. Customers check each
answer. At the end, new replicas load the archive, and must have the same data. The plot is build/soak/application.svg.
"""

import asyncio
import collections
import contextlib
import itertools
import os
import random
import re
import shutil
import sys
import time
from pathlib import Path

import levels
from replicas import Cart, Counter, Failed, Replica, free_address, percentile, running, until, until_healthy

MINUTES = float(sys.argv[1])
RATE = int(sys.argv[2])
DIRECTORY = Path("build/soak/application")
ARCHIVE = DIRECTORY / "archive"
VARIABLES = {
    "RINGKEEP_EPHEMERAL": "true",
    "RINGKEEP_ARCHIVE": ARCHIVE.resolve().as_uri(),
    # The buffers must be full after the first quarter, or their growth looks like a leak.
    "RINGKEEP_MEMORY_BYTES": str(64 << 20),
}
#: A shorter run is still filling its buffers, so it only prints their growth.
LEVEL_MINUTES_MIN = 60
#: The seconds between two requests of a customer, between two faults, and between two samples.
REQUEST_INTERVAL = 5
FAULT_INTERVAL = min(60, MINUTES * 3)
SAMPLE_INTERVAL = max(5, MINUTES / 6)
#: The seconds after which abandoned sessions and carts expire.
TTL = 600
PRODUCTS = [f"product:{number}" for number in range(50 * RATE)]
TEXT_BYTES = 2000
MIB = 1 << 20


def product_text(bucket, product):
    return random.Random(bucket + product).randbytes(TEXT_BYTES // 2).hex()


def disk_mib(directory):
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += os.stat(f"{parent}/{name}").st_blocks * 512
    return total / MIB


class Platform:
    """Starts and stops replicas, and balances the requests. The first one in `serving` is the lasting one."""

    def __init__(self, replicas):
        self.replicas = replicas
        self.serving = []

    async def add(self, count):
        addresses = [free_address() for _ in range(count)]
        seeds = [replica.address for replica in self.serving] + addresses
        for address in addresses:
            self.replicas.append(Replica(DIRECTORY / f"replica-{len(self.replicas)}", address, seeds, VARIABLES))
        added = self.replicas[-count:]
        await asyncio.gather(*(replica.start() for replica in added))
        self.serving += added

    async def stop(self, replica):
        self.serving.remove(replica)
        await replica.stop()
        shutil.rmtree(replica.directory)

    async def kill(self):
        replica = self.serving.pop(random.choice([1, 2]))
        await replica.kill()
        return replica

    async def deploy(self):
        for old in self.serving[1:]:
            await self.add(1)
            await self.stop(old)

    async def replace(self, killed):
        shutil.rmtree(killed.directory)
        await self.add(1)

    async def restart(self, killed):
        await killed.start()
        self.serving.append(killed)


class Customer:
    """Shops again and again, each time with a new session and a new cart. Only the number of orders lasts."""

    def __init__(self, name):
        self.name = name
        self.orders = Counter(f"{{orders}}{name}")
        self.sign_in()

    def sign_in(self):
        key = os.urandom(16).hex()
        self.session = Counter(key)
        self.cart = Cart("carts", key)

    def steps(self):
        while True:
            for _ in range(random.randint(1, 4)):
                yield from (self.visit, self.view, self.add_to_cart, self.view)
            yield from (self.view_cart, self.order, self.leave)

    async def visit(self, replica):
        await self.session.increment(replica.call("visit", self.session.key))

    async def view(self, replica):
        product = PRODUCTS[int(len(PRODUCTS) * random.random() ** 3)]
        page = await replica.call("page", product)
        assert page == product_text("default", product) + product_text("reviews", product), f"{product} is wrong"

    async def add_to_cart(self, replica):
        await self.cart.add(replica)

    async def view_cart(self, replica):
        await self.cart.read(replica)

    async def order(self, replica):
        await self.orders.increment(replica.call("order", self.name))

    async def leave(self, replica):
        """Deletes the session or the cart. The other one expires."""
        key = self.session.key
        self.sign_in()
        await replica.call("delete", random.choice(["sessions", "carts"]), key)

    async def verify(self, replica):
        async def visits():
            session = await replica.call("get", "sessions", self.session.key)
            return session and session["visits"]

        await self.session.read(visits())
        await self.cart.read(replica)
        await self.orders.read(replica.call("get", "default", self.orders.key))


class Run:
    """The load, the faults and the samples, until the time is over."""

    def __init__(self, platform):
        self.platform = platform
        self.began = time.monotonic()
        self.latencies = collections.defaultdict(list)
        self.answers = 0
        self.errors = collections.Counter()
        self.samples = []
        self.kills = []

    def minute(self):
        return (time.monotonic() - self.began) / 60

    def report(self, event):
        print(f"{self.minute():6.1f} min: {event}", flush=True)

    async def pause(self, seconds):
        """Returns whether the run goes on."""
        await asyncio.sleep(min(seconds, (MINUTES - self.minute()) * 60))
        return self.minute() < MINUTES

    async def shop(self, customer):
        due = self.began + random.uniform(0, REQUEST_INTERVAL)
        for step in customer.steps():
            if not await self.pause(due - time.monotonic()):
                return
            due += REQUEST_INTERVAL
            replica = random.choice(self.platform.serving)
            sent = time.monotonic()
            try:
                await step(replica)
                self.answers += 1
            except Failed as error:
                self.errors[str(error).partition(":")[0]] += 1
                self.report(f"{step.__name__} in {replica.name}: {error}")
            self.latencies[replica].append((time.monotonic() - sent) * 1000)

    async def disturb(self):
        for fault in itertools.cycle([self.platform.deploy, self.platform.replace, self.platform.restart]):
            if not await self.pause(FAULT_INTERVAL):
                return
            if fault == self.platform.deploy:
                self.report("deploy")
                await fault()
            else:
                killed = await self.platform.kill()
                self.kills.append(self.minute())
                self.report(f"kill and {fault.__name__} {killed.name}")
                await fault(killed)
            await until_healthy(self.platform.serving)

    def measure(self, replica):
        assert replica.is_running(), f"a replica has ended: see {replica.log}"
        process = Path(f"/proc/{replica.process.pid}")
        # Mapped files do not count: the kernel can drop them.
        kib = re.findall(r"^(?:RssAnon|VmSwap):\s+(\d+)", (process / "status").read_text(), re.M)
        yield "memory, MiB", sum(map(int, kib)) / 1024
        yield "disk, MiB", disk_mib(replica.directory)
        yield "descriptors", len(os.listdir(process / "fd"))
        if latencies := self.latencies.pop(replica, None):
            yield "median latency, ms", percentile(latencies, 50)
            yield "p99 latency, ms", percentile(latencies, 99)

    async def sample(self):
        archive_mib = disk_mib(ARCHIVE)
        while await self.pause(SAMPLE_INTERVAL):
            minute = self.minute()
            for replica in self.platform.serving:
                group = "lasting replica" if replica is self.platform.serving[0] else "replaced replicas"
                for quantity, value in self.measure(replica):
                    self.samples.append(levels.Sample(minute, quantity, group, replica.process.pid, value))
            before = archive_mib
            archive_mib = await asyncio.to_thread(disk_mib, ARCHIVE)
            growth = (archive_mib - before) * 60 / SAMPLE_INTERVAL
            self.samples.append(levels.Sample(minute, "archive, MiB", "archive", 0, archive_mib))
            self.samples.append(levels.Sample(minute, "growth of the archive, MiB a minute", "archive", 0, growth))


async def fill(replica):
    await replica.call("create_bucket", "sessions", ttl=TTL, local_reads=True)
    await replica.call("create_bucket", "pages", max_bytes=len(PRODUCTS) * TEXT_BYTES // 2)
    await replica.call("create_bucket", "carts", kind="eventual", ttl=TTL)
    await replica.call("create_bucket", "reviews", kind="eventual")
    for bucket in ("default", "reviews"):
        await replica.call("load", bucket, {product: product_text(bucket, product) for product in PRODUCTS})
    await replica.call("wait_archived")


async def verify(replica, customers):
    """Reads all data, and checks that each order had its job, which was done at most once."""
    for customer in customers:
        await customer.verify(replica)
    for bucket, product in itertools.product(("default", "reviews"), PRODUCTS):
        text = await replica.call("get", bucket, product)
        assert text == product_text(bucket, product), f"{bucket}/{product} is lost"
    await until("the last jobs", lambda: replica.call("jobs_left"))
    journal = (DIRECTORY / "mails").read_text()
    sent = re.findall(r"^sent (.*)", journal, re.M)
    done = collections.Counter(re.findall(r"^done (.*)", journal, re.M))
    orders = {f"{customer.name}/{number + 1}" for customer in customers for number in range(customer.orders.least)}
    twice = [job for job, count in done.items() if count > 1]
    assert orders <= set(sent), f"lost jobs: {orders - set(sent)}"
    assert set(sent) <= orders, f"jobs without an order: {set(sent) - orders}"
    assert not twice, f"jobs that were done twice: {twice}"
    print(f"no write is lost; {len(orders)} jobs, {len(sent) - len(orders)} repeated deliveries", flush=True)


async def main():
    customers = [Customer(f"customer:{number}") for number in range(RATE * REQUEST_INTERVAL)]
    async with running(DIRECTORY) as replicas:
        platform = Platform(replicas)
        await platform.add(3)
        await fill(platform.serving[0])
        await until_healthy(platform.serving)
        run = Run(platform)
        try:
            async with asyncio.TaskGroup() as tasks:
                for work in (run.disturb(), run.sample(), *map(run.shop, customers)):
                    tasks.create_task(work)
        finally:
            DIRECTORY.with_suffix(".svg").write_text(levels.draw(run.samples, run.kills, MINUTES))
        print(f"{run.answers} answers, {len(replicas)} replicas, {len(run.kills)} kills, errors: {dict(run.errors)}")
        is_level = levels.check(run.samples, MINUTES)
        await verify(platform.serving[0], customers)

        print("all replicas stop, and new ones load the archive", flush=True)
        await asyncio.gather(*map(platform.stop, platform.serving))
        await platform.add(3)
        await verify(platform.serving[0], customers)

        assert run.answers >= 0.99 * RATE * MINUTES * 60, "more than 1 % of the requests failed or were never sent"
        assert is_level or MINUTES < LEVEL_MINUTES_MIN, "a quantity grows"


asyncio.run(main())
