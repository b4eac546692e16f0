"""`flowlog sql --listen`: a PostgreSQL client's session settings, as used by SET and SHOW.

A value that would change answers is applied, or else refused.
"""

from __future__ import annotations

import re
import zoneinfo
from collections.abc import Mapping
from functools import cache
from typing import Final, Literal, NamedTuple

from flowlog.base.version import __version__

from .errors import PgError, SqlState

Dialect = Literal["duckdb", "postgres"]
MAJOR_VERSION: Final = 15
"""The version of PostgreSQL that the server announces."""
PUBLIC: Final = "public"
"""The schema of the topics in PostgreSQL's dialect."""


class _Variable(NamedTuple):
    """A setting's default, and what a client may change it to.

    `accepted` is a pattern for other values that a client may set. Unless `is_kept`, they mean the
    default.
    """

    default: str
    accepted: str = ""
    is_kept: bool = False


_UNITS_S: Final = {"": 0.001, "ms": 0.001, "s": 1, "min": 60, "h": 3600, "d": 86400}
_DURATION: Final = rf"([0-9]{{1,10}}) ?({'|'.join(_UNITS_S)})"
_SWITCH: Final = "on|off|true|false|0|1"
_VALUE_MAX: Final = 200
_SCHEMA: Final = r'("[^",]+"|[^\s",]+)'
_TOPIC_SCHEMAS: Final = (PUBLIC, "main")
_SKIPPED_SCHEMAS: Final = ("$user", "pg_catalog")
_VARIABLES: Final = {
    "application_name": _Variable("", ".*", True),
    "bytea_output": _Variable("hex"),
    "client_encoding": _Variable("UTF8", "'?(utf-?8|unicode|sql_ascii)'?"),
    "client_min_messages": _Variable("notice", r"\w+"),
    "datestyle": _Variable("ISO, MDY", "iso(, ?(mdy|ymd))?"),
    "default_transaction_isolation": _Variable("read committed"),
    "default_transaction_read_only": _Variable("on", _SWITCH),
    "extra_float_digits": _Variable("1", "[1-3]", True),
    "idle_in_transaction_session_timeout": _Variable("0", _DURATION),
    "in_hot_standby": _Variable("off"),
    "integer_datetimes": _Variable("on"),
    "intervalstyle": _Variable("postgres"),
    "is_superuser": _Variable("off"),
    "jit": _Variable("off", _SWITCH),
    "lock_timeout": _Variable("0", _DURATION),
    "max_identifier_length": _Variable("255"),
    "max_index_keys": _Variable("32"),
    "search_path": _Variable("main", r'("?(\$user|public|main|pg_catalog)"?(, ?|$))+'),
    "server_encoding": _Variable("UTF8"),
    "server_version": _Variable(f"{MAJOR_VERSION}.0"),
    "server_version_num": _Variable(f"{MAJOR_VERSION}0000"),
    "standard_conforming_strings": _Variable("on"),
    "statement_timeout": _Variable("0", _DURATION, True),
    "timezone": _Variable("UTC", ".+", True),
    "transaction_isolation": _Variable("read committed"),
    "transaction_read_only": _Variable("on", _SWITCH),
}
_POSTGRES_VARIABLES: Final = _VARIABLES | {
    "flowlog_dialect": _Variable("postgres"),
    "search_path": _Variable('"$user", public', rf"( *{_SCHEMA} *(,|$))+", True),
}
_REPORTED: Final = (
    *("application_name", "client_encoding", "DateStyle", "default_transaction_read_only"),
    *("in_hot_standby", "integer_datetimes", "IntervalStyle", "is_superuser", "server_encoding"),
    *("server_version", "session_authorization", "standard_conforming_strings", "TimeZone"),
)


