"""Closes all stores when the process ends."""

from __future__ import annotations

import atexit
import sys

from . import _ringkeep

#: Whether `end` has begun, and whether it has returned.
is_ending = False
has_ended = False


@atexit.register
def end() -> None:
    """Closes the stores, and then the log, which reports a failed handover."""
    global is_ending, has_ended
    is_ending = True
    _ringkeep.close_all()
    if log := sys.modules.get("ringkeep._log"):
        log.log_to(None)
    has_ended = True
