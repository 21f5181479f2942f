"""The steps of `tests/behaviour` for queues, rate limits, watches, mirrors and messages. A dict has fields."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import Any

from expectations import octets
from flavours import UNTIL_SECONDS, Aio, Sync

import ringkeep

Step = dict[str, Any]
ABSENT = ("value", None)


def keywords(step: Step, *names: str) -> dict[str, Any]:
    """Returns those of the arguments that the step has. Times are in seconds, without the suffix `_ms`."""
    times = {name: step[f"{name}_ms"] / 1000 for name in names if f"{name}_ms" in step}
    return times | {name: step[name] for name in names if name in step}


class WaitingSteps:
    flavour: Sync | Aio
    bucket: Callable[[Step], Any]
    #: Claims, feeds and mirrors by name.
    handles: dict[str, Any]

    def queue(self, step: Step) -> Any:
        return self.bucket(step).queue(step["queue"], **keywords(step, "max_attempts", "backoff"))

    def op_get_or_set(self, step: Step) -> Any:
        call = self.bucket(step).get_or_set(step["key"], lambda: octets(step["value"]), **keywords(step, "ttl"))
        return ("value", (self.flavour.done(call),))

    def op_rate_limit(self, step: Step) -> Any:
        limit = self.flavour.done(self.bucket(step).rate_limit(step["key"], **keywords(step, "limit", "per", "cost")))
        assert bool(limit) is limit.allowed
        return {**limit._asdict(), "waits": limit.retry_after > 0}

    def op_push(self, step: Step) -> None:
        self.flavour.done(self.queue(step).push(octets(step["value"]), **keywords(step, "delay")))

    def op_claim(self, step: Step) -> Any:
        claim = self.flavour.done(self.queue(step).claim(**keywords(step, "ttl", "wait")))
        if claim is None:
            return ABSENT
        self.handles[step["as"]] = claim
        return {"value": claim.value, "attempts": claim.attempts, "error": claim.error}

    def op_check_claim(self, step: Step) -> None:
        self.handles[step["claim"]].check()

    def op_done(self, step: Step) -> None:
        self.flavour.done(self.handles[step["claim"]].done())

    def op_fail_job(self, step: Step) -> None:
        self.flavour.done(self.handles[step["claim"]].fail(step["value"]))

    def op_give_back(self, step: Step) -> None:
        self.flavour.done(self.handles[step["claim"]].release(**keywords(step, "delay")))

    def op_queue_stats(self, step: Step) -> Any:
        return self.flavour.done(self.queue(step).stats())._asdict()

    def op_dead_jobs(self, step: Step) -> Any:
        jobs = self.queue(step).dead()
        first = self.flavour.done(anext(jobs, None)) if isinstance(jobs, AsyncIterator) else next(jobs, None)
        return ABSENT if first is None else first._asdict()

    def op_requeue_job(self, step: Step) -> Any:
        return ("count", int(self.flavour.done(self.queue(step).requeue(self.handles[step["claim"]].id))))

    def op_delete_queue(self, step: Step) -> Any:
        return ("count", self.flavour.done(self.bucket(step).delete_queue(step["queue"])))

    def op_discard_job(self, step: Step) -> Any:
        return ("count", int(self.flavour.done(self.queue(step).discard(self.handles[step["claim"]].id))))

    def op_watch_keys(self, step: Step) -> None:
        self.handles[step["as"]] = self.flavour.done(self.bucket(step).watch(step.get("key"), prefix=step.get("prefix")))

    def op_subscribe(self, step: Step) -> None:
        self.handles[step["as"]] = self.flavour.done(self.bucket(step).subscribe(step["channel"]))

    def op_publish(self, step: Step) -> None:
        assert self.flavour.done(self.bucket(step).publish(step["channel"], octets(step["value"]))) is None

    def op_next(self, step: Step) -> Any:
        item = self.flavour.done(self.handles[step["feed"]].next(**{"wait": UNTIL_SECONDS} | keywords(step, "wait")))
        if isinstance(item, ringkeep.Change):
            return {**item._asdict(), "versioned": item.version is not None}
        return ABSENT if item is None else {**item._asdict(), "key": item.channel}

    def op_close_feed(self, step: Step) -> None:
        self.flavour.done(self.handles[step["feed"]].close())

    def op_mirror(self, step: Step) -> None:
        self.handles[step["as"]] = self.flavour.done(self.bucket(step).mirror(**keywords(step, "prefix", "max_bytes")))

    def op_mirror_get(self, step: Step) -> Any:
        value = self.handles[step["mirror"]].get(step["key"])
        return ABSENT if value is None else ("value", (value,))

    def op_mirror_sync(self, step: Step) -> Any:
        mirror = self.handles[step["mirror"]]
        self.flavour.done(mirror.sync())
        return ("count", len(mirror))
