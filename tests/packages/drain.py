"""Tests the drain hook of the Kubernetes manifests in a cluster of three real nodes.

A restarted pod stays a member; a pod that is removed hands over its data. Usage: `drain.py MANIFESTS`, with
`ringkeep` on the PATH.
"""

import json
import os
import pathlib
import subprocess
import sys
import tempfile
import time

import yaml

PATIENCE = 120
manifests = yaml.safe_load_all(pathlib.Path(sys.argv[1]).read_text())
(stateful,) = (each for each in manifests if each["kind"] == "StatefulSet")
(container,) = stateful["spec"]["template"]["spec"]["containers"]
hook = container["lifecycle"]["preStop"]["exec"]["command"]


def start(*arguments):
    """Starts a node. Returns its process and its address."""
    serve = ["ringkeep", "serve", "--listen", "127.0.0.1:0", "--json", *arguments]
    node = subprocess.Popen(serve, stdout=subprocess.PIPE, text=True)
    address = json.loads(node.stdout.readline())["address"]
    while json.loads(node.stdout.readline())["kind"] != "ready":
        pass
    return node, address


def ringkeep(*arguments):
    return subprocess.run(["ringkeep", *arguments], check=True, capture_output=True, text=True, timeout=PATIENCE).stdout


def heard(*at):
    """Returns the number of members. Waits until all are known, because `ringkeep status` fails before."""
    ask = ["ringkeep", "status", "--json", *at]
    until = time.monotonic() + PATIENCE
    while True:
        told = subprocess.run(ask, check=False, stdout=subprocess.PIPE, text=True, timeout=PATIENCE)
        if told.returncode == 0 or time.monotonic() > until:
            return len(json.loads(told.stdout)["members"])


with tempfile.TemporaryDirectory() as directory:
    members = pathlib.Path(directory, "members")
    command = [part.replace("/etc/ringkeep/members", str(members)) for part in hook]
    assert command != hook, "the hook must read the number of members"
    first, seed = start("--create")
    second, _ = start("--seeds", seed)
    last, address = start("--seeds", seed)
    at = ["--connect", f"ringkeep://{seed}"]
    for key in range(50):
        ringkeep("put", f"k{key}", "v", *at)
    pod = dict(os.environ, POD="ringkeep-2", RINGKEEP_ADVERTISE=address, RINGKEEP_CONNECT=f"ringkeep://{address}")
    for stay in (3, 2):
        members.write_text(str(stay))
        subprocess.run(command, check=True, env=pod, timeout=PATIENCE)
        assert heard(*at) == stay
    assert last.wait(PATIENCE) == 0, "a node that has left shuts down"
    assert len(ringkeep("keys", "scan", "--keys", *at).split()) == 50
    for node in (first, second):
        node.terminate()
        assert node.wait(PATIENCE) == 0
