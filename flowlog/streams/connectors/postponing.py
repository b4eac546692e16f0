"""The protocol for sinks that postpone a row which breaks a unique constraint.

Such a row has to wait for the change of another key.

The row waits in the target, in the transaction that moves the offset. If its partition waited
instead, it could hold up the very change that makes room. The two halves of a swap may also be on
different workers, and must commit together. Deleting the other row would cascade to its children,
and lose the columns that the sink does not write.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Protocol, runtime_checkable

from .protocols import BadRowError, SinkBatch, SinkRow


class RowConflictError(BadRowError):
    """The error for a row whose value must be unique, but is in another row of the target."""


@runtime_checkable
class PostponingWriter(Protocol):
    """An open sink that keeps the records of postponed rows in its target, where all workers find
    them.

    A record is opaque to the writer. Any later change of its key discards it.
    """

    def write_or_postpone(self, batch: SinkBatch, records: Sequence[bytes]) -> None:
        """Like `write`, but store the record of each row that is refused.

        `records` match the rows. If there are none, a refused row raises BadRowError.
        """
        ...

    def retry_postponed(
        self, row_of: Callable[[bytes], SinkRow], *, is_last_try: bool = False
    ) -> Mapping[bytes, str]:
        """Write the postponed rows of all partitions that fit now. Return the others, with reasons.

        `row_of` may raise BadRowError. A row without a value was erased, and is discarded.
        `is_last_try`: the sink has written all changes that could make room.
        """
        ...

    def discard_postponed(self, records: Collection[bytes]) -> None:
        """Give up on records that the last `retry_postponed` has returned."""
        ...
