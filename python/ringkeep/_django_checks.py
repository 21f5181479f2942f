"""A system check for Django: a replica must join its cluster when it starts, not at its first use of the cache."""

from __future__ import annotations

import functools
import importlib.util
import inspect
import logging
import os
import sys
from pathlib import Path
from typing import Any

from django.conf import settings  # type: ignore[import-untyped]
from django.core import checks  # type: ignore[import-untyped]


def check_start(**_options: Any) -> list[Any]:
    """Warns if a cache is a node, and neither `wsgi.py` nor `asgi.py` opens it."""
    ours = [cache for cache in settings.CACHES.values() if cache["BACKEND"].startswith("ringkeep.")]
    locations = [os.fspath(cache.get("LOCATION", "")) for cache in ours]
    directories = [location for location in locations if "://" not in location]
    sources = _entry_points()
    if not directories or not sources or any(b"from_env(" in source for source in sources):
        return []
    text = "A replica joins its cluster only at its first use of the cache, so a deployment can destroy the data."
    hint = f"Add the missing line to wsgi.py or asgi.py: db = ringkeep.from_env({directories[0]!r})"
    return [checks.Warning(text, hint=hint, id="ringkeep.W001")]


def _entry_points() -> list[bytes]:
    """Returns the sources of the modules that a server may load, without their comment lines."""
    applications = [getattr(settings, name, None) for name in ("WSGI_APPLICATION", "ASGI_APPLICATION")]
    modules = [application.rpartition(".")[0] for application in applications if application]
    files = set()
    for module in filter(None, [*modules, getattr(settings, "SETTINGS_MODULE", None)]):
        try:
            spec = importlib.util.find_spec(module)
        except (ImportError, ValueError):
            continue
        if spec is not None and spec.origin is not None:
            origin = Path(spec.origin)
            files |= {origin, origin.with_name("wsgi.py"), origin.with_name("asgi.py")}
    texts = [file.read_bytes().splitlines() for file in files if file.is_file()]
    return [b"".join(line for line in lines if not line.lstrip().startswith(b"#")) for lines in texts]


@functools.cache
def check_start_once() -> None:
    """Registers the check. Django loads a cache backend only during its checks, or at its first use."""
    checks.register(check_start, checks.Tags.caches)
    frame = inspect.currentframe()
    while frame is not None and frame.f_code is not checks.run_checks.__code__:
        frame = frame.f_back
    if frame is not None and isinstance(running := frame.f_locals.get("checks"), list):
        running.append(check_start)
    elif "RINGKEEP_EPHEMERAL" in os.environ and "ringkeep._replica" not in sys.modules:
        # A server runs no checks.
        for warning in check_start():
            logging.getLogger("ringkeep.deployment").warning("%s %s", warning.msg, warning.hint)
