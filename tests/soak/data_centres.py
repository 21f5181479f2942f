"""Runs nine members in three data centres, and loses each data centre in turn: data_centres.py SECONDS_PER_PHASE.

A data centre is a network namespace, so this needs root. This process carries the IP packets between them, with a
delay. Callers in all data centres check each answer. Each phase prints their latencies.
"""

import asyncio
import collections
import contextlib
import ctypes
import fcntl
import os
import random
import socket
import struct
import subprocess
import sys
import time
from pathlib import Path

from replicas import Cart, Counter, Failed, Replica, percentile, running, until, until_healthy

SECONDS = float(sys.argv[1])
DIRECTORY = Path("build/soak/data_centres")
HOSTS = {"eu": "10.78.0.1", "us": "10.78.0.2", "asia": "10.78.0.3"}
PORTS = [7401, 7402, 7403]
ROUND_TRIP_MS = {frozenset(["eu", "us"]): 80, frozenset(["us", "asia"]): 120, frozenset(["eu", "asia"]): 160}
#: A key can take 10 s to work again after several links have failed (docs/KNOWN_ISSUES.md).
FAILOVER_SECONDS = 15
KEYS = 32
#: The seconds between two requests of a caller. Each operation has a caller in each data centre.
REQUEST_INTERVAL = 0.3
CLONE_NEWNET = 0x40000000
TUNSETIFF = 0x400454CA
IFF_TUN_NO_PI = 0x1001


class Network:
    """The namespaces, each with a TUN device. They end with their processes."""

    def __init__(self):
        self.lost = None
        self.devices = {}
        self.launchers = {}
        for centre, host in HOSTS.items():
            if ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
                raise SystemExit("cannot create a network namespace: run this as root")
            namespace = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
            self.launchers[centre] = ["nsenter", f"--net=/proc/{os.getpid()}/fd/{namespace}"]
            self.devices[centre] = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
            fcntl.ioctl(self.devices[centre], TUNSETIFF, struct.pack("16sH22x", b"wan", IFF_TUN_NO_PI))
            commands = f"link set lo up\naddress add {host}/24 dev wan\nlink set wan up\n"
            subprocess.run(["ip", "-batch", "-"], input=commands, text=True, check=True)
            asyncio.get_running_loop().add_reader(self.devices[centre], self.forward, centre)

    def forward(self, source):
        with contextlib.suppress(BlockingIOError):
            while packet := os.read(self.devices[source], 65536):
                destination = socket.inet_ntoa(packet[16:20])
                for target, host in HOSTS.items():
                    if host == destination and self.lost not in (source, target):
                        delay = ROUND_TRIP_MS[frozenset([source, target])] / 2000
                        asyncio.get_running_loop().call_later(delay, os.write, self.devices[target], packet)


