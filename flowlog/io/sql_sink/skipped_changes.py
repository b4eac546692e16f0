"""SQL sink: tells a trigger that drops a change from a trigger that stores the change in another way."""

from __future__ import annotations

import logging
from typing import Final, NamedTuple

from flowlog.base.logs import RARELY
from flowlog.streams.connectors.protocols import BadRowError

log: Final = logging.getLogger("flowlog.io")


class SkippedChanges(NamedTuple):
    """The row counts of one statement, which show whether a trigger has dropped a change.

    skipped: its changes that the table does not show.
    reported: the rows that the statement has changed itself.
    written: the rows that triggers and rules have changed meanwhile, in any table.
    """

    skipped: int
    reported: int
    written: int

    @property
    def are_stored(self) -> bool:
        """Whether triggers have stored the skipped changes.

        False in doubt. The worker then halves the batch, and a single change leaves no doubt.
        """
        if not self.skipped:
            return True
        if not self.reported:
            return self.written > 0 and self.written % self.skipped == 0
        # An audit trigger writes the same number of rows for each reported row.
        return self.written == self.skipped and self.written % self.reported != 0

    def check(self, table: str, what: str, *, may_skip: bool) -> None:
        """Raise BadRowError if a trigger has dropped a change. With `may_skip`, that is only a warning."""
        if self.are_stored:
            return
        if not may_skip:
            raise BadRowError(f"a trigger of table {table} has skipped the {what}")
        log.warning("a trigger of table %s may have dropped a %s", table, what, extra=RARELY)
