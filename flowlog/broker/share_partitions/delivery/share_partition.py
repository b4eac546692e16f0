"""`SharePartition`: the delivery state of one partition's records in one share group. Pure.

An AVAILABLE record is ACQUIRED by a member under a lock, then becomes AVAILABLE again or
permanently ACKNOWLEDGED or ARCHIVED. The caller persists changes, one write at a time:
`begin_write` returns them and `end_write` takes the result. An acknowledgement takes effect once
written. A lock release or expiry takes effect at once and is included in the next write.

Source: `SharePartition` in apache/kafka, core; KIP-932.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from kio.schema.errors import ErrorCode

from flowlog.broker.share_partitions.persister import ACKNOWLEDGED, ARCHIVED, AVAILABLE, StateBatch
from flowlog.errors import KafkaError

from .acquiring import Delivery
from .requests import Acknowledgement, AcknowledgeType, Acquired, Acquisition, Limits, Reading
from .window import ACQUIRED, FINAL, NO_CHANGE, Run, Window

OUTCOMES: Final = {
    AcknowledgeType.GAP: ARCHIVED,
    AcknowledgeType.ACCEPT: ACKNOWLEDGED,
    AcknowledgeType.RELEASE: AVAILABLE,
    AcknowledgeType.REJECT: ARCHIVED,
}


class Part(NamedTuple):
    """A range of records with the same acknowledge type. Offsets inclusive."""

    first: int
    last: int
    type: AcknowledgeType


def checked(
    window: Window,
    member_id: str,
    acknowledgements: Sequence[Acknowledgement],
    limits: Limits,
) -> list[Part]:
    """Validate acknowledgements; return the parts to apply, from the start offset on.

    Raises:
        KafkaError: INVALID_RECORD_STATE: the member does not hold one of them, or has spoken of it
            before; INVALID_REQUEST: records that were never delivered. All of it is refused.
    """
    parts: list[Part] = []
    for acknowledgement in acknowledgements:
        if acknowledgement.last_offset < window.start_offset:
            continue
        _check_known(window, acknowledgement)
        for part in _parts(acknowledgement, window.start_offset):
            if parts and part.first <= parts[-1].last:
                raise _invalid_state("a record is acknowledged twice")
            if part.type is AcknowledgeType.RENEW and not limits.may_renew:
                raise _invalid_state("Renewing acquisition locks is not enabled for the group.")
            _check_held(window, member_id, part)
            parts.append(part)
    return parts


def held(window: Window, part: Part) -> Iterator[Run]:
    """The acquired runs of a validated part, skipping gaps."""
    return (run for run in window.cut(part.first, part.last) if run.state == ACQUIRED)


def outcome_of(run: Run, type_: AcknowledgeType, limits: Limits) -> int:
    """The run's state after the acknowledgement."""
    outcome = OUTCOMES[type_]
    return released(run, limits) if outcome == AVAILABLE else outcome


def released(run: Run, limits: Limits) -> int:
    """The state of a released record: ARCHIVED at the delivery limit, else AVAILABLE."""
    return ARCHIVED if run.delivery_count >= limits.delivery_count else AVAILABLE


def _check_known(window: Window, acknowledgement: Acknowledgement) -> None:
    if not window.runs:
        raise _invalid_state("The records are not known to be delivered.")
    if acknowledgement.last_offset >= window.end_offset:
        raise KafkaError(ErrorCode.invalid_request, "The records are past those delivered.")


def _check_held(window: Window, member_id: str, part: Part) -> None:
    for run in window.overlapping(part.first, part.last):
        if run.state == ARCHIVED and not run.was_delivered:
            continue  # a gap: any acknowledgement of it is a no-op
        if run.state != ACQUIRED:
            raise _invalid_state("The record is not acquired.")
        if run.member_id != member_id:
            raise _invalid_state("The member is not the owner of the record.")
        if run.change != NO_CHANGE:
            raise _invalid_state("An acknowledgement of the record is under way.")


