"""Prepares a process for SIGTERM: its workers finish their jobs, and its nodes hand over or archive their data.

This is the only place where Ringkeep changes the state of its process. See decision 0061.
"""

from __future__ import annotations

import _thread
import atexit
import contextlib
import enum
import gc
import glob
import importlib
import logging
import os
import signal
import sys
import threading
import time
import traceback
from collections.abc import Iterator
from types import FrameType, MethodType
from typing import Any, NoReturn

from . import _exit, _log, _ringkeep, _signals
from .errors import InvalidArgument

#: The exit code with which a shell reports SIGTERM.
_TERMINATED = 128 + signal.SIGTERM
#: The seconds after SIGTERM in which the application may unwind. The handover needs the rest of the grace period.
_UNWIND_TIME = 3.0
#: The seconds after its last job in which a process may end by itself.
_RETURN_TIME = 2.0
#: The seconds between two looks at the running jobs.
_JOB_INTERVAL = 0.01
#: The seconds between two looks at a web server.
_WATCH_INTERVAL = 0.5
_WATCHER = "ringkeep-sigterm"
_SIGNAL_LIST = "_captured_signals"
#: The name with which the socket of a data directory was bound.
_NODE_SOCKET = "/attach.new"
#: `PF_FORKNOEXEC` of Linux.
_FORKED_WITHOUT_EXEC = 0x40
_exit_at_once = os._exit
#: The signal mask of a thread before its fork.
_forking = threading.local()


class _Phase(enum.Enum):
    RUNNING = 0
    FINISHING_JOBS = 1
    EXITING = 2


_phase = _Phase.RUNNING
_is_prepared = False
#: Undoes `_guard_probes`.
_until_open = contextlib.ExitStack()
#: The signals that a handler of the application has passed on to uvicorn.
_caught_signals: list[int] = []
#: The calls of `work` that have threads. The exit waits for their jobs.
workers: set[object] = set()


def prepare() -> None:
    """Called before a node opens that is ephemeral or has an archive."""
    global _is_prepared
    if not _is_prepared and os.environ.get("RINGKEEP_ARCHIVE") == "none":
        _guard_probes()
    _is_prepared = True
    _log.log_deployment()
    handle_sigterm()
    if _is_forked():
        os._exit = _close_and_exit


def _guard_probes() -> None:
    """Refuses a late open. A lifespan may also leave the open to a task, so uvicorn answers with 503 until its end."""
    server = _wrapped_uvicorn() or _server()
    if _has_started(server) or _has_clients():
        raise InvalidArgument(
            "this ephemeral replica serves requests before it has opened its store, so a deployment would lose all data: "
            "call from_env at the start, at the top of a module or in a lifespan"
        )
    if _is_uvicorn(server):
        _until_open.callback(setattr, server.config, "limit_concurrency", server.config.limit_concurrency)
        server.config.limit_concurrency = 0


def note_open() -> None:
    """Called when such a node has opened."""
    _until_open.close()


def _is_uvicorn(server: object) -> bool:
    return hasattr(server, "server_state")


def _server() -> Any:
    """The object that handles SIGTERM: the server of uvicorn, or a worker or the main process of gunicorn."""
    return getattr(signal.getsignal(signal.SIGTERM), "__self__", None)


def _has_foreign_handler() -> bool:
    """Whether SIGTERM has a handler that is neither ours nor that of uvicorn."""
    handler = signal.getsignal(signal.SIGTERM)
    return callable(handler) and handler is not _terminate and not _is_uvicorn(_server())


def _uvicorn_class() -> Any:
    return getattr(sys.modules.get("uvicorn.server"), "Server", None)


def _wrapped_uvicorn() -> Any:
    """The server whose handler the application has wrapped in its own. This searches the heap."""
    base = _uvicorn_class()
    if base is None or not _has_foreign_handler():
        return None
    servers = [found for found in gc.get_referrers(base, *base.__subclasses__()) if issubclass(type(found), base)]
    methods = (found for found in gc.get_referrers(*servers) if type(found) is MethodType)
    return next((method.__self__ for method in methods if method.__name__ == "handle_exit"), None)


def _has_started(server: Any) -> bool:
    return bool(server.started if _is_uvicorn(server) else getattr(server, "booted", False))


def _has_clients() -> bool:
    """Whether this process has accepted a connection that is still open. Only Linux tells."""
    own = _sockets(os.getpid())

    def rows(table: str, inode_column: int) -> list[list[str]]:
        try:
            with open(f"/proc/net/{table}", errors="replace") as lines:
                return [row for row in map(str.split, lines) if row[inode_column:] and f"socket:[{row[inode_column]}]" in own]
        except OSError:
            return []

    # The port or the path of each socket, and whether it listens.
    ends = {(row[1].rpartition(":")[2], row[3] == "0A") for row in rows("tcp", 9) + rows("tcp6", 9)}
    ends |= {(row[7], row[3] == "00010000") for row in rows("unix", 6) if row[7:] and not row[-1].endswith(_NODE_SOCKET)}
    served = _addresses_of_gunicorn() or {address for address, listens in ends if listens}
    return any((address, False) in ends for address in served)


