"""The queue of an async step: records whose user function has not returned, or whose results must wait.

The task goes on meanwhile. Each commit stores what has changed in the queue:

    record   its call    the commit stores   after a crash
    a        has ended   nothing             its result is in the output
    b        runs        the record          it is called again, with the same `ctx.id`
    c        has ended   its result          that is emitted after b's

The downstream steps stay at the stream time of b, and other tasks are told the offsets from before
b. So nobody finds b's result late, or takes it for processed.

Where the records cannot be stored, the queue `is_waiting`: its task stands still until it is empty.
"""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections import Counter, OrderedDict
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Any, Final

from flowlog.base.logs import RARELY
from flowlog.streams.errors import TableMovingError
from flowlog.streams.operators.rows import (
    ROW_KEY,
    ROW_MESSAGE,
    ROW_STREAM_TIME,
    ROW_VALUE,
    OnFailure,
    Record,
    is_table_update,
    with_value,
)
from flowlog.streams.operators.steps.timers import source_message
from flowlog.streams.ports import OUT_VALUE
from flowlog.streams.runtime.calls.attempts import PrepareSend
from flowlog.streams.runtime.calls.call_pool import AsyncFunction, Call, Caller, CallPool
from flowlog.streams.runtime.calls.sizes import size_of
from flowlog.streams.runtime.results.counters import Outcome
from flowlog.streams.runtime.results.outputs import PreparedSend
from flowlog.streams.runtime.results.record_ids import RecordIds
from flowlog.streams.stored.dead_letters import LetterMessage
from flowlog.streams.stored.open_calls import decode_call, share_messages, stranded
from flowlog.streams.topology.graph.nodes import CallingNode
from flowlog.streams.topology.graph.walks import follows_aggregate
from flowlog.streams.topology.topology import TaskId

from .call_log import CallLog, OpenRecord, SourceMessage
from .lifecycle import Lifecycle

if TYPE_CHECKING:
    from .traces import TaskTraces

log: Final = logging.getLogger("flowlog.streams.tasks")

