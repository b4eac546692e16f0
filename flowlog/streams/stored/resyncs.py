"""The requests in an app's resync log; see `control.resync`."""

from __future__ import annotations

from typing import Literal

import msgspec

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
