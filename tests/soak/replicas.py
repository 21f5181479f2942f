"""Runs processes of `shop.py`, sends them requests, and checks their answers against the acknowledged writes."""

import asyncio
import contextlib
import json
import os
import random
import shutil
import signal
import socket
import sys
import time
from pathlib import Path

SECRET = os.urandom(32).hex()
#: The seconds after which a wait counts as a hang.
TIMEOUT = 300
# These ports are below the range of outgoing connections.
PORTS = iter(range(random.randrange(20_000, 30_000), 32_768))


def free_address():
    for port in PORTS:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) != 0:
                return f"127.0.0.1:{port}"
    raise SystemExit("no port is free")


class Failed(Exception):
    """A request got an error or no answer. It may have had an effect."""


class Replica:
    """One process at a time, with a directory and a log. `launcher` is a command that runs the server."""

    def __init__(self, directory, address, seeds, variables, launcher=()):
        self.directory = directory
        self.name = directory.name
        self.address = address
        self.log = directory.with_suffix(".log")
        self.launcher = launcher
        self.process = None
        others = {name: value for name, value in os.environ.items() if not name.startswith("RINGKEEP_")}
        own = {"RINGKEEP_SECRET": SECRET, "RINGKEEP_LISTEN": address, "RINGKEEP_SEEDS": ",".join(seeds)}
        self.variables = others | own | variables
        directory.mkdir()

    async def start(self):
        """Returns when the application answers."""
        server = ["-m", "uvicorn", "shop:app", "--app-dir", Path(__file__).resolve().parent, "--uds", "http"]
        command = [*self.launcher, sys.executable, *server, "--no-access-log"]
        with self.log.open("a") as log:
            self.process = await asyncio.create_subprocess_exec(
                *command, cwd=self.directory, env=self.variables, stdout=log, stderr=log
            )

        async def probe():
            assert self.is_running(), f"a replica has ended: see {self.log}"
            await self.call("status")

        await until(f"the start of {self.name}", probe)

    def is_running(self):
        return self.process is not None and self.process.returncode is None

    async def stop(self):
        self.process.terminate()
        code = await asyncio.wait_for(self.process.wait(), TIMEOUT)
        # After its shutdown, uvicorn raises the signal again. Only a node that saves its data at the exit prevents that.
        assert code in (0, 128 + signal.SIGTERM, -signal.SIGTERM), f"a replica has ended with {code}: see {self.log}"
        self.check_log()

    async def kill(self):
        self.process.kill()
        await self.process.wait()
        self.check_log()

    def check_log(self):
        text = self.log.read_text()
        assert "panicked" not in text and "Traceback" not in text, f"a replica has crashed: see {self.log}"

    async def call(self, name, /, *arguments, **options):
        """Calls a method of the shop."""
        body = json.dumps([arguments, options])
        try:
            reader, writer = await asyncio.open_unix_connection(self.directory / "http")
            with contextlib.closing(writer):
                writer.write(f"POST /{name} HTTP/1.0\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode())
                answer = await asyncio.wait_for(reader.read(), TIMEOUT)
            head, _, text = answer.partition(b"\r\n\r\n")
            result = json.loads(text)
        except TimeoutError:
            raise AssertionError(f"{name}{arguments} hangs in {self.name}") from None
        except (OSError, ValueError) as error:
            raise Failed(f"NoAnswer: {error}") from None
        if head.split()[1] != b"200":
            raise Failed(result)
        return result


@contextlib.asynccontextmanager
async def running(directory):
    """Yields a list for all replicas, and kills them at the end. Their files stay only after a failure."""
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    replicas = []
    try:
        yield replicas
    finally:
        alive = [replica for replica in replicas if replica.is_running()]
        await asyncio.gather(*(replica.kill() for replica in alive))
    shutil.rmtree(directory)


async def until(event, obstacle):
    """Waits until a function finds no obstacle. A long wait prints the obstacle."""
    began = time.monotonic()
    reported = began
    while time.monotonic() < began + TIMEOUT:
        try:
            found = await obstacle()
        except Failed as error:
            found = error
        if not found:
            return
        if time.monotonic() > reported + 30:
            reported = time.monotonic()
            print(f"waiting for {event}: {found}", flush=True)
        await asyncio.sleep(0.5)
    raise AssertionError(f"waited {TIMEOUT} s for {event}: {found}")


async def until_healthy(replicas):
    async def complaint():
        for replica in replicas:
            status = await replica.call("status")
            if status["health"] != "healthy" or len(status["members"]) != len(replicas):
                return f"{replica.name} is {status['health']} with {len(status['members'])} members: {status['notes']}"
        return None

    await until("a healthy cluster", complaint)


def percentile(values, percent):
    return sorted(values)[len(values) * percent // 100]


class Counter:
    """The bounds of a number in a strong bucket: the highest answer so far, and the increments that were sent."""

    def __init__(self, key):
        self.key = key
        self.least = 0
        self.most = 0

    async def increment(self, request):
        self.most += 1
        least = self.least
        value = await request
        self.accept(value, least + 1)
        return value

    async def read(self, request):
        least = self.least
        self.accept(await request or 0, least)

    def accept(self, value, least):
        assert least <= value <= self.most, f"{self.key} is {value}, but must be from {least} to {self.most}"
        self.least = max(self.least, value)


class Cart:
    """The items that were sent to a key of an eventual bucket, and those that were acknowledged."""

    def __init__(self, bucket, key):
        self.bucket = bucket
        self.key = key
        self.sent = set()
        self.acknowledged = set()

    async def add(self, replica, **options):
        item = len(self.sent)
        self.sent.add(item)
        await replica.call("add_to_cart", self.bucket, self.key, item, **options)
        self.acknowledged.add(item)
        return item

    async def read(self, replica, expected=None, **options):
        """Checks that the cart has the expected items, by default all acknowledged ones."""
        expected = set(self.acknowledged if expected is None else expected)
        items = set(await replica.call("cart", self.bucket, self.key, **options))
        assert expected <= items, f"{self.bucket}/{self.key} lacks {expected - items} in {replica.name}"
        assert items <= self.sent, f"{self.bucket}/{self.key} has the foreign items {items - self.sent}"
