"""Runs the steps of `tests/behaviour` in Python. Each `World` is one case. Unknown words are errors.

The flavours `Sync` and `Aio` run the same steps through the sync and the asyncio API.
"""

from __future__ import annotations

import inspect
import json
import os
import string
import time
from pathlib import Path
from typing import Any

from expectations import Expectations, bucket_settings, octets
from flavours import UNTIL_SECONDS, Aio, Sync, plain, settled
from waiting_steps import WaitingSteps, keywords

import ringkeep
from ringkeep import _ringkeep, errors
from ringkeep.testing import Cluster

OPEN_ARGUMENTS = {"listen", "advertise", "seeds", "cluster_name", "create", "replace", "attach", "admin", "location", "capacity", "durability", "partitions", "tls", "insecure"}


class Abort(Exception):
    """Raised by the `abort` merge."""


class World(Expectations, WaitingSteps):
    def __init__(self, flavour: Sync | Aio, directory: Path) -> None:
        self.flavour = flavour
        self.variables = {"dir": str(directory), "pid": str(os.getpid())}
        self.stores: dict[str, Any] = {}
        self.saved: dict[str, ringkeep.Context] = {}
        self.versions: dict[str, Any] = {}
        self.locks: dict[str, Any] = {}
        self.handles = {}
        self.streams: dict[str, Any] = {}
        self.tasks: dict[str, Any] = {}
        self.cluster: Cluster | None = None

    # Setup

    def set_up(self, setup: dict[str, Any]) -> None:
        kind = setup["store"]
        if kind == "cluster":
            self.cluster = Cluster(setup.get("size", 3), n=setup.get("n", 3))
            self.follow_nodes()
            self.stores["main"] = self.flavour.client(self.cluster)
        elif kind in ("memory", "durable"):
            path = "${dir}/main" if kind == "durable" else None
            self.op_open({"as": "main", "path": path, "settings": setup.get("settings", {})})
        elif kind != "none":
            raise NotImplementedError(f"setup {kind!r}")
        for store in self.stores.values():
            self.flavour.done(store.ready(UNTIL_SECONDS))
        for bucket in setup.get("buckets", []):
            self.op_create_bucket(bucket)

    def tear_down(self) -> None:
        for store in self.stores.values():
            self.flavour.done(store.close())
        if self.cluster is not None:
            self.cluster.close()
        self.flavour.finish()

    def follow_nodes(self) -> None:
        assert self.cluster is not None
        for index, node in enumerate(self.cluster.nodes):
            self.stores[f"node{index}"] = node

    # Arguments of steps

    def text(self, given: Any) -> Any:
        if isinstance(given, str):
            return string.Template(given).substitute(self.variables)
        if isinstance(given, list):
            return [self.text(part) for part in given]
        if isinstance(given, dict):
            return {name: self.text(part) for name, part in given.items()}
        return given

    def store(self, step: dict[str, Any]) -> Any:
        return self.stores[step.get("store", "main")]

    def bucket(self, step: dict[str, Any]) -> Any:
        if "bucket" in step or "codec" in step:
            return self.store(step).bucket(step.get("bucket", "default"), codec=step.get("codec", "bytes"))
        return self.store(step)

    def options(self, step: dict[str, Any]) -> dict[str, Any]:
        options = dict(step.get("options", {}))
        for name in ("timeout", "ttl"):
            if f"{name}_ms" in options:
                options[name] = options.pop(f"{name}_ms") / 1000
        context = options.get("context")
        if isinstance(context, str):
            options["context"] = self.saved[context]
        elif context is not None:
            options["context"] = ringkeep.Context.from_bytes(octets(context["bytes"]))
        if "if_match" in options:
            options["if_match"] = self.versions[options["if_match"]]
        if "retry" in options:
            options["retry"] = self.text(options["retry"])
        return options

    def keyed(self, step: dict[str, Any], method: str, *arguments: Any) -> Any:
        call = getattr(self.bucket(step), method)
        return self.flavour.done(call(octets(step["key"]), *arguments, **self.options(step)))

    # Operations. Each returns its result for `expect`.

    def op_open(self, step: dict[str, Any]) -> None:
        settings = self.text(step.get("settings", {}))
        arguments = {name: value for name, value in settings.items() if name in OPEN_ARGUMENTS}
        config = {name: value for name, value in settings.items() if name not in OPEN_ARGUMENTS}
        opened = self.flavour.open(self.text(step.get("path")), **arguments, config=config or None)
        self.stores[step["as"]] = self.flavour.done(opened)

    def op_connect(self, step: dict[str, Any]) -> None:
        settings = self.text(step.get("settings", {}))
        self.stores[step["as"]] = self.flavour.done(self.flavour.connect(self.text(step["uri"]), **settings))

    def op_certificates(self, step: dict[str, Any]) -> None:
        assert _ringkeep.run_program(["ringkeep", "tools", "certs", self.text(step["path"]), "--json"]) == 0

    def op_address(self, step: dict[str, Any]) -> None:
        self.variables[step["save"]] = self.store(step).address

    def op_member(self, step: dict[str, Any]) -> None:
        members = self.op_status(step).members
        self.variables[step["save"]] = next(member.id for member in members if member.number == step["number"])

    def op_alter_member(self, step: dict[str, Any]) -> None:
        changes = {name: step[name] for name in ("capacity", "location") if name in step}
        self.flavour.done(self.store(step).cluster.alter_member(self.text(step["node_id"]), **changes))

    def op_recover(self, step: dict[str, Any]) -> None:
        self.flavour.done(self.store(step).cluster.recover())

    def op_finish_upgrade(self, step: dict[str, Any]) -> None:
        self.flavour.done(self.store(step).cluster.finish_upgrade())

    def op_wait_archived(self, step: dict[str, Any]) -> None:
        self.flavour.done(self.store(step).cluster.wait_archived())

    def op_ready(self, step: dict[str, Any]) -> None:
        self.flavour.done(self.store(step).ready(**self.options(step)))

    def op_close(self, step: dict[str, Any]) -> None:
        self.flavour.done(self.store(step).close())

    def op_write_file(self, step: dict[str, Any]) -> None:
        path = Path(self.text(step["path"]))
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(octets(step["value"]))

    def op_put(self, step: dict[str, Any]) -> Any:
        return self.keyed(step, "put", self.value(step, step["value"]))

    def op_get(self, step: dict[str, Any]) -> Any:
        absent = object()
        value = self.keyed(step, "get", absent)
        return ("value", None) if value is absent else ("value", (value,))

    def op_read(self, step: dict[str, Any]) -> Any:
        return self.keyed(step, "read")

    def op_delete(self, step: dict[str, Any]) -> Any:
        return self.keyed(step, "delete")

    def op_merge(self, step: dict[str, Any]) -> Any:
        value = self.keyed(step, "merge", lambda siblings: merge(step, siblings))
        return ("value", None) if value is None else ("value", (value,))

    def op_incr(self, step: dict[str, Any]) -> Any:
        return ("count", self.keyed(step, "incr", step.get("by", 1)))

    def op_append(self, step: dict[str, Any]) -> Any:
        return ("count", self.keyed(step, "append", self.value(step, step["value"])))

    def op_touch(self, step: dict[str, Any]) -> Any:
        exists = self.keyed(step, "touch", step["ttl_ms"] / 1000)
        assert isinstance(exists, bool)
        return ("count", int(exists))

    def op_update(self, step: dict[str, Any]) -> Any:
        def change(value: Any) -> Any:
            if "append" not in step:
                return None
            end = self.value(step, step["append"])
            return end if value is None else value + end

        value = self.keyed(step, "update", change)
        return ("value", None) if value is None else ("value", (value,))

    def op_transaction(self, step: dict[str, Any]) -> Any:
        bucket = self.bucket(step)
        runs: list[list[Any]] = []

        async def steps(transaction: Any) -> None:
            runs.append([await settled(transaction.get(octets(key))) for key in step.get("get", [])])
            for key, value in step.get("put", []):
                transaction.put(octets(key), self.value(step, value))
            for key in step.get("delete", []):
                transaction.delete(octets(key))
            for queue, value in step.get("push", []):
                transaction.push(queue, self.value(step, value))
            if "meanwhile" in step and len(runs) == 1:
                key, value = step["meanwhile"]
                await settled(bucket.put(octets(key), self.value(step, value)))

        fn = steps if inspect.iscoroutinefunction(bucket.transaction) else plain(steps)
        self.flavour.done(bucket.transaction(fn, **self.options(step)))
        return ("runs", runs)

    def op_lock(self, step: dict[str, Any]) -> Any:
        lock = self.flavour.done(self.bucket(step).lock(octets(step["key"]), **keywords(step, "ttl", "wait", "permits")))
        self.locks[step["as"]], self.versions[step["as"]] = lock, lock.fence
        return lock

    def op_check_lock(self, step: dict[str, Any]) -> None:
        self.locks[step["lock"]].check()

    def op_release(self, step: dict[str, Any]) -> None:
        self.flavour.done(self.locks[step["lock"]].release())

    def op_get_many(self, step: dict[str, Any]) -> Any:
        keys = [octets(key) for key in step["keys"]]
        try:
            found = self.flavour.done(self.bucket(step).get_many(keys, **self.options(step)))
            failed = {}
        except errors.PartialFailure as partial:
            found, failed = partial.values, partial.errors
        return ("each", [failed.get(key) or ("value", (found[key],) if key in found else None) for key in keys])

    def op_put_many(self, step: dict[str, Any]) -> Any:
        items = [(octets(key), self.value(step, value)) for key, value in step["items"]]
        try:
            self.flavour.done(self.bucket(step).put_many(items, **self.options(step)))
            failed = {}
        except errors.PartialFailure as partial:
            if "each" not in step.get("expect", {}):
                raise
            failed = partial.errors
        return ("each", [failed.get(key, "stored") for key, _ in items])

    def op_scan(self, step: dict[str, Any]) -> Any:
        range_ = {name: octets(step[name]) for name in ("prefix", "start", "end") if name in step}
        scan = self.bucket(step).scan(**range_, limit=step.get("limit"), **self.options(step))
        return ("items", self.flavour.items(scan))

    def op_count(self, step: dict[str, Any]) -> Any:
        return ("count", self.flavour.done(self.bucket(step).count(prefix=octets(step.get("prefix", "")))))

    def op_clear(self, step: dict[str, Any]) -> Any:
        return ("count", self.flavour.done(self.bucket(step).clear(prefix=octets(step.get("prefix", "")))))

    def op_fill(self, step: dict[str, Any]) -> None:
        keys = [f"{step['prefix']}{index:06}" for index in range(step["count"])]
        self.flavour.done(self.bucket(step).put_many({key: key for key in keys}))

    def op_create_bucket(self, step: dict[str, Any]) -> None:
        self.flavour.done(self.store(step).cluster.create_bucket(step["name"], **bucket_settings(step)))

    def op_alter_bucket(self, step: dict[str, Any]) -> None:
        self.flavour.done(self.store(step).cluster.alter_bucket(step["name"], **bucket_settings(step)))

    def op_start_job(self, step: dict[str, Any]) -> None:
        start = getattr(self.store(step).cluster, step["command"])
        self.tasks[step["as"]] = self.flavour.done(start(**self.text(step.get("arguments", {}))))

    def op_wait_job(self, step: dict[str, Any]) -> None:
        timeout_ms = step.get("timeout_ms")
        self.flavour.done(self.tasks[step["job"]].wait(None if timeout_ms is None else timeout_ms / 1000))

    def op_cancel_job(self, step: dict[str, Any]) -> None:
        self.flavour.done(self.tasks[step["job"]].cancel())

    def op_job(self, step: dict[str, Any]) -> Any:
        return self.tasks[step["job"]]

    def op_buckets(self, step: dict[str, Any]) -> Any:
        return {bucket.name: bucket for bucket in self.flavour.done(self.store(step).cluster.buckets())}

    def op_status(self, step: dict[str, Any]) -> Any:
        return self.flavour.done(self.store(step).cluster.status())

    def op_forge(self, step: dict[str, Any]) -> None:
        token = bytearray(bytes(self.saved[step["context"]]))
        token[8] ^= 1
        self.saved[step["save"]] = ringkeep.Context.from_bytes(token)

    def op_round_trip(self, step: dict[str, Any]) -> None:
        self.saved[step["save"]] = ringkeep.Context.from_bytes(bytes(self.saved[step["context"]]))

    def op_kill(self, step: dict[str, Any]) -> None:
        assert self.cluster is not None
        self.cluster.kill(step["node"])

    def op_restart(self, step: dict[str, Any]) -> None:
        assert self.cluster is not None
        self.cluster.restart(step["node"])
        self.follow_nodes()

    def op_partition(self, step: dict[str, Any]) -> None:
        assert self.cluster is not None
        self.cluster.partition(*(set(group) for group in step["groups"]))

    def op_heal(self, step: dict[str, Any]) -> None:
        assert self.cluster is not None
        self.cluster.heal()

    def op_explain(self, step: dict[str, Any]) -> Any:
        return self.keyed(step, "explain")

    def op_watch(self, step: dict[str, Any]) -> None:
        self.streams[step["as"]] = self.flavour.events(self.store(step).cluster)
        # Waits until the stream's first request has reached a member.
        self.op_status(step)

    def op_event(self, step: dict[str, Any]) -> Any:
        return self.flavour.event(self.streams[step["stream"]], step["kind"])

    def op_settle(self, step: dict[str, Any]) -> None:
        assert self.cluster is not None
        self.cluster.settle(UNTIL_SECONDS)

    # Steps and expectations

    def run(self, step: dict[str, Any]) -> None:
        deadline = time.monotonic() + UNTIL_SECONDS
        while True:
            try:
                return self.once(step)
            except (AssertionError, errors.Error):
                if not step.get("until") or time.monotonic() > deadline:
                    raise
                time.sleep(0.01)

    def once(self, step: dict[str, Any]) -> None:
        expect = step.get("expect", {})
        operation = getattr(self, f"op_{step['op']}")
        try:
            outcome = operation(step)
        except Abort:
            assert expect == {"aborted": True}, "the merge aborted"
            return
        except errors.Error as error:
            if "error" not in expect:
                raise
            self.judge_error(step, expect["error"], error)
            if "save" in step and error.request is not None:
                self.variables[step["save"]] = error.request
            outcome = error
        else:
            for field, wanted in expect.items():
                getattr(self, f"expect_{field}")(step, outcome, wanted)
        if "save" in step and hasattr(outcome, "context"):
            self.saved[step["save"]] = outcome.context
            self.versions[step["save"]] = getattr(outcome, "version", None)

    def judge_error(self, step: dict[str, Any], wanted: dict[str, Any], error: errors.Error) -> None:
        codes = wanted["code"] if isinstance(wanted["code"], list) else [wanted["code"]]
        assert error.code in codes, f"{error.code} ({error}) is none of {codes}"
        for name in ("retryable", "maybe_applied"):
            if name in wanted:
                assert getattr(error, name) is wanted[name], f"{name} of {error!r}"
        for part in wanted.get("message_contains", []):
            assert self.text(part).lower() in str(error).lower(), f"{part!r} is not in {str(error)!r}"
        for name, field in wanted.get("fields", {}).items():
            given = getattr(error, "value" if name == "found" else name)
            if name == "pid":
                assert given == os.getpid()
            elif name == "key":
                assert given == octets(field)
            elif name == "found":
                assert given == (None if field is None else octets(field)), f"{given!r}"
            elif name == "siblings":
                assert sorted(given) == sorted(octets(sibling) for sibling in field)
            elif name == "replicas":
                assert (len(given) if isinstance(field, int) else sorted(given)) == field
            else:
                assert given == field, f"{name}={given}"
        assert wanted.keys() <= {"code", "retryable", "maybe_applied", "message_contains", "fields"}


def merge(step: dict[str, Any], siblings: Any) -> Any:
    """Performs a named merge."""
    name = step["merge"]
    if name == "abort":
        raise Abort
    if name == "delete":
        return None
    if name == "count":
        return str(len(siblings))
    if name == "concat_sorted":
        parts = list(siblings)
        if "add" in step:
            parts.append(step["add"] if step.get("codec") == "utf8" else octets(step["add"]))
        return (b"," if not parts or isinstance(parts[0], bytes) else ",").join(sorted(parts))
    raise NotImplementedError(f"merge {name!r}")


def cases(directory: Path) -> list[dict[str, Any]]:
    """Loads all cases, sorted by file name."""
    found = []
    for file in sorted(directory.glob("*.json")):
        suite = json.loads(file.read_text())
        found.extend({**case, "file": file.stem} for case in suite["cases"])
    return found
