"""What a sink's writer implements if a row may have to wait for the change of another key.

See docs/decisions/0135-postponed-rows.md.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Protocol, runtime_checkable

from .protocols import BadRowError, SinkBatch, SinkRow


class RowConflictError(BadRowError):
    """Another row of the target has a value that must be unique."""


@runtime_checkable
class PostponingWriter(Protocol):
    """It keeps the records of postponed rows in its target, where all workers find them.

    A record is opaque to the writer. Any later change of its key discards it.
    """

    def write_or_postpone(self, batch: SinkBatch, records: Sequence[bytes]) -> None:
        """Like `write`, but store the record of each row that is refused.

        `records` match the rows. If there are none, a refused row raises BadRowError.
        """
        ...

    def retry_postponed(self, row_of: Callable[[bytes], SinkRow]) -> Mapping[bytes, str]:
        """Write the postponed rows of all partitions that fit now. Return the others, with reasons.

        `row_of` may raise BadRowError. A row without a value was erased, and is discarded.
        """
        ...

    def discard_postponed(self, records: Collection[bytes]) -> None:
        """Give up on records that the last `retry_postponed` has returned."""
        ...
