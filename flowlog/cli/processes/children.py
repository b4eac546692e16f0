"""Child processes of `dev`, `demo` and `worker --processes`, and the events they cause.

Events arrive in one queue: a child's output line, a child's exit, changed files, a stop request.
The main thread reads the queue and makes all decisions.
"""

from __future__ import annotations

import atexit
import json
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from queue import SimpleQueue
from typing import IO, Final

from flowlog.cli import options

HOLD: Final = "FLOWLOG_LIFELINE"
REMOVE: Final = "FLOWLOG_LIFELINE_REMOVE"
SECRETS: Final = "FLOWLOG_LIFELINE_SECRETS"
"""Set if the first line of standard input has secrets, which a process list must not show."""
GRACE_S: Final = 10.0

_lost = threading.Event()


def environment(*, remove: Path | None = None) -> dict[str, str]:
    """What the parent sets for a child; `remove` is the folder that an orphan deletes."""
    settings = {HOLD: "1"}
    if remove is not None:
        settings[REMOVE] = str(remove)
    return settings


def end_with_parent(environ: Mapping[str, str] = os.environ) -> None:
    """In the child: end by SIGTERM when the parent is gone, and after `GRACE_S` regardless.

    The parent's secrets go to the command's options. Does nothing in a process that was not
    started with `environment`.
    """
    if environ.get(HOLD) != "1":
        return
    if os.environ.pop(SECRETS, ""):
        options.current().secrets |= json.loads(sys.stdin.buffer.readline() or "{}")
    # Until the command installs its own handler, SIGTERM must still cause a clean exit.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    atexit.register(_remove_if_orphaned, environ)
    threading.Thread(target=_watch, args=(environ,), name="lifeline", daemon=True).start()


def _remove_if_orphaned(environ: Mapping[str, str]) -> None:
    """At exit, an orphaned child deletes the folder that its parent named."""
    if _lost.is_set():
        _remove(environ)


def _watch(environ: Mapping[str, str]) -> None:
    try:
        while os.read(0, 4096):
            pass
    except OSError:
        pass
    _lost.set()
    os.kill(os.getpid(), signal.SIGTERM)
    time.sleep(GRACE_S)
    _remove(environ)
    os._exit(1)


def _remove(environ: Mapping[str, str]) -> None:
    """Delete the folder; a sibling may still write its last files, so try again for a while."""
    folder = environ.get(REMOVE)
    if not folder:
        return
    deadline = time.monotonic() + GRACE_S
    while os.path.exists(folder) and time.monotonic() < deadline:
        shutil.rmtree(folder, ignore_errors=True)
        if os.path.exists(folder):
            time.sleep(0.1)


STOP_SECONDS: Final = 15.0


@dataclass(frozen=True, slots=True)
class ChildLine:
    """A line that a child wrote to standard error, without the newline."""

    name: str
    text: str


@dataclass(frozen=True, slots=True)
class ChildExited:
    """A child exited; `child` distinguishes it from an earlier one of the same name."""

    name: str
    exit_code: int
    child: Child


@dataclass(frozen=True, slots=True)
class FilesChanged:
    """Source files were saved."""

    paths: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class StopRequested:
    """Ctrl-C or SIGTERM."""


Event = ChildLine | ChildExited | FilesChanged | StopRequested
Events = SimpleQueue[Event]


class Child:
    """One `flowlog` command as a child process, in a process group of its own.

    Ctrl-C in a terminal goes to a whole process group; the children must not see it, so that the
    parent can stop them in order. They still exit with the parent: see `end_with_parent`.
    """

    def __init__(
        self,
        name: str,
        arguments: Sequence[str],
        events: Events,
        *,
        remove_when_orphaned: Path | None = None,
        read_errors: bool = False,
        output: IO[bytes] | None = None,
        secrets: Mapping[str, str] | None = None,
        variables: Mapping[str, str] | None = None,
    ) -> None:
        """Start it.

        Args:
            name: identifies it in events.
            arguments: of the `flowlog` command.
            events: receives its exit, and its standard error lines if `read_errors`.
            remove_when_orphaned: a folder that it deletes when the parent was killed.
            output: where its output and errors go; this process's own unless given.
            secrets: properties that it gets through a pipe, in place of `-X`.
            variables: added to its environment.
        """
        self.name = name
        own = options.child_environment() | environment(remove=remove_when_orphaned)
        self._process = subprocess.Popen(
            # -P: a user's queue.py in the current folder must not shadow Python's own.
            [sys.executable, "-P", "-m", "flowlog", *arguments],
            stdin=subprocess.PIPE,
            stdout=output,
            stderr=subprocess.PIPE if read_errors else output,
            env={**os.environ, **own, **(variables or {}), SECRETS: "1" if secrets else ""},
            start_new_session=True,
        )
        if secrets:
            assert self._process.stdin is not None
            with suppress(BrokenPipeError):  # It has ended, which `events` will tell.
                self._process.stdin.write(json.dumps(secrets).encode() + b"\n")
                self._process.stdin.flush()
        self._reader: threading.Thread | None = None
        if read_errors:
            self._reader = self._thread(self._read_errors, events)
        self._thread(self._wait, events)

    @property
    def pid(self) -> int:
        return self._process.pid

    @property
    def exit_code(self) -> int | None:
        """None while it runs."""
        return self._process.poll()

    def stop(self, timeout_s: float = STOP_SECONDS) -> None:
        """Send SIGTERM, wait, and kill it after the timeout."""
        self.request_stop()
        try:
            self._process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            self.kill()
        self._close()

    def request_stop(self) -> None:
        """Send SIGTERM."""
        with suppress(ProcessLookupError):
            self._process.terminate()

    def kill(self) -> None:
        """Send SIGKILL and wait."""
        with suppress(ProcessLookupError):
            self._process.kill()
        self._process.wait()

    def _close(self) -> None:
        if self._process.stdin is not None:
            self._process.stdin.close()
        if self._reader is not None:
            self._reader.join(1)

    def _thread(self, function: object, events: Events) -> threading.Thread:
        assert callable(function)
        thread = threading.Thread(target=function, args=(events,), daemon=True)
        thread.start()
        return thread

    def _wait(self, events: Events) -> None:
        exit_code = self._process.wait()
        if self._reader is not None:
            self._reader.join(5)  # queue its last lines before its exit
        events.put(ChildExited(self.name, exit_code, self))

    def _read_errors(self, events: Events) -> None:
        stream = self._process.stderr
        assert stream is not None
        with stream:
            for line in stream:
                events.put(ChildLine(self.name, line.decode("utf-8", "replace").rstrip("\r\n")))


@contextmanager
def stop_signals(events: Events) -> Iterator[None]:
    """While inside, Ctrl-C, SIGTERM and a closed terminal become `StopRequested` events."""

    def on_signal(_number: int, _frame: object) -> None:
        events.put(StopRequested())

    names = ("SIGINT", "SIGTERM", "SIGHUP")
    numbers = [getattr(signal, name) for name in names if hasattr(signal, name)]
    before = {number: signal.signal(number, on_signal) for number in numbers}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
