"""A system check for Django: a replica must join its cluster when it starts, not at its first use of the cache."""

from __future__ import annotations

import contextlib
import importlib.util
import inspect
import logging
import os
import sys
from pathlib import Path
from typing import Any

from django import conf  # type: ignore[import-untyped]
from django.core import checks  # type: ignore[import-untyped]


def check_start(**_options: Any) -> list[Any]:
    """Warns if a cache is a node, and `wsgi.py` or `asgi.py` does not open it."""
    ours = [cache for cache in conf.settings.CACHES.values() if cache["BACKEND"].startswith("ringkeep.")]
    locations = [os.fspath(cache.get("LOCATION", "")) for cache in ours]
    directories = [location for location in locations if "://" not in location]
    if not directories:
        return []
    text = "A replica joins its cluster only at its first use of the cache, so a deployment can destroy the data."
    line = f"db = ringkeep.from_env({directories[0]!r})"
    lacking = [file for file in _entry_points() if not _opens_store(file)]
    return [checks.Warning(text, hint=f"Add the missing line to {file.name}: {line}", id="ringkeep.W001") for file in lacking]


def _entry_points() -> list[Path]:
    """Returns the files of the applications that the settings name, or else those beside the settings."""
    settings = conf.settings
    applications = [getattr(settings, name, None) for name in ("WSGI_APPLICATION", "ASGI_APPLICATION")]
    modules = [application.rpartition(".")[0] for application in applications if application]
    if not modules and settings.SETTINGS_MODULE:
        package = settings.SETTINGS_MODULE.split(".")[:-1]
        modules = [".".join([*package, name]) for name in ("wsgi", "asgi")]
    files = []
    for module in modules:
        with contextlib.suppress(ImportError, ValueError):
            spec = importlib.util.find_spec(module)
            if spec is not None and spec.origin is not None:
                files.append(Path(spec.origin))
    return [file for file in files if file.is_file()]


def _opens_store(file: Path) -> bool:
    return any(b"from_env(" in line.partition(b"#")[0] for line in file.read_bytes().splitlines())


def check_start_once() -> None:
    """Registers the check. Django loads a cache backend only during its checks, or at its first use."""
    if check_start in checks.registry.registry.registered_checks:
        return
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
