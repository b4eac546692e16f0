"""`ShardRuntime`: runs a coordinator's state machine, and makes its changes durable.

A *shard* is a coordinator's state for one partition of its internal topic. For each request, its
machine *decides* on records and a response. The runtime appends the records, applies them to the
machine, and answers once they are committed.

Every coordinator decides and writes with `ShardRuntime.execute`, and turns errors into responses
with `answer_or_error`.

A machine is only touched between two awaits of the event loop, so each shard has one writer without
a lock. Where the log commits at once (one replica, no fsync required) nothing suspends:
the caller has its answer when the call returns.
"""

from __future__ import annotations

import enum
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final

import anyio
from anyio.lowlevel import checkpoint
from kio.schema.errors import ErrorCode

from flowlog.base.clock import Clock
from flowlog.base.logs import RARELY
from flowlog.errors import KafkaError

from .machine import CommitLog, Decision, Machine, Now, Reply

type Answer[R] = R | Awaitable[R]
"""A response, available now or once the records it depends on are committed."""

COMMIT_TIMEOUT_SECONDS: Final = 5.0  # Kafka's offsets.commit.timeout.ms


class Write:
    """Appended records that are not yet committed, and their completion callback.

    Once `finished` is set, `error` tells whether they were committed.
    """

    __slots__ = ("end_offset", "error", "finished", "on_written")

    def __init__(
        self, end_offset: int, on_written: Callable[[ErrorCode, Now], None] | None
    ) -> None:
        self.end_offset = end_offset
        self.on_written = on_written
        self.finished = anyio.Event()
        self.error = ErrorCode.none

    def finish(self, error: ErrorCode, now: Now) -> None:
        """Notify the machine, then the waiters."""
        self.error = error
        if self.on_written is not None:
            self.on_written(error, now)
        self.finished.set()


async def wait_committed[R](write: Write, response: R) -> R:
    """The response, once the records that it depends on are committed.

    Raises:
        KafkaError: they are not, or not in time (COORDINATOR_NOT_AVAILABLE).
    """
    with anyio.move_on_after(COMMIT_TIMEOUT_SECONDS):
        await write.finished.wait()
    if not write.finished.is_set():
        raise KafkaError(ErrorCode.coordinator_not_available)
    if write.error is not ErrorCode.none:
        raise KafkaError(write.error)
    return response


async def wait_answered[R](reply: Reply[R]) -> R:
    """Wait for a parked request's response. The machine's deadlines guarantee one.

    It may be ready already: a request read together with this one can complete it.
    """
    if not reply.is_answered:
        answered = anyio.Event()
        reply.listen(answered.set)
        await answered.wait()
    return reply.value


CLIENT_ERRORS: Final = {
    ErrorCode.unknown_topic_or_partition: ErrorCode.coordinator_not_available,
    ErrorCode.not_enough_replicas: ErrorCode.coordinator_not_available,
    ErrorCode.not_enough_replicas_after_append: ErrorCode.coordinator_not_available,
    ErrorCode.request_timed_out: ErrorCode.coordinator_not_available,
    ErrorCode.not_leader_or_follower: ErrorCode.not_coordinator,
    ErrorCode.kafka_storage_error: ErrorCode.not_coordinator,
    ErrorCode.message_too_large: ErrorCode.unknown_server_error,
    ErrorCode.record_list_too_large: ErrorCode.unknown_server_error,
    ErrorCode.invalid_fetch_size: ErrorCode.unknown_server_error,
}


COORDINATOR_AWAY: Final = frozenset(
    {
        ErrorCode.coordinator_not_available,
        ErrorCode.coordinator_load_in_progress,
        ErrorCode.not_coordinator,
    }
)
"""Retriable errors: the broker does not serve the shard, or not yet."""


def client_error(error: KafkaError | OSError) -> ErrorCode:
    """The error code for a client whose request could not be written.

    A client knows what to do about a coordinator that is unavailable or has moved; it knows nothing
    of the partition behind it. Source: `CoordinatorOperationExceptionHelper` in apache/kafka.
    """
    if isinstance(error, KafkaError):
        return CLIENT_ERRORS.get(error.error_code, error.error_code)
    return ErrorCode.not_coordinator


