"""SQL sink: checks that an existing table fits a sink's rows, for a worker and for `flowlog doctor`."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from flowlog.io.writing.columns import Column
from flowlog.io.writing.target_rules import MARKED, TargetRules
from flowlog.streams.connectors.protocols import ConnectorError

from .dialect import Convert, Dialect, Found, Target, UniqueIndex
from .own_tables import OFFSETS_TABLE


def columns_to_add(target: Target, found: Sequence[Found]) -> list[Column]:
    """The columns that `add_columns=True` adds.

    A key's column is never added, because the existing rows would have no key.
    """
    names = {column.name for column in found}
    addable = target.layout.columns[target.layout.key_count :] if target.adds_columns else ()
    return [column for column in addable if column.name not in names]


def check_key(target: Target, indexes: Sequence[UniqueIndex]) -> None:
    """Raises ConnectorError if rows are upserted, but their key is not unique in the table."""
    if target.is_keyed and not any(map(target.is_key_index, indexes)):
        raise ConnectorError(
            f"table {target.quoted} has no primary key or unique index on"
            f" ({', '.join(target.key_names)})",
            hint="add one, or name the columns of its primary key with key=",
        )


def converters_for(
    target: Target,
    dialect: Dialect,
    found: Sequence[Found],
    *,
    rules: TargetRules,
    added: Sequence[Column] = (),
) -> list[tuple[int, Convert]]:
    """The converters of the columns, each with its place in a row.

    Raises ConnectorError unless the table has a fitting column for each that is not to be added.
    """
    table = f"table {target.quoted}"
    if not found:
        raise ConnectorError(
            f"{table} is gone, but {OFFSETS_TABLE} says that rows were written to it",
            hint="restore it, or write it anew with flowlog sink resync",
        )
    types = {existing.name: existing.type for existing in found}
    converters = []
    for place, column in enumerate(target.layout.columns):
        if column in added:
            continue
        needed = dialect.column_type(column)
        if column.name not in types:
            other = "name the key's column with key=" if column.is_key else "pass add_columns=True"
            raise ConnectorError(
                f"{table} has no column {column.name!r}",
                hint="if the field was renamed, rename the column too;"
                f" otherwise add it with the type {needed}, or {other}",
            )
        try:
            convert = _converter(dialect, column, types[column.name], rules)
        except TypeError:
            raise ConnectorError(
                f"column {column.name!r} of {table} is {types[column.name]}, which cannot hold"
                f" {column.kind} values exactly",
                hint=f"change its type to {needed}",
            ) from None
        if convert is not None:
            converters.append((place, convert))
    check_required(target, dialect, found)
    return converters


def check_required(target: Target, dialect: Dialect, found: Sequence[Found]) -> None:
    """Raises ConnectorError if one of these columns needs a value, and the sink writes none."""
    if required := [
        existing for existing in found if existing.is_required and existing.name not in target.names
    ]:
        raise ConnectorError(
            f"column {required[0].name!r} of table {target.quoted} needs a value, but the rows have"
            " no such field",
            hint="if the field was renamed, rename the column too; if the column is yours, give it a"
            " default; if it is no longer needed, run:"
            f" {'; '.join(map(dialect.retiring_statement, required))}",
        )


def can_hold(dialect: Dialect, column: Column, column_type: str) -> bool:
    """Whether a column of this type takes the values exactly."""
    try:
        _converter(dialect, column, column_type, MARKED)
    except TypeError:
        return False
    return True


def _converter(
    dialect: Dialect, column: Column, column_type: str, rules: TargetRules
) -> Convert | None:
    """The converter of one column.

    A text column may fit both forms of a column. It then keeps the form that its rows have.
    """
    plain = column.plain()
    first, second = (plain, column) if rules.prefers_plain_columns else (column, plain)
    with suppress(TypeError):
        return dialect.converter(first, column_type, rules.to_utc)
    return dialect.converter(second, column_type, rules.to_utc)
