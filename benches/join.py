"""Compares a join without requests with a copy of the files: join.py MEGABYTES ROUNDS PROGRAM...

The copy reads each file, computes a checksum, writes it and syncs it. Values have 1 kB. Several programs take turns.
"""

import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
import zlib
from pathlib import Path

import ringkeep

MEGABYTES = int(sys.argv[1])
ROUNDS = int(sys.argv[2])
PROGRAMS = sys.argv[3:]


def copy_files(source, target):
    """Returns the bytes a second."""
    began = time.monotonic()
    with target.open("wb") as copy:
        for path in filter(Path.is_file, source.rglob("*")):
            with path.open("rb") as file:
                while chunk := file.read(1 << 20):
                    zlib.crc32(chunk)
                    copy.write(chunk)
            os.fsync(copy.fileno())
        return copy.tell() / (time.monotonic() - began)


def has_joined(status):
    return len(status.members) == 2 and not status.partitions_moving and all(member.owns for member in status.members)


def measure(program, kind, directory, members):
    def serve(name, *options):
        command = [program, "serve", "--json", "--path", directory / name, "--set", f"kind={kind}", *options]
        members.append(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL))
        members[-1].stdout.readline()

    with ringkeep.open(directory / "first", listen="127.0.0.1:0", create=True, kind=kind) as db:
        db.put_many((f"user:{number}", os.urandom(1000)) for number in range(MEGABYTES * 1000))
        address = db.address
    copied = copy_files(directory / "first", directory / "copy")
    serve("first", "--listen", address)
    with ringkeep.connect(f"ringkeep://{address}") as db:
        db.count()
        began = time.monotonic()
        serve("second", "--listen", "127.0.0.1:0", "--seeds", address)
        while not has_joined(db.cluster.status()):
            time.sleep(0.1)
        speed = MEGABYTES / (time.monotonic() - began)
    written = int(re.search(r"^write_bytes: (\d+)", Path(f"/proc/{members[1].pid}/io").read_text(), re.M)[1])
    return {"MB/s": speed, "speed / copy": speed * 1e6 / copied, "written / data": written / MEGABYTES / 1e6}


def main():
    results = {(program, kind): [] for kind in ("strong", "eventual") for program in PROGRAMS}
    for program, kind in list(results) * ROUNDS:
        members = []
        with tempfile.TemporaryDirectory() as directory:
            try:
                results[program, kind].append(measure(program, kind, Path(directory), members))
            finally:
                for member in members:
                    member.kill()
                    member.wait()
    for (program, kind), rounds in results.items():
        medians = (f"{name} {statistics.median(each[name] for each in rounds):.2f}" for name in rounds[0])
        print(f"{program}, {kind}: {'; '.join(medians)}")


if __name__ == "__main__":
    main()