class Data:
    """The operations of the callers, each with the check of its answer."""

    def __init__(self):
        self.counters = {bucket: [Counter(f"n{key}") for key in range(KEYS)] for bucket in ("default", "leased")}
        self.numbers = set()
        self.global_carts = [Cart("global", f"cart{key}") for key in range(2 * KEYS)]
        self.regional_carts = [Cart("regional", f"cart{key}") for key in range(2 * KEYS)]
        #: The items that `local_quorum` must return, by cart and data centre.
        self.visible = collections.defaultdict(set)
        #: Half of the carts are used only during a loss. So no read repairs them afterwards.
        self.carts_in_use = KEYS
        self.operations = {
            "strong incr": lambda member: self.incr(member, "default"),
            "strong get": lambda member: self.get(member, "default"),
            "local_reads incr": lambda member: self.incr(member, "leased"),
            "local_reads get": lambda member: self.get(member, "leased"),
            "quorum merge": lambda member: self.choose(self.global_carts).add(member),
            "quorum read": lambda member: self.choose(self.global_carts).read(member),
            "local_quorum merge": lambda member: self.add(member, "local_quorum", [centre_of(member)]),
            "local_quorum read": self.read_locally,
            "each_quorum merge": lambda member: self.add(member, "each_quorum", HOSTS),
        }

    def choose(self, carts):
        return carts[random.randrange(self.carts_in_use)]

    async def incr(self, member, bucket):
        counter = random.choice(self.counters[bucket])
        number = await counter.increment(member.call("incr", bucket, counter.key))
        assert (counter, number) not in self.numbers, f"two increments of {bucket}/{counter.key} returned {number}"
        self.numbers.add((counter, number))

    async def get(self, member, bucket):
        counter = random.choice(self.counters[bucket])
        await counter.read(member.call("get", bucket, counter.key))

    async def add(self, member, level, centres):
        cart = self.choose(self.regional_carts)
        item = await cart.add(member, consistency=level)
        for centre in centres:
            self.visible[cart, centre].add(item)

    async def read_locally(self, member):
        cart = self.choose(self.regional_carts)
        await cart.read(member, self.visible[cart, centre_of(member)])

    async def verify(self, member):
        """Waits until all owners of each cart agree, and then reads everything."""
        carts = [cart for cart in self.global_carts + self.regional_carts if cart.acknowledged]

        async def unequal_carts():
            hashes = await asyncio.gather(*(member.call("hashes", cart.bucket, cart.key) for cart in carts))
            return [f"{cart.bucket}/{cart.key}" for cart, owners in zip(carts, hashes) if len(set(owners)) > 1]

        await until("equal replicas", unequal_carts)
        await asyncio.gather(*(cart.read(member, consistency="one") for cart in carts))
        for bucket, counters in self.counters.items():
            await asyncio.gather(*(counter.read(member.call("get", bucket, counter.key)) for counter in counters))


def centre_of(member):
    return member.name.partition("-")[0]


def must_work(operation, centre, lost):
    """The promises of docs/CONCEPTS.md. All other operations must fail."""
    if lost is None or operation.startswith("local_quorum"):
        return True
    return centre != lost and not operation.startswith("each_quorum")


def check_errors(errors, centres, lost):
    for (operation, centre), found in errors.items():
        if centre in centres and must_work(operation, centre, lost):
            assert not found, f"{operation} fails in {centre}: {found[0]}"


async def call(data, members, event):
    """Calls all operations until an event. Returns the latencies and the errors, by operation and data centre."""
    latencies = collections.defaultdict(list)
    errors = collections.defaultdict(list)
    end = asyncio.ensure_future(event)

    async def caller(operation, centre):
        local_members = [member for member in members if centre_of(member) == centre]
        while not end.done():
            sent = time.monotonic()
            try:
                await data.operations[operation](random.choice(local_members))
                latencies[operation, centre].append((time.monotonic() - sent) * 1000)
            except Failed as error:
                errors[operation, centre].append(error)
            await asyncio.sleep(random.uniform(0, 2 * REQUEST_INTERVAL))

    centres = [centre for centre in HOSTS if centre in map(centre_of, members)]
    began = time.monotonic()
    await asyncio.gather(end, *(caller(operation, centre) for operation in data.operations for centre in centres))
    print(f"{time.monotonic() - began:3.0f} s{'':15}" + "".join(f"{centre:>24}" for centre in centres))
    for operation in data.operations:
        cells = [describe(latencies[operation, centre], errors[operation, centre]) for centre in centres]
        print(f"  {operation:<18}" + "".join(f"{cell:>24}" for cell in cells), flush=True)
    return latencies, errors


def describe(latencies, errors):
    parts = [f"{percentile(latencies, 50):.0f} / {max(latencies):.0f}"] if latencies else []
    if errors:
        parts.append(f"{len(errors)} failed")
    return ", ".join(parts)


