"""`flowlog export` to CSV: keeps the rows on disk until all columns for the header are known."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain
from typing import IO, Final

import msgspec

from flowlog.base.csv_lines import Texts
from flowlog.cli.common.export_rows import Row, column_texts
from flowlog.errors import FlowlogError

COLUMNS_MAX: Final = 16_384  # as many as a spreadsheet has
_CELLS_MAX: Final = 20_000
"""How many cells are handled at a time, so that they stay in the processor's cache."""


class ColumnSpool:
    """A buffer that keeps an export's rows in a file, as columns of text."""

    def __init__(self, file: IO[bytes], first: Sequence[str]) -> None:
        """`first`: columns that exist even without rows."""
        self.names = dict.fromkeys(first)
        self.read_count = 0
        self._file = file

    def add(self, rows: list[Row]) -> None:
        """Append rows to the file. Raises FlowlogError if there are too many columns."""
        names = dict.fromkeys(chain.from_iterable(rows))
        self.names |= names
        if len(self.names) > COLUMNS_MAX:
            raise FlowlogError(
                f"the values have over {COLUMNS_MAX:,} different fields",
                code="TOO_MANY_COLUMNS",
                hint="export to JSON Lines",
            )
        for part in self._parts(len(rows)):
            part_rows = rows[part]
            data = msgspec.msgpack.encode(
                (len(part_rows), {name: column_texts(part_rows, name) for name in names})
            )
            self._file.write(len(data).to_bytes(4) + data)

    def batches(self) -> Iterator[list[Texts]]:
        """Read the rows back in batches, each with a column for each of `names`."""
        self._file.seek(0)
        while size_bytes := int.from_bytes(self._file.read(4)):
            count, columns = msgspec.msgpack.decode(self._file.read(size_bytes))
            nulls = [None] * count
            for part in self._parts(count):
                yield [columns.get(name, nulls)[part] for name in self.names]
            self.read_count += count

    def _parts(self, count: int) -> list[slice]:
        step = max(32, _CELLS_MAX // max(1, len(self.names)))
        return [slice(start, start + step) for start in range(0, count, step)]