logger = logging.getLogger(__name__)


type Decide[M: Machine[Any], R] = Callable[[M, Now], Decision[R, Any]]
type Failed[R] = Callable[[KafkaError], R]

REPLAY_SLICE: Final = 500  # records replayed between yields to the event loop

Spawn = Callable[[Callable[[], Coroutine[Any, Any, None]]], None]


class ShardState(enum.Enum):
    """The phase of a shard's life. A shard is served only while ACTIVE; CLOSED is final."""

    LOADING = "loading"
    ACTIVE = "active"
    CLOSED = "closed"


class ShardRuntime[M: Machine[Any]]:
    """The runner of one shard's state machine, of type `M`.

    It has the shard's log, and the writes that wait to be committed.
    """

    def __init__(
        self,
        name: str,
        machine: M,
        log: CommitLog,
        clock: Clock,
        *,
        spawn: Spawn,
        on_deadline: Callable[[int], None],
    ) -> None:
        """Args:
        spawn: starts a background task that outlives the request that caused it.
        on_deadline: told, after each change, when the machine next has timed work.
        """
        self.name = name
        self.machine = machine
        self.state = ShardState.LOADING
        self._log = log
        self._clock = clock
        self._spawn = spawn
        self._on_deadline = on_deadline
        self._uncommitted: deque[Write] = deque()
        self._loaded = anyio.Event()

    def now(self) -> Now:
        return Now(self._clock.monotonic_ms(), self._clock.now_ms())

    async def load(self) -> None:
        """Replay the log from its start; serve once all of it is committed.

        A new leader's log may end with records that the next leader does not have. This does not wait
        for their commit, which may need metadata that the caller has yet to apply.

        Raises:
            ValueError: a record is not what its version says; the shard stays unserved.
            OSError: the log cannot be read.
        """
        assert self.state is ShardState.LOADING, f"{self.name} was loaded before"
        count = 0
        for record in self._log.read_all():
            try:
                known = self.machine.decode(record)
            except ValueError as error:
                raise ValueError(
                    f"{error}. If a newer flowlog wrote it, start that release; no record was changed"
                ) from error
            if known is not None:
                self.machine.replay(known)
            count += 1
            if count % REPLAY_SLICE == 0:
                await checkpoint()
        logger.debug("%s loaded, %d records", self.name, count)
        loaded = Write(self._log.end_offset, self._activate)
        if self._log.is_committed(loaded.end_offset):
            self._finish(loaded, ErrorCode.none)
        else:
            self._await_commit(loaded)

    def _activate(self, _: ErrorCode, now: Now) -> None:
        if self.state is ShardState.LOADING:  # else it was closed meanwhile
            self.state = ShardState.ACTIVE
            self._loaded.set()
            self.machine.on_loaded(now)

    async def wait_loaded(self) -> None:
        """Return once the shard is active or closed."""
        await self._loaded.wait()

    def close(self) -> None:
        """Stop serving; parked requests and uncommitted writes fail with NOT_COORDINATOR."""
        if self.state is ShardState.CLOSED:
            return
        self.state = ShardState.CLOSED
        self._loaded.set()
        while self._uncommitted:
            self._finish(self._uncommitted.popleft(), ErrorCode.not_coordinator)
        self.machine.on_unloaded()

    def check_active(self) -> None:
        """Raise the client-facing error if the shard is not active."""
        if self.state is ShardState.ACTIVE:
            return
        if self.state is ShardState.LOADING:
            raise KafkaError(ErrorCode.coordinator_load_in_progress)
        raise KafkaError(ErrorCode.not_coordinator)

    def execute[R](self, decide: Decide[M, R]) -> Answer[R]:
        """Decide, write and answer.

        A decision without records waits for earlier writes: it may rest on them, and they are
        lost if this coordinator was deposed.

        Raises:
            KafkaError: from `decide`, or as `write`.
        """
        decision = decide(self.machine, self.now())
        if decision.records or isinstance(decision.response, Reply):
            return self.write(decision)
        self._report_deadline()
        return self.read(decision.response)

    def write[R](self, decision: Decision[R, Any]) -> Answer[R]:
        """Write the machine's latest decision; return its response or an awaitable of it.

        Raises:
            KafkaError: the records could not be appended; durable state is as before.
        """
        write = self._carry_out(decision)
        response = decision.response
        if isinstance(response, Reply):
            return response.value if response.is_answered else wait_answered(response)
        return response if write is None else wait_committed(write, response)

    def carry_out(self, decision: Decision[Any, Any]) -> None:
        """Carry out a decision whose outcome nobody waits for.

        Raises:
            KafkaError: the records could not be appended; durable state is as before.
        """
        self._carry_out(decision)

    def read[R](self, response: R) -> Answer[R]:
        """Return a response about durable state once that state is committed."""
        if not self._uncommitted:
            return response
        return wait_committed(self._uncommitted[-1], response)

    def on_timer(self) -> None:
        """Run the machine's expired timers, and write the resulting records."""
        if self.state is not ShardState.ACTIVE:
            return
        for decision in self.machine.on_timer(self.now()):
            try:
                self._carry_out(decision)
            except KafkaError as error:  # nobody waits for it; the machine was told
                logger.warning("%s: a write started by a timer failed: %s", self.name, error)

    def _carry_out(self, decision: Decision[Any, Any]) -> Write | None:
        """Write the decision's records, if any; return None if there is no commit to wait for."""
        try:
            return self._append(decision) if decision.records else None
        finally:
            self._report_deadline()

    def _append(self, decision: Decision[Any, Any]) -> Write | None:
        """Append and replay; None when that is already committed."""
        machine = self.machine
        try:
            end_offset = self._log.append([machine.encode(record) for record in decision.records])
        except (KafkaError, OSError) as error:
            code = client_error(error)
            logger.warning("%s: append failed: %s", self.name, error, extra=RARELY)
            if decision.on_written is not None:
                decision.on_written(code, self.now())
            if isinstance(decision.response, Reply) and decision.response.is_answered:
                return None  # the machine has told the client itself
            raise KafkaError(code) from error
        for record in decision.records:
            machine.replay(record)
        if decision.may_be_lost or (not self._uncommitted and self._log.is_committed(end_offset)):
            if decision.on_written is not None:
                decision.on_written(ErrorCode.none, self.now())
            return None
        return self._await_commit(Write(end_offset, decision.on_written))

    def _await_commit(self, write: Write) -> Write:
        self._uncommitted.append(write)
        if len(self._uncommitted) == 1:
            self._spawn(self._follow_commits)
        return write

    async def _follow_commits(self) -> None:
        """Finish writes in their order as the log commits them, until none is left."""
        while self._uncommitted:
            try:
                await self._log.wait_committed(self._uncommitted[0].end_offset)
            except (KafkaError, OSError) as error:
                # The replayed state includes records that will never commit: stop serving it.
                level = (
                    logging.INFO if isinstance(error, KafkaError) else logging.ERROR
                )  # Failover.
                logger.log(
                    level, "%s: records will not be committed, closing: %s", self.name, error
                )
                self.close()
                return
            while self._uncommitted and self._log.is_committed(self._uncommitted[0].end_offset):
                self._finish(self._uncommitted.popleft(), ErrorCode.none)

    def _finish(self, write: Write, error: ErrorCode) -> None:
        write.finish(error, self.now())
        self._report_deadline()

    def _report_deadline(self) -> None:
        deadline_ms = self.machine.next_deadline_ms()
        if deadline_ms is not None:
            self._on_deadline(deadline_ms)


def answer_or_error[R](attempt: Callable[[], Answer[R]], failed: Failed[R]) -> Answer[R]:
    """The answer of `attempt`; if it fails, now or when awaited, `failed` builds the response."""
    try:
        answer = attempt()
    except KafkaError as error:
        return failed(error)
    return _wait_or_fail(answer, failed) if isinstance(answer, Awaitable) else answer


async def _wait_or_fail[R](answer: Awaitable[R], failed: Failed[R]) -> R:
    try:
        return await answer
    except KafkaError as error:
        return failed(error)


async def result_of[R](answer: Answer[R]) -> R:
    """The answer, waited for if it comes later."""
    return await answer if isinstance(answer, Awaitable) else answer
