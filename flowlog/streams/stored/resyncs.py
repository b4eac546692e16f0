"""The stored form of *resyncs*: requests to write a table's rows to its outputs again.

`control.logs.resync` has the topic that holds them.
"""

from __future__ import annotations

from typing import Literal

import msgspec

from flowlog.streams.operators.joins.foreign_key_join import result_key
from flowlog.streams.windows.keys import SPAN_BYTES, START_BYTES, SUFFIX_BYTES, WINDOWS_END

from .changelog import INPUTS_KEY

RowLayout = Literal["keyed", "foreign key", "grid", "session", "sliding"]
"""How the records of a changelog hold a table's rows."""


class EarlierTable(msgspec.Struct, frozen=True, omit_defaults=True):
    """The table of another version of the app, whose rows the outputs have now.

    is_comparable: equal states give equal rows in the outputs, so these need not be written.
    has_other_windows: the size of the windows has changed.
    closed_at_ms: with `emit="close"`, the stream time of each partition when that version stopped.
    """

    changelog: str
    layout: RowLayout
    is_comparable: bool = True
    has_other_windows: bool = False
    closed_at_ms: dict[int, int] = {}


class Resync(msgspec.Struct, frozen=True, omit_defaults=True):
    """A request that the tasks write a table's rows to its outputs again.

    topics: only these outputs; all if empty. A sink's is `DeclaredSink.topic`.
    earlier: write only the rows that differ from this table's, and delete those that are gone.
    id, number: set by `request_resyncs`. The numbers increase, even if the log is deleted.
    """

    table: str
    topics: tuple[str, ...] = ()
    earlier: EarlierTable | None = None
    id: str = ""
    number: int = 0


def emitted_key(key: bytes | None, layout: RowLayout) -> bytes | None:
    """The key in the outputs for one in a changelog; None if the record is no row."""
    if key is None or key == INPUTS_KEY:
        return None
    if layout == "keyed":
        return key
    if layout == "foreign key":
        head = result_key(b"")
        return key[len(head) :] if key.startswith(head) else None
    if key[-SUFFIX_BYTES if layout == "grid" else -SPAN_BYTES] >= WINDOWS_END[0]:
        return None
    if layout == "grid":
        return key[: START_BYTES - SUFFIX_BYTES]
    return key if layout == "session" else key[:-SPAN_BYTES] + key[-START_BYTES:]
