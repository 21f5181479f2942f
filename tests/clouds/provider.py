"""Plays a provider in front of a real S3 server: `provider.py (usual|rough) COMMAND...`. It takes the server from
AWS_ENDPOINT_URL, and gives the command its own HTTPS endpoint with a private authority.

A usual provider is slow, throttles, and cuts answers short. A rough one also loses answers, lets tokens expire, and takes
only one write a second for each object."""

import collections
import http.client
import http.server
import os
import random
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse

HOST = "127.0.0.1"
LATENCY_S = (0.05, 0.3)
#: The share of the requests that each fault hits.
FAULT_SHARE = 0.04
#: Tokens are refused in the last second of each such period.
TOKEN_LIFE_S = 7
WRITE_INTERVAL_S = 1
#: These describe one connection, and are not passed on.
OWN_HEADERS = {"connection", "content-length", "keep-alive", "transfer-encoding"}


class Provider(http.server.ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self, upstream: str, is_rough: bool) -> None:
        super().__init__((HOST, 0), Request)
        self.upstream = upstream
        self.is_rough = is_rough
        self.lock = threading.Lock()
        self.counts: collections.Counter[str | None] = collections.Counter()
        self.written: dict[str, float] = {}
        #: The requests whose last attempt has met a random fault. The next one meets none.
        self.unlucky: set[tuple[str, str]] = set()

    def handle_error(self, *_: object) -> None:
        """Clients close connections at any time."""

    def choose_fault(self, method: str, path: str) -> str | None:
        now = time.monotonic()
        if self.is_rough and now % TOKEN_LIFE_S > TOKEN_LIFE_S - 1:
            return "expired token"
        if self.is_rough and method == "PUT":
            if now < self.written.get(path, 0) + WRITE_INTERVAL_S:
                return "write too soon"
            self.written[path] = now
        if (method, path) in self.unlucky:
            self.unlucky.remove((method, path))
            return None
        faults = ["throttled"]
        if method == "GET":
            faults.append("cut answer")
        if self.is_rough:
            faults.append("lost answer")
        if random.random() >= FAULT_SHARE * len(faults):
            return None
        self.unlucky.add((method, path))
        return random.choice(faults)


class Request(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Provider

    def log_message(self, *_: object) -> None:
        pass

    def serve(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        time.sleep(random.uniform(*LATENCY_S))
        with self.server.lock:
            fault = self.server.choose_fault(self.command, self.path)
            self.server.counts[fault] += 1
        if fault == "expired token":
            self.refuse(400, "ExpiredToken")
        elif fault == "write too soon":
            self.refuse(429, "TooManyRequests")
        elif fault == "throttled":
            self.refuse(503, "SlowDown")
        else:
            self.forward(body, fault)

    do_GET = do_PUT = do_POST = do_DELETE = serve

    def forward(self, body: bytes, fault: str | None) -> None:
        upstream = http.client.HTTPConnection(self.server.upstream)
        try:
            # The signature covers the header `Host`, so that stays as it is.
            upstream.request(self.command, self.path, body, dict(self.headers))
            answer = upstream.getresponse()
            content = answer.read()
        finally:
            upstream.close()
        self.close_connection |= fault is not None
        if fault != "lost answer":
            self.begin_answer(answer.status, answer.getheaders(), len(content))
            self.wfile.write(content[: len(content) // 2] if fault == "cut answer" else content)

    def refuse(self, status: int, code: str) -> None:
        content = f"<Error><Code>{code}</Code></Error>".encode()
        self.begin_answer(status, [], len(content))
        self.wfile.write(content)

    def begin_answer(self, status: int, headers: list[tuple[str, str]], length: int) -> None:
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() not in OWN_HEADERS:
                self.send_header(name, value)
        self.send_header("Content-Length", str(length))
        self.end_headers()


def certify(directory: str) -> ssl.SSLContext:
    """Creates the authority `ca.pem`, and a certificate from it."""
    request = "openssl req -x509 -days 2 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
    server = f"-CA ca.pem -CAkey ca.key -addext subjectAltName=IP:{HOST} -addext basicConstraints=CA:FALSE"
    for name, options in (("ca", ""), ("server", server)):
        command = f"{request} -subj /CN={name} -keyout {name}.key -out {name}.pem {options}"
        subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(f"{directory}/server.pem", f"{directory}/server.key")
    return context


def main() -> int:
    manner, *command = sys.argv[1:]
    upstream = urllib.parse.urlsplit(os.environ["AWS_ENDPOINT_URL"]).netloc
    provider = Provider(upstream, {"usual": False, "rough": True}[manner])
    with tempfile.TemporaryDirectory() as directory, provider:
        context = certify(directory)
        provider.socket = context.wrap_socket(provider.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=provider.serve_forever, daemon=True).start()
        endpoint = f"https://{HOST}:{provider.server_port}"
        variables = os.environ | {"AWS_ENDPOINT_URL": endpoint, "AWS_CA_BUNDLE": f"{directory}/ca.pem"}
        status = subprocess.run(command, env=variables).returncode
        provider.shutdown()
    print(f"requests by their fault: {dict(provider.counts)}")
    return status


if __name__ == "__main__":
    sys.exit(main())
