"""Detects a user function that hangs, and tells that from a batch that is only long.

A worker runs all its tasks in one thread.

While the app's functions keep returning, the worker stays in its group, however long the batch takes.
The batch ends early, to be redone, only if the group or an open transaction cannot wait for it.
A call that does not return is logged, and the group drops the worker after `max.poll.interval.ms`.
See docs/decisions/0034-long-batches.md.
"""

from __future__ import annotations

import logging
import sys
import threading
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from flowlog.base.debugger import DEBUGGER
from flowlog.base.logs import RARELY
from flowlog.client.errors import ClientError
from flowlog.errors import FlowlogError
from flowlog.registry.errors import RegistryError
from flowlog.registry.waiting import this_thread
from flowlog.streams.ports import Transport, Work
from flowlog.streams.runtime.calls.call_pool import CallPool
from flowlog.streams.runtime.steps.heartbeat import StepHeartbeat
from flowlog.streams.topology.topology import TaskId

from .session_context import SessionContext

log: Final = logging.getLogger("flowlog.streams.worker")

CHECK_S: Final = 0.25
PATIENCE_S: Final = 30.0
STOP_PATIENCE_S: Final = 1.0
POLL_INTERVAL_MAX_MS: Final = 86_400_000  # librdkafka's limit
_STUCK: Final = (
    "task %s has been in %s for %d s, and the whole worker waits. Does it need a timeout?"
)
_LONG: Final = (
    "task %s has been calling %s for %d s in one batch, and the whole worker waits. If many results"
    " come at once, write them to a topic and let the slow step read that"
)
_SLOW_CALL: Final = "a call of %s has been running for %d s in task %s. Does it need a timeout?"
_STOPPING: Final = "task %s has been in %s for %d s. The worker stops after this batch"


class BatchEndedError(FlowlogError):
    """The error that ends a long batch early; all work since the last commit must be redone."""

    def __init__(self, task_id: TaskId, reason: str) -> None:
        super().__init__(f"ended a long batch of task {task_id}: {reason}", code="BATCH_ENDED")


class CallTooLongError(FlowlogError):
    """The error for a call during which the group has dropped the worker.

    The worker rejoins with a longer poll interval.
    """

    def __init__(self, task_id: TaskId, duration_s: float) -> None:
        self.interval_ms = min(round(2 * duration_s * 1000), POLL_INTERVAL_MAX_MS)
        super().__init__(
            f"a call in task {task_id} took {duration_s:.0f} s, and is redone with"
            f" -X max.poll.interval.ms={self.interval_ms}; pass that to all workers if it may recur",
            code="CALL_TOO_LONG",
        )


class _Escape(BaseException):
    """A wrapper that carries an error out of a batch, past the steps' `except Exception`."""


