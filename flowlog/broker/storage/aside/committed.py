"""Reads, for export, the set-aside batches that a `read_committed` consumer would have got.

Records are *set aside*, and not deleted, if the leader's log lacks them and they may be the last copy.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from flowlog.broker.storage.files.file_system import ReadableFiles
from flowlog.records.batch import RecordBatchView
from flowlog.records.markers import ControlType, read_end_marker

from .folder import Aside, read_batches


class CommittedBatches:
    """A reader of one set-aside folder's committed batches, which counts what it leaves out.

    Raises OSError.
    """

    def __init__(self, files: ReadableFiles, aside: Aside, others: Sequence[Aside]) -> None:
        """`others`: a tail may be set aside in steps, and its markers lie in a later part."""
        self._files = files
        self._aside = aside
        self._others = others
        self.aborted_count = self.undecided_count = 0
        """Records of aborted transactions, and of those whose marker is not here."""
        self.missing_count = 0
        """Offsets in no intact batch: they are damaged, or were compacted."""

    def read(self, *, with_undecided: bool) -> Iterator[RecordBatchView]:
        """The batches with data. The first may begin before the folder's start offset."""
        outcomes = self._outcomes()
        begun: dict[int, int] = {}
        next_offset = self._aside.start_offset
        for batch in read_batches(self._files, self._aside):
            self.missing_count += max(0, batch.base_offset - next_offset)
            next_offset = batch.next_offset
            if batch.is_control:
                begun.pop(batch.producer_id, None)
                continue
            outcome: ControlType | None = ControlType.COMMIT
            if batch.is_transactional:
                outcome = outcomes.get(begun.setdefault(batch.producer_id, batch.base_offset))
            if outcome is ControlType.ABORT:
                self.aborted_count += batch.record_count
                continue
            if outcome is None:
                self.undecided_count += batch.record_count
            if outcome is not None or with_undecided:
                yield batch
        self.missing_count += max(0, self._aside.end_offset - next_offset)

    def _outcomes(self) -> dict[int, ControlType]:
        """How transactions ended, by their first offset here.

        A gap leaves the open ones undecided: it may hide their marker, and the next marker may be
        another transaction's.
        """
        outcomes: dict[int, ControlType] = {}
        begun: dict[int, int] = {}
        in_doubt: set[int] = set()
        next_offset = self._aside.start_offset
        for batch in self._with_later_parts():
            if batch.base_offset > next_offset:
                in_doubt.update(begun.values())
            next_offset = batch.next_offset
            if batch.is_control:
                first = begun.pop(batch.producer_id, None)
                marker = read_end_marker(batch)
                if first is not None and first not in in_doubt and marker is not None:
                    outcomes[first] = marker.type
            elif batch.is_transactional:
                begun.setdefault(batch.producer_id, batch.base_offset)
        return outcomes

    def _with_later_parts(self) -> Iterator[RecordBatchView]:
        part: Aside | None = self._aside
        while part is not None:
            yield from read_batches(self._files, part)
            following = [other for other in self._others if _continues(part, other)]
            part = following[0] if len(following) == 1 else None


def _continues(part: Aside, other: Aside) -> bool:
    """Whether `other` was cut from the same log, right behind `part`."""
    last_offset = part.end_offset - 1
    return (
        (other.topic_id, other.partition) == (part.topic_id, part.partition)
        and part.end_offset == other.start_offset < other.end_offset
        and other.epoch_of(last_offset) == part.epoch_of(last_offset)
    )