RECORDS_MAX: Final = 10_000
BYTES_MAX: Final = 16 << 20
"""A task takes no more input while one of its queues has so many records, or so many bytes in records,
their source messages and results. Results of this size also throttle the step; see `call_pool`."""
QUICK_CALL_S: Final = 0.005
QUICK_WAIT_S: Final = 0.025
"""If a recent call was quick, a commit waits so long for the open ones instead of storing them."""
QUICK_CALLS_MAX: Final = 1_000
"""While quick calls keep ending, more of them would only make that wait longer."""
_NOT_STORED: Final = (
    "%s: its task waits for its calls, because a record or result cannot be stored: %s"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class CallTools:
    """The services and callbacks that a task gives to an async step's queue.

    then: runs the downstream steps over its results.
    time_ms: the stream time that the step had at the last commit.
    """

    task: TaskId
    lifecycle: Lifecycle
    pool: CallPool
    ids: RecordIds
    prepare_send: PrepareSend
    add_sent: Callable[[PreparedSend], object]
    fail: OnFailure
    then: Callable[[Sequence[Any]], None]
    counts: Counter[Outcome]
    traces: TaskTraces | None
    time_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class QueueRules:
    """The rules for an async step's queue that follow from the step's place in the app.

    may_go_past: whether the task may go on, and commit, while the queue has records. It may not if
        the results meet a table, another branch or a loop, or while a job forbids storing records.
    keeps_order: results leave in the order of their records, also across keys.
    keeps_groups: the results of one cause leave together, because a later `ctx.id` counts them.
    has_delayed_input: earlier steps hold its records back until a commit; see `Stage.delay_ms`.
    needs_exact_time: it or a later step depends on time. If not, a whole batch holds the time before it.
    """

    may_go_past: Callable[[], bool] = lambda: False
    keeps_order: bool = True
    keeps_groups: bool = False
    has_delayed_input: bool = False
    needs_exact_time: bool = False


class CallQueue(ABC):
    """The queue of unfinished records of one async step in one task.

    A subclass decides when a record's call starts.
    """

    may_suspend = True
    """Whether it uses the pool at all."""
    is_ahead = False
    """Whether a `LookAhead` starts its calls."""

    def __init__(self, node: CallingNode, tools: CallTools, run: AsyncFunction) -> None:
        self.node = node
        if tools.traces is not None:
            run = tools.traces.around_calls(node, run)
        has_rate = node.options.rate_per_s is not None
        self.caller = Caller(node, tools.task, run, has_rate, self._result_size)
        self.follows_aggregate = follows_aggregate(node)
        self.rules = QueueRules()
        self.call_log = CallLog(node)
        self.records = OrderedDict[int, OpenRecord]()
        self.offsets: Mapping[str, int] = {}
        """For the next records; see `OpenRecord`."""
        self.longest_s = self._shortest_s = 0.0
        """The durations of the slowest and the quickest of the calls that it last found ended."""
        self.leave_by_s = -inf
        """If its task is about to leave, a commit waits for its calls until then."""
        self._tools = tools
        self._pool = tools.pool
        self._time_ms = self._input_ms = tools.time_ms
        """The least `hold_ms` of a later record, and the latest time that the step was given."""
        self._running: dict[Call, OpenRecord] = {}
        self._answered: list[OpenRecord] = []
        """The records that have got results, or are done, since the last emission."""
        self._groups: dict[int, list[OpenRecord]] = {}
        """The records of each group, if it keeps groups."""
        self._sources: dict[int, SourceMessage] = {}
        """The source messages of its records, by the `id` of each message."""
        self._next_number = 0
        self._size_bytes = 0
        """The size of its records and their source messages. `caller` counts the results."""
        self._may_start = True
        self._created_s = tools.pool.now_s()
        self._moved_s = -inf
        """When it last found that calls had ended."""
        self._needs_start = self._has_unstorable = False
        self._commit_by_s = inf
        """While a commit waits for calls by choice, when it ceases to."""

    # What a subclass does

    @abstractmethod
    def _start(self, records: Sequence[OpenRecord]) -> None:
        """Start the calls of these records, or of those whose turn it is."""

    @abstractmethod
    def _take_end(self, call: Call, record: OpenRecord) -> None:
        """A call has ended: note its results."""

    @abstractmethod
    def _sends_of(self, call: Call) -> Sequence[PreparedSend]:
        """What a call that has ended has sent with `ctx.send`."""

    def poll(self) -> None:
        """Called in each pass of the loop, to start what has become due."""
        # Results that leave together would gain nothing from fewer calls.
        is_group = not self.is_ahead and (self.rules.keeps_groups or self._must_wait)
        self.caller.result_bytes_max = inf if is_group else BYTES_MAX
        self._pool.resume(self.caller)

    def _set_waiting(self, is_waiting: bool) -> None:
        self._tools.lifecycle.set_waiting(self.node, is_waiting)

    @property
    def _is_leaving(self) -> bool:
        """Whether its task is about to leave, and still waits for calls."""
        return self._pool.now_s() < self.leave_by_s

    # What the task asks

    @property
    def is_waiting(self) -> bool:
        """Whether its task stands still for its calls. Any thread may ask."""
        return self.node in self._tools.lifecycle.waiting_steps

    @property
    def hold_ms(self) -> int | None:
        """The stream time that the steps behind must not pass; None if it holds nothing."""
        return next(iter(self.records.values())).hold_ms if self.records else None

    def waited_s(self) -> float:
        """For how long it has had its first record. Any thread may ask."""
        try:
            first = next(iter(self.records.values()))
        except StopIteration, RuntimeError:  # The task thread has just changed the records.
            return 0.0
        return self._pool.now_s() - max(first.since_s, self._created_s)

    @property
    def is_full(self) -> bool:
        if len(self._running) >= QUICK_CALLS_MAX and self._is_quick() and self._is_moving():
            return True
        if self.is_ahead or not self.records:  # The results ahead of a task leave with its input.
            return False
        size_bytes = self._size_bytes + self.caller.result_bytes
        return len(self.records) >= RECORDS_MAX or size_bytes >= BYTES_MAX

    @property
    def has_news(self) -> bool:
        """Whether it has work that needs no further input."""
        return bool(self.caller.ended or self._answered or self._needs_start)

    @property
    def is_running(self) -> bool:
        """Whether any of its calls has not ended."""
        return len(self._running) > len(self.caller.ended)

    @property
    def may_go_on(self) -> bool:
        """Whether a task that waits for it should try again."""
        if not (self.is_waiting and self.is_running):
            return True
        if self._commit_by_s < inf:
            return self._pool.now_s() >= self._commit_by_s
        return not self._must_wait

    @property
    def _must_wait(self) -> bool:
        return self._has_unstorable or not self.rules.may_go_past()

    # Records

    def _add(self, rows: Sequence[Record], time_ms: int) -> list[OpenRecord]:
        """Queue a batch, at whose end the step has this stream time."""
        holds_ms = [self._time_ms] * len(rows)
        if self.rules.needs_exact_time and not self.rules.has_delayed_input:
            for index in reversed(range(len(rows))):  # A late record may name a later time.
                time_ms = min(time_ms, rows[index][ROW_STREAM_TIME])
                holds_ms[index] = max(time_ms, self._time_ms)
        groups = dict[Hashable, int]()
        now_s = self._pool.now_s()
        return [
            self._append(row, self._group_of(row, groups), hold_ms, now_s)
            for row, hold_ms in zip(rows, holds_ms, strict=True)
        ]

    def _group_of(self, row: Record, groups: dict[Hashable, int]) -> int:
        """The group of the next record. `groups`: by cause, those of its batch so far."""
        if not self.rules.keeps_groups or is_table_update(row):
            return self._next_number
        return groups.setdefault(self._tools.ids.counted_cause(row[ROW_MESSAGE]), self._next_number)

    def _append(self, row: Record, group: int, hold_ms: int, now_s: float) -> OpenRecord:
        number = self._next_number
        message = source_message(row[ROW_MESSAGE])
        tools = self._tools
        self._next_number += 1
        record = OpenRecord(
            row, number, group, hold_ms, self.offsets, now_s, size_of(row[ROW_VALUE])
        )
        self._keep(record, message, number)
        if tools.ids.is_numbered:
            record.id_number = tools.ids.next_number(row[ROW_MESSAGE])
        if tools.traces is not None:
            record.trace = tools.traces.context_of(self.node, row[ROW_KEY], row[ROW_MESSAGE])
        if type(message) is LetterMessage:  # Its replay reports how it has ended.
            self._has_unstorable = True
        return record

    def _keep(self, record: OpenRecord, message: Any, source_number: int) -> None:
        """Count a record, and its source message unless another record has that too."""
        if not (self.records or self.is_ahead):
            self.caller.release_all()
        self.records[record.number] = record
        self._size_bytes += record.size_bytes
        if self.rules.keeps_groups:
            self._groups.setdefault(record.group, []).append(record)
        if message is None:
            return
        if (source := self._sources.get(id(message))) is None:
            source = SourceMessage(message, source_number, len(message.value() or b""))
            self._sources[id(message)] = source
            self._size_bytes += source.size_bytes
        source.record_count += 1
        record.source = source

    def _remove(self, record: OpenRecord) -> None:
        del self.records[record.number]
        self.call_log.delete(record.number)
        self._size_bytes -= record.size_bytes
        if self.rules.keeps_groups:
            self._groups[record.group].remove(record)
            if not self._groups[record.group]:
                del self._groups[record.group]
        if (source := record.source) is None:
            return
        source.record_count -= 1
        if source.stored_with == record.number:
            source.stored_with = None
        if not source.record_count:
            del self._sources[id(source.message)]
            self._size_bytes -= source.size_bytes

    def _result_size(self, call: Call) -> int:
        """Called by the pool's thread."""
        if isinstance(call.result, BaseException):
            return 0
        size_bytes = size_of(call.result)
        for send in self._sends_of(call):
            size_bytes += len(send.row[OUT_VALUE] or b"")
        return size_bytes

    def _note_time(self, time_ms: int) -> None:
        self._input_ms = time_ms
        if not self.rules.has_delayed_input:
            self._time_ms = time_ms

    def _take_ends(self) -> None:
        """Go through the calls that have ended, in the order of their records."""
        ended = self.caller.ended
        running = self._running
        calls = [ended.popleft() for _ in range(len(ended))]
        calls = [call for call in calls if call in running]  # The others were cancelled.
        if not calls:
            return
        self._moved_s = self._pool.now_s()
        self._shortest_s = min([call.duration_s for call in calls])
        self.longest_s = max([call.duration_s for call in calls])
        calls.sort(key=lambda call: running[call].number, reverse=True)
        try:
            while calls:
                call = calls.pop()
                record = running.pop(call)
                record.result_bytes += call.result_bytes
                self._note_answer(record)
                self._take_end(call, record)
        finally:
            ended.extend(calls)  # A test may go on behind a record that has failed.

    def _note_answer(self, record: OpenRecord) -> None:
        record.is_stored = False
        self._answered.append(record)

    def _fail(self, error: BaseException, row: Record, id_number: int) -> None:
        """Apply `on_error=`, unless the error is not the record's."""
        if isinstance(error, TableMovingError) or not isinstance(error, Exception):
            raise error
        self._tools.ids.latest_number = id_number
        self._tools.fail(error, with_value(row, row[ROW_VALUE][0]))

    def _emit(self) -> None:
        """Pass on the results whose turn it is."""
        answered = self._answered
        self._answered = []
        if not answered:
            return
        if self.rules.keeps_order:
            answered = self._done_at_front()
        elif self.rules.keeps_groups:
            groups = (
                self._groups.get(number, ())
                for number in dict.fromkeys(record.group for record in answered)
            )
            answered = [record for group in groups if _are_done(group) for record in group]
        results: list[Record] = []
        for record in answered:
            results += record.results
            for send in record.sends:
                self._tools.add_sent(send)
            self.caller.released_bytes += record.result_bytes
            record.results = ()
            record.sends = ()
            record.result_bytes = 0
            if record.is_done and record.number in self.records:
                self._remove(record)
        if not self.records:
            self._has_unstorable = False
        if results:
            self._tools.then(results)

    def _done_at_front(self) -> list[OpenRecord]:
        """The first records, as far as they are done, and leave no group in part."""
        done: list[OpenRecord] = []
        count = 0
        last_number = -1
        for record in self.records.values():
            if not record.is_done:
                break
            done.append(record)
            if self.rules.keeps_groups:
                last_number = max(last_number, self._groups[record.group][-1].number)
            if record.number >= last_number:
                count = len(done)
        return done[:count]

    def drop(self, records: Sequence[OpenRecord]) -> None:
        """Remove records with their results, and cancel their calls."""
        dropped = set(records)
        calls = [call for call, record in self._running.items() if record in dropped]
        self._cancel(calls)
        self.caller.released_bytes += sum(call.result_bytes for call in calls)
        for record in records:
            self.caller.released_bytes += record.result_bytes
            self._remove(record)
        self._tools.counts["dropped"] += len(records)
        self._answered = [
            record
            for record in self.records.values()
            if record.is_done or record.results or record.sends
        ]

    # Commits

    def prepare_commit(self) -> None:
        """After its turn in a flush: store what has changed, or else begin to wait."""
        if not self.is_waiting and self.records:
            self._set_waiting(self._waits_by_choice() or not self._store_changes())
        if not self.is_waiting:
            self._time_ms = self._input_ms
        if not self.is_waiting or self._must_wait:
            self._commit_by_s = inf

    def _waits_by_choice(self) -> bool:
        now_s = self._pool.now_s()
        if self._commit_by_s == inf:
            is_quick = self._is_quick() and next(iter(self.records)) not in self.call_log
            self._commit_by_s = now_s + QUICK_WAIT_S if is_quick else now_s
        self._commit_by_s = max(self._commit_by_s, self.leave_by_s)
        return bool(self._running) and now_s < self._commit_by_s

    def _is_quick(self) -> bool:
        return self._shortest_s < QUICK_CALL_S and not self.node.options.within_ms

    def _is_moving(self) -> bool:
        return self._pool.now_s() < self._moved_s + QUICK_WAIT_S

    def _store_changes(self) -> bool:
        ids = self._tools.ids
        try:
            # A message is stored with the last of its records, which usually stays longest.
            for record in reversed(self.records.values()):
                if record.source and record.source.stored_with is None:
                    record.source.stored_with = record.number
                    record.is_stored = False
                if record.is_stored:
                    continue
                if ids.is_numbered and not record.id:
                    record.id = ids.id_of(
                        record.row[ROW_MESSAGE], record.row[ROW_KEY], record.id_number
                    )
                self.call_log.put_record(record)
                record.is_stored = True
        except Exception as error:  # A serde may raise anything.
            log.warning(_NOT_STORED, self.node.name, error, extra=RARELY)
            self._has_unstorable = True
            return False
        return True

    def load(self, rows: Mapping[int, bytes], offsets: Mapping[str, int]) -> None:
        """Take what the last commit has stored. The calls start in the step's next turn.

        Raises:
            StateError: the step's types have changed, and do not take a stored value.
        """
        calls = {number: decode_call(rows[number]) for number in sorted(rows)}
        holders = share_messages(calls)
        for number, call in calls.items():
            self._next_number = number + 1
            if call.record is None:
                self._load_results(number, rows[number])
                continue
            try:
                record = self.call_log.record_of(number, call, offsets)
            except Exception as error:  # A serde may raise anything.
                message = f"a record or result that waits in {self.node.name} does not fit its type"
                raise stranded(f"{message}: {error}") from error
            record.size_bytes = size_of((record.row[ROW_VALUE], call.results, call.sends))
            record.is_stored = True
            source_number = number if call.record.source is None else call.record.source
            self._keep(record, call.record.message, source_number)
            if record.source:
                record.source.stored_with = holders.get(source_number, number)
            self._answered.append(record)
        self._needs_start = bool(self.records)

    def _load_results(self, offset: int, row: bytes) -> None:
        """Discard stored results. Only a step that starts its calls ahead has a use for them."""
        self.call_log.delete(offset)

    def _start_again(self) -> None:
        """Start the calls of all unfinished records, after a `load` or a `cancel`."""
        self._needs_start = False
        self._start([record for record in self.records.values() if not record.is_done])

    # Leaving

    def slowest_call_s(self) -> float:
        """The longest duration among its running calls and those that it last found ended."""
        now_s = self._pool.now_s()
        starts_s = (call.started_s for call in self._running if not call.is_done)
        ages_s = (now_s - start_s for start_s in starts_s if start_s is not None)
        return max(self.longest_s, max(ages_s, default=0.0))

    def stop_starting(self) -> None:
        """Leave the calls that have not started to the task's next owner, if their records can be stored."""
        if self._may_start and not self._must_wait and self._store_changes():
            self._may_start = False
            self._cancel(call for call in self._running if call.started_s is None)

    def cancel(self) -> None:
        """Cancel all calls. If the task runs again, they are made again."""
        self._cancel(self._running)
        kept_bytes = sum(record.result_bytes for record in self.records.values())
        self.caller.released_bytes = self.caller.ended_bytes - kept_bytes
        self.caller.result_bytes_max = inf  # Other tasks' batches may run as its calls.
        self._needs_start = bool(self.records)
        self._may_start = True
        self.leave_by_s = -inf

    def _cancel(self, calls: Iterable[Call]) -> None:
        latest_first = list(calls)[::-1]  # No call must start in place of an earlier one.
        for call in latest_first:
            call.reports_end = False
            del self._running[call]
        self._pool.cancel(latest_first)


def _are_done(records: Sequence[OpenRecord]) -> bool:
    """Calls tend to end in their order, so the last record is looked at first."""
    return all(record.is_done for record in reversed(records))