def _addresses_of_gunicorn() -> set[str]:
    """The ports and paths that this worker serves. It may have inherited clients of others, such as that of metrics."""
    workers = (frame.f_locals.get("worker") for frame in _frames() if frame.f_code.co_name == "spawn_worker")
    names = [listener.getsockname() for worker in workers for listener in getattr(worker, "sockets", [])]
    return {f"{name[1]:04X}" if isinstance(name, tuple) else os.fsdecode(name).partition(" ")[0] for name in names}


def _is_forked() -> bool:
    """Whether this process has forked without an `exec`, perhaps before it has imported this module."""
    try:
        with open("/proc/self/stat", "rb") as stat:
            return bool(int(stat.read().rpartition(b")")[2].split()[6]) & _FORKED_WITHOUT_EXEC)
    except OSError:
        return bool(sys.modules.keys() & {"multiprocessing.popen_fork", "multiprocessing.forkserver", "billiard", "rq"})


def _close_and_exit(status: int) -> NoReturn:
    """A forked child ends with `os._exit`, as in `multiprocessing`, Celery and RQ. That skips `atexit`."""
    try:
        if _ringkeep.has_unsaved_nodes() and not _exit.has_ended:
            # Celery sends this to a child that has announced its end.
            with contextlib.suppress(ValueError):
                signal.signal(signal.SIGTERM, signal.SIG_IGN)
            _exit.end()
    finally:
        _ringkeep.exit_through(_exit_at_once, status)


def handle_sigterm() -> None:
    """Called before such a node opens, or a worker starts. A handler of the application stays."""
    # The main thread may still start a server.
    if sys.modules.keys() & {"uvicorn", "gunicorn", "celery"} or threading.current_thread() is not threading.main_thread():
        _start_watching()
    _follow_uvicorn()
    _replace_default_handlers()


def _replace_default_handlers() -> None:
    if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        _install_handler()
    if signal.getsignal(signal.SIGINT) == signal.SIG_DFL:
        _ringkeep.close_at_sigterm()


@atexit.register
def _await_jobs() -> None:
    if workers or _is_stopping():
        _ringkeep.stop_workers()
    while _ringkeep.are_workers_finishing():
        time.sleep(_JOB_INTERVAL)


def _install_handler() -> None:
    try:
        signal.signal(signal.SIGTERM, _terminate)
    except ValueError:
        # This is not the main thread.
        _ringkeep.close_at_sigterm()
    else:
        _ringkeep.watch_sigterm()


def _follow_uvicorn() -> None:
    """Hooks into the list in which each server of uvicorn notes the signals that it has caught."""
    base = _uvicorn_class()
    if base is not None and not hasattr(base, _SIGNAL_LIST):
        setattr(base, _SIGNAL_LIST, property(_read_signals, lambda server, signals: vars(server).update({_SIGNAL_LIST: signals})))


def _read_signals(server: object) -> list[int]:
    """At its end, uvicorn restores the earlier handlers, and raises these signals. A default one would skip `atexit`."""
    global _caught_signals
    signals: list[int] = vars(server).setdefault(_SIGNAL_LIST, [])
    if _has_foreign_handler():
        _caught_signals = signals
    # uvicorn has restored only the Python half of our handler.
    if signal.getsignal(signal.SIGTERM) is _terminate:
        _ringkeep.watch_sigterm()
    if signal.SIG_DFL not in map(signal.getsignal, signals):
        return signals
    _replace_default_handlers()
    _ringkeep.begin_termination()
    _ringkeep.start_watchdog()
    _thread.start_new_thread(_end_after_jobs, ())
    return []


def _start_watching() -> None:
    if all(thread.name != _WATCHER for thread in threading.enumerate()):
        listeners = _sockets(os.getppid()) & _sockets(os.getpid()) if "gunicorn" in sys.modules else set()
        threading.Thread(target=_watch_server, args=[listeners], name=_WATCHER, daemon=True).start()
        # Python ends the thread pools before `atexit`, and jobs may need them. The last of these hooks runs first.
        with contextlib.suppress(AttributeError, RuntimeError):
            importlib.import_module("concurrent.futures.thread")
            getattr(threading, "_register_atexit")(_await_jobs_of_server)


def _await_jobs_of_server() -> None:
    if _is_stopping():
        _await_jobs()


