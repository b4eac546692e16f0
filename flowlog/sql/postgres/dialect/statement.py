"""The entry point for translating a client's statement from PostgreSQL's SQL to DuckDB's.

It supplies the types of the tables and parameters, caches translations, and rewords DuckDB's
errors. A topic's columns may come from a *sample* of its records; if they do not fit, it reads
more.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, Final

import duckdb
import pyarrow as pa
from sqlglot import exp

from flowlog.errors import FlowlogError
from flowlog.frames.layout import is_json
from flowlog.frames.topics import TopicSource

from ...catalog import MAIN, Place, quoted
from ...result_cells import json_text
from ...session import Query
from ..errors import PgError, SqlState
from ..parameters import BoundParameters
from ..search_path import SearchPath
from ..types import BY_NAME, JSON, PgType, pg_type
from ..variables import PUBLIC
from .conversions import known
from .odd_values import check_odd_values
from .parsing import parse
from .queries import Table, TableName, Translator
from .scopes import NamedValue, Scope
from .texts import without_zeros
from .values import FAILED_CHECK, UnsupportedTypesError, Value, duckdb_type, unsupported

CACHED_MAX: Final = 256
_CACHED_TEXT_MAX: Final = 20_000  # characters of a translation
_MISFITS: Final = (SqlState.NO_COLUMN, SqlState.NO_FUNCTION, SqlState.TYPE_MISMATCH)
"""The errors that columns from a sample can cause."""
_DUCKDB_STATES: Final = {
    "(?i)division by zero": (SqlState.DIVISION_BY_ZERO, "division by zero"),
    "(?i)overflow|out of range|Could not (cast value|convert string .* to DECIMAL)": (
        SqlState.OUT_OF_RANGE,
        "a value is out of range, or a numeric needs over 38 digits",
    ),
    "must appear in the GROUP BY": (
        SqlState.BAD_GROUPING,
        "a column is neither in GROUP BY nor in an aggregate",
    ),
}


@dataclass(frozen=True, slots=True)
class Translation:
    """A statement in DuckDB's SQL, with its columns.

    It holds as long as its `tables` and `parameters` have the same types.
    """

    sql: str
    columns: list[NamedValue]
    tables: Mapping[TableName, Table]
    parameters: Mapping[int, Value | None]
    inferred_types: Mapping[int, str]
    reads_outer_name: bool


_cache: Final[dict[str, Translation]] = {}
"""By text, with the last used at the end."""


class TranslatedStatement:
    """A query in PostgreSQL's dialect. The methods raise `FlowlogError`."""

    def __init__(
        self, connection: Any, query: Query, text: str, path: SearchPath | None = None
    ) -> None:
        self._connection = connection
        self._query = query
        self._text = text
        self._path = path
        self._parameters: dict[int, Value | None] = {}
        self._columns: list[NamedValue] = []
        self._tables: list[Table] = []
        query.rewrite = lambda: self._fitting_translation().sql

    def bind(self, parameters: BoundParameters, values: Any) -> None:
        """An open parameter gets the type that its place asks for, or else text."""
        parameters.bind(values)
        self._read_types(parameters)
        if unknown := [number for number, value in self._parameters.items() if value is None]:
            inferred = self._fitting_translation().inferred_types
            parameters.set_types(
                {open_number: BY_NAME[inferred.get(open_number, "text")] for open_number in unknown}
            )
            parameters.bind(values)
            self._read_types(parameters)

    def outputs(self) -> list[tuple[str, PgType, str]]:
        """The name, type and expression of each column of the last attempt."""
        return [
            (name, BY_NAME[value.type], _output(value, f"#{number}"))
            for number, (name, value) in enumerate(self._columns, 1)
        ]

    def sent_types(self) -> dict[str, int]:
        """The OID of each column of a table that the result has with the same name and type."""
        sent = {(name, value.type) for name, value in self._columns}
        return {
            f"{table.sql}.{quoted(name)}": BY_NAME[value.type].oid
            for table in self._tables
            for name, value in table.columns
            if (name, value.type) in sent
        }

    def _read_types(self, parameters: BoundParameters) -> None:
        for number, variable in parameters.variables.items():
            self._parameters[number] = None
            if variable is not None:
                [kind] = self._connection.sql(f"select {variable}").types
                self._parameters[number] = _typed(variable, kind)

    def _fitting_translation(self) -> Translation:
        """A sample may lack a column, so an error counts once all records were looked at."""
        while True:
            try:
                found = self._translation()
            except PgError as error:
                is_misfit = error.state in _MISFITS or isinstance(error, UnsupportedTypesError)
                if is_misfit and self._query.widen(self._selecting_statements):
                    continue
                if is_misfit:
                    check_odd_values(self._query.catalog.sources.values(), self._text)
                    for topic in (
                        source for source in self._query.catalog.topics if source.is_blank
                    ):
                        error.hint = f"{topic.name} has no values to take columns from"
                raise
            except RecursionError:
                raise unsupported("a statement that is nested so deeply") from None
            sampled = [source for source in self._query.catalog.topics if source.is_sampled]
            if not (found.reads_outer_name and sampled):
                check_odd_values(self._query.catalog.sources.values(), self._text)
                self._columns = found.columns
                self._tables = list(found.tables.values())
                return found
            for topic in sampled:  # The name may be that of a rare field of the inner topic.
                topic.learn_all()

    def _selecting_statements(self, topic: TopicSource) -> Iterator[str]:
        """For each SELECT from the topic, a translation with the conditions that its columns allow.

        The whole statement has no translation while a field is missing. These say where to search.
        """
        for table in parse(self._text).find_all(exp.Table):
            select = table.parent_select
            if table.name.lower() != topic.name.lower() or not (
                select and select.args.get("where")
            ):
                continue
            alone = table.copy()
            alone.set("joins", None)
            alone.set("db", exp.to_identifier(PUBLIC))
            selection = exp.select("*").from_(alone)
            sql = ""
            for condition in _parts_of_and(select.args["where"].this):
                if condition.find(exp.Select):
                    continue
                narrower = selection.where(condition)
                try:
                    sql, _ = Translator(self._table, self._parameters).query(narrower, Scope())
                except PgError:  # It names a missing field, or a column of another table.
                    continue
                selection = narrower
            if sql:
                yield sql

    def _translation(self) -> Translation:
        found = _cache.pop(self._text, None)
        if (
            found is None
            or found.parameters != self._parameters
            or any(self._table(name) != table for name, table in found.tables.items())
        ):
            translator = Translator(self._table, self._parameters)
            sql, columns = translator.query(parse(self._text), Scope())
            found = Translation(
                sql,
                [NamedValue(name, known(value).with_sql("")) for name, value in columns],
                translator.tables,
                dict(self._parameters),
                translator.inferred_types,
                translator.reads_outer_name,
            )
        if len(found.sql) + len(self._text) <= _CACHED_TEXT_MAX:
            _cache[self._text] = found
            if len(_cache) > CACHED_MAX:
                del _cache[next(iter(_cache))]
        return found

    def _table(self, name: TableName) -> Table:
        schema = None if name[0] in (None, PUBLIC, MAIN) else name[0]
        if name[0] is None and self._path:
            schema = self._path.app_of(name[1])
        catalog = self._query.catalog
        wanted = [(schema or MAIN).lower(), name[1].lower()]
        while True:
            for place, source in catalog.sources.items():
                if [part.lower() for part in place] == wanted:
                    return _table_of(place, source.schema.serialize().to_pybytes())
            catalog.open(schema, name[1], self._text)


