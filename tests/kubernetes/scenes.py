"""Deploys on a real Kubernetes under constant writes, and gives each scene a verdict. See README.md."""

import argparse
import collections
import itertools
import json
import os
import re
import secrets
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import yaml
from namespace import TIMEOUT, Client, Failed, Namespace, until

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
EXAMPLE = ROOT / "examples/deploy"
PROGRAM = ROOT / "build/prefix/bin/ringkeep"
IMAGE = "scene:1"
MANIFESTS = {"plain": HERE / "plain.yaml", "shipped": EXAMPLE / "kubernetes.yaml"}
SHIPPED_COMMAND = json.loads(re.search(r"^CMD (.*)", (EXAMPLE / "Dockerfile").read_text(), re.MULTILINE)[1])
COMMANDS = {
    ("plain", "python"): ["gunicorn", "--bind", "0.0.0.0:8000", "--workers", "2", "scene:app"],
    ("shipped", "python"): [*SHIPPED_COMMAND[:-1], "scene:app"],
    ("plain", "node"): ["./node", "scene.mjs"],
    ("shipped", "node"): ["./node", "scene.mjs"],
}
#: Programs that open the store, and die some seconds later.
CRASHES = {
    "python": "import os, time, scene; time.sleep({seconds}); os._exit(1)",
    "node": "require('ringkeep').fromEnv('data').then(() => setTimeout(process.abort, {seconds} * 1000))",
}
#: The same, but they serve meanwhile.
LATE_CRASHES = {
    "python": "import os, threading, scene, wsgiref.simple_server as server;"
    "threading.Timer({seconds}, os._exit, [1]).start(); server.make_server('', 8000, scene.app).serve_forever()",
    "node": "import('./scene.mjs').then(() => setTimeout(process.abort, {seconds} * 1000))",
}
#: Programs that serve until the file /shared/crash exists. From then on, each start lasts three seconds.
TRIGGERED_CRASHES = {
    "python": """
import os, threading, time, wsgiref.simple_server as server
def crash():
    time.sleep({seconds})
    while not os.path.exists('/shared/crash'):
        time.sleep(0.1)
    os._exit(1)
threading.Thread(target=crash, daemon=True).start()
import scene
server.make_server('', 8000, scene.app).serve_forever()
""",
    "node": "const crash = () => require('fs').existsSync('/shared/crash') && process.abort();"
    "setTimeout(() => setInterval(crash, 100).unref(), {seconds} * 1000); import('./scene.mjs')",
}
#: A process 1 that ignores SIGTERM. It is no shell, so Ringkeep does not refuse it.
DEAF_PARENT = ["python", "-c", "import subprocess, sys; sys.exit(subprocess.call(sys.argv[1:]))"]
INTERPRETERS = {"python": ["python", "-c"], "node": ["./node", "-e"]}
#: The steps in which nothing goes wrong, so that no warning is expected.
HEALTHY_STEPS = {"restart", "scale"}


#: Plays each step, manifest and language once.
EACH_STEP_ONCE = [
    "shipped:python:3:100:restart,crash0,crash3,serve20",
    "plain:node:3:100:cron,secret,evict,scale",
    "servers:rust:3:100:restart,evict",
    "plain+archive:python:3:20:delete,recreate,zero,force",
    "shipped+archive:node:3:20:kill_two,kill_all,deaf",
    "plain+archive:node:3:20:crash_all",
]


def all_scenes():
    for manifest, language in COMMANDS:
        crashes = "crash0,crash3,serve20" if manifest == "shipped" else "crash0,crash3"
        for rest in ("3:1000:restart", "12:100:restart", f"3:100:{crashes}", "3:100:cron,secret,evict,scale"):
            yield f"{manifest}:{language}:{rest}"
    yield "servers:rust:3:100:restart,evict"
    yield from archive_scenes()


def archive_scenes():
    for steps in ("restart,delete,recreate,zero,force", "kill_two,kill_all,deaf", "crash_all"):
        yield f"plain+archive:python:3:20:{steps}"
        yield f"shipped+archive:node:3:20:{steps}"


def say(text):
    print(f"{time.strftime('%T')} {text}\n", end="", flush=True)


@dataclass(frozen=True)
class Write:
    """An acknowledged request, with the value of the counter that it returned."""

    key: str
    count: int
    began: float
    ended: float


@dataclass(frozen=True)
class Kill:
    """The time in which writes may be lost: from the last reported reach of the archive until the pods were dead."""

    archived: float
    ended: float

    def may_lose(self, write):
        return write.ended >= self.archived and write.began <= self.ended


