"""Cluster member in Python, which the variables `RINGKEEP_*` configure: `node.py DIRECTORY`.

Prints one line when it is ready. For each key on standard input, it reads the node's own copy (`r=1`) and prints
the SHA-256 of the value, or a dash. Hands over its data when the input ends.
"""

import hashlib
import sys

import ringkeep

with ringkeep.from_env(sys.argv[1]) as db:
    print("ready", flush=True)
    files = db.bucket("files")
    for line in sys.stdin:
        value = files.get(line.rstrip("\n"), r=1)
        print("-" if value is None else hashlib.sha256(value).hexdigest(), flush=True)
