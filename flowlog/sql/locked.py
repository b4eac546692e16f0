"""Runs a query from the console in a locked session, in a process of its own.

DuckDB neither counts all its memory nor stops at once, so the limits end that process.
This module imports neither DuckDB nor Arrow.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import msgspec

from flowlog.base.processes import ChildProcess, python_command
from flowlog.client.settings import ClientSettings
from flowlog.errors import ConfigError, FlowlogError

RUNNING_MAX: Final = 2
_POLL_S: Final = 0.05
_running: Final = threading.BoundedSemaphore(RUNNING_MAX)


@dataclass(frozen=True, slots=True)
class Limits:
    """Half of `memory_bytes` is DuckDB's. Where there is no /proc, only that half is checked."""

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
    """A `FlowlogError` on its way from the process."""

    code: str
    message: str
    hint: str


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
    import cloudpickle

    try:
        settings = replace(settings, on_refused_login=None)
        request = cloudpickle.dumps((settings, text, limits, registry))
    except Exception as error:  # A callback may hold anything.
        raise ConfigError(f"a query cannot use the settings of this client: {error}") from None
    if not _running.acquire(blocking=False):
        raise _limit(f"{RUNNING_MAX} queries are running already", "try again when one has ended")
    try:
        output, status = _run_process(request, limits, is_cancelled)
    finally:
        _running.release()
    try:
        answer: Answer | Failure = msgspec.json.decode(output, type=Answer | Failure)
    except msgspec.DecodeError:
        message = f"the query's process ended with status {status}"
        raise FlowlogError(
            message, code="SQL_ERROR", hint="the console's log may say why"
        ) from None
    if isinstance(answer, Failure):
        raise _raised(answer)
    return answer


def _raised(error: Failure) -> FlowlogError:
    return FlowlogError(error.message, code=error.code, hint=error.hint)


def _run_process(
    request: bytes, limits: Limits, is_cancelled: Callable[[], bool]
) -> tuple[str, int]:
    command = python_command("-m", "flowlog.sql.locked_process", os.getpid())
    deadline_s = time.monotonic() + limits.seconds
    lines: list[str] = []
    process = ChildProcess(command, output=lines.append)
    try:
        process.send(request)
        process.close_input()
        while not process.ends_within(_POLL_S):
            if is_cancelled():
                raise _limit("the query was cancelled", "")
            if time.monotonic() > deadline_s:
                raise _limit(f"the query took over {limits.seconds:g} s")
            if _resident_bytes(process.pid) > limits.memory_bytes:
                raise _limit(f"the query needs over {limits.memory_bytes >> 20} MiB of memory")
    finally:
        status = process.finish(kill_after_s=0)
    return "\n".join(lines), status


def _resident_bytes(pid: int) -> int:
    try:
        return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except (OSError, IndexError):
        return 0


def _limit(
    message: str, hint: str = "add a condition on _timestamp, or run it with flowlog sql"
) -> FlowlogError:
    return FlowlogError(message, code="SQL_LIMIT", hint=hint)
