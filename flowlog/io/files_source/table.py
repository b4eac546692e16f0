"""File source: computes the updates and deletes that make a table match its files after an edit.

A file's *stamp* is its size and its times, which change when the file does.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final

from flowlog.base.text_values import plural
from flowlog.io.reading.file_problems import log
from flowlog.streams.connectors.corrections import SourceTable
from flowlog.streams.connectors.protocols import BadRow, ConnectorError

from .open_file import OpenFile, Reading, explained_errors
from .positions import FoundFile, Position

_KEPT: Final = (
    "%s was saved, but the table keeps %s that none of its files has. They may come from a file that"
    " was moved away, or from another program. To delete such a key, send it without a value"
)


class FileTable:
    """A comparison of a table with the rows of its files, which gives the table's changes.

    files: the path and the stamp of each file, by name and in order.
    saved: the names of the files that were saved with other rows.
    positions, bad_rows: of the saved files, after `changes`.
    """

    def __init__(
        self,
        reading: Reading,
        table: SourceTable,
        files: Mapping[str, FoundFile],
        saved: Collection[str],
    ) -> None:
        self._reading = reading
        self._table = table
        self._files = files
        self._saved = saved
        self.positions: dict[str, Position] = {}
        self.bad_rows: list[BadRow] = []

    def changes(self, own_count: int) -> list[Any]:
        """The updates and the deletes. Raises as `OpenFile`, and ConnectorError for a bad save.

        `own_count`: how many rows the files had before. A table with more has rows from elsewhere.
        """
        change = self._table.change_to(self._records())
        if change.deletes and change.key_count > own_count:
            log.warning(_KEPT, min(self._saved), plural(len(change.deletes), "key"))
            return list(change.updates)
        return [*change.updates, *change.deletes]

    def _records(self) -> Iterator[Any]:
        for name, (path, stamp) in self._files.items():
            with open(path, "rb") as file, explained_errors(file, name, stamp):
                opened = OpenFile(self._reading, file, name, stamp)
                position = None
                while position is None or not position.is_done:
                    records, bad_rows, position = opened.take()
                    yield from records
                    if name in self._saved:
                        self._note(name, position, bad_rows)

    def _note(self, name: str, position: Position, bad_rows: list[BadRow]) -> None:
        if bad_rows and self._table.stops_at_bad_rows:
            raise ConnectorError(f"{bad_rows[0].place}: {bad_rows[0].error}")
        if not position.rows:
            raise ConnectorError(f"{name} has no rows, so it may be half written")
        self.positions[name] = position
        self.bad_rows += bad_rows
