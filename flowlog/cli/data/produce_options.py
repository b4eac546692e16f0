"""The options of `flowlog produce` and `flowlog infer` for files of rows. This module is quick to import."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

import click

SCHEMA_HINT: Final = (
    "name the columns as the schema's fields, or give a type, as in --column id=text"
)

ROW_FORMATS: Final = ("csv", "json", "parquet")
COLUMN_KINDS: Final = ("text", "number", "bool", "date", "datetime", "time", "json")
_FOR_ALL_ROWS: Final = ("key-column", "skip-bad-rows")
_OPTIONS: Final[dict[str, dict[str, Any]]] = {
    "key-column": {
        "metavar": "NAME",
        "help": "With csv, json or parquet: the column whose text is the key.",
    },
    "column": {
        "multiple": True,
        "metavar": "NAME=TYPE",
        "help": f"With csv: a column's type: {', '.join(COLUMN_KINDS)}. The name * is all others.",
    },
    "separator": {"metavar": "CHAR", "help": "With csv, unless the file shows it; \\t is a tab."},
    "decimal": {"metavar": ".|,", "help": "With csv: the decimal mark, unless a column shows it."},
    "dates": {
        "metavar": "FORM",
        "help": "With csv: day-first, month-first, year-first, or as in %d/%m/%y.",
    },
    "tz": {"metavar": "ZONE", "help": "With csv: the zone of times without one: Europe/Berlin."},
    "ambiguous": {
        "type": click.Choice(["first", "second"]),
        "help": "With --tz: which is meant of a time that occurs twice, as the clocks go back.",
    },
    "nonexistent": {
        "type": click.Choice(["shift_forward", "shift_backward"]),
        "help": "With --tz: a time that the clocks skip becomes the next or the last that exists.",
    },
    "header-line": {
        "type": click.IntRange(min=1),
        "metavar": "N",
        "help": "With csv: the header's line.",
    },
    "no-header": {"is_flag": True, "help": "With csv: the first line is data."},
    "names": {"metavar": "A,B", "help": "With csv: the columns of a file without a header."},
    "skip-bad-rows": {
        "is_flag": True,
        "help": "With csv, json or parquet: leave out bad rows, with a warning each.",
    },
}


def row_options[F: Callable[..., Any]](command: F) -> F:
    """Adds the options that `CheckedRows` takes as `given`."""
    return _with_options(command, list(_OPTIONS))


def column_options[F: Callable[..., Any]](command: F) -> F:
    """Adds the options that say how to read CSV."""
    return _with_options(command, [name for name in _OPTIONS if name not in _FOR_ALL_ROWS])


def _with_options[F: Callable[..., Any]](command: F, names: list[str]) -> F:
    for name in reversed(names):
        command = click.option(f"--{name}", **_OPTIONS[name])(command)
    return command


def check_row_options(given: Mapping[str, Any], form: str, key: str | None) -> None:
    """Raises UsageError for an option that does not fit the format or the key."""
    for name in _OPTIONS:
        forms = ROW_FORMATS if name in _FOR_ALL_ROWS else ("csv",)
        if given[name.replace("-", "_")] and form not in forms:
            raise click.UsageError(f"--{name} needs --format {' or '.join(forms)}")
    if key is not None and given["key_column"] is not None:
        raise click.UsageError("-k and --key-column are mutually exclusive")
