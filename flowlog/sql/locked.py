"""Runs the queries of the console and of PostgreSQL clients in a locked session, in a child process.

DuckDB neither counts all its memory nor stops at once, so the limits end that process.
This module imports neither DuckDB nor Arrow.

A *locked* session runs only queries of topics and tables, with no access to files or addresses.
"""

from __future__ import annotations

import os
import pickle
import socket
import threading
import time
from collections.abc import Callable, Generator
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

import msgspec

from flowlog.base.processes import ChildProcess, message_pipe, python_command
from flowlog.client.settings import ClientSettings
from flowlog.errors import ConfigError, FlowlogError

RUNNING_MAX: Final = 2
NEXT: Final = b"next"
STOP: Final = b"stop"
"""The parent answers each reply of a job with one of these two. An empty reply ends the job."""
_PROCESS: Final = "flowlog.sql.locked_process"
_READ_LESS: Final = "add a condition on _timestamp, or run it with flowlog sql"
_POLL_S: Final = 0.05
_running: Final = threading.BoundedSemaphore(RUNNING_MAX)


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits of one locked query.

    Half of `memory_bytes` is DuckDB's. Where there is no /proc, only that half is checked.
    """

    seconds: float = 30
    rows: int = 1000
    memory_bytes: int = 1 << 30
    answer_bytes: int = 4 << 20


class Answer(msgspec.Struct, frozen=True, tag=True):
    """The first rows of a result, each value as text."""

    columns: list[tuple[str, str]]
    """The name and the SQL type of each."""
    rows: list[list[str | None]]
    is_cut: bool
    """Whether there are more rows."""
    read_count: int
    warnings: list[str]


class Failure(msgspec.Struct, frozen=True, tag=True):
    """A reply that carries a `FlowlogError` from the child process to its parent."""

    code: str
    message: str
    hint: str


class QueryStoppedError(FlowlogError):
    """The error raised when a query was cancelled, or its time is over."""


@dataclass(frozen=True, slots=True)
class LockedJob:
    """A job for the child process: the function to run, its arguments and the type of its replies.

    function: MODULE:NAME of a generator. It gets a function from `Decoding` to a new locked
        session, and then `arguments`.
    reply_type: the tagged structs that it yields. Nothing from the child is unpickled.
    """

    function: str
    arguments: tuple[Any, ...]
    reply_type: Any


def run_locked(
    settings: ClientSettings,
    text: str,
    limits: Limits = Limits(),  # it is frozen
    registry: str | None = None,
    is_cancelled: Callable[[], bool] = lambda: False,
) -> Answer:
    """Run one query, which can read topics and tables but no file and no other address. It blocks.

    Raises:
        FlowlogError: SQL_ERROR, SQL_REFUSED, SQL_LIMIT, CONFIG without the extra, or as `Query.run`.
    """
    if not _running.acquire(blocking=False):
        raise _limit(f"{RUNNING_MAX} queries are running already", "try again when one has ended")
    try:
        with closing(LockedChild(settings, limits.memory_bytes)) as child:
            job = LockedJob(f"{_PROCESS}:first_rows", (text, limits, registry), Answer)
            answer: Answer = next(child.run(job, time_limit(limits.seconds, is_cancelled)))
            return answer
    finally:
        _running.release()


def time_limit(seconds: float, is_cancelled: Callable[[], bool]) -> Callable[[], None]:
    """A function that raises `QueryStoppedError` once the query must end."""
    deadline_s = time.monotonic() + seconds

    def check() -> None:
        if is_cancelled():
            raise QueryStoppedError("the query was cancelled", code="SQL_LIMIT")
        if time.monotonic() > deadline_s:
            message = f"the query took over {seconds:g} s"
            raise QueryStoppedError(message, code="SQL_LIMIT", hint=_READ_LESS)

    return check


class LockedChild:
    """A process that runs one job at a time, all with the same login. Not thread-safe."""

    def __init__(self, settings: ClientSettings, memory_bytes: int) -> None:
        import cloudpickle

        try:
            start = cloudpickle.dumps((replace(settings, on_refused_login=None), memory_bytes))
        except Exception as error:  # A callback may hold anything.
            raise ConfigError(f"a query cannot use the settings of this client: {error}") from None
        self._memory_bytes = memory_bytes
        ours, theirs = socket.socketpair()
        self._pipe = message_pipe(ours.detach())
        with theirs:
            command = python_command("-m", _PROCESS, os.getpid(), theirs.fileno())
            self._process = ChildProcess(command, descriptors=[theirs.fileno()])
        self._process.send(start)
        self._process.close_input()

    @property
    def is_reusable(self) -> bool:
        """False if it has ended, or if earlier jobs have left too little memory for another."""
        return self._process.poll() is None and self._resident_bytes() < self._memory_bytes // 2

    def run(self, job: LockedJob, check: Callable[[], None]) -> Generator[Any]:
        """The job's replies. The child computes each only when it is asked for.

        If `check` raises or the memory is used up, the child is killed. Raises as `run_locked`.
        """
        request = pickle.dumps((job.function, job.arguments))
        while data := self._ask(request, check):
            reply = msgspec.msgpack.decode(data, type=job.reply_type | Failure)
            if isinstance(reply, Failure):
                raise FlowlogError(reply.message, code=reply.code, hint=reply.hint)
            try:
                yield reply
            except GeneratorExit:
                with suppress(OSError):
                    self._pipe.send_bytes(STOP)
                raise
            request = NEXT

    def close(self) -> None:
        self._process.finish(kill_after_s=0)
        self._pipe.close()

    def _ask(self, request: bytes, check: Callable[[], None]) -> bytes:
        try:
            self._pipe.send_bytes(request)
            while True:
                check()
                if self._resident_bytes() > self._memory_bytes:
                    raise _limit(f"the query needs over {self._memory_bytes >> 20} MiB of memory")
                if self._pipe.poll(_POLL_S):
                    return self._pipe.recv_bytes()
        except EOFError, OSError:
            status = self._process.finish(kill_after_s=1)
            raise FlowlogError(
                f"the query's process ended with status {status}",
                code="SQL_ERROR",
                hint="the server's log may say why",
            ) from None
        except BaseException:
            self.close()
            raise

    def _resident_bytes(self) -> int:
        try:
            pages = Path(f"/proc/{self._process.pid}/statm").read_text().split()[1]
        except OSError, IndexError:
            return 0
        return int(pages) * os.sysconf("SC_PAGE_SIZE")


def _limit(message: str, hint: str = _READ_LESS) -> FlowlogError:
    return FlowlogError(message, code="SQL_LIMIT", hint=hint)
