"""Measures start-up times, each compared with its limit.

- `import ringkeep`, and commands of the native program.
- `ringkeep status` from the Python and the Node.js package, compared with the bare interpreter.
- The web page with all its files, on one connection.

Prints medians of whole processes, which take turns. Run by `make bench`. To run it alone: `python start.py
PROGRAM`, with the package on Python's path and the Node.js addon built in `node/`.
"""

import http.client
import json
import os
import re
import statistics
import subprocess
import sys
import time
from pathlib import Path

ROUNDS = 5 * int(os.environ.get("BENCH_ROUNDS", "3"))
PROGRAM = sys.argv[1]
#: Limit for each command of the native program, and for `import ringkeep` without the start of Python.
MILLISECONDS_MAX = 50
NODE = str(Path(__file__).resolve().parent.parent / "node" / "bin" / "ringkeep.js")


def milliseconds(command: list[str]) -> float:
    began = time.perf_counter()
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    return (time.perf_counter() - began) * 1000


def page_milliseconds(address: str) -> float:
    """Returns the time in milliseconds to fetch the page and all its files from the node."""
    began = time.perf_counter()
    connection = http.client.HTTPConnection(address)
    asked: list[str] = []
    to_ask = ["/api/v1/history", "/api/v1/ring", "/api/v1/status", "/"]
    while to_ask:
        path = to_ask.pop()
        asked.append(path)
        connection.request("GET", path)
        answer = connection.getresponse()
        text = answer.read().decode()
        assert answer.status == 200, (path, answer.status)
        named = re.findall(r'''(?:src=|href=|from |import )["'](?:\./)?([\w./-]+\.(?:js|css|svg))["']''', text)
        to_ask += ["/" + name.lstrip("/") for name in named if "/" + name.lstrip("/") not in asked + to_ask]
    connection.close()
    return (time.perf_counter() - began) * 1000


def main() -> None:
    serve = [PROGRAM, "serve", "--create", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--json"]
    with subprocess.Popen(serve, stdout=subprocess.PIPE, text=True) as serving:
        assert serving.stdout is not None
        listening = json.loads(serving.stdout.readline())
        address = listening["address"]
        serving.stdout.readline()
        ring = ["--connect", f"ringkeep://{address}"]
        status = ["status", *ring]
        subprocess.run([PROGRAM, "put", "k", "v", *ring], check=True)
        commands = {
            "python": [sys.executable, "-c", "pass"],
            "python, import ringkeep": [sys.executable, "-c", "import ringkeep"],
            "node": ["node", "-e", "0"],
            "status, native": [PROGRAM, *status],
            "put, native": [PROGRAM, "put", "k", "v", *ring],
            "get, native": [PROGRAM, "get", "k", *ring],
            "buckets, native": [PROGRAM, "buckets", *ring],
            "error, native": [PROGRAM, "tools", "error", "TIMEOUT"],
            "--help, native": [PROGRAM, "--help"],
            "status, wheel": [sys.executable, "-m", "ringkeep", *status],
            "status, npm": ["node", NODE, *status],
        }
        taken: dict[str, list[float]] = {name: [] for name in [*commands, "web page"]}
        for _ in range(ROUNDS):
            for name, command in commands.items():
                taken[name].append(milliseconds(command))
            taken["web page"].append(page_milliseconds(listening["admin"]))
        serving.terminate()
    medians = {name: statistics.median(times) for name, times in taken.items()}
    medians["import ringkeep alone"] = medians["python, import ringkeep"] - medians["python"]
    missed = False
    for name, median in medians.items():
        beside = ""
        if name.endswith((", native", " alone")):
            met = median < MILLISECONDS_MAX
            missed = missed or not met
            beside = f", below {MILLISECONDS_MAX} ({'met' if met else 'missed'})"
        print(f"{name:24} {median:6.1f} ms{beside}")
    sys.exit(missed)


if __name__ == "__main__":
    main()
