"""Version numbers of stored data, so that no release misreads what a later one has written.

They cover commit metadata, app definitions, changelogs, watermarks, control logs and
local stores.

Data without a number has format 2, except the commits that `first_format` recognizes. A release that
changes any of these formats raises `FORMAT`, and adds a migration to `control/startup/upgrade`. A new
field that earlier releases may ignore is not such a change.

A new form beside the earlier one needs no migration. It gets the next number here, which becomes
`NEWEST_FORMAT`, and a worker writes it only while `FormatGate.allows` that number.
"""

from __future__ import annotations

from typing import Final

from flowlog.streams.errors import StateError

FORMAT: Final = 2
EXTENDED_FORMAT: Final = 3
"""Of commits and small logs, only where a release of format 2 would misread the app: it has migrations,
scans of rows, erasures, a placement, or a version with kept stores or deferred records."""
DUE_FORMAT: Final = 4
"""Of commits, only while a step owes results: an earlier release would never emit them."""
LAYOUT_FORMAT: Final = 5
"""Of commits, while the app's stores may have packs of a join, sessions by their start, or panes."""
PACKED_FORMAT: Final = 6
"""Of commits, once repartition topics may have partial aggregates, sorters may store packs, and long
commits may be compressed."""
CALLS_FORMAT: Final = 7
"""Of commits, once they may pass records whose calls are open: an earlier release would never make those."""
VIEWS_FORMAT: Final = 8
"""Of the commits of an app with gathered views, whose long commits abbreviate their names.

Such a view does not wait for this format. Until it begins, the facts in the app's definition keep an
earlier release from the view's state."""
SHARED_MESSAGES_FORMAT: Final = 9
"""Of commits, once the waiting records of one message may store it only once: an earlier release would
write their dead letters without it."""
OUTBOX_FORMAT: Final = 10
"""Of the commits of an app with aggregates, once its async steps may have tasks of their own, and `ctx.id` may
go by the event: an earlier release would make their calls in the aggregate's task, with other ids."""
TRANSACTIONS_FORMAT: Final = 11
"""Of the commits of an app whose gathered views read a database, once rows may wait for the rest of their
transactions: an earlier release would pass on later rows before them."""
NEWEST_FORMAT: Final = TRANSACTIONS_FORMAT
"""The highest that this release reads in a commit."""
UNNUMBERED: Final = 2
"""The format of data that has no number."""


class NewerFormatError(StateError):
    """The error for data that a later release has written in a newer format."""

    def __init__(self, what: str, found: int | str, newest: int = FORMAT) -> None:
        super().__init__(
            f"{what} has format {found}, and this release of flowlog reads formats up to {newest}",
            code="NEWER_FORMAT",
            hint="run the release that wrote it, or a later one; the data is unchanged",
        )


def check_format(found: int | str, what: str, newest: int = FORMAT) -> None:
    """Raises NewerFormatError unless this release reads that format."""
    if not str(found).isdecimal() or int(found) > newest:
        raise NewerFormatError(what, found, newest)
