"""A ring of three real nodes on disk. `PROGRAM` is the path of `ringkeep`."""

import json
import os
import subprocess
import time

import pytest
import redis

#: A busy machine can stand still for seconds.
TIMEOUT = 120


def until(condition):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


class Node:
    def __init__(self, path, seed):
        serve = [os.environ["PROGRAM"], "serve", "--json", "--path", path, "--listen", "127.0.0.1:0", "--redis", "127.0.0.1:0"]
        serve += ["--set", f"timeout_ms={TIMEOUT * 500}", "--set", "partitions=8", *(["--seeds", seed] if seed else ["--create"])]
        self.process = subprocess.Popen(serve, stdout=subprocess.PIPE, text=True)

    def wait_for(self, kind):
        return next(line for line in map(json.loads, self.process.stdout) if line["kind"] == kind)

    def ready(self):
        told = self.wait_for("listening")
        self.id, self.address, self.url = told["id"], told["address"], f"redis://{told['redis']}/0"
        self.wait_for("ready")

    def ask(self, *words):
        command = [os.environ["PROGRAM"], *words, "--json", "--connect", f"ringkeep://{self.address}?timeout=60s"]
        return json.loads(subprocess.run(command, capture_output=True, text=True, check=False).stdout or "{}")

    def kill(self):
        self.process.kill()
        self.process.wait()
        self.process.stdout.close()


class Ring:
    """Programs use the port of a node that does not lead database 0, as they would after a change of their address."""

    def __init__(self, nodes):
        self.nodes = nodes
        until(lambda: (status := nodes[0].ask("status")).get("health") == "healthy" and len(status["members"]) == 3)
        with redis.Redis.from_url(nodes[0].url, socket_timeout=TIMEOUT) as client:
            client.delete("first")
        leader = self.leader()
        self.url = next(node.url for node in nodes if node is not leader)
        self.client = redis.Redis.from_url(self.url, socket_timeout=TIMEOUT)

    def leader(self):
        replicas = self.nodes[0].ask("keys", "explain", "first", "-b", "redis0")["replicas"]
        (id_,) = [replica["id"] for replica in replicas if replica["role"] == "leader"]
        return next(node for node in self.nodes if node.id == id_)

    def kill_leader(self):
        leader = self.leader()
        assert leader.url != self.url, "the leader has changed"
        leader.kill()


@pytest.fixture
def ring(tmp_path):
    nodes = []
    try:
        for number in range(3):
            nodes.append(Node(tmp_path / f"node{number}", nodes[0].address if nodes else None))
            nodes[-1].ready()
        yield Ring(nodes)
    finally:
        for node in nodes:
            node.kill()
