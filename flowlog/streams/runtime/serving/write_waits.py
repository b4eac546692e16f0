"""The reads of a worker that wait for a write, as with `table.get(key, after=...)`.

One thread serves them all. It looks at them when the worker has committed or a request is answered.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Final

from flowlog.base.background import new_future
from flowlog.streams.errors import NotHereError
from flowlog.streams.queries.local import QueryService
from flowlog.streams.queries.remote_waits import timeout_error
from flowlog.streams.queries.write_tokens import Write
from flowlog.streams.runtime.session import Session

from .write_progress import WriteProgress

WAITS_MAX: Final = 10_000
LOOK_S: Final = 0.1
"""A task that leaves, or a switch of versions, is noticed after this time."""
IDLE_S: Final = 1.0
"""The thread ends after this time without a wait."""
ANSWER_S: Final = 1.0
"""A wait that has met no obstacle may take so much longer than its timeout, for its requests."""


@dataclass(slots=True)
class _Wait:
    """One read that waits. `steps` follows its write, with the `progress` of one session."""

    write: Write
    table: str
    partitions: Collection[int] | None
    wait_s: float
    end_s: float
    done: Future[None] = field(default_factory=new_future)
    progress: WriteProgress | None = None
    steps: Iterator[str] = field(default_factory=lambda: iter(()))


class WriteWaits:
    """The waits of one worker. Any thread may use it."""

    def __init__(self, session: Callable[[], Session], tables: Callable[[], QueryService]) -> None:
        """The functions return the worker's current session, and its way to the tables."""
        self._session = session
        self._tables = tables
        self._progress: WriteProgress | None = None
        self._waits: list[_Wait] = []
        self._lock = threading.Lock()
        self._news = threading.Event()
        self._has_thread = self._is_closed = False

    def start(
        self, write: Write, table: str, partitions: Collection[int] | None, wait_s: float
    ) -> Future[None]:
        """See `QueryService.await_write`. `partitions`: those that will be read; None for all."""
        wait = _Wait(write, table, partitions, wait_s, time.monotonic() + wait_s)
        with self._lock:
            if len(self._waits) >= WAITS_MAX:
                raise NotHereError(
                    f"{WAITS_MAX} reads wait for their writes in this worker already"
                )
            if self._advance(wait, self._current_progress(), self._refusal()):
                self._waits.append(wait)
                self._news.set()
                if not self._has_thread:
                    threading.Thread(target=self._run, name="flowlog-waits", daemon=True).start()
                    self._has_thread = True
        return wait.done

    def note_commit(self) -> None:
        """The worker has committed, and has written its stores."""
        if self._has_thread:
            self._news.set()

    def close(self) -> None:
        """End all waits, because the worker stops."""
        self._is_closed = True
        self._news.set()

    def _run(self) -> None:
        pause_s = 0.0
        busy_s = time.monotonic()
        while True:
            self._news.wait(pause_s)
            self._news.clear()
            with self._lock:
                if self._waits:
                    pause_s = self._advance_all()
                    busy_s = time.monotonic()
                elif self._is_closed or time.monotonic() > busy_s + IDLE_S:
                    self._has_thread = False
                    return
                else:
                    pause_s = LOOK_S

    def _advance_all(self) -> float:
        """Returns the time until the next look."""
        progress = self._current_progress()
        refusal = self._refusal()
        self._waits = [wait for wait in self._waits if self._advance(wait, progress, refusal)]
        due_s = progress.send_requests(self._news.set)
        now_s = time.monotonic()
        ends_s = (wait.end_s for wait in self._waits if wait.end_s > now_s)
        return max(0.0, min(now_s + LOOK_S, due_s, *ends_s) - now_s)

    def _advance(self, wait: _Wait, progress: WriteProgress, refusal: str | None) -> bool:
        """Let a wait go as far as it can. Returns whether it goes on."""
        if wait.progress is not progress:  # A new session may have other tasks and topics.
            wait.progress = progress
            wait.steps = progress.follow(wait.write, wait.table, wait.partitions)
        try:
            if refusal:
                raise NotHereError(refusal)
            if (missing := next(wait.steps, None)) is not None:
                if time.monotonic() < wait.end_s + (0 if missing else ANSWER_S):
                    return True
                raise timeout_error(wait.table, wait.wait_s, missing or "the cluster to respond")
        except Exception as error:  # The reader gets it, and the other waits go on.
            wait.done.set_exception(error)
        else:
            wait.done.set_result(None)
        return False

    def _refusal(self) -> str | None:
        if self._is_closed:
            return "this worker is stopping"
        return self._session().context.guard.query_refusal_reason()

    def _current_progress(self) -> WriteProgress:
        session = self._session()
        if self._progress is None or self._progress.session is not session:
            self._progress = WriteProgress(session, self._tables())
        return self._progress
