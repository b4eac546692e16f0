"""SQL sink: finds the values that would go with a table's rows, and are not recorded as a sink's own.

They are in other people's columns, and in the rows of tables whose foreign keys cascade. A default
is nobody's value. An id or a time that the database has generated goes with a row that the results no
longer have, but is lost if an unchanged row is inserted again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence

import sqlalchemy as sa

from .dialect import Dialect, ForeignKey, Row, Target, look_up, quoted
from .target_rows import count_rows


class OtherValues:
    """A search for the values in and around a table's rows that belong to others.

    It names each kind by a *reason*, which completes the words "delete 3 rows of the table".

    unmatched_reasons: those for an unchanged row that is deleted and inserted again.
    are_possible: the table has other columns, or foreign keys refer to it.
    """

    def __init__(
        self,
        connection: sa.Connection,
        dialect: Dialect,
        target: Target,
        own_names: Collection[str],
    ) -> None:
        self._connection = connection
        self._target = target
        found = dialect.columns(connection)
        keys = dialect.foreign_keys(connection)
        others = [
            column for column in found if not (column.name in own_names or column.is_computed)
        ]
        self.are_possible = bool(others or keys)
        self.unmatched_reasons = [
            f"that it cannot match with the results, with their values in {column.name!r}"
            for column in others
            if column.is_generated
        ]
        self._conditions = [
            (f"with values in {column.name!r}", dialect.has_value(column))
            for column in others
            if not column.is_generated
        ]
        self._conditions += [self._referred_by(key) for key in keys if key.cascades]

    def in_rows(self, id_names: Sequence[str], ids: Sequence[Row]) -> dict[Row, set[str]]:
        """The reasons of each of these rows."""
        reasons = {row_id: set[str]() for row_id in ids}
        if not self._conditions:
            return reasons
        flags = ", ".join(f"CASE WHEN {test} THEN 1 ELSE 0 END" for _, test in self._conditions)
        for position, row in look_up(self._connection, self._target, id_names, ids, flags).items():
            pairs = zip(self._conditions, row, strict=True)
            reasons[ids[position]] = {reason for (reason, _), is_met in pairs if is_met}
        return reasons

    def in_table(self) -> Counter[str]:
        """For each reason, how many of all rows have it."""
        counts = Counter[str]()
        for reason, test in self._conditions:
            counts |= Counter({reason: count_rows(self._connection, self._target, test)})
        return counts

    def _referred_by(self, key: ForeignKey) -> tuple[str, str]:
        if not key.is_readable:
            return f"and any rows of {key.table} that refer to them, which it may not read", "1 = 1"
        same = " AND ".join(
            f"flowlog_referring.{quoted(name)} = {self._target.quoted}.{quoted(referred)}"
            for name, referred in zip(key.columns, key.referred_columns, strict=True)
        )
        test = f"EXISTS (SELECT 1 FROM {key.quoted} flowlog_referring WHERE {same})"
        return f"to which rows of {key.table} refer, and delete or change those", test
