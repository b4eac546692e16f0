"""`flowlog sql --listen`: serves PostgreSQL's simple and extended query protocols after the login.

Queries run in a *child* process. A result that the client stops fetching is *parked* in a temporary
file, which frees the child.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from typing import Final

from flowlog.errors import FlowlogError

from ..locked import time_limit
from . import messages
from .client_socket import ClientSocket
from .commands import SessionCommands, first_words, is_command, local_replies
from .errors import FatalPgError, PgError, SqlState, as_pg_error
from .messages import MessageFields
from .portals import PortalResult, Replies
from .requests import ResultHeading, StatementRequest, are_binary
from .tokens import parameter_count, split_statements, unquoted
from .transfers import CopyOut, CopyWriter, ListedTypes, read_copy, read_declare, read_fetch
from .variables import SessionVariables, is_postgres

PARAMETERS_MAX: Final = 65_535
KEPT_MAX_BYTES: Final = 32 << 20
"""Of a connection's prepared statements, and again of its portals."""
PARKED_MAX: Final = 16
PARKED_MAX_BYTES: Final = 1 << 30
_ENTRY_BYTES: Final = 8 << 10
_PARAMETER_BYTES: Final = 100
"""These two are estimates of the memory that is needed beside a message's own bytes."""


@dataclass(slots=True)
class _PreparedStatement:
    """A statement's text, with its first words and the types of its parameters."""

    text: str
    words: list[str]
    parameter_types: Sequence[int] = ()
    size_bytes: int = 0
    columns: list[tuple[str, int]] | None = None
    """The names and types that the client was last told. It may decode later results by them."""


@dataclass(slots=True)
class _Portal:
    """A statement with the values of its parameters, and its result once it has started."""

    statement: _PreparedStatement
    values: Sequence[tuple[bytes | None, bool]] | None = ()
    formats: Sequence[int] = ()
    size_bytes: int = 0
    result: PortalResult | None = None


