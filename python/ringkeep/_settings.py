"""Converts arguments to JSON for the native module, with the names and errors of the settings file."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from datetime import timedelta
from typing import Any

from ._ringkeep import redact
from .errors import InvalidArgument, IoError

#: Where `from_env` was called with a path. An adapter opens its store later, perhaps after a `chdir`.
working_directories: set[str | None] = set()


def working_directory() -> str | None:
    try:
        return os.getcwd()
    except OSError:
        return None


def node_settings(arguments: dict[str, Any], defaults: Mapping[str, Any] | None) -> tuple[str | None, str]:
    """Returns the path and the settings of `open`.

    Arguments that are not defaults take precedence over `config`. In groups, such as `limits`, this holds for each
    member.
    """
    arguments, defaults = dict(arguments), defaults or {}
    path = arguments.pop("path")
    config = arguments.pop("config")
    others = arguments.pop("settings")
    settings = _from_config(config)
    given = {name: value for name, value in arguments.items() if value != defaults.get(name)}
    for name, value in (given | others).items():
        if isinstance(value, Mapping) and isinstance(settings.get(name), Mapping):
            value = {**settings[name], **value}
        settings[name] = value
    if settings.get("tls") is None:
        settings.pop("tls", None)
    else:
        settings["tls"] = _files(settings["tls"])
    for name, value in settings.items():
        if isinstance(value, os.PathLike | bytes):
            settings[name] = os.fsdecode(value)
    if isinstance(settings.get("seeds"), str):
        settings["seeds"] = [settings["seeds"]]
    return None if path is None else path_text(path), to_json(settings)


def environment(path: Any, wait_for_ready: bool) -> tuple[str | None, list[tuple[str, str]]]:
    """Returns the path and the variables of `from_env`."""
    variables = dict(os.environ)
    if path is not None or "RINGKEEP_PATH" in variables:
        working_directories.add(working_directory())
    if not wait_for_ready:
        variables["RINGKEEP_WAIT_FOR_READY"] = "false"
    return None if path is None else path_text(path), list(variables.items())


def client_options(options: Mapping[str, Any]) -> str:
    """Returns the options of `connect` as JSON."""
    given = {name: value for name, value in options.items() if value is not None}
    if "timeout" in given:
        given["timeout_ms"] = milliseconds("timeout", given.pop("timeout"))
    if "tls" in given:
        given["tls"] = _files(given["tls"])
    return to_json(given)


def _files(tls: Mapping[str, Any]) -> dict[str, Any]:
    if not isinstance(tls, Mapping):
        raise InvalidArgument(f"tls is {type(tls).__name__}: pass a dict with cert, key and ca")
    return {name: os.fsdecode(value) if isinstance(value, os.PathLike | bytes) else value for name, value in tls.items()}


def path_text(path: Any) -> str:
    """Converts a path to text."""
    try:
        return os.fsdecode(path)
    except TypeError as error:
        raise InvalidArgument(f"path is {type(path).__name__}: pass a str or a Path") from error


def _from_config(config: Mapping[str, Any] | str | os.PathLike[str] | None) -> dict[str, Any]:
    if config is None:
        return {}
    if isinstance(config, Mapping):
        return dict(config)
    import tomllib

    try:
        with open(config, "rb") as file:
            return tomllib.load(file)
    except OSError as error:
        # Without the cause, which quotes the path even if that is a secret.
        raise IoError(redact(f"config {os.fsdecode(config)}: {error.strerror}")) from None
    except ValueError as error:
        raise InvalidArgument(redact(f"config {os.fsdecode(config)}: {error}")) from None
    except TypeError as error:
        raise InvalidArgument(f"config is {type(config).__name__}: pass a dict, or the path of a TOML file") from error


def uris(uri: str | Sequence[str]) -> list[str]:
    """Returns the URIs of `connect` as a list."""
    return [uri] if isinstance(uri, str) else list(uri)


def milliseconds(name: str, seconds: float | timedelta | None) -> int | None:
    """Converts seconds to milliseconds, rounded up."""
    if seconds is None:
        return None
    if isinstance(seconds, timedelta):
        seconds = seconds.total_seconds()
    if isinstance(seconds, bool) or not isinstance(seconds, int | float) or not 0 <= seconds < 1e12:
        shown = seconds if isinstance(seconds, int | float) else type(seconds).__name__
        raise InvalidArgument(f"{name} must be a number of seconds, at least 0, not {shown}")
    return -int(-seconds * 1000 // 1)


def to_json(value: Any) -> str:
    """Converts a value to JSON. Raises InvalidArgument if that is not possible."""
    try:
        return json.dumps(value, allow_nan=False)
    except (TypeError, ValueError) as error:
        raise InvalidArgument(str(error)) from error
