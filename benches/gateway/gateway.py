"""Compares the Redis gateway with redis-server: strings and collections, one at a time and 16 pipelined.

Measures one node in memory, and one node of a ring of three on disk. Usage: `gateway.py PROGRAM`, with the path of
`ringkeep`. The servers take turns. Prints medians, the CPU time of all processes of a server per operation, and the
ratio of the throughputs.
"""

import csv
import json
import os
import pathlib
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time

ROUNDS = int(os.environ.get("BENCH_ROUNDS", 3))
SECONDS = float(os.environ.get("BENCH_SECONDS", 2))
DEPTHS = (1, 16)
# Each LPOP finds an element, because as many were pushed before.
OPERATIONS = ("set", "get", "lpush", "lpop", "hset", "sadd", "zadd")
# Approximate operations per second of a busy core. Only determines the duration of a round.
RATE = {1: 50_000, 16: 300_000}
# A ring answers fewer requests.
RING_SHARE = 0.2


def free_port():
    """Returns a port that was free just now."""
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return listener.getsockname()[1]


def serve(program, *options):
    """Starts a node. Returns its process, its address and its Redis port."""
    command = [program, "serve", "--json", "--listen", "127.0.0.1:0", "--redis", "127.0.0.1:0", *options]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    started = json.loads(process.stdout.readline())
    return process, started["address"], int(started["redis"].rsplit(":", 1)[1])


def serve_ring(program, directory):
    """Starts three nodes on disk. Returns their processes and the Redis port of the first one."""
    nodes = [serve(program, "--path", f"{directory}/0", "--create")]
    nodes += [serve(program, "--path", f"{directory}/{node}", "--seeds", nodes[0][1]) for node in (1, 2)]
    return [process for process, _, _ in nodes], nodes[0][2]


def start(program, directory):
    """Starts all servers. Returns the processes and the port of each by name."""
    process, _, port = serve(program, "--create")
    servers = {"one node": ([process], port), "ring of 3": serve_ring(program, directory)}
    if shutil.which("redis-server"):
        port = free_port()
        command = ["redis-server", "--save", "", "--bind", "127.0.0.1", "--port", str(port)]
        servers["redis"] = ([subprocess.Popen(command, stdout=subprocess.DEVNULL)], port)
        while subprocess.run(["redis-cli", "-p", str(port), "ping"], capture_output=True).stdout != b"PONG\n":
            time.sleep(0.01)
    else:
        print("redis-server: not installed")
    return servers


def cpu_seconds(processes):
    """CPU time of some processes in seconds, over all threads."""
    ticks = 0
    for process in processes:
        fields = pathlib.Path(f"/proc/{process.pid}/stat").read_text().rsplit(")", 1)[1].split()
        ticks += int(fields[11]) + int(fields[12])
    return ticks / os.sysconf("SC_CLK_TCK")


def measure(processes, port, operation, depth):
    """Returns operations per second, median latency in µs, and server CPU time in µs per operation."""
    count = int(RATE[depth] * SECONDS * (RING_SHARE if len(processes) > 1 else 1))
    command = ["redis-benchmark", "-p", str(port), "-c", "50", "-n", str(count), "-r", "10000", "-d", "100"]
    before = cpu_seconds(processes)
    done = subprocess.run(
        [*command, "-P", str(depth), "-t", operation, "--csv"], capture_output=True, text=True, check=True
    )
    row = next(csv.DictReader(done.stdout.splitlines()))
    cpu = (cpu_seconds(processes) - before) * 1e6 / count
    return float(row["rps"]), float(row["p50_latency_ms"]) * 1000, cpu


def compare(servers):
    """Measures all servers in turns and prints one line per operation, pipeline depth and server."""
    print(f"{'50 connections':18}{'server':>10}{'ops/s':>12}{'p50 µs':>9}{'CPU µs/op':>11}{'÷ redis':>9}")
    for depth in DEPTHS:
        for operation in OPERATIONS:
            runs = {name: [] for name in servers}
            for _ in range(ROUNDS):
                for name, (processes, port) in servers.items():
                    runs[name].append(measure(processes, port, operation, depth))
            medians = {name: [statistics.median(column) for column in zip(*rows)] for name, rows in runs.items()}
            for name, (rate, latency, cpu) in medians.items():
                ratio = f"{rate / medians['redis'][0]:9.2f}" if "redis" in medians else ""
                print(f"{operation:5} × {depth:<10}{name:>10}{rate:12,.0f}{latency:9.0f}{cpu:11.2f}{ratio}")


def main():
    """Runs the benchmark."""
    with tempfile.TemporaryDirectory() as directory:
        servers = start(sys.argv[1], directory)
        try:
            compare(servers)
        finally:
            for process in [process for processes, _ in servers.values() for process in processes]:
                process.terminate()
                process.wait()


if __name__ == "__main__":
    main()