class SessionVariables:
    """The settings of one connection. Names are in lower case. The methods raise `PgError`."""

    def __init__(
        self, startup: Mapping[str, str], seconds_max: float, dialect: Dialect = "duckdb"
    ) -> None:
        given = dict(startup)
        self._known = _POSTGRES_VARIABLES if dialect == "postgres" else _VARIABLES
        self.lasting = {name: variable.default for name, variable in self._known.items()} | {
            "session_authorization": given.pop("user"),
            "database": given.pop("database", "flowlog"),
            "flowlog_version": __version__,
        }
        self.local: dict[str, str] = {}
        """From SET LOCAL, until the transaction ends."""
        self._seconds_max = seconds_max
        self._reported: dict[str, str] = {}
        for name, value in (_options(given.pop("options", "")) | given).items():
            self.set(name.lower(), value)
        self._initial = self.lasting.copy()

    @property
    def current(self) -> dict[str, str]:
        return self.lasting | self.local

    @property
    def timeout_s(self) -> float:
        """A client can only shorten the server's limit."""
        number, unit = re.findall(f"{_DURATION}$", self.current["statement_timeout"].lower())[0]
        return min(int(number) * _UNITS_S[unit] or self._seconds_max, self._seconds_max)

    def set(self, name: str, value: str | None, *, is_local: bool = False) -> None:
        """None stands for the value at the start of the connection."""
        if (variable := self._known.get(name)) is None:
            raise PgError(SqlState.NO_SETTING, f"this server has no setting {name!r} to change")
        value = self._initial[name] if value is None else value
        pattern = f"(?ais){re.escape(variable.default)}|{variable.accepted or '(?!)'}"
        if len(value) > _VALUE_MAX or not re.fullmatch(pattern, value):
            hint = f"its default is {variable.default!r}"
            if name == "search_path" and not is_postgres(self.lasting):
                hint = "it can name an app if the server has --dialect postgres"
            raise PgError(SqlState.BAD_SETTING, f"{name} cannot be {value!r} here", hint)
        if name == "timezone":
            value = _time_zone(value)
        elif name == "search_path":
            value = variable.default if searched_schemas(value) == [PUBLIC] else _path_text(value)
        self.local.pop(name, None)
        (self.local if is_local else self.lasting)[name] = (
            value if variable.is_kept else variable.default
        )

    def reset(self) -> None:
        self.lasting = self._initial.copy()
        self.local = {}

    def take_changes(self) -> dict[str, str]:
        """The settings that clients follow, if the client does not have their values yet."""
        before = self._reported
        current = self.current
        self._reported = {name: current[name.lower()] for name in _REPORTED}
        return {name: value for name, value in self._reported.items() if before.get(name) != value}


def is_postgres(variables: Mapping[str, str]) -> bool:
    """Whether statements are in PostgreSQL's dialect."""
    return variables.get("flowlog_dialect") == "postgres"


def searched_schemas(search_path: str) -> list[str]:
    """The apps on a search path, with `PUBLIC` in the place of the topics."""
    names = [
        PUBLIC if name.lower() in _TOPIC_SCHEMAS else name
        for name in _path_names(search_path)
        if name.lower() not in _SKIPPED_SCHEMAS
    ]
    return list(dict.fromkeys(names)) or [PUBLIC]


def _path_names(search_path: str) -> list[str]:
    return [name.strip('"') for name in re.findall(_SCHEMA, search_path)]


def _path_text(search_path: str) -> str:
    """The path as SHOW gives it."""
    return ", ".join(
        name if re.fullmatch("[a-z_][a-z0-9_]*", name) else f'"{name}"'
        for name in _path_names(search_path)
    )


def _options(text: str) -> dict[str, str]:
    """From a text such as `-c statement_timeout=5s`."""
    words = re.findall(r"(?:\\.|\S)+", text)
    pairs = [re.sub(r"^-[c-]|\\(.)", r"\1", word).partition("=") for word in words if word != "-c"]
    return {name.replace("-", "_"): value for name, _, value in pairs}


def _time_zone(name: str) -> str:
    if name.upper() == "UTC":
        return "UTC"
    # Java names fixed offsets so. Both forms count the hours west of Greenwich.
    name = re.sub(r"(?i)^GMT([-+])0?(\d+):00$", r"Etc/GMT\1\2", name)
    if (found := time_zones().get(name.lower())) is None:
        hint = "use a name such as UTC or Europe/Oslo"
        raise PgError(SqlState.BAD_SETTING, f"there is no time zone {name!r}", hint)
    return found


@cache
def time_zones() -> dict[str, str]:
    """By their names in lower case."""
    return {
        name.lower(): name for name in zoneinfo.available_timezones() - {"localtime", "Factory"}
    }
