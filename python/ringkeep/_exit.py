"""Closes all stores when the process ends."""

from __future__ import annotations

import atexit
import sys

from . import _ringkeep

#: Whether `end` has begun, and whether it has returned.
is_ending = False
has_ended = False
#: The result of `end`.
is_saved = True


@atexit.register
def end() -> bool:
    """Closes the stores, and then the log, which reports a failed handover. Returns whether the archives have all."""
    global is_ending, has_ended, is_saved
    is_ending = True
    is_saved = _ringkeep.close_all()
    if log := sys.modules.get("ringkeep._log"):
        log.log_to(None)
    has_ended = True
    return is_saved
