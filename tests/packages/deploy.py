"""Replaces a replica of examples/deploy with the command, variables, probes and hook in its files.

Processes on loopback stand for the containers, so only addresses and directories differ. Usage:
`deploy.py kubernetes|compose`, with `ringkeep` and `gunicorn` on the PATH.
"""

import json
import os
import pathlib
import random
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from urllib.request import urlopen

import yaml

PATIENCE = 180
EXAMPLE = pathlib.Path(__file__).resolve().parents[2] / "examples" / "deploy"
COMMAND = json.loads(re.search(r"^CMD (.*)", (EXAMPLE / "Dockerfile").read_text(), re.MULTILINE)[1])
SECRET = subprocess.check_output(["ringkeep", "secret"], text=True)


def kubernetes():
    """Returns the variables, the probes and the hook of the Deployment."""
    manifests = yaml.safe_load_all((EXAMPLE / "kubernetes.yaml").read_text())
    (deployment,) = (each for each in manifests if each["kind"] == "Deployment")
    (container,) = deployment["spec"]["template"]["spec"]["containers"]
    variables = {each["name"]: each.get("value") for each in container["env"]}
    url = "http://127.0.0.1:{port}{path}".format(**container["readinessProbe"]["httpGet"])
    probes = [[sys.executable, "-c", f"import urllib.request as r; r.urlopen({url!r})"]]
    return variables, probes, container["lifecycle"]["preStop"]["exec"]["command"]


def compose():
    """The same for the Compose file, which has no hook."""
    service = yaml.safe_load((EXAMPLE / "compose.yaml").read_text())["services"]["app"]
    return service["environment"], [service["healthcheck"]["test"][1:]], ["true"]


def free_address():
    """Returns a free port below 32768. The system may give a higher one to another program at any moment."""
    while True:
        port = random.randrange(10_000, 32_768)
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) != 0:
                return f"127.0.0.1:{port}"


class Replica:
    def __init__(self, directory, variables, seed=None):
        self.address = free_address()
        self.web = free_address()
        own = {"SECRET": SECRET, "PATH": directory, "LISTEN": self.address, "TIMEOUT_MS": "60000"}
        own |= {"SEEDS": seed or self.address, "EXPECT": "1", "REMOVE_AFTER_MS": "3600000"}
        # The long silence keeps the archive from making up for a handover that has failed.
        own |= {"ARCHIVE": pathlib.Path(directory).with_name("archive").as_uri(), "ARCHIVE_SILENCE_MS": "3600000"}
        assert "RINGKEEP_ARCHIVE" in variables
        self.environment = os.environ | variables | {f"RINGKEEP_{name}": value for name, value in own.items()}
        self.log = tempfile.TemporaryFile("w+")
        self.process = subprocess.Popen(self.local(COMMAND), cwd=EXAMPLE, env=self.environment, stderr=self.log)

    def local(self, command):
        return [word.replace("0.0.0.0:8000", self.web).replace("127.0.0.1:8000", self.web) for word in command]

    def until(self, command):
        deadline = time.monotonic() + PATIENCE
        while (done := subprocess.run(self.local(command), env=self.environment, capture_output=True)).returncode != 0:
            assert time.monotonic() < deadline and self.process.poll() is None, done
            time.sleep(0.2)

    def visit(self):
        with urlopen(f"http://{self.web}", timeout=PATIENCE) as answer:
            return int(answer.read())

    def stop(self):
        self.process.terminate()
        return self.process.wait(PATIENCE)


def main(variables, probes, hook):
    replicas = []
    with tempfile.TemporaryDirectory() as top:
        try:
            for name in ("old", "new"):
                replicas.append(Replica(f"{top}/{name}", variables, replicas[0].address if replicas else None))
                for probe in probes:
                    replicas[-1].until(probe)
                assert replicas[-1].visit() == len(replicas)
            old, new = replicas
            subprocess.run(hook, env=old.environment, check=True, timeout=PATIENCE)
            assert old.stop() == 0
            shutil.rmtree(f"{top}/old")
            # With two members, this needs both, unless the old one has left.
            assert new.visit() == 3
        except BaseException:
            for replica in replicas:
                replica.log.seek(0)
                print(replica.log.read(), file=sys.stderr)
            raise
        finally:
            for replica in replicas:
                replica.stop()


if __name__ == "__main__":
    main(*{"kubernetes": kubernetes, "compose": compose}[sys.argv[1]]())