class Writer(threading.Thread):
    """Sends one request at a time to the ready pods in turn, as a service would. Never retries."""

    def __init__(self, namespace, call):
        super().__init__(daemon=True)
        self.namespace = namespace
        self.call = call
        self.client = Client(namespace)
        self.writes = []
        self.errors = collections.Counter()
        self.stop = threading.Event()

    def run(self):
        for turn in itertools.count():
            if self.stop.wait(0.05):
                return
            try:
                self.write(turn)
            except (Failed, OSError) as error:
                self.errors[str(error)] += 1

    def write(self, turn):
        addresses = [pod.address for pod in self.namespace.ready().values()] or ["no-ready-pod"]
        key = f"/{turn}"
        began = time.monotonic()
        count = self.client.call(self.call, addresses[turn % len(addresses)], key)
        self.writes.append(Write(key, count, began, time.monotonic()))

    def wait_for_writes(self):
        goal = len(self.writes) + 50
        until("further writes", lambda: len(self.writes) >= goal, 120)


class Application:
    """The replicas of a web application. The methods `step_…` are the steps of scenes."""

    workload = "deployment/app"
    write_call = "visit"

    def __init__(self, namespace, manifest, language, replicas):
        self.namespace = namespace
        self.kubectl = namespace.kubectl
        self.manifest = manifest
        self.language = language
        self.replicas = replicas
        self.kills = []

    def install(self):
        """Applies the manifest, and returns the specification of a pod for clients."""
        self.kubectl(f"create secret generic app --from-literal=ringkeep={secrets.token_hex(32)}")
        objects = list(yaml.safe_load_all(MANIFESTS[self.manifest].read_text()))
        deployment = objects[-1]["spec"]
        deployment["replicas"] = self.replicas
        (container,) = deployment["template"]["spec"]["containers"]
        container.update(image=IMAGE, command=COMMANDS[self.manifest, self.language])
        # One machine holds all pods. Their limits stay.
        container.setdefault("resources", {})["requests"] = {"memory": "64Mi"}
        self.set_archive(deployment["template"]["spec"], container)
        self.variables = container["env"]
        self.namespace.apply(*objects)
        connect = {"name": "RINGKEEP_CONNECT", "value": "ringkeep://app-peers:7400?timeout=60s"}
        return pod_spec(["sleep", "infinity"], [*self.variables, connect])

    def set_archive(self, _pod, container):
        """Turns the archive off, which could make up for a handover that has failed."""
        container["env"] = [variable for variable in container["env"] if variable["name"] != "RINGKEEP_ARCHIVE"]
        container["env"].append({"name": "RINGKEEP_ARCHIVE", "value": "none"})

    def start(self):
        self.run_pod("client", self.install())
        self.client = Client(self.namespace)
        self.settle()

    def run_pod(self, name, spec):
        self.namespace.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
        self.kubectl(f"wait --for condition=Ready --timeout {TIMEOUT}s pod/{name}")

    def is_healthy(self):
        status = self.client.call("status")
        (self.namespace.logs / "status.json").write_text(json.dumps(status))
        return status["health"] == "healthy" and status["members"] == self.replicas

    def settle(self):
        self.kubectl(f"rollout status {self.workload} --timeout {TIMEOUT}s")
        until("ready pods", lambda: len(self.namespace.pods) == len(self.namespace.ready()) == self.replicas)
        until("a healthy cluster", self.is_healthy, 300)

    def step_restart(self):
        self.kubectl(f"rollout restart {self.workload}")

    def step_scale(self):
        for replicas in (12, self.replicas):
            self.replicas = replicas
            self.kubectl(f"scale {self.workload} --replicas {replicas}")
            self.settle()

    def step_evict(self):
        name, pod = next(iter(self.namespace.ready().items()))
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        path = f"/api/v1/namespaces/{self.namespace.name}/pods/{name}/eviction"
        self.kubectl(f"create --raw {path} --filename -", text=json.dumps(eviction))
        until("the eviction", lambda: self.namespace.pods.get(name) != pod)

    def step_crash0(self):
        self.ship_crash(CRASHES, 0)

    def step_crash3(self):
        self.ship_crash(CRASHES, 3)

    def step_serve20(self):
        self.ship_crash(LATE_CRASHES, 20)

    def program(self, programs, seconds):
        return [*INTERPRETERS[self.language], programs[self.language].format(seconds=seconds)]

    def ship_crash(self, programs, seconds):
        def has_crashed_thrice():
            return any(pod.restarts >= 3 for pod in dict(self.namespace.pods).values())

        self.ship({"command": self.program(programs, seconds)}, has_crashed_thrice)

    def step_secret(self):
        def has_said_why():
            return any("secret" in line for line in self.namespace.warnings())

        secret = {"name": "RINGKEEP_SECRET", "value": secrets.token_hex(32), "valueFrom": None}
        self.ship({"env": [secret]}, has_said_why)

    def release(self, container):
        patch = {"spec": {"template": {"spec": {"containers": [{"name": "app", **container}]}}}}
        self.kubectl(f"patch {self.workload} --patch", json.dumps(patch))

    def ship(self, container, has_failed):
        """Ships a bad release, and rolls it back once it has failed."""
        good = set(self.namespace.ready())
        self.release(container)
        until("the failure of the release", has_failed, 600)
        time.sleep(10)
        # By default, a quarter of the pods stops before any new one is ready.
        if len(good - set(self.namespace.pods)) > self.replicas // 4:
            raise Failed("the bad release has replaced a good pod")
        self.kubectl(f"rollout undo {self.workload}")

    def step_cron(self):
        """Kills two jobs with the variables of the application, and lets a third run until it fails."""
        for name in ("killed-1", "killed-2", "patient"):
            self.run_pod(name, pod_spec(self.program(CRASHES, 600), self.variables))
        time.sleep(20)
        if self.client.call("status")["members"] != self.replicas:
            raise Failed("a job has become a member")
        self.kubectl("exec killed-1 -- ringkeep cluster backup /tmp/backup --timeout 60s")
        self.kubectl("delete pods killed-1 killed-2 --force")
        self.kubectl("wait --for jsonpath={.status.phase}=Failed --timeout 120s pod/patient")
        if "RINGKEEP_CONNECT" not in self.kubectl("logs patient"):
            raise Failed("the job does not name the remedy")


