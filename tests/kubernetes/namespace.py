"""One namespace of a Kubernetes, with its pods and their logs. It needs nothing but kubectl."""

import json
import subprocess
import threading
import time
from dataclasses import dataclass

#: The seconds for anything that must end by itself. Twelve replicas with the shipped manifest take the longest.
TIMEOUT = 1200


class Failed(Exception):
    """A scene has broken a promise."""


@dataclass(frozen=True)
class Pod:
    state: str
    address: str
    restarts: int


def until(what, probe, timeout=TIMEOUT):
    """Waits until a function returns a true value."""
    deadline = time.monotonic() + timeout
    while not probe():
        if time.monotonic() > deadline:
            raise Failed(f"timeout: {what}")
        time.sleep(1)


class Namespace:
    def __init__(self, context, name, logs):
        self.name = name
        self.logs = logs
        #: The pods of the application by name.
        self.pods = {}
        self.command = ["kubectl", "--context", context, "--namespace", name]
        self.processes = []

    def __enter__(self):
        self.logs.mkdir(parents=True)
        self.kubectl(f"create namespace {self.name}")
        until("the service account", lambda: self.kubectl("get serviceaccounts --output name"))
        # Without a version, a busy server may give up waiting for its cache.
        query = "watch=1&resourceVersion=0&labelSelector=app&timeoutSeconds=86400"
        watch = self.spawn(f"get --raw /api/v1/namespaces/{self.name}/pods?{query}")
        threading.Thread(target=self.follow, args=[watch.stdout], daemon=True).start()
        return self

    def __exit__(self, *_error):
        for process in self.processes:
            process.kill()
            process.wait()
        (self.logs / "events.txt").write_text(self.kubectl("get events"))
        self.kubectl(f"delete namespace {self.name} --wait=false")
        self.kubectl("delete pods --all --grace-period 1 --wait=false --ignore-not-found")

    def kubectl(self, command, *more, text=""):
        done = subprocess.run([*self.command, *command.split(), *more], input=text, capture_output=True, text=True)
        if done.returncode != 0:
            raise Failed(f"kubectl {command}: {done.stderr[-600:]}")
        return done.stdout

    def apply(self, *objects):
        self.kubectl("apply --filename -", text=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def spawn(self, command, output=subprocess.PIPE):
        process = subprocess.Popen([*self.command, *command.split()], stdin=subprocess.PIPE, stdout=output, text=True)
        self.processes.append(process)
        return process

    def follow(self, events):
        """Keeps `pods` current, and saves the log of each container."""
        for line in events:
            event = json.loads(line)
            if event["type"] == "ERROR":
                raise Failed(f"the watch of the pods has ended: {event['object']}")
            name = event["object"]["metadata"]["name"]
            pod = describe(event["object"])
            if self.pods.get(name) != pod:
                with (self.logs / "pods.txt").open("a") as history:
                    print(time.strftime("%T"), name, pod, file=history)
            self.pods[name] = pod
            log = self.logs / f"{name}.{pod.restarts}.log"
            if pod.state in ("running", "ready") and not log.exists():
                with log.open("w") as output:
                    self.spawn(f"logs --follow --timestamps {name}", output)
            if event["type"] == "DELETED":
                del self.pods[name]

    def ready(self):
        return {name: pod for name, pod in dict(self.pods).items() if pod.state == "ready"}

    def warnings(self):
        """Returns the warnings and errors that Ringkeep has logged in any pod."""
        lines = (line for log in self.logs.glob("*.log") for line in log.read_text().splitlines())
        return {line for line in lines if "WARNING ringkeep" in line or "ERROR ringkeep" in line}


def describe(pod):
    containers = pod["status"].get("containerStatuses")
    if not containers:
        return Pod("waiting", "", 0)
    container = containers[0]
    (state,) = container["state"]
    if state == "terminated":
        state = f"exit {container['state'][state]['exitCode']}"
    elif "deletionTimestamp" in pod["metadata"]:
        state = "stopping"
    elif container["ready"]:
        state = "ready"
    return Pod(state, pod["status"].get("podIP", ""), container["restartCount"])


class Client:
    """A process of `image/client.py` in the pod `client`."""

    def __init__(self, namespace):
        self.process = namespace.spawn("exec --stdin client -- python client.py")

    def call(self, *words):
        print(json.dumps(words), file=self.process.stdin, flush=True)
        answer = json.loads(self.process.stdout.readline() or '{"error": "the client has ended"}')
        if "error" in answer:
            raise Failed(answer["error"])
        return answer["result"]
