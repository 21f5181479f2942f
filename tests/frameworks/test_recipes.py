"""Builds the recipes of the guide to frameworks with the tools of each, and takes the servers through a deployment.

The first line of a block in the guide names its file. The npm packages are packed and unpacked, as for a user.
"""

from __future__ import annotations

import os
import re
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

import pytest
import ringkeep

T = TypeVar("T")

HERE = Path(__file__).resolve().parent
TOP = HERE.parents[1]
GUIDE = (TOP / "docs/guides/frameworks.md").read_text()
FILES = dict(re.findall(r"^```(?:tsx?|py)\n(?://|#) (\S+)\n(.*?)^```", GUIDE, re.MULTILINE | re.DOTALL))
NEXT_FILES = ["next.config.ts", "db.ts", "app/visits/route.ts", "instrumentation.ts"]
WITHOUT_PLUGIN = "export default { serverExternalPackages: ['ringkeep'], output: 'standalone' }"
#: No build loads the store for this route.
DYNAMIC_ROUTE = "export const POST = async () => Response.json(await (await import('../../db')).db.incr('visits'))"
CUSTOM_SERVER = """const app = require('next')({ dev: false })
app.prepare().then(() => require('node:http').createServer(app.getRequestHandler()).listen(process.env.PORT, process.env.HOST))"""
NEXT = ["node", "node_modules/next/dist/bin/next"]
LAYOUT = "export default ({ children }) => <html><body>{children}</body></html>"
TSC = ["node_modules/.bin/tsc", "--strict", "--module", "nodenext", "--target", "es2022", "--skipLibCheck"]
ENVIRONMENT = {**os.environ, "NEXT_TELEMETRY_DISABLED": "1", "HOST": "127.0.0.1", "HOSTNAME": "127.0.0.1"}
#: Time limit in seconds. Longer than any step takes, even on a loaded machine.
PATIENCE = 600
GIVEN_PORTS: set[int] = set()


def run(folder: Path, *command: object) -> str:
    ended = subprocess.run([*map(str, command)], cwd=folder, env=ENVIRONMENT, capture_output=True, text=True, timeout=PATIENCE)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


def free_port() -> int:
    """Never returns a port twice, because its server may start much later."""
    while True:
        with socket.create_server(("127.0.0.1", 0)) as server:
            port = int(server.getsockname()[1])
        if port not in GIVEN_PORTS:
            GIVEN_PORTS.add(port)
            return port


def until(look: Callable[[], T | None]) -> T:
    deadline = time.monotonic() + PATIENCE
    while not (seen := look()):
        assert time.monotonic() < deadline
        time.sleep(0.2)
    return seen


@pytest.fixture(scope="session")
def modules(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    folder = tmp_path_factory.mktemp("modules")
    shutil.copytree(HERE / "node_modules", folder / "node_modules", symlinks=True)
    run(folder, "node", TOP / "node/pack.js", ".")
    for archive in folder.glob("*.tgz"):
        run(folder, "tar", "xzf", archive)
        (folder / "package").rename(folder / "node_modules" / archive.name.rpartition("-")[0])
    yield folder / "node_modules"
    shutil.rmtree(folder)


class Server:
    def __init__(self, folder: Path, command: list[str], variables: dict[str, str]) -> None:
        self.port = free_port()
        self.log = folder / f"{self.port}.log"
        environment = {**ENVIRONMENT, **variables, "PORT": str(self.port), "UVICORN_PORT": str(self.port)}
        with self.log.open("w") as log:
            self.process = subprocess.Popen(command, cwd=folder, env=environment, stdout=log, stderr=log, start_new_session=True)

    def probe(self) -> int | None:
        """The status of a page that does not use the store, if the server answers."""
        assert self.process.poll() is None
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self.port}/health", timeout=10) as answer:
                return int(answer.status)
        except urllib.error.HTTPError as error:
            return error.code
        except OSError:
            return None

    def answers(self) -> bool:
        return self.probe() in (200, 404)

    def first_status(self) -> int:
        return until(self.probe)

    def visit(self) -> int:
        request = urllib.request.Request(f"http://127.0.0.1:{self.port}/visits", method="POST")
        with urllib.request.urlopen(request, timeout=PATIENCE) as answer:
            return int(answer.read())