class Watchdog:
    """A monitor that detects hanging calls and overlong batches in the thread that creates it."""

    def __init__(
        self,
        transport: Transport,
        context: SessionContext,
        heartbeat: StepHeartbeat,
        runner: CallPool,
    ) -> None:
        """Start watching."""
        self._clock = context.clock
        self.progress_s = self._group_checked_s = self._clock.monotonic_s()
        """When the task thread last showed that it does not hang."""
        self._batch: tuple[TaskId, float] | None = None
        """The task that is processing a batch, and since when."""
        self._heartbeat = heartbeat
        self._runner = runner
        self._reader = context.input
        self._sender = context.output
        self._stop = context.stop
        self._watched = threading.get_ident()
        self._is_closed = False
        heartbeat.on_beat = self._on_beat
        this_thread.on_failure = self._on_registry_failure
        self._background = transport.start("flowlog-watchdog", self._watch())

    def close(self) -> None:
        """Stop watching."""
        self._is_closed = True
        this_thread.on_failure = None
        self._background.join()

    def hanging_call(self) -> str:
        """A sentence on the call that has not returned for long; "" if there is none. For any thread."""
        now_s = self._clock.monotonic_s()
        if self._batch is not None and (call_s := now_s - self.progress_s) > PATIENCE_S:
            return f"{self._place()} has not returned for {call_s:.0f} s"
        call, call_s = self._runner.oldest()
        if call is not None and call_s > PATIENCE_S:
            return f"a call of {call.caller.step.name} has not returned for {call_s:.0f} s"
        return ""

    # The task thread

    def note_poll(self) -> None:
        """The worker is about to answer any rebalance."""
        self.progress_s = self._group_checked_s = self._clock.monotonic_s()

    @contextmanager
    def watching(self, task_id: TaskId) -> Iterator[None]:
        """Watch a block that calls the app's functions.

        Raises:
            BatchEndedError: the group or the open transaction could not wait any longer.
            CallTooLongError: one call took longer than the poll interval.
        """
        self.progress_s = self._clock.monotonic_s()
        self._batch = task_id, self.progress_s
        try:
            yield
        except _Escape as escape:
            raise escape.args[0] from None
        finally:
            self._batch = None
        self._note_progress(task_id)

    def _on_beat(self) -> None:
        if self._batch is None:
            return
        task_id, _ = self._batch
        try:
            self._note_progress(task_id)
            self._reader.keep_alive()
            if self._sender.is_expiring():
                raise BatchEndedError(task_id, "the open transaction would time out")
            if self._holds_up_group():
                raise BatchEndedError(task_id, "the group is rebalancing")
        except FlowlogError as error:
            raise _Escape(error) from None

    def _on_registry_failure(self, error: RegistryError) -> None:
        """A batch waits for the registry as for a slow step. No step sees the error."""
        if self._batch is None:
            if self._stop.is_set() or not error.may_pass:
                raise error
            self._reader.keep_alive()
        elif not error.may_pass:
            raise _Escape(error)
        elif self._stop.is_set():
            raise _Escape(BatchEndedError(self._batch[0], "the worker stops"))
        else:
            self._on_beat()

    def _note_progress(self, task_id: TaskId) -> None:
        before_s = self.progress_s
        self.progress_s = self._clock.monotonic_s()
        if self.progress_s - before_s > self._reader.poll_interval_s:
            raise CallTooLongError(task_id, self.progress_s - before_s)

    def _holds_up_group(self) -> bool:
        """Whether a rebalance is waiting; the broker is asked three times per poll interval.

        A rebalance waits for one poll interval. That must also cover the running call, and the
        commit that gives up the partitions.
        """
        if self.progress_s - self._group_checked_s < self._reader.poll_interval_s / 3:
            return False
        try:
            if self._reader.is_group_waiting():
                return True
            self._group_checked_s = self.progress_s
        except ClientError as error:
            log.warning("cannot tell whether the group is rebalancing: %s", error, extra=RARELY)
        return False

    # The watchdog's thread

    def _watch(self) -> Work:
        while not self._is_closed:
            yield CHECK_S
            self._heartbeat.is_due = True
            if DEBUGGER.is_at_prompt:
                continue
            if (batch := self._batch) is not None:
                self._maybe_warn(*batch)
            call, call_s = self._runner.oldest()
            if call is not None and call_s > PATIENCE_S:
                caller = call.caller
                log.warning(_SLOW_CALL, caller.step.name, call_s, caller.task, extra=RARELY)

    def _maybe_warn(self, task_id: TaskId, started_s: float) -> None:
        now_s = self._clock.monotonic_s()
        call_s = now_s - self.progress_s
        batch_s = now_s - started_s
        if self._stop.is_set() and batch_s > STOP_PATIENCE_S:
            log.warning(_STOPPING, task_id, self._place(), batch_s, extra=RARELY)
        elif call_s > PATIENCE_S:
            log.warning(_STUCK, task_id, self._place(), call_s, extra=RARELY)
        elif batch_s - call_s > PATIENCE_S:
            log.warning(_LONG, task_id, self._place(), batch_s, extra=RARELY)

    def _place(self) -> str:
        """The function that flowlog called last, and the line that it is at."""
        place = "a step"
        for frame, line in traceback.walk_stack(sys._current_frames().get(self._watched)):
            if frame.f_globals.get("__name__", "flowlog").partition(".")[0] == "flowlog":
                break  # Generated code has no module name.
            place = f"{frame.f_code.co_name} ({frame.f_code.co_filename}:{line})"
        return place
