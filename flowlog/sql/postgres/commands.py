"""`flowlog sql --listen`: answers PostgreSQL's session statements, such as BEGIN, SET and SHOW.

These, and what connection pools send to idle connections, need no child.

The *child* is the restricted process in which the server runs a query.

A transaction only groups settings and portals. Each query reads what is committed when it starts,
which is PostgreSQL's level READ COMMITTED. A single query is also REPEATABLE READ, so PostgreSQL's
dialect allows that level, which postgres_fdw asks for, and refuses a second query in it.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple

from . import messages
from .errors import PgError, SqlState
from .portals import Replies
from .requests import DataRows, PgColumn, ResultHeading, StatementRequest, are_binary
from .tokens import tokens, unquoted
from .types import INT4, TEXT
from .variables import SessionVariables, is_postgres

SAVEPOINTS_MAX: Final = 1000
_WORDS_MAX: Final = 200
_NAME_MAX: Final = 255
_ENDS: Final = ("commit", "end", "rollback", "abort")
_COMMANDS: Final = {
    *_ENDS,
    *("begin", "start", "savepoint", "release", "set", "reset", "discard", "deallocate"),
    *("close", "unlisten", "listen", "declare", "fetch", "prepare", "execute", "copy"),
}
_MODES: Final = {
    *("transaction", "work", "isolation", "level", "read", "committed", "uncommitted"),
    *("only", "write", "not", "deferrable", ","),
}
_LONG_NAMES: Final = {
    "time zone": "timezone",
    "transaction isolation level": "transaction_isolation",
}


def first_words(text: str) -> list[str]:
    """The first words of a statement, in lower case unless they are quoted."""
    found = [token[0] for token in islice(tokens(text), _WORDS_MAX)]
    return [word if word[0] in "'\"" else word.lower() for word in found]


def is_command(words: list[str]) -> bool:
    """Whether the statement is for `SessionCommands`, and so has no rows."""
    return not words or words[0] in _COMMANDS


def _one_cell(
    request: StatementRequest, name: str, kind: Any, text: bytes, binary: bytes | None = None
) -> Replies:
    yield ResultHeading([PgColumn(name, kind.oid, kind.size_bytes)], [*request.parameter_types])
    [is_binary] = are_binary(request.formats, 1)
    yield DataRows(messages.data_rows([[binary if is_binary and binary else text]]))


def local_replies(words: list[str], request: StatementRequest) -> Replies | None:
    """The result of a query that the server can answer itself."""
    replies = partial(_one_cell, request)
    match words:
        case ["select", "1"]:
            return replies(
                "?column?" if request.is_postgres else "1", INT4, b"1", messages.int32(1)
            )
        case ["select", "pg_advisory_unlock_all", "(", ")"]:
            return replies(words[1], TEXT, b"")
        case ["show", *rest] if (name := _variable_name(rest)) in request.variables:
            return replies(name, TEXT, request.variables[name].encode())
    return None


class _Savepoint(NamedTuple):
    """The connection's settings at a savepoint, which a rollback restores."""

    name: str | None
    lasting: dict[str, str]
    local: dict[str, str]


