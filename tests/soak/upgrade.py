"""Upgrades the shop and rolls it back under writes, with two real builds: upgrade.py PROGRAM NEXT_PACKAGE.

`scripts/next-release` builds the second one. Once the upgrade is finished, it stores records that this release cannot
read. The first cluster keeps its disks. The second one is ephemeral. Both have an archive.
"""

import asyncio
import contextlib
import os
import random
import sys
from pathlib import Path

from replicas import SECRET, Cart, Counter, Failed, Replica, free_address, running, until, until_healthy

PROGRAM = sys.argv[1]
#: The variables that select a build.
OLD = {"PYTHONPATH": os.environ.get("PYTHONPATH", "")}
NEW = {"PYTHONPATH": str(Path(sys.argv[2]).resolve())}
DIRECTORY = Path("build/soak/upgrade")
#: The first bytes of each record in the format of the next release.
NEW_FORMAT = b"\xffthe next format"
KEYS = 64


class Cluster:
    """Three replicas, and the writes that they have acknowledged."""

    def __init__(self, replicas, is_ephemeral):
        self.replicas = replicas
        self.is_ephemeral = is_ephemeral
        self.serving = []
        self.counters = [Counter(f"n{key}") for key in range(KEYS)]
        self.carts = [Cart("carts", f"cart{key}") for key in range(KEYS)]
        self.writes = 0

    def create(self, build, count):
        addresses = [free_address() for _ in range(count)]
        seeds = [replica.address for replica in self.serving] + addresses
        variables = build | {
            "RINGKEEP_EPHEMERAL": str(self.is_ephemeral).lower(),
            "RINGKEEP_ARCHIVE": (DIRECTORY / "archive").resolve().as_uri(),
        }
        for address in addresses:
            self.replicas.append(Replica(DIRECTORY / f"replica-{len(self.replicas)}", address, seeds, variables))
        return self.replicas[-count:]

    async def start(self, replicas):
        await asyncio.gather(*(replica.start() for replica in replicas))
        self.serving += replicas

    async def stop(self, replica):
        self.serving.remove(replica)
        await replica.stop()

    async def write(self):
        while True:
            replica = random.choice(self.serving)
            try:
                counter = random.choice(self.counters)
                await counter.increment(replica.call("incr", "default", counter.key))
                await random.choice(self.carts).add(replica)
                self.writes += 2
            except Failed:
                # Only a replica that was stopped meanwhile may fail.
                if replica in self.serving:
                    raise
            await asyncio.sleep(0.05)

    @contextlib.asynccontextmanager
    async def step(self, title):
        """Writes during a step and after it. Then reads all data."""

        async def missing_writes():
            return max(0, enough - self.writes)

        async with asyncio.TaskGroup() as tasks:
            writers = [tasks.create_task(self.write()) for _ in range(2)]
            yield
            enough = self.writes + 4 * KEYS
            await until("further writes", missing_writes)
            for writer in writers:
                writer.cancel()
        await self.verify(title)

    async def verify(self, title):
        await until_healthy(self.serving)
        for counter, cart in zip(self.counters, self.carts):
            replica = random.choice(self.serving)
            await counter.read(replica.call("get", "default", counter.key))
            await cart.read(replica)
        print(f"{title}: none of {self.writes} writes is lost", flush=True)

    async def deploy(self, build, count=3):
        """Gives a build to the oldest replicas, one at a time."""
        for replica in self.serving[:count]:
            if self.is_ephemeral:
                await self.start(self.create(build, 1))
                await self.stop(replica)
            else:
                await self.stop(replica)
                replica.variables |= build
                await self.start([replica])
            await until_healthy(self.serving)

    async def stop_all(self):
        await asyncio.gather(*map(self.stop, self.serving))

    async def command(self, *arguments):
        """Runs the program of this release. Returns its exit code and its output."""
        variables = {"RINGKEEP_SECRET": SECRET, "RINGKEEP_CONNECT": f"ringkeep://{self.serving[0].address}"}
        pipes = {"stdout": asyncio.subprocess.PIPE, "stderr": asyncio.subprocess.STDOUT}
        process = await asyncio.create_subprocess_exec(PROGRAM, *arguments, env=variables, **pipes)
        output, _ = await process.communicate()
        return process.returncode, output.decode()

    async def expect_note(self, text):
        async def other_status():
            _, status = await self.command("status")
            return None if text in status else status

        await until(f"the note {text!r}", other_status)

    def has_new_format(self):
        files = [path for replica in self.serving for path in replica.directory.rglob("*") if path.is_file()]
        for path in files:
            with contextlib.suppress(FileNotFoundError):
                if NEW_FORMAT in path.read_bytes():
                    return True
        return False


async def expect_refusal(replica):
    """The replica must end by itself, and say why."""
    replica.variables |= OLD
    with contextlib.suppress(AssertionError):
        await replica.start()
    log = replica.log.read_text()
    assert not replica.is_running(), f"the previous release runs: see {replica.log}"
    assert "VersionMismatch" in log, f"the previous release gives no reason: see {replica.log}"
    replica.log.unlink()


async def play(cluster):
    await cluster.start(cluster.create(OLD, 3))
    await cluster.serving[0].call("create_bucket", "carts", kind="eventual")
    async with cluster.step("two replicas are upgraded"):
        await cluster.deploy(NEW, count=2)
        await cluster.expect_note("version 1 stays in use until")
        code, output = await cluster.command("cluster", "finish-upgrade")
        assert code != 0 and "does not support version 2" in output, output
    async with cluster.step("all are upgraded"):
        await cluster.deploy(NEW, count=1)
        await cluster.expect_note("version 2 is pending")
    assert not cluster.has_new_format()
    async with cluster.step("all are rolled back"):
        await cluster.deploy(OLD)
    async with cluster.step("all are upgraded again"):
        await cluster.deploy(NEW)

    if cluster.is_ephemeral:
        for build, title in [(OLD, "the previous release"), (NEW, "the next release")]:
            await cluster.stop_all()
            await cluster.start(cluster.create(build, 3))
            async with cluster.step(f"{title} has loaded the archive of the other one"):
                await cluster.serving[0].call("wait_archived")

    async with cluster.step("the upgrade is finished"):
        code, output = await cluster.command("cluster", "finish-upgrade")
        assert code == 0, output
    assert cluster.has_new_format()

    await expect_refusal(cluster.create(OLD, 1)[0])
    stopped = list(cluster.serving)
    await cluster.stop_all()
    if cluster.is_ephemeral:
        await expect_refusal(cluster.create(OLD, 1)[0])
        await cluster.start(cluster.create(NEW, 3))
    else:
        await expect_refusal(stopped[0])
        stopped[0].variables |= NEW
        await cluster.start(stopped)
    await cluster.verify("the previous release was refused")


async def main():
    for is_ephemeral in (False, True):
        print("ephemeral replicas" if is_ephemeral else "replicas with their own disks", flush=True)
        async with running(DIRECTORY) as replicas:
            await play(Cluster(replicas, is_ephemeral))


asyncio.run(main())