def _watch_server(listeners: set[str]) -> None:
    """Begins the handover once the server has got SIGTERM. It waits for open streams or tasks until it is killed."""
    _signals.leave_to_application()
    while not _is_stopping() or _is_replaced(listeners):
        _follow_uvicorn()
        time.sleep(_WATCH_INTERVAL)
    _ringkeep.begin_termination()


def _is_stopping() -> bool:
    if signal.SIGTERM in _caught_signals or getattr(sys.modules.get("celery.worker.state"), "should_stop", None) is not None:
        return True
    server = _server()
    # With `--preload`, this is the main process of gunicorn. With `--reuse-port`, it never has listeners.
    if getattr(server, "WORKERS", None):
        return any(frame.f_code is server.stop.__code__ for frame in _frames()) if server.cfg.reuse_port else not server.LISTENERS
    # An application may set `should_exit` and go on. But if it overrides the handler, no other sign may be left.
    if getattr(signal.getsignal(signal.SIGTERM), "__globals__", {}).get("__name__") == "uvicorn.server":
        return bool(getattr(server, "__dict__", {}).get(_SIGNAL_LIST))
    return getattr(server, "should_exit", False) or not getattr(server, "alive", True)


def _frames() -> Iterator[FrameType]:
    """The running calls of all threads."""
    return (frame for innermost in sys._current_frames().values() for frame, _ in traceback.walk_stack(innermost))


def _is_replaced(listeners: set[str]) -> bool:
    """Whether gunicorn goes on with another worker, as after a reload. It closes its listeners when it stops."""
    return bool(listeners) and listeners <= _sockets(os.getppid())


def _sockets(process: int) -> set[str]:
    """Returns the sockets of a process, apart from its standard streams. Empty if the system does not tell."""
    files = set()
    for link in glob.glob(f"/proc/{process}/fd/*"):
        if int(os.path.basename(link)) > 2:
            with contextlib.suppress(OSError):
                files.add(os.readlink(link))
    return {file for file in files if file.startswith("socket:")}


def _terminate(_number: int, _frame: FrameType | None) -> None:
    global _phase
    # If a handler of the application has called this one, it may have begun a longer drain.
    has_deadline = signal.getsignal(signal.SIGTERM) is _terminate
    if has_deadline:
        _ringkeep.start_watchdog()
    if _exit.is_ending or _phase is _Phase.FINISHING_JOBS:
        return
    has_workers = _ringkeep.begin_termination()
    if not threading.main_thread().is_alive():
        # Python waits for the other threads, and allows no new one.
        _await_jobs()
        _end_now()
    if has_workers and _phase is _Phase.RUNNING:
        _phase = _Phase.FINISHING_JOBS
        _thread.start_new_thread(_terminate_after_jobs, ())
        return
    if has_deadline:
        # `Thread.start` waits, which the hub of gevent cannot do.
        _thread.start_new_thread(_end_after_unwinding, ())
    raise SystemExit(_TERMINATED)


def _terminate_after_jobs() -> None:
    global _phase
    _await_jobs()
    time.sleep(_RETURN_TIME)
    _phase = _Phase.EXITING
    if _exit.is_ending:
        _end_now()
    # asyncio resets the handler when it closes a loop.
    elif signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        _end_after_unwinding()
    elif sys.platform == "win32":
        _thread.interrupt_main(signal.SIGTERM)
    else:
        os.kill(os.getpid(), signal.SIGTERM)


def _end_after_jobs() -> None:
    _await_jobs()
    _end_after_unwinding()


def _end_after_unwinding() -> None:
    time.sleep(_UNWIND_TIME)
    _end_now()


def _end_now() -> None:
    """Ends a process that has caught `SystemExit`, or waits for its threads or children."""
    try:
        if _exit.is_ending:
            while not _exit.has_ended:
                time.sleep(_WATCH_INTERVAL)
            # For the remaining functions of `atexit`.
            time.sleep(_UNWIND_TIME)
        else:
            _exit.end()
    finally:
        _flush_and_exit(_TERMINATED)


def _flush_and_exit(code: int) -> None:
    try:
        logging.shutdown()
        sys.stdout.flush()
    finally:
        _ringkeep.exit_through(_exit_at_once, code)


def _block_before_fork() -> None:
    """A child would ignore a SIGTERM that comes before it has reset the handler."""
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])


def _unblock_after_fork() -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)


def _reset_in_child() -> None:
    global _phase
    _phase = _Phase.RUNNING
    if signal.getsignal(signal.SIGTERM) is _terminate:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
    # A worker that has inherited the store may take the node over.
    if _is_prepared:
        os._exit = _close_and_exit
    _unblock_after_fork()


if sys.platform != "win32":
    os.register_at_fork(before=_block_before_fork, after_in_parent=_unblock_after_fork, after_in_child=_reset_in_child)