def _parts(acknowledgement: Acknowledgement, start_offset: int) -> Iterator[Part]:
    """Split an acknowledgement into ranges of one type, from the start offset on."""
    first, last, types = acknowledgement
    if len(types) == 1:
        yield Part(max(first, start_offset), last, types[0])
        return
    assert len(types) == last - first + 1, "one type for each record"
    begin = max(first, start_offset)
    for offset in range(begin, last + 1):
        if offset == last or types[offset + 1 - first] is not types[offset - first]:
            yield Part(begin, offset, types[offset - first])
            begin = offset + 1


def _invalid_state(message: str) -> KafkaError:
    return KafkaError(ErrorCode.invalid_record_state, message)


class Unwritten(NamedTuple):
    """The changes of delivery state that have yet to be written, on top of the persisted state."""

    start_offset: int
    batches: tuple[StateBatch, ...]
    complete_count: int  # records from the start offset on that need no delivery any more


class SharePartition:
    """One partition as one share group sees it. Times are monotonic milliseconds.

    Invariants: a record is held by one member at most; no record leaves ACKNOWLEDGED or ARCHIVED;
    none is delivered more often than the limit; the start offset never goes back.
    """

    def __init__(self, start_offset: int, batches: Iterable[StateBatch] = ()) -> None:
        """`batches`: the persisted state batches, in ascending order."""
        self._window = Window(start_offset, batches)
        self._window.trim()
        self._written_start = start_offset  # or it is being written
        self._available_from = self._window.start_offset
        """Nothing before it is available."""
        self._changes = NO_CHANGE  # the number of the last one
        self._writing: int | None = None  # the last change of the write that is under way
        self._immediate: list[StateBatch] = []  # applied changes that are not yet written
        self._needs_full_write = False
        """Whether a write failed, perhaps partially, so the next must include the full state."""
        self._locks_end_ms: int | None = None

    @property
    def start_offset(self) -> int:
        """Delivery is complete for every record before this offset."""
        return self._window.start_offset

    @property
    def end_offset(self) -> int:
        """The next offset that no member was given yet (exclusive)."""
        return self._window.end_offset

    @property
    def runs(self) -> Sequence[Run]:
        """The runs between the start and end offsets; read-only."""
        return self._window.runs

    # Delivery.

    @property
    def fetch_offset(self) -> int:
        """Where to read next: the first released record, else the first new one."""
        found = self._window.first_available(self._available_from)
        self._available_from = self.end_offset if found is None else found
        return self._available_from

    def can_acquire(self, limits: Limits) -> bool:
        """Whether released records exist or the record lock limit leaves room for new ones."""
        return self.fetch_offset < self.end_offset or len(self._window) < limits.record_locks

    def acquire(
        self, reading: Reading, wanted: Acquisition, limits: Limits, now_ms: int
    ) -> list[Acquired]:
        """Acquire records, possibly none, from a read that starts at `fetch_offset`."""
        delivery = Delivery(self._window, reading, wanted, limits, now_ms)
        delivery.run()
        self._immediate += delivery.archived
        self._window.trim()
        if delivery.acquired:
            until_ms = now_ms + limits.lock_duration_ms
            if self._locks_end_ms is None or until_ms < self._locks_end_ms:
                self._locks_end_ms = until_ms
        return delivery.acquired

    def move_log_start(self, log_start_offset: int) -> bool:
        """Drop the records before the log start offset; return whether the start moved."""
        moved = self._window.drop_before(log_start_offset)
        self._window.trim()
        return moved

    # Members.

    def acknowledge(
        self,
        member_id: str,
        acknowledgements: Sequence[Acknowledgement],
        limits: Limits,
        now_ms: int,
    ) -> bool:
        """Register a member's acknowledgements; return whether they need a write.

        Raises:
            KafkaError: INVALID_RECORD_STATE or INVALID_REQUEST; nothing has changed then.
        """
        parts = checked(self._window, member_id, acknowledgements, limits)
        change = self._changes + 1
        for part in parts:
            for run in held(self._window, part):
                if part.type is AcknowledgeType.RENEW:
                    run.locked_until_ms = now_ms + limits.lock_duration_ms
                else:
                    run.outcome = outcome_of(run, part.type, limits)
                    run.change = change
                    self._changes = change
        return self._changes == change

    def release(self, member_id: str, limits: Limits) -> bool:
        """Release a departed member's records; return whether there were any."""
        return self._release(
            [run for run in self.runs if run.is_free and run.member_id == member_id], limits
        )

    def next_deadline_ms(self) -> int | None:
        """When the first lock may end."""
        return self._locks_end_ms

    def on_timer(self, limits: Limits, now_ms: int) -> bool:
        """Release expired locks; return whether there were any."""
        if self._locks_end_ms is None or now_ms < self._locks_end_ms:
            return False
        over = [run for run in self.runs if run.is_free and run.locked_until_ms <= now_ms]
        freed = self._release(over, limits)
        locks = (run.locked_until_ms for run in self.runs if run.is_free)
        self._locks_end_ms = min(locks, default=None)
        return freed

    def _release(self, runs: Sequence[Run], limits: Limits) -> bool:
        for run in runs:
            state = released(run, limits)
            self._immediate.append(run.batch(state))
            self._settle(run, state)
        self._window.trim()
        self._window.join()
        return bool(runs)

    # Writing.

    @property
    def has_unwritten(self) -> bool:
        """Whether `begin_write` has changes to write."""
        return (
            bool(self._immediate)
            or self._needs_full_write
            or self.start_offset > self._written_start
            or any(run.change != NO_CHANGE for run in self.runs)
        )

    def begin_write(self) -> Unwritten:
        """Start a write; return all changes that are not yet durable."""
        assert self._writing is None, "one write at a time"
        self._writing = self._changes
        changing = [run for run in self.runs if run.change != NO_CHANGE]
        settled = self._settled() if self._needs_full_write else self._immediate
        batches = (*settled, *(run.batch(run.outcome) for run in changing))
        self._immediate = []
        start_offset, complete_count = self._when_written()
        self._written_start = start_offset
        return Unwritten(start_offset, batches, complete_count)

    def _settled(self) -> list[StateBatch]:
        """State batches for all runs that are not locked or being acknowledged."""
        return [run.batch(run.state) for run in self.runs if run.state != ACQUIRED]

    def _when_written(self) -> tuple[int, int]:
        """The start offset and the count of final records after it, once all changes apply."""
        start_offset = self.start_offset
        complete_count = 0
        is_start = True
        for run in self.runs:
            state = run.state if run.change == NO_CHANGE else run.outcome
            if state in FINAL:
                if is_start:
                    start_offset = run.last + 1
                else:
                    complete_count += len(run)
            else:
                is_start = False
        return start_offset, complete_count

    def end_write(self, *, is_written: bool) -> bool:
        """Apply or roll back the write's changes; return whether records became available.

        After a failed write, members keep their records until the locks expire.
        """
        assert self._writing is not None, "no write was begun"
        last = self._writing
        self._writing = None
        freed = False
        self._needs_full_write = not is_written
        for run in self.runs:
            if NO_CHANGE < run.change <= last:
                if is_written:
                    self._settle(run, run.outcome)
                    freed |= run.is_available
                else:
                    self._roll_back(run)
        self._window.trim()
        self._window.join()
        return freed

    def _roll_back(self, run: Run) -> None:
        assert run.state == ACQUIRED, run
        run.change = NO_CHANGE
        run.outcome = AVAILABLE
        until_ms = run.locked_until_ms
        if self._locks_end_ms is None or until_ms < self._locks_end_ms:
            self._locks_end_ms = until_ms

    # Internals.

    def _settle(self, run: Run, state: int) -> None:
        run.settle(state)
        if state == AVAILABLE:
            self._available_from = min(self._available_from, run.first)