class ArchivedApplication(Application):
    """An application with an archive in a directory of the node. Its further steps end most pods at once."""

    def set_archive(self, pod, container):
        super().set_archive(pod, container)
        volume = {"name": "shared", "hostPath": {"path": f"/var/lib/{self.namespace.name}", "type": "DirectoryOrCreate"}}
        mount = {"name": "shared", "mountPath": "/shared"}
        pod.setdefault("volumes", []).append(volume)
        container.setdefault("volumeMounts", []).append(mount)
        container["env"][-1]["value"] = "file:///shared/archive"
        owner = pod_spec(["sleep", "infinity"], []) | {"volumes": [volume], "securityContext": {"runAsUser": 0}}
        owner["containers"][0]["volumeMounts"] = [mount]
        self.run_pod("shared", owner)
        self.kubectl("exec shared -- chown 7400:7400 /shared")

    def archived_until(self):
        """Returns the time up to which the cluster says that the archive has all writes."""
        asked = time.monotonic()
        lag = self.client.call("status")["lag"]
        if lag is None:
            raise Failed("the status has no lag of the archive")
        return asked - lag

    def wait_until_gone(self, pods):
        until("the end of the old pods", lambda: set(pods).isdisjoint(dict(self.namespace.pods)))

    def delete(self, pods, *options):
        self.kubectl("delete pods", *pods, *options)
        self.wait_until_gone(pods)

    def kill(self, count, *options):
        archived = self.archived_until()
        self.delete(list(self.namespace.ready())[:count], *options)
        self.kills.append(Kill(archived, time.monotonic()))

    def set_strategy(self, strategy):
        patch = [{"op": "replace", "path": "/spec/strategy", "value": strategy}]
        self.kubectl(f"patch {self.workload} --type json --patch", json.dumps(patch))

    def deafen(self):
        """Lets no SIGTERM reach the application for the rest of the scene. Kubernetes always sends one first."""
        self.release({"command": [*DEAF_PARENT, *COMMANDS[self.manifest, self.language]]})
        self.settle()

    def step_delete(self):
        self.delete(list(self.namespace.ready()))

    def step_recreate(self):
        usual = json.loads(self.kubectl(f"get {self.workload} --output json"))["spec"]["strategy"]
        self.set_strategy({"type": "Recreate"})
        self.step_restart()
        self.settle()
        self.set_strategy(usual)

    def step_zero(self):
        pods = list(self.namespace.ready())
        self.kubectl(f"scale {self.workload} --replicas 0")
        self.wait_until_gone(pods)
        self.kubectl(f"scale {self.workload} --replicas {self.replicas}")

    def step_force(self):
        self.kill(self.replicas, "--force", "--grace-period=0")

    def step_kill_two(self):
        self.deafen()
        self.kill(2, "--grace-period=1")

    def step_kill_all(self):
        self.deafen()
        self.kill(self.replicas, "--grace-period=1")

    def step_deaf(self):
        self.deafen()
        pods = list(self.namespace.ready())
        archived = self.archived_until()
        self.step_restart()
        # The old pods run until their grace period ends. Only reports before the first kill count.
        while True:
            try:
                reported = self.archived_until()
            except Failed:
                break
            running = {name for name, pod in dict(self.namespace.pods).items() if pod.state in ("ready", "stopping")}
            if not running.issuperset(pods):
                break
            archived = reported
            time.sleep(1)
        self.wait_until_gone(pods)
        self.kills.append(Kill(archived, time.monotonic()))

    def step_crash_all(self):
        """Ships a release that replaces all pods and crashes only then, and rolls it back."""
        self.release({"command": self.program(TRIGGERED_CRASHES, 3)})
        self.settle()
        pods = list(self.namespace.ready())
        archived = self.archived_until()
        self.kubectl("exec shared -- touch /shared/crash")
        until("two crashes of each pod", lambda: all(self.namespace.pods[name].restarts >= 2 for name in pods), 600)
        self.kubectl(f"rollout undo {self.workload}")
        until("a good pod that is ready", lambda: set(self.namespace.ready()).difference(pods), 1200)
        self.kills.append(Kill(archived, time.monotonic()))
        self.wait_until_gone(pods)
        self.kubectl("exec shared -- rm /shared/crash")