class Site:
    """The folder of an application, and its servers."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.servers: list[Server] = []
        self.seeds = [f"127.0.0.1:{free_port()}" for _ in range(4)]
        self.secret = secrets.token_hex(32)

    def write(self, *names: str) -> None:
        for name in names:
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(FILES[name])

    def configure_next(self, option: str) -> None:
        (self.folder / "next.config.ts").write_text(FILES["next.config.ts"].replace("({", "({ " + option))

    def start(self, command: list[str], **variables: str) -> Server:
        self.servers.append(Server(self.folder, command, variables))
        return self.servers[-1]

    def start_replica(self, command: list[str], **changes: str) -> Server:
        variables = {
            "RINGKEEP_SEEDS": ",".join(self.seeds),
            "RINGKEEP_LISTEN": self.seeds[len(self.servers) % 4],
            "RINGKEEP_SECRET": self.secret,
            "RINGKEEP_EPHEMERAL": "true",
            "RINGKEEP_ARCHIVE": "none",
            "RINGKEEP_PATH": str(self.folder / f"data{len(self.servers)}"),
        }
        return self.start(command, **variables | changes)

    def deploy(self, command: list[str]) -> None:
        """Replaces three replicas. The new ones get no request before the last old one is gone."""
        old = [self.start_replica(command) for _ in range(3)]
        for server in old:
            until(server.answers)
        for visits, server in enumerate(old, 1):
            until(self.start_replica(command).answers)
            assert server.visit() == visits
            server.process.terminate()
            assert server.process.wait(PATIENCE) in (0, 128 + signal.SIGTERM)
        assert [server.visit() for server in self.servers[3:]] == [4, 5, 6]
        with ringkeep.connect("ringkeep://" + ",".join(self.seeds), secret=self.secret, timeout=PATIENCE) as db:
            until(lambda: db.queue("mail").stats()[:3] == (0, 0, 0))
            assert db["mails"] == b"6"


@pytest.fixture
def site(tmp_path: Path, modules: Path) -> Iterator[Site]:
    shutil.copytree(modules, tmp_path / "node_modules", symlinks=True, copy_function=os.link)
    shutil.copy(HERE / "package.json", tmp_path)
    site = Site(tmp_path)
    yield site
    for server in site.servers:
        with suppress(ProcessLookupError):
            os.killpg(server.process.pid, signal.SIGKILL)
        server.process.wait()
        print(server.log.read_text())
    shutil.rmtree(tmp_path, ignore_errors=True)


@pytest.mark.parametrize("option", ["", "cacheComponents: true,"])
def test_the_standalone_output_of_next_survives_a_deployment(site: Site, option: str) -> None:
    site.write(*NEXT_FILES, "app/page.tsx")
    site.configure_next(option)
    (site.folder / "app/layout.js").write_text(LAYOUT)
    run(site.folder, *NEXT, "build")
    assert not (site.folder / "data").exists()
    shutil.rmtree(site.folder / "node_modules")
    site.deploy(["node", ".next/standalone/server.js"])
    with urllib.request.urlopen(f"http://127.0.0.1:{site.servers[-1].port}", timeout=PATIENCE) as page:
        assert b"6 visits" in page.read()


@pytest.mark.parametrize(
    ("bundler", "changes"),
    [
        ("--turbopack", {"app/visits/route.ts": DYNAMIC_ROUTE}),
        ("--webpack", {"app/visits/route.ts": DYNAMIC_ROUTE, "instrumentation.ts": None}),
        ("--turbopack", {"next.config.ts": WITHOUT_PLUGIN, "instrumentation.ts": None}),
    ],
)
def test_an_ephemeral_replica_of_next_passes_no_probe_before_its_store_is_open(
    site: Site, bundler: str, changes: dict[str, str | None]
) -> None:
    site.write(*(name for name in NEXT_FILES if name not in changes))
    for name, text in changes.items():
        if text is not None:
            site.write(name)
            (site.folder / name).write_text(text)
    (site.folder / "custom.js").write_text(CUSTOM_SERVER)
    (site.folder / "public").mkdir()
    (site.folder / "public/health").write_text("ok")
    run(site.folder, *NEXT, "build", bundler)
    shutil.copytree(site.folder / "public", site.folder / ".next/standalone/public")
    (site.folder / "ephemeral.toml").write_text("ephemeral = true")
    for command in (["node", ".next/standalone/server.js"], [*NEXT, "start", "--hostname", "127.0.0.1"], ["node", "custom.js"]):
        for variables in ({}, {"RINGKEEP_EPHEMERAL": "", "RINGKEEP_CONFIG": str(site.folder / "ephemeral.toml")}):
            # One replica cannot create the cluster.
            replica = site.start_replica(command, **variables)
            assert replica.first_status() == 503
            assert "instrumentation.ts" in replica.log.read_text()
            replica.process.kill()
            replica.process.wait()
        alone = site.start(command, RINGKEEP_PATH=str(site.folder / f"data{len(site.servers)}"))
        alone.first_status()
        assert alone.visit() == 1
        assert alone.probe() == 200


def test_a_broken_release_of_next_passes_no_probe(site: Site) -> None:
    site.write(*NEXT_FILES)
    broken = "if (process.env.NEXT_RUNTIME === 'nodejs' && process.env.NEEDED) require('node:fs').readFileSync(process.env.NEEDED)\n"
    (site.folder / "instrumentation.ts").write_text(broken + FILES["instrumentation.ts"])
    (site.folder / "public").mkdir()
    (site.folder / "public/health").write_text("ok")
    run(site.folder, *NEXT, "build")
    shutil.copytree(site.folder / "public", site.folder / ".next/standalone/public")
    for command in (["node", ".next/standalone/server.js"], [*NEXT, "start", "--hostname", "127.0.0.1"]):
        for mistake in ({"NEEDED": "missing"}, {"RINGKEEP_EPHEMERAL": "'true'"}, {"RINGKEEP_EPHEMERAL": "", "RINGKEEP_CONFIG": "missing"}):
            assert site.start_replica(command, **mistake).first_status() == 503


def test_next_refuses_an_ephemeral_store_without_the_plugin(site: Site) -> None:
    site.write("db.ts", "app/visits/route.ts")
    (site.folder / "next.config.ts").write_text(WITHOUT_PLUGIN)
    (site.folder / "app/visits/route.ts").write_text(DYNAMIC_ROUTE)
    (site.folder / "custom.js").write_text(CUSTOM_SERVER)
    run(site.folder, *NEXT, "build")
    for command in (["node", ".next/standalone/server.js"], ["node", "custom.js"]):
        server = site.start_replica(command)
        until(server.answers)
        with pytest.raises(urllib.error.HTTPError):
            server.visit()
        assert "could lose all data. Wrap next.config in withRingkeep" in server.log.read_text()
        assert server.probe() == 503


@pytest.mark.parametrize(
    ("option", "route"),
    [
        ("", "export const dynamic = 'force-static'\nexport const GET = async () => Response.json(await db.count().catch(() => 0))"),
        ("", "export const revalidate = 60\nexport const GET = async () => Response.json(await db.count().catch(() => 0))"),
        ("", "const { size } = await db.mirror()\nexport const GET = () => Response.json(size)"),
        ("cacheComponents: true,", "export const GET = async () => Response.json(await Promise.race([db.count(), 0]))"),
    ],
)
def test_next_refuses_to_build_a_page_from_the_empty_store(site: Site, option: str, route: str) -> None:
    site.write(*NEXT_FILES)
    site.configure_next(option)
    (site.folder / "app/route.ts").write_text("import { db } from '../db'\n" + route)
    with pytest.raises(AssertionError, match="the empty store of next build"):
        run(site.folder, *NEXT, "build")


def test_next_refuses_to_build_its_configuration_from_the_empty_store(site: Site) -> None:
    read = "import { fromEnv } from 'ringkeep'\nawait (await fromEnv('data')).get('k')\nexport default {}"
    (site.folder / "next.config.mjs").write_text(read)
    with pytest.raises(AssertionError, match="the empty store of next build"):
        run(site.folder, *NEXT, "build")


def test_a_hot_reload_of_next_keeps_the_store(site: Site) -> None:
    site.write(*NEXT_FILES)
    server = site.start([*NEXT, "dev", "--hostname", "127.0.0.1"])
    until(server.answers)
    assert server.visit() == 1
    # This even opens the directory a second time.
    (site.folder / "db.ts").write_text(FILES["db.ts"].replace("??=", "=") + "await db.incr('visits', 1_000_000)")
    until(lambda: server.visit() > 1_000_000)
    assert server.visit() % 1_000_000 > 2


def test_fastapi_survives_a_deployment(site: Site) -> None:
    site.write("app.py")
    site.deploy([sys.executable, "-m", "uvicorn", "app:app"])


def test_fastify_survives_a_deployment(site: Site) -> None:
    site.write("server.mts")
    run(site.folder, *TSC, "server.mts")
    site.deploy(["node", "server.mjs"])


def test_the_python_recipes_run_and_are_strictly_typed(site: Site) -> None:
    names = [name for name in FILES if name.endswith(".py")]
    site.write(*names)
    assert run(site.folder, sys.executable, "users.py") == "Ada\n"
    run(site.folder, sys.executable, "-m", "pytest", "test_visits.py")
    claims = 'from typing import assert_type\nassert_type(users.mirror()["k"], User)\nassert_type(next(users.watch()).value, User | None)\n'
    (site.folder / "users.py").write_text(FILES["users.py"] + claims)
    names += [Path(shutil.copy(example, site.folder)).name for example in (TOP / "examples/guides").glob("*.py")]
    (site.folder / "pyrightconfig.json").write_text('{"typeCheckingMode": "strict"}')
    run(site.folder, sys.executable, "-m", "mypy", "--strict", *names)
    run(site.folder, "node_modules/.bin/pyright", "--pythonpath", sys.executable, *names)


def test_the_typescript_recipes_run_and_are_strictly_typed(site: Site) -> None:
    site.write("visits.test.mts")
    run(site.folder, "node_modules/.bin/vitest", "run")
    (site.folder / "users.mts").write_text(FILES["users.mts"] + "// @ts-expect-error\nvoid (() => users.put('k', { name: 1 }))")
    run(site.folder, *TSC, "users.mts", "visits.test.mts")
    assert run(site.folder, "node", "users.mjs") == "Ada\n"


def test_the_javascript_samples_are_strictly_typed(tmp_path: Path) -> None:
    (tmp_path / "node_modules").symlink_to(TOP / "node/node_modules")
    folder = tmp_path / "samples"
    (folder / "node_modules").mkdir(parents=True)
    (folder / "node_modules/ringkeep").symlink_to(TOP / "node")
    for document in [TOP / "README.md", TOP / "node/README.md", *(TOP / "docs").rglob("*.md")]:
        for number, code in enumerate(re.findall(r"^```js\n(.*?)^```", document.read_text(), re.MULTILINE | re.DOTALL)):
            suffix = "cjs" if "require(" in code else "mjs"
            (folder / f"{document.parent.name}-{document.stem}-{number}.{suffix}").write_text(code)
    run(tmp_path, *TSC, "--allowJs", "--checkJs", "--noEmit", *folder.glob("*js"))
