"""What flows between the steps of a task: plain tuples, one per record, in lists."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, Literal

Row = tuple[bytes | None, Any, int, Any, int]
"""Key bytes, value, timestamp in ms, the message it came from (None: a table's update), and the
task's stream time in ms including this record."""

Record = tuple[bytes | None, Any, int, Any, int, Any]
"""A `Row` plus headers."""

ROW_KEY: Final = 0
ROW_VALUE: Final = 1
ROW_TIMESTAMP: Final = 2
ROW_MESSAGE: Final = 3
ROW_STREAM_TIME: Final = 4
ROW_HEADERS: Final = 5


OnFailure = Callable[[Exception, Row | Record], None]
"""Called with a row whose function raised; returns to skip the row, or raises to stop."""

OnRetraction = Callable[[bytes, bytes, int], None]
"""Called with the key, the identity and the count of a changing row that had failed, and is retracted."""

Joined = tuple[bytes | None, Any, int, Any, int, None]
"""A `Record` that a join emits: it has no headers."""

Lookup = Callable[[bytes], tuple[Any, int]]
"""A table's `value_of`: from key bytes to the value (None: there is none) and its timestamp in ms
(-1: never seen). Changes that are not committed yet are seen."""

How = Literal["inner", "left", "outer"]

LEFT: Final = 0
RIGHT: Final = 1


def is_table_update(row: Row | Record) -> bool:
    """Whether a table has emitted the row, so that no single message is its cause."""
    return row[ROW_MESSAGE] is None


def with_value(row: Row | Record, value: Any) -> Any:
    """The same kind of row with another value."""
    return row[ROW_KEY], value, *row[ROW_TIMESTAMP:]
