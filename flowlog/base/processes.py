"""Starts every child process of flowlog."""

from __future__ import annotations

import math
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, TYPE_CHECKING, Final

if TYPE_CHECKING:
    from asyncio.subprocess import Process
    from multiprocessing.connection import Connection

Output = Callable[[str], object] | IO[bytes] | None
"""A function that gets each line in a thread, a file, or None for the parent's own stream."""
_POLL_S: Final = 0.05
_LAST_LINES_S: Final = 5.0
"""The wait for the output of a child that has ended. A grandchild may hold the pipe open."""


def python_command(*arguments: object) -> list[str]:
    """Runs this Python without the current folder on its path, where a `queue.py` may be."""
    return [sys.executable, "-P", *map(str, arguments)]


class ChildProcess(subprocess.Popen[bytes]):
    """A running child process. Its input is a pipe, which also closes if the parent is killed."""

    def __init__(
        self,
        command: Sequence[str],
        *,
        output: Output = None,
        errors: Output = None,
        variables: Mapping[str, str] | None = None,
        descriptors: Sequence[int] = (),
        own_session: bool = False,
    ) -> None:
        """Start the child.

        With `own_session`, Ctrl-C reaches only the parent, which stops its children in order.
        """
        super().__init__(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE if callable(output) else output,
            stderr=subprocess.PIPE if callable(errors) else errors,
            env={**os.environ, **(variables or {})},
            pass_fds=descriptors,
            start_new_session=own_session,
        )
        self._readers = [
            threading.Thread(target=_read_lines, args=(pipe, on_line), daemon=True)
            for pipe, on_line in ((self.stdout, output), (self.stderr, errors))
            if pipe is not None
        ]
        for reader in self._readers:
            reader.start()

    def send(self, content: bytes) -> None:
        """Write to the child's input. If the child has ended, its exit code tells why."""
        assert self.stdin is not None
        with suppress(BrokenPipeError):
            self.stdin.write(content)
            self.stdin.flush()

    def close_input(self) -> None:
        assert self.stdin is not None
        with suppress(BrokenPipeError):
            self.stdin.close()

    def ends_within(self, timeout_s: float | None) -> bool:
        with suppress(subprocess.TimeoutExpired):
            self.wait(timeout_s)
        return self.returncode is not None

    def wait_for(self, event: threading.Event, timeout_s: float = math.inf) -> bool:
        """Wait for an event that the child's output sets. False if the child or the time ends."""
        deadline_s = time.monotonic() + timeout_s
        while self.poll() is None and time.monotonic() < deadline_s and not event.wait(_POLL_S):
            pass
        return event.is_set()

    def finish(self, *, kill_after_s: float | None = None) -> int:
        """Wait for the child's end and its last lines; return its exit code. Safe to call twice."""
        if not self.ends_within(kill_after_s):
            self.kill()
        exit_code = self.wait()
        self.close_input()
        for reader in self._readers:
            reader.join(_LAST_LINES_S)
        self._readers = []
        return exit_code


def _read_lines(pipe: IO[bytes], on_line: Callable[[str], object]) -> None:
    with pipe:
        for line in pipe:
            on_line(line.decode(errors="replace").rstrip("\r\n"))


def message_pipe(descriptor: int) -> Connection:
    """Whole messages between a parent and its child. It takes over one end of a socket pair."""
    from multiprocessing.connection import Connection

    os.set_blocking(descriptor, True)  # A program may have set a default timeout for sockets.
    return Connection(descriptor)


def run_program(
    command: Sequence[str],
    *,
    folder: Path | str | None,
    timeout_s: float,
    keep_errors: bool = False,
) -> subprocess.CompletedProcess[bytes]:
    """Run a program without input to its end. Raises TimeoutError, or another OSError."""
    try:
        return subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE if keep_errors else None,
            cwd=folder,
            timeout=timeout_s,
        )
    except subprocess.TimeoutExpired:  # Its text has the arguments, which may be secret.
        raise TimeoutError from None


async def start_async(command: Sequence[str], *, line_max_bytes: int) -> Process:
    """A child whose input and output are streams of the running event loop."""
    import asyncio

    return await asyncio.create_subprocess_exec(
        *command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, limit=line_max_bytes
    )
