"""Starts and stops the child processes of `dev`, `demo` and `--processes`, which exit with their parent.

Events arrive in one queue: a child's output line, its request or its exit, changed files, a typed
line, a stop request.
The main thread reads the queue and makes all decisions.
"""

from __future__ import annotations

import atexit
import json
import os
import shutil
import signal
import sys
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from queue import SimpleQueue
from typing import IO, Final

from flowlog.base.debugger import DEBUGGER
from flowlog.base.processes import ChildProcess, python_command
from flowlog.cli.common import options

from .dev_link import Answer, ChildLink, Request

HOLD: Final = "FLOWLOG_LIFELINE"
REMOVE: Final = "FLOWLOG_LIFELINE_REMOVE"
SECRETS: Final = "FLOWLOG_LIFELINE_SECRETS"
"""Set if the first line of standard input has secrets, which a process list must not show."""
TERMINAL: Final = "FLOWLOG_LIFELINE_TERMINAL"
"""The descriptor of the parent's terminal, for breakpoints."""
GRACE_S: Final = 10.0

_lost = threading.Event()


def environment(*, remove: Path | None = None) -> dict[str, str]:
    """What the parent sets for a child; `remove` is the folder that an orphan deletes."""
    settings = {HOLD: "1"}
    if remove is not None:
        settings[REMOVE] = str(remove)
    return settings


def end_with_parent() -> None:
    """In the child: end by SIGTERM when the parent is gone, and after `GRACE_S` regardless.

    The parent's secrets go to the command's options. Does nothing in a process that was not
    started with `environment`.
    """
    if os.environ.get(HOLD) != "1":
        return
    if os.environ.pop(SECRETS, ""):
        options.current().secrets |= json.loads(sys.stdin.buffer.readline() or "{}")
    # Until the command installs its own handler, SIGTERM must still cause a clean exit.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    atexit.register(_remove_if_orphaned)
    threading.Thread(target=_watch, name="lifeline", daemon=True).start()


def has_terminal() -> bool:
    """Whether standard input is a terminal that this process may read, unlike a job in the background."""
    try:
        return os.tcgetpgrp(0) == os.getpgrp()
    except OSError:
        return os.isatty(0)


def take_terminal() -> int | None:
    """In the child: the descriptor of the terminal, if the parent shares it."""
    if not (descriptor := os.environ.pop(TERMINAL, "")):
        return None
    os.set_inheritable(int(descriptor), False)
    return int(descriptor)


def _remove_if_orphaned() -> None:
    """At exit, an orphaned child deletes the folder that its parent named."""
    if _lost.is_set():
        _remove()


def _watch() -> None:
    try:
        while os.read(0, 4096):  # See `Child.release_terminal`.
            DEBUGGER.release()
    except OSError:
        pass
    DEBUGGER.release()
    _lost.set()
    os.kill(os.getpid(), signal.SIGTERM)
    time.sleep(GRACE_S)
    _remove()
    os._exit(1)


def _remove() -> None:
    """Delete the folder; a sibling may still write its last files, so try again for a while."""
    folder = os.environ.get(REMOVE)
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
    """An event for a child that has exited.

    `child` distinguishes it from an earlier one of the same name.
    """

    name: str
    exit_code: int
    child: Child


@dataclass(frozen=True, slots=True)
class FilesChanged:
    """An event for source files that were saved."""

    paths: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class StopRequested:
    """An event for Ctrl-C or SIGTERM."""


@dataclass(frozen=True, slots=True)
class ChildRequest:
    """A request that a child has sent to `flowlog dev`. The child waits for `Child.answer`."""

    child: Child
    kind: Request
    text: str = ""


@dataclass(frozen=True, slots=True)
class Typed:
    """An event for a line that the user has typed at the terminal."""

    line: str


Event = ChildLine | ChildRequest | ChildExited | FilesChanged | Typed | StopRequested
Events = SimpleQueue[Event]


class Child(ChildProcess):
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
        link: ChildLink | None = None,
        shares_terminal: bool = False,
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
            link: brings its requests.
            shares_terminal: it may read this process's standard input at a breakpoint.
        """
        self.name = name
        self._link = link
        own = options.child_environment() | environment(remove=remove_when_orphaned)
        own |= link.variables if link else {}
        descriptors = [link.descriptor] if link else []
        self._shares_terminal = shares_terminal
        if shares_terminal:
            terminal = os.dup(0)
            descriptors.append(terminal)
            own[TERMINAL] = str(terminal)
        super().__init__(
            python_command("-m", "flowlog", *arguments),
            output=output,
            errors=(lambda line: events.put(ChildLine(name, line))) if read_errors else output,
            variables={**own, **(variables or {}), SECRETS: "1" if secrets else ""},
            descriptors=descriptors,
            own_session=True,
        )
        if shares_terminal:
            os.close(terminal)
        if link:
            link.listen(lambda kind, text: events.put(ChildRequest(self, kind, text)))
        if secrets:
            self.send(json.dumps(secrets).encode() + b"\n")
        threading.Thread(
            target=lambda: events.put(ChildExited(name, self.finish(), self)), daemon=True
        ).start()

    def answer(self, answer: Answer) -> None:
        assert self._link is not None, f"{self.name} makes no requests"
        self._link.answer(answer)

    def release_terminal(self) -> None:
        """Have it go on from a breakpoint, and stop at no other."""
        if self._shares_terminal:
            with suppress(ValueError):  # It has ended, and its input is closed.
                self.send(b"\n")

    def terminate(self) -> None:
        super().terminate()
        self.release_terminal()

    def stop(self, timeout_s: float = STOP_SECONDS) -> None:
        """Send SIGTERM, wait, and kill it after the timeout."""
        self.terminate()
        self.finish(kill_after_s=timeout_s)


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