class PgConversation:
    """The exchange of messages with one client that has logged in.

    It runs in the client's thread. Only `cancel` is for other threads.
    """

    def __init__(
        self,
        client: ClientSocket,
        variables: SessionVariables,
        ask_child: Callable[[StatementRequest, Callable[[], None]], Replies],
        listed_types: ListedTypes,
    ) -> None:
        self._listed_types = listed_types
        self._client = client
        self._variables = variables
        self._ask_child = ask_child
        self._statements: dict[str, _PreparedStatement] = {}
        self._portals: dict[str, _Portal] = {}
        self._commands = SessionCommands(variables, self._statements, self._close_portals)
        self._running: PortalResult | None = None
        """The only result that may hold a child."""
        self._cancelled = threading.Event()
        self._skips_to_sync = False
        self._changed_texts: set[int] = set()
        """Hashes of the statements whose columns differed from those of a sample."""

    def cancel(self) -> None:
        self._cancelled.set()

    def run(self) -> None:
        """Answer messages until the client leaves. Raises `FatalPgError`, or as `ClientSocket`."""
        try:
            self._ready()
            while True:
                if is_idle := not self._client.has_message:
                    self._client.flush()
                    self._park()
                letter, body = self._client.read_message()
                if letter == b"X":
                    return
                if is_idle:
                    self._cancelled.clear()
                self._handle(letter, body)
        finally:
            self._close_portals()

    def _handle(self, letter: bytes, body: bytes) -> None:
        if (handler := _HANDLERS.get(letter)) is None:
            raise FatalPgError(SqlState.PROTOCOL_VIOLATION, f"unexpected message type {letter[0]}")
        if self._skips_to_sync and letter != b"S":
            return
        try:
            handler(self, MessageFields(body))
        except FatalPgError:
            raise
        except FlowlogError as error:
            self._client.send(messages.error_response(as_pg_error(error)))
            self._commands.fail()
            self._cancelled.clear()
            self._skips_to_sync = True
        if letter in b"QS":
            self._ready()

    def _ready(self) -> None:
        self._skips_to_sync = False
        status = self._commands.sync()
        for name, value in self._variables.take_changes().items():
            self._client.send(messages.parameter_status(name, value))
        self._client.send(messages.ready(status))
        self._client.flush()

    def _query(self, fields: MessageFields) -> None:
        texts = split_statements(fields.text())
        fields.end()
        self._statements.pop("", None)
        for text in texts:
            self._close_portal("")
            portal = self._portals[""] = _Portal(_PreparedStatement(text, first_words(text)))
            if not is_command(portal.statement.words) or self._cursor_of(portal.statement):
                self._describe_portal(portal)
            self._run_portal(portal, 0)

    def _parse(self, fields: MessageFields) -> None:
        name = fields.text()
        text, *others = split_statements(fields.text())
        oids = [fields.integer() for _ in range(fields.count())]
        fields.end()
        if others:
            raise PgError(SqlState.SYNTAX, "a prepared statement must be a single statement")
        if name and name in self._statements:
            raise PgError(SqlState.DUPLICATE_STATEMENT, f"the statement {name!r} exists already")
        if (count := parameter_count(text)) > PARAMETERS_MAX:
            raise PgError(SqlState.LIMIT, f"a statement may have {PARAMETERS_MAX} parameters")
        oids += [0] * (count - len(oids))
        self._statements.pop(name, None)
        size_bytes = _ENTRY_BYTES + fields.size_bytes + _PARAMETER_BYTES * len(oids)
        _check_room(self._statements, size_bytes, "prepared statements")
        self._statements[name] = _PreparedStatement(text, first_words(text), oids, size_bytes)
        self._client.send(messages.PARSE_COMPLETE)

    def _bind(self, fields: MessageFields) -> None:
        name = fields.text()
        statement = self._statement(fields.text())
        formats = fields.formats()
        data = [fields.value() for _ in range(fields.count())]
        result_formats = fields.formats()
        fields.end()
        if len(data) != (count := len(statement.parameter_types)):
            message = f"the statement has {count} parameters, but got {len(data)} values"
            raise PgError(SqlState.PROTOCOL_VIOLATION, message)
        if name and name in self._portals:
            raise PgError(SqlState.DUPLICATE_PORTAL, f"the portal {name!r} exists already")
        self._close_portal(name)
        size_bytes = statement.size_bytes + fields.size_bytes
        _check_room(self._portals, size_bytes, "portals")
        values = list(zip(data, are_binary(formats, count), strict=True))
        self._portals[name] = _Portal(statement, values, result_formats, size_bytes)
        self._client.send(messages.BIND_COMPLETE)

    def _describe(self, fields: MessageFields) -> None:
        is_portal, name = _target(fields)
        if is_portal:
            return self._describe_portal(self._portal(name))
        statement = self._statement(name)
        description = messages.NO_DATA
        if cursor := self._cursor_of(statement):
            description = messages.row_description(cursor.heading.columns)
        elif not is_command(statement.words):
            with closing(self._start(_Portal(statement, values=None))) as result:
                statement.parameter_types = result.heading.parameter_types
                statement.columns = _names_and_types(result.heading)
                description = messages.row_description(result.heading.columns)
        self._client.send(messages.parameter_description(statement.parameter_types) + description)

    def _describe_portal(self, portal: _Portal) -> None:
        """The statement runs now, as only its records tell the columns for certain."""
        if cursor := self._cursor_of(portal.statement):
            return self._client.send(messages.row_description(cursor.heading.columns))
        if is_command(portal.statement.words):
            return self._client.send(messages.NO_DATA)
        portal.result = portal.result or self._start(portal)
        portal.statement.columns = _names_and_types(portal.result.heading)
        self._client.send(messages.row_description(portal.result.heading.columns, portal.formats))

    def _execute(self, fields: MessageFields) -> None:
        portal = self._portal(fields.text())
        rows_max = fields.integer()
        fields.end()
        self._run_portal(portal, max(rows_max, 0))

    def _run_portal(self, portal: _Portal, rows_max: int) -> None:
        statement = portal.statement
        self._commands.refuse_after_failure(statement.words)
        if is_command(statement.words):
            tag = self._transfer(portal) or self._commands.run(statement.words)
            return self._client.send(messages.command_complete(tag))
        if portal.result is None:
            result = self._start(portal)
            if statement.columns not in (None, _names_and_types(result.heading)):
                result.close()
                self._changed_texts.add(hash(statement.text))
                # By this message and routine, drivers know that they must prepare it again.
                raise PgError(
                    SqlState.NOT_SUPPORTED,
                    "cached plan must not change result type",
                    "the records have other columns or types now; run the statement again",
                    routine="RevalidateCachedQuery",
                )
            portal.result = result
        are_binary(portal.formats, len(portal.result.heading.columns))  # It refuses wrong formats.
        portal.result.send(
            self._client.send, rows_max, "SHOW" if statement.words[0] == "show" else ""
        )

    def _transfer(self, portal: _Portal) -> str | None:
        """Run a COPY or a statement of a cursor, and return its tag. None for other statements."""
        text = portal.statement.text
        words = portal.statement.words
        match words if is_postgres(self._variables.lasting) else []:
            case ["copy", *_]:
                return f"COPY {self._copy(portal, read_copy(text))}"
            case ["declare", *_]:
                self._declare(portal, *read_declare(text, words))
                return "DECLARE CURSOR"
            case ["fetch", *_] if cursor := self._cursor_of(portal.statement):
                if any(portal.formats):
                    raise PgError(SqlState.NOT_SUPPORTED, "a binary FETCH is not supported")
                return f"FETCH {cursor.send_rows(self._client.send, read_fetch(words)[1])}"
            case ["close", name] if name != "all":
                self._portal(unquoted(name))
                self._close_portal(unquoted(name))
                return "CLOSE CURSOR"
        return None

    def _copy(self, portal: _Portal, copy: CopyOut) -> int:
        """Returns the number of rows.

        A binary COPY has no types. Its client has asked for them before, perhaps on another
        connection, and would misread the rows if the records gave other types than a sample.
        """
        inner = _inner_portal(portal, copy.query, copy.formats)
        described = None
        if copy.form == "binary":
            with closing(self._start(_Portal(inner.statement, values=None))) as result:
                described = _names_and_types(result.heading)
        with closing(self._start(inner)) as result:
            if described not in (None, _names_and_types(result.heading)):
                raise PgError(
                    SqlState.BAD_DATA,
                    "the records have other columns or types than their sample",
                    "cast the columns, declare their types, or start the server with --sample all",
                )
            if copy.is_from_duckdb and result.heading.reads_records:
                self._listed_types.check(self._variables.current, result.heading.column_types)
            writer = CopyWriter(copy, result.heading.columns)
            self._client.send(writer.start)
            count = result.send_rows(self._client.send, 0, writer.row)
        self._client.send(writer.end())
        return count

    def _declare(self, portal: _Portal, name: str, query: str) -> None:
        if not self._commands.is_in_transaction:
            raise PgError(SqlState.NO_TRANSACTION, "a cursor needs a transaction")
        if name in self._portals:
            raise PgError(SqlState.DUPLICATE_PORTAL, f"the cursor {name!r} exists already")
        cursor = _inner_portal(portal, query, ())
        _check_room(self._portals, cursor.size_bytes, "portals")
        cursor.result = self._start(cursor)
        self._portals[name] = cursor

    def _cursor_of(self, statement: _PreparedStatement) -> PortalResult | None:
        """The result from which a FETCH reads. None for other statements."""
        if statement.words[:1] != ["fetch"] or not is_postgres(self._variables.lasting):
            return None
        self._commands.refuse_after_failure(statement.words)
        return self._portal(read_fetch(statement.words)[0]).result

    def _close(self, fields: MessageFields) -> None:
        is_portal, name = _target(fields)
        if is_portal:
            self._close_portal(name)
        else:
            self._statements.pop(name, None)
        self._client.send(messages.CLOSE_COMPLETE)

    def _flush(self, fields: MessageFields) -> None:
        fields.end()
        self._client.flush()

    def _start(self, portal: _Portal) -> PortalResult:
        statement = portal.statement
        self._commands.refuse_after_failure(statement.words)
        self._park()
        request = StatementRequest(
            statement.text,
            self._variables.current,
            statement.parameter_types,
            portal.values,
            portal.formats,
            samples_all=hash(statement.text) in self._changed_texts,
        )
        check = time_limit(
            self._variables.timeout_s, lambda: self._cancelled.is_set() or self._client.has_hung_up
        )
        replies = (
            local_replies(statement.words, request)
            or self._commands.set_search_path(statement.words, request)
            or self._ask_child(request, check)
        )
        self._running = result = PortalResult(replies)
        if not result.heading.reads_records:
            self._listed_types.note(request.variables, result.heading.column_types)
        elif portal.values is not None:
            try:
                self._commands.note_read()
            except PgError:
                result.close()
                raise
        return result

    def _park(self) -> None:
        running = self._running
        self._running = None
        if running is not None:
            sizes = [
                portal.result.parked_bytes for portal in self._portals.values() if portal.result
            ]
            has_room = sum(map(bool, sizes)) < PARKED_MAX
            running.park(PARKED_MAX_BYTES - sum(sizes) if has_room else 0)

    def _statement(self, name: str) -> _PreparedStatement:
        if name not in self._statements:
            raise PgError(SqlState.NO_STATEMENT, f"there is no prepared statement {name!r}")
        return self._statements[name]

    def _portal(self, name: str) -> _Portal:
        if name not in self._portals:
            raise PgError(SqlState.NO_PORTAL, f"there is no portal {name!r}")
        return self._portals[name]

    def _close_portal(self, name: str) -> None:
        if (portal := self._portals.pop(name, None)) and portal.result:
            portal.result.close()

    def _close_portals(self) -> None:
        for name in list(self._portals):
            self._close_portal(name)