async def wrong_statuses(members, lost):
    """Each member must report as down exactly those that it cannot reach."""
    wrong = {}
    for member in members:
        status = await member.call("status")
        is_cut_off = centre_of(member) == lost
        unreachable = {centre for centre in HOSTS if (centre == lost) != is_cut_off}
        expected = {f"{HOSTS[centre]}:{port}" for centre in unreachable for port in PORTS}
        down = {other["address"] for other in status["members"] if other["state"] == "down"}
        healths = ["healthy", "degraded"] if lost is None else ["unavailable" if is_cut_off else "degraded"]
        if down != expected or status["health"] not in healths:
            wrong[member.name] = [status["health"], sorted(down), status["notes"]]
    return wrong


async def hold(data, members, lost):
    """Checks the status and the availability while nothing changes."""

    async def watch():
        deadline = time.monotonic() + SECONDS
        while time.monotonic() < deadline:
            wrong = await wrong_statuses(members, lost)
            assert not wrong, f"wrong statuses: {wrong}"
            await asyncio.sleep(1)

    latencies, errors = await call(data, members, watch())
    check_errors(errors, HOSTS, lost)
    for (operation, centre), answers in latencies.items():
        assert not answers or must_work(operation, centre, lost), f"{operation} works in {centre} without its quorum"


async def lose(data, members, network, lost, is_killed):
    network.lost = lost
    data.carts_in_use = 2 * KEYS
    killed = [member for member in members if is_killed and centre_of(member) == lost]
    alive = [member for member in members if member not in killed]
    await asyncio.gather(*(member.kill() for member in killed))
    print(f"\n{lost} {'is killed' if is_killed else 'is cut off'}")
    await call(data, alive, asyncio.sleep(FAILOVER_SECONDS))
    print(f"\nwithout {lost}")
    await hold(data, alive, lost)
    # This needs a majority of the voters.
    survivor = next(member for member in members if centre_of(member) != lost)
    await survivor.call("create_bucket", f"without-{lost}", colocated=True)

    async def recover():
        await asyncio.gather(*(member.start() for member in killed))
        await until_healthy(members)

    network.lost = None
    data.carts_in_use = KEYS
    print(f"\n{lost} returns, until all members are healthy")
    _, errors = await call(data, members, recover())
    check_errors(errors, HOSTS.keys() - {lost}, lost)
    began = time.monotonic()
    await data.verify(next(member for member in members if centre_of(member) == lost))
    print(f"all replicas are equal and complete {time.monotonic() - began:.0f} s later")


async def main():
    network = Network()
    seeds = [f"{HOSTS['eu']}:{port}" for port in PORTS]
    async with running(DIRECTORY) as members:
        # The cluster grows by one data centre at a time, so its first voters are all in one of them.
        for centre, host in HOSTS.items():
            for zone, port in enumerate(PORTS):
                variables = {"RINGKEEP_LOCATION": f"cloud/{centre}/{zone}"}
                directory = DIRECTORY / f"{centre}-{zone}"
                members.append(Replica(directory, f"{host}:{port}", seeds, variables, network.launchers[centre]))
            await asyncio.gather(*(member.start() for member in members[-len(PORTS) :]))
        await until_healthy(members)
        await members[0].call("create_bucket", "leased", local_reads=True)
        await members[0].call("create_bucket", "global", kind="eventual")
        local = {"n": dict.fromkeys(HOSTS, 3), "r": "local_quorum", "w": "local_quorum"}
        await members[0].call("create_bucket", "regional", kind="eventual", **local)
        await until_healthy(members)
        data = Data()
        print("round trips in ms:", ", ".join(f"{'-'.join(sorted(link))} {ms}" for link, ms in ROUND_TRIP_MS.items()))
        print("the tables have the median / the longest latency in ms\n\nall data centres")
        await hold(data, members, None)
        await lose(data, members, network, "eu", is_killed=False)
        await lose(data, members, network, "us", is_killed=True)
        await lose(data, members, network, "asia", is_killed=False)
        print("\nall data centres again")
        await hold(data, members, None)


asyncio.run(main())
