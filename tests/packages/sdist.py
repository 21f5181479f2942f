"""Checks an unpacked source distribution without compiling it: sdist.py DIRECTORY. Run `scripts/build` first.

Cargo must resolve it to the versions of the repository, and it must have each file that the compiler has read for
the Python module.
"""

import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path

TOP = Path(__file__).resolve().parents[2]


def versions(workspace):
    lock = tomllib.loads((workspace / "Cargo.lock").read_text())
    return {(crate["name"], crate["version"]) for crate in lock["package"]}


def compiled_files():
    """Returns the sources of the module and the files that they include, relative to the repository."""
    target = TOP / os.environ.get("CARGO_TARGET_DIR", "target")
    rule = (target / "debug/lib_ringkeep.d").read_text()
    _module, *words = re.split(r"(?<!\\) ", rule.strip())
    paths = [Path(word.replace("\\ ", " ")).resolve() for word in words]
    return [path.relative_to(TOP) for path in paths]


sdist = Path(sys.argv[1])
subprocess.run(["cargo", "metadata", "--quiet", "--format-version=1"], cwd=sdist, check=True, stdout=subprocess.DEVNULL)
other_versions = versions(sdist) - versions(TOP)
assert not other_versions, f"the source distribution resolves to {other_versions}"

needed = compiled_files()
assert Path("bindings/python/src/lib.rs") in needed, needed
missing = [str(path) for path in needed if not (sdist / path).is_file()]
assert not missing, f"the source distribution lacks {missing}: see `include` in python/pyproject.toml"