_HANDLERS: Final[dict[bytes, Callable[[PgConversation, MessageFields], None]]] = {
    b"Q": PgConversation._query,
    b"P": PgConversation._parse,
    b"B": PgConversation._bind,
    b"D": PgConversation._describe,
    b"E": PgConversation._execute,
    b"C": PgConversation._close,
    b"H": PgConversation._flush,
    b"S": lambda _, fields: fields.end(),
}


def _inner_portal(outer: _Portal, query: str, formats: Sequence[int]) -> _Portal:
    """The portal for the query within a COPY or a DECLARE, with their parameters."""
    statement = _PreparedStatement(query, first_words(query), outer.statement.parameter_types)
    if is_command(statement.words):
        raise PgError(SqlState.SYNTAX, "syntax error: a query must stand here")
    return _Portal(statement, outer.values, formats, outer.size_bytes + _ENTRY_BYTES + len(query))


def _target(fields: MessageFields) -> tuple[bool, str]:
    """Whether a Describe or Close is about a portal, and the name."""
    kind = fields.take(1)
    name = fields.text()
    fields.end()
    if kind not in b"SP":
        raise PgError(SqlState.PROTOCOL_VIOLATION, "the message names no statement or portal")
    return kind == b"P", name


def _names_and_types(heading: ResultHeading) -> list[tuple[str, int]]:
    return [(column.name, column.oid) for column in heading.columns]


def _check_room(
    kept: Mapping[str, _PreparedStatement | _Portal], size_bytes: int, noun: str
) -> None:
    if size_bytes + sum(entry.size_bytes for entry in kept.values()) > KEPT_MAX_BYTES:
        raise PgError(SqlState.LIMIT, f"this connection has too many {noun}", "close some")
