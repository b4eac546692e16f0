"""Runs the records of a database one transaction at a time, and notes which rows each has sent to the views.

A table emits one update for all changes of a key in a commit. That would merge two transactions, of which
the views may get only the first. So the tables on the way to the views are flushed after each transaction.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from itertools import groupby
from typing import Any, Final
from zlib import crc32

from flowlog.streams.log_positions import parse_position, position_text
from flowlog.streams.runtime.results.commit_batch_writer import UNKNOWN_ORIGIN, Origin
from flowlog.streams.runtime.results.outputs import Outputs

from .stages import OperatorStage

KEYS_MAX: Final = 100
"""The rows of a larger transaction do not list its keys."""


class TransactionInput:
    """The part of a `Pipeline` that runs the topic of one `TransactionalSource`."""

    def __init__(
        self,
        outputs: Outputs,
        exchanges: Collection[str],
        tables: Sequence[OperatorStage],
        time_of: Callable[[OperatorStage], int],
    ) -> None:
        """`tables`: those between the topic and its `exchanges`, in order. `time_of` gives their stream time."""
        self._outputs = outputs
        self._exchanges = exchanges
        self._tables = tables
        self._time_of = time_of

    def run(self, messages: Sequence[Any], run_steps: Callable[[Sequence[Any]], None]) -> None:
        """Process these messages with `run_steps`."""
        if any(table.operator.dirty_count() for table in self._tables):
            self._flush_tables()  # A job has changed them.
        self._outputs.note_origin(self._exchanges, UNKNOWN_ORIGIN)
        for text, same in groupby(messages, position_text):
            run_steps(transaction := list(same))
            self._flush_tables()
            origin = Origin(parse_position(text), self._keys_of(transaction))
            self._outputs.note_origin(self._exchanges, origin)

    def _flush_tables(self) -> None:
        for table in self._tables:
            if any(table.inputs):
                table.process(self._time_of(table))
            table.flush_early()

    def _keys_of(self, messages: Sequence[Any]) -> tuple[int, ...] | None:
        if not self._tables:
            return ()  # The records of a stream replace no others.
        if len(messages) > KEYS_MAX:
            return None
        return tuple([crc32(message.key() or b"") for message in messages])
