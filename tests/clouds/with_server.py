"""Runs a command beside a real object storage on loopback: `with_server.py (seaweedfs|azurite) COMMAND...`. The command
gets the URL of an empty bucket in TEST_ARCHIVE, and the credentials in their usual variables."""

import base64
import hmac
import os
import random
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass, field
from email.utils import formatdate
from itertools import islice
from pathlib import Path

TOP = Path(__file__).resolve().parents[2]
START_TIMEOUT_S = 300
HOST = "127.0.0.1"
BUCKET = "archive"
ACCOUNT = "ringkeep"
KEY = b"only for tests"
SECRET = base64.b64encode(KEY).decode()


@dataclass
class Server:
    command: list[str]
    #: For the server and for its clients.
    variables: dict[str, str]
    #: Raises `OSError` until the server is ready.
    create_bucket: Callable[[], None]
    #: The files that it leaves outside its directory.
    leftovers: list[Path] = field(default_factory=list)


def is_free(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) != 0


def free_ports(count: int) -> list[str]:
    """Returns ports below 32768. The system may give a higher one to another program at any moment."""
    ports = random.sample(range(10_000, 32_768), 22_768)
    return [str(port) for port in islice(filter(is_free, ports), count)]


def send(method: str, url: str, headers: dict[str, str], body: bytes | None = None) -> None:
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    without_proxy.open(urllib.request.Request(url, body, headers, method=method), timeout=START_TIMEOUT_S).close()


def seaweedfs(directory: str) -> Server:
    parts = ["s3", "filer", "master", "volume"]
    names = [f"{part}.port{kind}" for part in parts for kind in ("", ".grpc")]
    ports = dict(zip(names, free_ports(len(names))))
    # `weed mini` would open its administration on all interfaces.
    command = [str(TOP / "build/seaweedfs/bin/weed"), "server", f"-dir={directory}", f"-ip={HOST}", f"-ip.bind={HOST}"]
    command += ["-s3", "-s3.port.iceberg=0", "-master.telemetry=false", "-master.peers=none"]
    command += ["-master.volumeSizeLimitMB=64", "-volume.max=100", "-volume.minFreeSpace=0"]
    command += [f"-filer.localSocket={directory}/filer.sock", f"-s3.localSocket={directory}/s3.sock"]
    command += [f"-{name}={port}" for name, port in ports.items()]
    endpoint = f"http://{HOST}:{ports['s3.port']}"

    def create_bucket() -> None:
        send("GET", f"{endpoint}/status", {})
        # A bucket is a directory of the filer, which needs no signature. The file waits for the volume server.
        send("PUT", f"http://{HOST}:{ports['filer.port']}/buckets/{BUCKET}/ready", {}, b"ready")

    variables = {"AWS_ACCESS_KEY_ID": ACCOUNT, "AWS_SECRET_ACCESS_KEY": SECRET, "AWS_ENDPOINT_URL": endpoint}
    sockets = [Path(f"/tmp/seaweedfs-{part}-grpc-{ports[part + '.port.grpc']}.sock") for part in parts]
    return Server(command, variables | {"TEST_ARCHIVE": f"s3://{BUCKET}/app"}, create_bucket, sockets)


def azurite(_directory: str) -> Server:
    [port] = free_ports(1)
    command = [str(TOP / "tests/clouds/node_modules/.bin/azurite-blob"), "--blobHost", HOST, "--blobPort", port]
    command += ["--inMemoryPersistence", "--disableTelemetry", "--skipApiVersionCheck", "--silent"]
    endpoint = f"http://{HOST}:{port}/{ACCOUNT}"

    def create_bucket() -> None:
        headers = {"x-ms-date": formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
        # The empty lines stand for the standard headers that this request lacks.
        lines = ["PUT", *[""] * 11, *(f"{name}:{value}" for name, value in headers.items())]
        lines += [f"/{ACCOUNT}/{ACCOUNT}/{BUCKET}", "restype:container"]
        signature = base64.b64encode(hmac.digest(KEY, "\n".join(lines).encode(), "sha256")).decode()
        headers["Authorization"] = f"SharedKey {ACCOUNT}:{signature}"
        send("PUT", f"{endpoint}/{BUCKET}?restype=container", headers)

    variables = {"AZURITE_ACCOUNTS": f"{ACCOUNT}:{SECRET}", "AZURE_STORAGE_ACCOUNT_KEY": SECRET}
    url = f"az://{BUCKET}/app?account={ACCOUNT}&endpoint={endpoint}"
    return Server(command, variables | {"TEST_ARCHIVE": url}, create_bucket)


def wait_until_ready(server: Server, process: subprocess.Popen[bytes], log: Path) -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    while True:
        try:
            return server.create_bucket()
        except OSError as error:
            if process.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"{log.read_text(errors='replace')}\nthe server did not start: {error}")
            time.sleep(0.2)


def main() -> int:
    name, *command = sys.argv[1:]
    # The credentials and endpoints of the developer must not reach the tests.
    inherited = {key: value for key, value in os.environ.items() if not key.startswith(("AWS_", "AZURE_"))}
    with tempfile.TemporaryDirectory() as directory:
        server = {"seaweedfs": seaweedfs, "azurite": azurite}[name](directory)
        variables = inherited | server.variables | {"NO_PROXY": HOST}
        log = Path(directory, "server.log")
        with log.open("w") as output:
            process = subprocess.Popen(server.command, cwd=directory, env=variables, stdout=output, stderr=output)
        try:
            wait_until_ready(server, process, log)
            return subprocess.run(command, env=variables).returncode
        finally:
            process.kill()
            process.wait()
            for leftover in server.leftovers:
                leftover.unlink(missing_ok=True)


if __name__ == "__main__":
    sys.exit(main())
