"""Runs ten million operations on a queue and on a sliding window, which both delete at one end all the time.

Usage: `endurance.py PROGRAM [MILLIONS]`, with the path of `ringkeep`. The node is alone and on disk. Prints its CPU time
per operation and the size of its directory after each million.
"""

import socket
import subprocess
import sys
import tempfile

from gateway import cpu_seconds, serve

# The elements that stay in the collection.
LENGTH = 100_000
# The operations that are sent together.
BATCH = 200
LOADS = {
    "queue": lambda number: f"RPUSH queue {number:0100}\r\nLPOP queue {int(number >= LENGTH)}\r\n",
    "window": lambda number: f"ZADD window {number} call:{number}\r\nZREMRANGEBYSCORE window -inf {number - LENGTH}\r\n",
}


def run(connection, load, numbers):
    """Sends the two commands of each number, and checks that none fails."""
    for start in numbers[:: BATCH // 2]:
        connection.sendall(("".join(map(load, range(start, start + BATCH // 2))) + "PING\r\n").encode())
        replies = b""
        while not replies.endswith(b"+PONG\r\n"):
            replies += connection.recv(1 << 20) or sys.exit("the node has closed the connection")
        assert b"\n-" not in b"\n" + replies, replies


def main():
    """Runs the benchmark."""
    for name, load in LOADS.items():
        with tempfile.TemporaryDirectory() as directory:
            process, _, port = serve(sys.argv[1], "--path", directory, "--create")
            try:
                with socket.create_connection(("127.0.0.1", port)) as connection:
                    for million in range(int(sys.argv[2]) if len(sys.argv) > 2 else 10):
                        before = cpu_seconds([process])
                        run(connection, load, range(million * 500_000, (million + 1) * 500_000))
                        size = subprocess.run(["du", "-sm", directory], capture_output=True, text=True).stdout.split()[0]
                        print(f"{name:7}{million + 1:3} million{cpu_seconds([process]) - before:7.1f} CPU µs/op{size:>7} MiB", flush=True)
            finally:
                process.terminate()
                process.wait()


if __name__ == "__main__":
    main()
