"""SQL sink: replaces the rows that an earlier run has left in a table with the new results.

Before the sinks write, it alters the table to fit them and deletes their offsets. Afterwards it
deletes the rows that were not written again. All of that happens within a staged output.

The record in `offsets` says what is the sinks' own: some columns, and a count of rows. Whatever else
the replacement destroys is among its `Losses`, which need the user's word.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator
from typing import NoReturn

import sqlalchemy as sa

from flowlog.base.text_values import plural
from flowlog.streams.connectors.clearing import Losses
from flowlog.streams.connectors.protocols import ConnectorError

from .altering import OwnColumns, TableAlteration
from .dialect import Dialect, TableChange, Target, execute
from .offsets import CHECKSUM_OF, FORMAT_MARK, StoredOffsets
from .other_values import OtherValues
from .own_tables import exists, keys_table, postponed_table
from .stale_rows import StaleRows, find_stale_rows
from .table_checks import check_key
from .target_rows import count_rows, delete_rows, has_rows, table_of


class Replacement:
    """The replacement of one table's rows, by all the sinks that write it.

    confirm: see `AskingStagedOutput`.
    replaced_ids: see `ClearableSink.stage_output`; None while no sink has asked for the replacement.
    stale: set by `begin`, if the table has rows then that the results can keep.
    """

    def __init__(self, target: Target, dialect: Dialect) -> None:
        """`target` and `dialect` are those of the first sink."""
        self.target = target
        self.confirm: Callable[[Losses], None] = self._refuse
        self.replaced_ids: set[str] | None = None
        self.stale: StaleRows | None = None
        self._dialect = dialect
        self._sinks: list[tuple[Target, Dialect]] = []
        self._earlier_count = 0
        self._recorded_count: int | None = 0
        """How many of the earlier rows are the sinks' own; None if that is unknown."""
        self._losses_at_start = Losses()

    def add_sink(
        self, target: Target, dialect: Dialect, replaced_ids: Collection[str] | None
    ) -> None:
        self._sinks.append((target, dialect))
        if replaced_ids is not None:
            self.replaced_ids = {*(self.replaced_ids or ()), *replaced_ids}

    def alter(self, connection: sa.Connection) -> None:
        """Make the table fit its sinks. One that no sink has ever opened is left as it is.

        It asks first, because MySQL commits each ALTER TABLE, and all that came before it.
        """
        offsets = StoredOffsets(connection, self.target, "")
        if not (exists(connection, offsets.table) and offsets.sinks()):
            return
        if not exists(connection, table_of(self.target)):
            self._forget_sinks(connection, is_filled=False)
            return
        self._respell_columns(connection, offsets)
        own = self._own_columns(connection)
        if risks := tuple(self._column_risks(connection, own)):
            self.confirm(Losses(risks=risks))
        for target, dialect in self._sinks:
            alteration = TableAlteration(connection, dialect, target, own)
            if (change := alteration.plan()) is None:
                continue
            if losses := self._losses_of(connection, change, own):
                self.confirm(losses)
            alteration.apply(change)
            if not has_rows(connection, target):
                offsets.set_row_count(0)

    def begin(self, connection: sa.Connection) -> None:
        """Let the sinks open as new ones. Call `alter` first."""
        target = self.target
        dialect = self._dialect
        if not exists(connection, table_of(target)):
            self._forget_sinks(connection, is_filled=False)
            return
        own = self._own_columns(connection)
        self._count_rows(connection)
        self._forget_sinks(connection, is_filled=self._earlier_count > 0)
        self._empty_retired_columns(connection, own)
        if not self._earlier_count:
            return
        check_key(target, dialect.unique_indexes(connection))
        others = OtherValues(connection, dialect, target, own.needed)
        self.stale = find_stale_rows(connection, self._sinks, others)
        if self.stale is None:
            unmatched = Counter(dict.fromkeys(others.unmatched_reasons, self._earlier_count))
            self._losses_at_start = self._losses(self._earlier_count, others.in_table() + unmatched)
            delete_rows(connection, target)

    def end(self, connection: sa.Connection) -> None:
        """Delete the rows that the sinks have not written again, and count the others as theirs."""
        if self.stale is None:
            return
        self.stale.delete()
        offsets = StoredOffsets(connection, self.target, "")
        if exists(connection, offsets.table) and (new_count := offsets.row_count()) is not None:
            # The table may have more rows, which others have just added, or fewer by a trigger.
            own_count = max(0, self._earlier_count + new_count - self.stale.deleted_count)
            offsets.set_row_count(min(own_count, count_rows(connection, self.target)))

    def losses(self) -> Losses:
        """What has gone with the deleted rows."""
        if self.stale is None:
            return self._losses_at_start
        return self._losses(self.stale.deleted_count, self.stale.lost_values())

    def referring_tables(self, connection: sa.Connection) -> Collection[str]:
        return self._dialect.referring_tables(connection) if self.stale else ()

    def _own_columns(self, connection: sa.Connection) -> OwnColumns:
        needed = {name for target, _ in self._sinks for name in target.names}
        offsets = StoredOffsets(connection, self.target, "")
        if not exists(connection, offsets.table):
            return OwnColumns({}, (), needed)
        return OwnColumns(offsets.column_roles(), offsets.emptied_columns(), needed)

    def _respell_columns(self, connection: sa.Connection, offsets: StoredOffsets) -> None:
        """Rename the columns whose fields have changed only in case. No second one could be added."""
        for target, dialect in self._sinks:
            alteration = TableAlteration(connection, dialect, target, self._own_columns(connection))
            for old_name, new_name in alteration.respelled_columns().items():
                alteration.rename(old_name, new_name)
                offsets.rename_column(old_name, new_name)

    def _column_risks(self, connection: sa.Connection, own: OwnColumns) -> Iterator[str]:
        """The risks of beginning to write a column, and of emptying one."""
        target = self.target
        dialect = self._dialect
        for column in dialect.columns(connection):
            is_taken = column.name in own.needed and column.name not in own.written
            if is_taken and (count := count_rows(connection, target, dialect.has_value(column))):
                yield (
                    f"overwrite {plural(count, 'value')} in {column.name!r} of table"
                    f" {target.quoted} that flowlog has not written"
                )
        for key in dialect.foreign_keys(connection) if own.retired else ():
            for name in sorted(own.retired.intersection(key.referred_columns)):
                yield f"empty {name!r} of table {target.quoted}, to which {key.table} refers"

    def _losses_of(self, connection: sa.Connection, change: TableChange, own: OwnColumns) -> Losses:
        """What an alteration destroys. Another type or key reaches the rows of others too."""
        if change.new_key is None and not change.redefined:
            return Losses()
        self._count_rows(connection)
        if change.new_key is None:
            return self._losses(self._earlier_count, Counter(), verb="overwrite")
        others = OtherValues(connection, self._dialect, self.target, {*own.written, *own.needed})
        return self._losses(self._earlier_count, others.in_table())

    def _count_rows(self, connection: sa.Connection) -> None:
        offsets = StoredOffsets(connection, self.target, "")
        self._recorded_count = offsets.row_count() if exists(connection, offsets.table) else None
        self._earlier_count = count_rows(connection, self.target)

    def _losses(self, row_count: int, reasons: Counter[str], *, verb: str = "delete") -> Losses:
        """The losses if so many earlier rows go. Any of them may be one that others have added."""
        if not row_count:
            return Losses()
        added_count = 0
        if self._recorded_count is None:
            reasons = reasons + Counter({"that flowlog has not recorded as its own": row_count})
        else:
            added_count = max(0, self._earlier_count - self._recorded_count)
        risks = (
            f"{verb} {plural(count, 'row')} of table {self.target.quoted} {reason}"
            for reason, count in sorted(reasons.items())
        )
        return Losses(added_count, tuple(risks))

    def _refuse(self, losses: Losses) -> NoReturn:
        risks = losses.risks or [f"delete rows that others have added to {self.target.quoted}"]
        raise ConnectorError(f"replacing the rows would {'; '.join(risks)}")

    def _empty_retired_columns(self, connection: sa.Connection, own: OwnColumns) -> None:
        """Remove the earlier results from the columns of removed fields, and record that."""
        found = self._dialect.columns(connection)
        if retired := [column for column in found if column.name in own.retired]:
            changes = ", ".join(map(self._dialect.emptying, retired))
            execute(connection, f"UPDATE {self.target.quoted} SET {changes}")
        offsets = StoredOffsets(connection, self.target, "")
        if exists(connection, offsets.table):
            unused = own.declared.intersection(column.name for column in found)
            offsets.forget_columns(emptied=unused.difference(own.needed))

    def _forget_sinks(self, connection: sa.Connection, *, is_filled: bool) -> None:
        """Delete what the sinks have noted about the earlier rows."""
        target = self.target
        replaced_ids = self.replaced_ids or set()
        offsets = StoredOffsets(connection, target, "")
        if not exists(connection, offsets.table):
            return
        ids = offsets.sinks() - {FORMAT_MARK}
        # The offsets of other sinks stay true as long as none of their rows is deleted.
        keeps_others = not is_filled and bool(ids - replaced_ids)
        if keeps_others:
            ids = replaced_ids
        names = [*ids, *(CHECKSUM_OF + sink_id for sink_id in ids)]
        for table in offsets.table, postponed_table(target.schema):
            if exists(connection, table):
                is_theirs = (table.c.table_name == target.name) & table.c.sink.in_(names)
                connection.execute(table.delete().where(is_theirs))
        offsets.set_row_count(0)
        keys = keys_table(target.schema)
        if not keeps_others and exists(connection, keys):
            connection.execute(keys.delete().where(keys.c.table_name == target.name))