class SessionCommands:
    """The handler of one connection's session statements, which also tracks its transaction.

    The methods raise `PgError`.
    """

    def __init__(
        self,
        variables: SessionVariables,
        statements: dict[str, Any],
        close_portals: Callable[[], None],
    ) -> None:
        self._variables = variables
        self._statements = statements
        self._close_portals = close_portals
        self._savepoints: list[_Savepoint] = []
        """The first, which has no name, is the start of the transaction."""
        self._has_failed = False
        self._is_repeatable = self._has_read = False

    @property
    def is_in_transaction(self) -> bool:
        return bool(self._savepoints)

    def note_read(self) -> None:
        """Call it for each query of topics or tables, before its rows are sent."""
        if self._is_repeatable and self._has_read:
            raise PgError(
                SqlState.NOT_SUPPORTED,
                "a second query in a REPEATABLE READ transaction is not supported",
                "it could see newer records than the first; run it in a transaction of its own,"
                " or choose the isolation level READ COMMITTED",
            )
        self._has_read = True

    def sync(self) -> bytes:
        """End an implicit transaction. Returns the status for ReadyForQuery."""
        if self._savepoints:
            return b"E" if self._has_failed else b"T"
        self._end(commits=True)
        return b"I"

    def fail(self) -> None:
        self._has_failed = bool(self._savepoints)

    def refuse_after_failure(self, words: list[str]) -> None:
        if self._has_failed and words and words[0] not in _ENDS:
            message = "an earlier statement of this transaction has failed"
            raise PgError(SqlState.FAILED_TRANSACTION, message, "end it with ROLLBACK")

    def run(self, words: list[str]) -> str:
        """Returns the tag for CommandComplete."""
        match words:
            case []:
                return ""
            case ["begin", *modes] | ["start", "transaction", *modes]:
                self._set_modes(modes)
                if not self._savepoints:
                    self._save(None)
                return "BEGIN"
            case [verb] | [verb, "work" | "transaction"] if verb in _ENDS:
                return self._end(commits=verb in ("commit", "end") and not self._has_failed)
            case ["savepoint", name]:
                self._find(None)
                self._save(unquoted(name)[:_NAME_MAX])
            case ["release", name] | ["release", "savepoint", name]:
                del self._savepoints[self._find(unquoted(name)[:_NAME_MAX]) :]
            case ["rollback", "to", name] | ["rollback", "to", "savepoint", name]:
                self._roll_back(self._find(unquoted(name)[:_NAME_MAX]))
            case ["set", "session" | "local", *rest] | ["set", *rest]:
                self._set(rest, is_local=words[1:2] == ["local"])
            case ["reset", "all"]:
                self._variables.reset()
            case ["reset", *rest]:
                self._variables.set(_variable_name(rest), None)
            case ["discard", "all"]:
                self._variables.reset()
                self._statements.clear()
                self._close_portals()
                return "DISCARD ALL"
            case ["deallocate", "all"] | ["deallocate", "prepare", "all"]:
                self._statements.clear()
                return "DEALLOCATE ALL"
            case ["deallocate", name] | ["deallocate", "prepare", name]:
                self._statements.pop(unquoted(name), None)
            case ["close", "all"]:
                self._close_portals()
                return "CLOSE CURSOR ALL"
            case ["unlisten", _]:
                pass
            case _:
                message = f"this {words[0].upper()} statement is not supported"
                raise PgError(SqlState.NOT_SUPPORTED, message, "send the query itself")
        return words[0].upper()

    def set_search_path(self, words: list[str], request: StatementRequest) -> Replies | None:
        """Run `select set_config('search_path', ...)`. None for other statements."""
        match [word for word in words if word not in ("pg_catalog", ".")]:
            case ["select", "set_config", "(", "'search_path'", ",", value, ",", local, ")"]:
                has_parameter = value == "$1"
                if local not in ("true", "false") or not (has_parameter or value[0] == "'"):
                    return None
            case _:
                return None
        if request.values is not None:
            data = request.values[0][0] if has_parameter else unquoted(value).encode()
            path = None if data is None else data.decode(errors="replace")
            self._variables.set("search_path", path, is_local=local == "true")
        request = replace(
            request, parameter_types=[oid or TEXT.oid for oid in request.parameter_types]
        )
        return _one_cell(
            request, "set_config", TEXT, self._variables.current["search_path"].encode()
        )

    def _set(self, words: list[str], *, is_local: bool) -> None:
        match words:
            case ["transaction", *modes]:
                return self._set_modes(modes)
            case ["characteristics", "as", *modes]:
                return _check_modes(modes)
            case ["time", "zone", *parts]:
                name = "timezone"
            case ["names", *parts]:
                name = "client_encoding"
            case [name, "to" | "=", *parts]:
                pass
            case _:
                raise PgError(SqlState.NOT_SUPPORTED, "SET takes the form SET name = value here")
        value = None if parts in (["default"], ["local"]) else "".join(map(unquoted, parts))
        self._variables.set(_variable_name([name]), value, is_local=is_local)

    def _set_modes(self, words: list[str]) -> None:
        allows_repeatable = is_postgres(self._variables.lasting)
        _check_modes([word for word in words if word != "repeatable" or not allows_repeatable])
        if "repeatable" in words:
            self._is_repeatable = True
            self._variables.local["transaction_isolation"] = "repeatable read"

    def _save(self, name: str | None) -> None:
        if len(self._savepoints) > SAVEPOINTS_MAX:
            raise PgError(SqlState.LIMIT, f"a transaction may have {SAVEPOINTS_MAX} savepoints")
        variables = self._variables
        self._savepoints.append(_Savepoint(name, variables.lasting.copy(), variables.local.copy()))

    def _find(self, name: str | None) -> int:
        if not self._savepoints:
            raise PgError(SqlState.NO_TRANSACTION, "savepoints need a transaction")
        found = [
            number for number, savepoint in enumerate(self._savepoints) if savepoint.name == name
        ]
        if not found:
            raise PgError(SqlState.NO_SAVEPOINT, f"there is no savepoint {name!r}")
        return found[-1]

    def _roll_back(self, number: int) -> None:
        del self._savepoints[number + 1 :]
        _, lasting, local = self._savepoints[number]
        self._variables.lasting = lasting.copy()
        self._variables.local = local.copy()
        self._has_failed = False

    def _end(self, *, commits: bool) -> str:
        if self._savepoints and not commits:
            self._roll_back(0)
        self._savepoints.clear()
        self._is_repeatable = self._has_read = False
        self._variables.local.clear()
        self._close_portals()
        return "COMMIT" if commits else "ROLLBACK"


def _variable_name(words: list[str]) -> str:
    name = " ".join(map(unquoted, words)).lower()
    return _LONG_NAMES.get(name, name)


def _check_modes(words: list[str]) -> None:
    if not _MODES.issuperset(words):
        raise PgError(
            SqlState.NOT_SUPPORTED,
            "a transaction can only be READ COMMITTED here",
            "each statement reads what is committed when it starts",
        )
