"""Measures how much 2,000 idle connections slow down other requests.

Compares the p99 latency at 2,000 requests per second with and without them. All idle connections have
completed their handshake; half of them then send single bytes of a frame now and then. Prints medians of
alternating runs.

Run by `make bench`. To run it alone: `python idle.py PROGRAM [redis]`.
"""

import json
import os
import socket
import statistics
import subprocess
import sys
import threading
import time

import ringkeep

ROUNDS = int(os.environ.get("BENCH_ROUNDS", "3"))
SECONDS = float(os.environ.get("BENCH_SECONDS", "2"))
RATE = 2000
CROWD = 2_000
RATIO_MAX = 2.0
PROGRAM = sys.argv[1]
#: The port to connect to: `address` for members and clients, `redis` for Redis clients.
DOOR = sys.argv[2] if len(sys.argv) > 2 else "address"


def hello() -> bytes:
    """Returns the handshake of a client, recorded from a connection of `ringkeep`."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        asked = [PROGRAM, "status", "--timeout", "1s", "--connect", f"ringkeep://127.0.0.1:{listener.getsockname()[1]}"]
        with subprocess.Popen(asked, stderr=subprocess.DEVNULL) as client:
            connection, _ = listener.accept()
            with connection:
                said = connection.recv(4096)
            client.terminate()
    return said


class Crowd:
    """A group of idle connections."""

    def __init__(self, address: tuple[str, int], said: bytes) -> None:
        self.gone = threading.Event()
        self.sockets = []
        for _ in range(CROWD):
            connection = socket.create_connection(address)
            connection.sendall(said)
            assert connection.recv(4096), "the node closed the connection"
            self.sockets.append(connection)
        self.thread = threading.Thread(target=self.dribble, args=(said,))
        self.thread.start()

    def dribble(self, frame: bytes) -> None:
        """Sends the next byte of a frame on one connection after the other.

        Each gets a byte every second at most.
        """
        slow = self.sockets[: CROWD // 2]
        for at in range(len(frame)):
            for connection in slow:
                if self.gone.wait(1 / len(slow)):
                    return
                connection.send(frame[at : at + 1])

    def leave(self) -> None:
        self.gone.set()
        self.thread.join()
        for connection in self.sockets:
            connection.close()


def p99(address: str) -> float:
    """Returns the p99 latency of reads in milliseconds."""
    latencies = []
    with ringkeep.connect(f"ringkeep://{address}") as db:
        db.put("key", "value")
        began = time.monotonic()
        for number in range(int(RATE * SECONDS)):
            # From the moment when a read was due, so that a stall counts for all that it delays.
            due = began + number / RATE
            time.sleep(max(0, due - time.monotonic()))
            db.get("key")
            latencies.append(time.monotonic() - due)
    return 1000 * statistics.quantiles(latencies, n=100)[98]


def main() -> None:
    serve = [PROGRAM, "serve", "--create", "--listen", "127.0.0.1:0", "--redis", "127.0.0.1:0", "--json"]
    with subprocess.Popen(serve, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as serving:
        assert serving.stdout is not None
        listening = json.loads(serving.stdout.readline())
        address = listening["address"]
        threading.Thread(target=serving.stdout.read, daemon=True).start()
        said, alone, beside = hello(), [], []
        if DOOR == "redis":
            said = b"*2\r\n$4\r\nECHO\r\n$1000\r\n" + b"x" * 1_000 + b"\r\n"
        host, port = listening[DOOR].rsplit(":", 1)
        p99(address)
        for _ in range(ROUNDS):
            alone.append(p99(address))
            crowd = Crowd((host, int(port)), said)
            beside.append(p99(address))
            crowd.leave()
            time.sleep(0.5)
        serving.terminate()
    before, after = statistics.median(alone), statistics.median(beside)
    met = "met" if after <= before * RATIO_MAX else "missed"
    print(f"p99 alone {before:.2f} ms, beside {CROWD} idle and slow connections {after:.2f} ms: {after / before:.2f} times, at most 2 ({met})")
    sys.exit(met == "missed")


if __name__ == "__main__":
    main()