class Servers(Application):
    """The StatefulSet of packaging/kubernetes.yaml."""

    workload = "statefulset/ringkeep"
    write_call = "write"

    def install(self):
        with tempfile.TemporaryDirectory() as directory:
            subprocess.run([PROGRAM, "tools", "certs", directory], check=True, capture_output=True)
            files = {"tls.crt": "member.pem", "tls.key": "member.key.pem", "ca.crt": "ca.pem"}
            options = [f"--from-file={key}={directory}/{file}" for key, file in files.items()]
            self.kubectl("create secret generic ringkeep-tls", *options)
        objects = list(yaml.safe_load_all((ROOT / "packaging/kubernetes.yaml").read_text()))
        for each in objects:
            del each["metadata"]["namespace"]
        spec = objects[-1]["spec"]["template"]["spec"]
        spec["containers"][0].update(image=IMAGE, command=["ringkeep", "serve"])
        self.namespace.apply(*objects, *self.volumes())
        uri = "ringkeep://ringkeep:7400?timeout=60s&tls.cert=/tls/tls.crt&tls.key=/tls/tls.key&tls.ca=/tls/ca.crt"
        client = pod_spec(["sleep", "infinity"], [{"name": "RINGKEEP_CONNECT", "value": uri}])
        client["containers"][0]["volumeMounts"] = [{"name": "tls", "mountPath": "/tls"}]
        return client | {"volumes": spec["volumes"], "securityContext": spec["securityContext"]}

    def volumes(self):
        """Yields disks for the isolated cluster, which has nothing that provides them."""
        if "INSIDE_KUBERNETES" not in os.environ:
            return
        for number in range(self.replicas):
            path = Path(f"/var/lib/{self.namespace.name}-{number}")
            path.mkdir(mode=0o700)
            shutil.chown(path, 7400, 7400)
            spec = {"capacity": {"storage": "10Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": str(path)}}
            yield {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": path.name}, "spec": spec}


def pod_spec(command, variables):
    container = {"name": "app", "image": IMAGE, "command": command, "env": variables}
    return {"restartPolicy": "Never", "containers": [container]}


def play_step(application, writer, step, megabytes):
    """Returns what has happened. Raises Failed if that breaks a promise."""
    began = time.monotonic()
    earlier = application.namespace.warnings()
    writer.errors.clear()
    getattr(application, f"step_{step}")()
    application.settle()
    took = time.monotonic() - began
    writer.wait_for_writes()
    writes = [write for write in list(writer.writes) if not any(kill.may_lose(write) for kill in application.kills)]
    keys = [write.key for write in writes]
    lost = application.client.call("count_lost", megabytes, keys)
    setbacks = sum(later.count <= write.count for write, later in itertools.pairwise(writes))
    if lost or setbacks:
        raise Failed(f"{step}: {lost} values are lost, and the counter went back {setbacks} times")
    warnings = sorted(application.namespace.warnings() - earlier)
    # A handover that does not fit into the grace period must be reported, even if no data is lost.
    was_foreseen = any("timeouts.close_ms" in note for note in application.client.call("status")["notes"])
    if warnings and step in HEALTHY_STEPS and not was_foreseen:
        raise Failed(f"{step}: nothing is lost, but a healthy deployment has logged {warnings[0]}")
    kept = f"{len(keys)} writes kept"
    if application.kills and application.kills[-1].ended > began:
        risked = [write.key for write in list(writer.writes) if application.kills[-1].may_lose(write)]
        kept += f"; {application.client.call('count_lost', 0, risked)} of {len(risked)} within the lag lost"
    return f"{step} took {took:.0f} s; {kept}; {len(warnings)} warnings; failed: {dict(writer.errors)}"


def play(scene, options):
    """Returns whether the scene has passed."""
    manifest, language, replicas, megabytes, steps = scene.split(":")
    kind = Servers if manifest == "servers" else Application
    if manifest.endswith("+archive"):
        kind = ArchivedApplication
        manifest = manifest.removesuffix("+archive")
    # A namespace of its own, so that no scene sees the DNS answers of another.
    name = f"{manifest}-{language}-{secrets.token_hex(3)}"
    try:
        with Namespace(options.context, name, options.logs / name) as namespace:
            application = kind(namespace, manifest, language, int(replicas))
            say(f"{scene}: begins in {name}")
            application.start()
            application.client.call("fill", int(megabytes))
            writer = Writer(namespace, application.write_call)
            writer.start()
            try:
                writer.wait_for_writes()
                for step in steps.split(","):
                    say(f"{scene}: {play_step(application, writer, step, int(megabytes))}")
            finally:
                writer.stop.set()
    except Failed as failure:
        say(f"FAILED {scene}: {failure}")
        return False
    say(f"passed {scene}")
    return True


def build_images(options):
    with tempfile.TemporaryDirectory() as directory, (options.logs / "images.txt").open("w") as log:

        def build(name, context):
            subprocess.run([options.image, name, context], stdout=log, stderr=log, check=True)

        if options.base:
            build("python:3.13-slim", options.base)
        example = shutil.copytree(EXAMPLE, Path(directory, "example"))
        shutil.copy(next(options.packages.glob("*.whl")), example)
        build("app:1", example)
        scene = shutil.copytree(HERE / "image", Path(directory, "scene"))
        shutil.copy(shutil.which("node"), scene)
        shutil.copy(subprocess.check_output(["cc", "-print-file-name=libatomic.so.1"], text=True).strip(), scene)
        archives = options.packages.resolve().glob("*.tgz")
        subprocess.run(["npm", "install", "--offline", "--prefix", scene, *archives], stdout=log, stderr=log, check=True)
        build(IMAGE, scene)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("scenes", nargs="*", help="each MANIFEST:LANGUAGE:REPLICAS:MEGABYTES:STEP,…; by default all")
    selection = {"action": "store_const", "dest": "selection", "default": all_scenes()}
    parser.add_argument("--archive", **selection, const=archive_scenes(), help="only the scenes with an archive")
    parser.add_argument("--each-step-once", **selection, const=EACH_STEP_ONCE, help="only six scenes")
    parser.add_argument("--context", required=True, help="the context of kubectl")
    parser.add_argument("--image", required=True, help="a program that builds NAME:TAG from CONTEXT for the nodes")
    parser.add_argument("--base", help="the context of a stand-in for python:3.13-slim")
    parser.add_argument("--packages", type=Path, default=ROOT / "dist", help="the result of `make dist`")
    parser.add_argument("--logs", type=Path, default=ROOT / "build/kubernetes/scenes")
    parser.add_argument("--at-once", type=int, default=1, help="scenes at the same time")
    options = parser.parse_args()
    options.logs.mkdir(parents=True, exist_ok=True)
    build_images(options)
    scenes = options.scenes or options.selection
    with ThreadPoolExecutor(options.at_once) as pool:
        verdicts = list(pool.map(lambda scene: play(scene, options), scenes))
    print(f"{verdicts.count(True)} passed, {verdicts.count(False)} failed. The logs are in {options.logs}")
    return 0 if all(verdicts) else 1


if __name__ == "__main__":
    sys.exit(main())
