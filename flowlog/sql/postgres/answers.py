"""Runs one statement for a PostgreSQL client of `flowlog sql --listen`, and encodes the rows.

This happens in a restricted child process of the server.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import cache, partial
from typing import Any, Final

import duckdb

from flowlog.errors import FlowlogError

from ..catalog import Decoding, quoted
from ..problems import Problem
from ..result_cells import json_text
from ..session import Query, Session
from . import messages
from .casts import with_exact_casts
from .errors import PgError, SqlState
from .parameters import BoundParameters
from .requests import (
    ChildReply,
    DataRows,
    PgColumn,
    ResultFailure,
    ResultHeading,
    ResultWarning,
    StatementRequest,
    are_binary,
)
from .search_path import SearchPath, may_be_users_table
from .system_tables import SystemTables, may_use_system, used_names
from .tokens import unquoted
from .types import CHAR, JSON, OutputForm, PgType, pg_type, type_modifier

COLUMNS_MAX: Final = 32_767
_REPLY_BYTES: Final = 1 << 20
_LISTING: Final = re.compile(
    r"""(?i)\s*(show\s+tables|describe\s+(?P<first>\w+|"[^"]+")(?P<second>\.(\w+|"[^"]+"))?)\s*"""
)
"""PostgreSQL has neither statement, so its dialect leaves them to DuckDB."""
_ADVICE: Final = re.compile(r"; (write try_cast|give its format).*")
_TIME_FUNCTIONS: Final = {
    "to_timestamp": """(a) as system.main.to_timestamp(a), (a, b) as if(
        b = 'YYYY-MM-DD HH24:MI:SS.US', a::timestamptz, error('use strptime for this format'))""",
    "to_date": "(a, b) as if(b = 'YYYY-MM-DD', a::date, error('use strptime for this format'))",
}
"""DuckDB lacks these forms, in which Superset writes the time range of each chart."""


def answer(
    open_session: Callable[[Decoding], Session], decoding: Decoding, request: StatementRequest
) -> Iterator[ChildReply]:
    """Run one statement, and yield its replies. Raises as `Query.run`."""
    if request.samples_all:
        by_topic = {
            name: replace(options, samples_all=True) for name, options in decoding.by_topic.items()
        }
        decoding = Decoding(replace(decoding.common, samples_all=True), by_topic, decoding.registry)
    try:
        yield from _replies(open_session(decoding), request)
    except duckdb.Error as error:  # From the preparations; the session explains its own.
        raise Problem(error).error("") from None
    except PgError as error:
        yield ResultFailure(error.state, str(error), error.hint)


def _replies(session: Session, request: StatementRequest) -> Iterator[ChildReply]:
    session.connection.execute("set TimeZone = ?", [request.variables["timezone"]])
    is_users_table = cache(partial(may_be_users_table, session))
    if request.is_postgres:
        if not _is_about_catalogue(request.text, is_users_table):
            yield from _translated_replies(session, request)
            return
        request = replace(request, text=_with_searched_app(session, request))
        session.connection.execute("set integer_division = true")
    for name, body in _TIME_FUNCTIONS.items():
        if name in request.text.lower():
            session.connection.execute(f"create macro {name}{body}")
    parameters = BoundParameters(session.connection, request.text, request.parameter_types)
    text = with_exact_casts(parameters.text)
    system = None
    tables = SystemTables(session, request.variables)
    if may_use_system(text):
        from .system_queries import translate  # Its library takes long to import.

        if system := translate(text, is_users_table, is_postgres=request.is_postgres):
            text = system.text
            tables.create(text)
    session.split(text)  # It explains a syntax error.
    writer = _RowWriter(request.formats, is_system=system is not None)
    with session.query(text) as query:
        parameters.bind(request.values)
        parameters.infer_types(query)
        parameters.bind(request.values)
        if system and request.values is not None:
            tables.fill(query, system.columns_condition)
        for reply in _result(query, writer, request, parameters, lambda: tables.listed_types):
            if request.is_postgres and query.catalog.sources and not _LISTING.fullmatch(text):
                names = ", ".join(sorted(used_names(text))) or "the catalogue"
                message = f"{names} in a query of topics or tables is not supported"
                raise PgError(SqlState.NOT_SUPPORTED, message)  # It would escape the translation.
            yield reply


def _with_searched_app(session: Session, request: StatementRequest) -> str:
    """The statement, with the app from the search path if it is a DESCRIBE of a bare name."""
    listing = _LISTING.fullmatch(request.text)
    if not listing or not listing["first"] or listing["second"]:
        return request.text
    with session.query("select 1") as query:
        app = SearchPath(query.catalog, request.variables).app_of(unquoted(listing["first"]))
    return f"describe {quoted(app)}.{listing['first']}" if app else request.text


def _is_about_catalogue(text: str, is_users_table: Callable[[str], bool]) -> bool:
    """Whether a statement is about the catalogue, or about the server as `select version()` is."""
    if _LISTING.fullmatch(text):
        return True
    if not may_use_system(text):
        return False
    from .system_queries import translate

    if (system := translate(text, is_users_table, is_postgres=True)) is None:
        return False
    # The catalogue's own pg_size_pretty only stands in for sizes that are not known.
    return system.reads_tables or bool(used_names(system.text) - {"pg_size_pretty"})


def _translated_replies(session: Session, request: StatementRequest) -> Iterator[ChildReply]:
    from .dialect.statement import TranslatedStatement, explained

    parameters = BoundParameters(session.connection, "", request.parameter_types)
    try:
        with session.query("select 1") as query:  # Each attempt gets the translation instead.
            path = SearchPath(query.catalog, request.variables)
            statement = TranslatedStatement(session.connection, query, request.text, path)
            statement.bind(parameters, request.values)
            writer = _RowWriter(request.formats, outputs=statement.outputs)
            yield from _result(query, writer, request, parameters, statement.sent_types)
    except FlowlogError as error:
        raise explained(error) from None


def _result(
    query: Query,
    writer: _RowWriter,
    request: StatementRequest,
    parameters: BoundParameters,
    column_types: Callable[[], dict[str, int]],
) -> Iterator[ChildReply]:
    with query.run(writer.select_list, rows_max=0 if request.values is None else None) as result:
        for gap in query.watch.gaps:  # Most clients show no notice.
            if gap.is_sure or request.is_postgres:
                raise PgError(SqlState.BAD_DATA, gap.text, gap.hint)
        yield ResultHeading(
            writer.columns, parameters.oids, bool(query.catalog.sources), column_types()
        )
        for batch in result.batches():
            yield from writer.rows(batch)
    for text in query.watch.warnings.values():  # The advice is in DuckDB's dialect.
        yield ResultWarning(_ADVICE.sub("", text) if request.is_postgres else text)


class _RowWriter:
    """An encoder of a result's rows, which chooses PostgreSQL's type for each column."""

    def __init__(
        self,
        formats: Sequence[int],
        *,
        is_system: bool = False,
        outputs: Callable[[], list[tuple[str, PgType, str]]] | None = None,
    ) -> None:
        """`outputs` gives each column's name, type and expression, in place of DuckDB's."""
        self._outputs = outputs
        self.columns: list[PgColumn] = []
        self._formats = formats
        self._is_system = is_system
        self._forms: list[OutputForm] = []

    def select_list(self, names: list[str], types: list[Any]) -> str:
        """Choose the columns' types. Each attempt at the statement calls it."""
        if len(names) > COLUMNS_MAX:
            raise PgError(SqlState.LIMIT, f"a result may have {COLUMNS_MAX} columns")
        # Formats for another number of columns are from before a change, which the server reports.
        fits = len(self._formats) in (1, len(names))
        binary = are_binary(self._formats if fits else (), len(names))
        parts = list[str]()
        self.columns = []
        self._forms = []
        outputs = self._outputs() if self._outputs else self._own_outputs(names, types)
        for (name, sent, column), kind, is_binary in zip(outputs, types, binary, strict=True):
            modifier = -1 if self._outputs else type_modifier(kind)
            self.columns.append(PgColumn(name, sent.oid, sent.size_bytes, modifier))
            self._forms.append(form := sent.binary if is_binary else sent.text)
            is_nested = sent is JSON and kind.id != "varchar"
            value = json_text(column, kind) if is_nested else form.expression.format(column)
            parts.append(f"{value} as c{len(parts) + 1}")
        return ", ".join(parts)

    def _own_outputs(self, names: list[str], types: list[Any]) -> list[tuple[str, PgType, str]]:
        return [
            (name, CHAR if self._is_system and kind.id == "blob" else pg_type(kind), f"#{number}")
            for number, (name, kind) in enumerate(zip(names, types, strict=True), 1)
        ]

    def rows(self, batch: Any) -> Iterator[DataRows]:
        step = max(1, len(batch) * _REPLY_BYTES // max(1, batch.nbytes))
        for start in range(0, len(batch), step):
            columns = [
                [
                    None if cell is None else encode(cell)
                    for cell in column.slice(start, step).to_pylist()
                ]
                for (encode, _), column in zip(self._forms, batch.columns, strict=True)
            ]
            yield DataRows(messages.data_rows(columns))
