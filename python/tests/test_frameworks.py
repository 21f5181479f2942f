"""Tests the adapters with their frameworks, on a ring of three of which one member is killed."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from conftest import Run

import ringkeep
import ringkeep.limits
from ringkeep.django import RingkeepCache

HERE = Path(__file__).resolve().parent
#: `scripts/setup` unpacks the sources of the frameworks here, with their tests.
SOURCES = HERE.parents[1] / "build" / "sources"


class Ring:
    def __init__(self, cluster: ringkeep.testing.Cluster) -> None:
        self.cluster = cluster
        self.uri = f"ringkeep://{','.join(str(node.address) for node in cluster.nodes)}?timeout=120s"
        self.db = ringkeep.connect(self.uri)

    def kill_leader(self, prefix: str) -> None:
        """Kills the leader of the first key with this prefix."""
        key, _ = next(self.db.scan(prefix=prefix))
        while not (leaders := [each.id for each in self.db.explain(key).replicas if each.role == "leader"]):
            self.db.get(key)
            time.sleep(0.05)
        self.cluster.kill([node.id for node in self.cluster.nodes].index(leaders[0]))


@pytest.fixture
def ring() -> Iterator[Ring]:
    with ringkeep.testing.Cluster(3) as cluster:
        ring = Ring(cluster)
        with ring.db:
            yield ring


@pytest.mark.parametrize("framework", ["django", "limits"])
def test_an_adapter_passes_the_tests_of_its_framework(ring: Ring, framework: str) -> None:
    sources = next(SOURCES.glob(f"{framework}-*/"), None)
    if sources is None:
        pytest.skip(f"scripts/setup could not download the sources of {framework}")
    ring.cluster.kill(0)
    # The first scan waits for all elections.
    ring.db.count()
    command = [sys.executable, str(HERE / "upstream" / f"{framework}_suite.py"), str(sources), ring.uri]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600)
    print(done.stdout, done.stderr)
    assert done.returncode == 0


def test_a_django_session_survives_a_killed_member(ring: Ring) -> None:
    import django
    from django.conf import settings
    from django.http import HttpResponse
    from django.test import Client
    from django.urls import path

    def visit(request: Any) -> Any:
        request.session["visits"] = request.session.get("visits", 0) + 1
        return HttpResponse(str(request.session["visits"]))

    settings.configure(
        SECRET_KEY="secret",
        ALLOWED_HOSTS=["*"],
        ROOT_URLCONF=(path("", visit),),
        MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
        CACHES={"default": {"BACKEND": "ringkeep.django.RingkeepCache", "LOCATION": ring.uri}},
    )
    django.setup()
    browser = Client()
    assert browser.get("/").content == b"1"
    ring.kill_leader("django:")
    assert browser.get("/").content == b"2"
    assert Client().get("/").content == b"1"


def test_django_shares_a_node_between_threads_and_with_the_application(run: Run, tmp_path: Path) -> None:
    code = """
        import sys, ringkeep
        from concurrent.futures import ThreadPoolExecutor
        from ringkeep.django import RingkeepCache

        with ThreadPoolExecutor(8) as pool:
            assert sum(pool.map(lambda _: RingkeepCache("", {}).add("k", 1), range(8))) == 1

        db = ringkeep.from_env(sys.argv[1])
        db["order"] = "kept"
        cache = RingkeepCache(sys.argv[1], {})
        cache.set("k", 1)
        cache.set("django.contrib.sessions.cache7", 1)
        assert list(db.bucket("cache")) == [b"django::1:k"]
        assert list(db) == [b"django::1:django.contrib.sessions.cache7", b"order"]
        cache.clear()
        assert list(db) == [b"order"] and not list(db.bucket("cache"))
    """
    run(code, str(tmp_path / "data"))


def test_django_creates_no_second_store_after_a_chdir(run: Run, tmp_path: Path) -> None:
    code = """
        import os, sys, pytest, ringkeep

        os.chdir(sys.argv[1])
        db = ringkeep.from_env("./data")
        os.makedirs("elsewhere/data")
        os.chdir("elsewhere")
        from ringkeep.django import RingkeepCache

        with pytest.raises(ringkeep.errors.InvalidArgument, match="give an absolute path"):
            RingkeepCache("data", {}).set("k", 1)
        RingkeepCache("../data", {}).set("k", 1)
        assert list(db.bucket("cache")) == [b"django::1:k"] and os.listdir("data") == []
    """
    run(code, str(tmp_path))


def test_django_in_a_forked_child_uses_the_directory_of_its_parent(run: Run, tmp_path: Path) -> None:
    code = """
        import os, sys, pytest, ringkeep
        from ringkeep.django import RingkeepCache

        def in_child(check):
            if os.fork() == 0:
                os.chdir("/")
                os._exit(not check())
            assert os.wait()[1] == 0

        os.chdir(sys.argv[1])
        cache, in_memory = RingkeepCache("data", {}), RingkeepCache("", {})
        cache.set("k", 1), in_memory.set("k", 1)
        in_child(lambda: cache.get("k") == 1 and in_memory.add("k", 2))
        os.rename("data", "moved")
        in_child(lambda: pytest.raises(ringkeep.errors.IoError, cache.get, "k").match("deleted or moved"))
        assert os.listdir() == ["moved"]
    """
    run(code, str(tmp_path))


def test_django_in_a_forked_child_follows_its_variables_and_creates_a_dropped_bucket(run: Run, tmp_path: Path) -> None:
    code = """
        import os, sys, ringkeep
        from ringkeep.django import RingkeepCache

        def child_adds(**variables):
            if os.fork() == 0:
                os.environ.update(variables)
                os._exit(not RingkeepCache("data", {}).add("k", 2))
            return os.wait()[1] == 0

        os.chdir(sys.argv[1])
        os.environ["RINGKEEP_PATH"] = "parent"
        RingkeepCache("data", {}).set("k", 1)
        del os.environ["RINGKEEP_PATH"]
        assert not child_adds()
        assert child_adds(RINGKEEP_PATH=os.path.abspath("other"))
        with ringkeep.from_env("parent") as db:
            db.cluster.drop_bucket("cache")
        assert child_adds()
    """
    run(code, str(tmp_path))


def test_django_counts_every_increment_and_keeps_the_expiry(ring: Ring) -> None:
    cache = RingkeepCache(ring.uri, {})

    class Racing(int):
        """Lets another caller increment between the first read and its write."""

        def __radd__(self, value: int) -> int:
            if value == 0:
                cache.incr("hits", 10)
            return value + 1

    for incr in [cache.incr, lambda *arguments: asyncio.run(cache.aincr(*arguments))]:
        cache.set("hits", 0, 600)
        before = ring.db.bucket("cache").read("django::1:hits").expires
        assert incr("hits", Racing()) == 11
        assert ring.db.bucket("cache").read("django::1:hits").expires == before
    assert cache.touch("hits", None) and ring.db.bucket("cache").read("django::1:hits").expires == (None,)
    assert cache.touch("hits", 600) and ring.db.bucket("cache").read("django::1:hits").expires != (None,)


def test_one_caller_of_django_computes_a_missing_value(ring: Ring) -> None:
    runs = []

    def compute() -> None:
        runs.append(1)
        time.sleep(0.2)

    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(lambda _: RingkeepCache(ring.uri, {}).get_or_set("k", compute), range(4))) == [None] * 4
    assert runs == [1] and ring.db.bucket("cache").read("django::1:k").expires != (None,)

    async def ask_together() -> None:
        await asyncio.gather(*(RingkeepCache(ring.uri, {}).aget_or_set("other", compute) for _ in range(4)))

    asyncio.run(ask_together())
    assert runs == [1, 1]


def flask_server(**settings: Any) -> Callable[[], int]:
    """Returns a function that sends a request, and returns its status."""
    from flask import Flask
    from flask_limiter import Limiter

    app = Flask("limited")
    Limiter(lambda: "ada", app=app, application_limits=["10/hour"], **settings)
    app.get("/")(lambda: "hello")
    return lambda: app.test_client().get("/").status_code


def slowapi_server(**settings: Any) -> Callable[[], int]:
    from slowapi import Limiter
    from starlette.applications import Starlette
    from starlette.responses import Response
    from starlette.routing import Route

    @Limiter(lambda: "ada", **settings).limit("10/hour")
    def hello(request: Any) -> Response:
        return Response("hello")

    app = Starlette(routes=[Route("/", hello)])

    async def request() -> int:
        messages: asyncio.Queue[Any] = asyncio.Queue()
        await app({"type": "http", "method": "GET", "path": "/", "headers": []}, messages.get, messages.put)
        return int(messages.get_nowait()["status"])

    return lambda: asyncio.run(request())


@pytest.mark.parametrize(
    ("server", "strategy"),
    [(flask_server, "fixed-window"), (flask_server, "moving-window"), (slowapi_server, "sliding-window-counter")],
)
def test_servers_share_one_limit_while_a_member_is_killed(ring: Ring, server: Any, strategy: str) -> None:
    servers = [
        server(strategy=strategy, storage_uri=ring.uri),
        server(strategy=strategy, storage_uri="ringkeep://", storage_options={"store": ring.db}),
    ]
    assert [servers[i % 2]() for i in range(4)] == [200] * 4
    ring.kill_leader("limits:")
    with ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(lambda i: servers[i % 2](), range(20))) == [200] * 6 + [429] * 14