def _parts_of_and(condition: Any) -> list[Any]:
    condition = condition.unnest()
    if not isinstance(condition, exp.And):
        return [condition]
    return [part for operand in condition.flatten() for part in _parts_of_and(operand)]


@lru_cache(CACHED_MAX)
def _table_of(place: Place, serialized_schema: bytes) -> Table:
    schema = pa.ipc.read_schema(pa.py_buffer(serialized_schema))
    with duckdb.connect() as connection:
        kinds = connection.from_arrow(pa.Table.from_batches([], schema)).types
    columns = []
    for field, kind in zip(schema, kinds, strict=True):
        sql = f"ALIAS.{quoted(field.name)}"
        columns.append(
            NamedValue(field.name, Value(sql, "json") if is_json(field) else _typed(sql, kind))
        )
    return Table(quoted(*place), tuple(columns))


def _typed(sql: str, kind: Any) -> Value:
    """A column or a parameter, in the type that the catalogue shows for it."""
    sent = pg_type(kind)
    if sent is JSON:
        return Value(sql if kind.id == "varchar" else f"{json_text(sql, kind)}::json", "json")
    element = kind.children[0][1] if sent.element else kind
    if element.id == "decimal":
        return Value(sql, sent.name, scale=element.children[1][1])
    is_same = kind == duckdb.sqltype(target := duckdb_type(sent.name))
    return Value(sql if is_same else f"{sql}::{target}", sent.name)


def _output(value: Value, sql: str) -> str:
    if not value.has_varying_scale:
        return sql
    if value.type == "numeric":
        return without_zeros(sql)
    return f"list_transform({sql}, lambda number: {without_zeros('number')})"


def explained(error: FlowlogError) -> FlowlogError:
    """An error of DuckDB, without the words of the translation, which the client has never seen."""
    if isinstance(error, PgError) or error.code != "SQL_ERROR":
        return error
    message = re.sub(r" \(line \d+, at: .*\)$", "", str(error))
    if (failed := FAILED_CHECK.search(message)) and failed[1] in set(SqlState):
        return PgError(SqlState(failed[1]), failed[2])
    for pattern, (state, text) in _DUCKDB_STATES.items():
        if re.search(pattern, message) and not message.startswith("there is no"):
            return PgError(state, text, f"DuckDB says: {message}")
    return FlowlogError(message, code=error.code, hint=error.hint)
