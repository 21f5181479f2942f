"""Keeps the signals of the process from our Python threads. A signal that one of them takes wakes no handler."""

from __future__ import annotations

import signal
import sys


def leave_to_application() -> None:
    """Blocks the signals in the calling thread. With gevent or eventlet, that may be the main thread, so it does not."""
    if sys.platform != "win32" and not sys.modules.keys() & {"gevent", "eventlet"}:
        faults = {signal.SIGABRT, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGSEGV, signal.SIGTRAP}
        signal.pthread_sigmask(signal.SIG_BLOCK, set(signal.valid_signals()) - faults)
