"""PostgreSQL dialect: translates PostgreSQL's `concat`, `format` and JSON builders for DuckDB, to
give the same text.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence

from ..errors import PgError, SqlState
from .conversions import convert, known
from .values import INTEGERS, Value, checked, fill, string, type_name, unsupported


def shown(value: Value) -> str:
    """As a client would see it. Only for a boolean is that not its cast to text."""
    if value.type == "bool":
        return f"left({value.sql}::varchar, 1)"
    return convert(value, "text").sql


def concat(*values: Value) -> Value:
    return Value(f"concat({', '.join(map(shown, values))})", "text")


def concat_ws(*values: Value) -> Value:
    return Value(f"concat_ws({', '.join(map(shown, values))})", "text")


def format_text(pattern: Value, *values: Value) -> Value:
    parts = ["''"]
    left = list(values)
    for part in re.findall(r"(?s)%.?|[^%]+", pattern.text_of_constant("a format")):
        if part == "%s":
            if not left:
                raise PgError(SqlState.BAD_SETTING, "format() has too few arguments")
            parts.append(shown(left.pop(0)))
        elif part[0] != "%" or part == "%%":
            parts.append(string(part.replace("%%", "%")))
        else:
            raise unsupported(f"{part} in format()", "only %s and %% are")
    return Value(f"concat({', '.join(parts)})", "text")


def pretty_size(size: Value) -> Value:
    """The first unit in which it is below 10,240, as `pg_size_pretty` chooses it."""
    exact = convert(size, "numeric")
    choices = [
        f"when abs(trunc(@0))::hugeint // {2 ** (10 * n - 1)} < 20479 or {unit == 'PB'}"
        f" then (trunc(@0)::hugeint // {2 ** (10 * n - 1)} + sign(@0)) // 2 || ' {unit}'"
        for n, unit in enumerate(("kB", "MB", "GB", "TB", "PB"), 1)
    ]
    template = f"case when abs(@0) < 10240 then @1 || ' bytes' {' '.join(choices)} end"
    return Value(fill(template, exact.sql, shown(exact)), "text")


def json_text(value: Value) -> str:
    """The JSON as text, which is NULL for NULL."""
    value = known(value)
    if value.type == "numeric" and value.has_varying_scale:
        return without_zeros(value.sql)
    if value.type in (*INTEGERS, "numeric", "bool", "json"):
        return f"{value.sql}::varchar"
    if value.type == "float8":
        return convert(value, "text").sql
    if value.type in ("text", "uuid", "date"):
        return f"to_json({value.sql}::varchar)::varchar"
    if value.type in ("timestamp", "timestamptz"):
        text = f"replace({value.sql}::varchar, ' ', 'T')"
        return rf"""('"' || regexp_replace({text}, '(:[\d.]+[-+]\d\d)$', '\1:00') || '"')"""
    if value.type in ("_text", "_bool", *(f"_{integer}" for integer in INTEGERS)):
        return f"to_json({value.sql})::varchar"
    raise unsupported(f"JSON of a value of type {type_name(value.type)}")


def json_member(value: Value) -> str:
    return f"coalesce({json_text(value)}, 'null')"


def without_zeros(sql: str) -> str:
    """The text of a decimal, without the zeros at the end of its fraction."""
    return rf"regexp_replace({sql}::varchar, '(\.\d*[1-9])0+$|\.0+$', '\1')"


def json_object(members: Sequence[tuple[str, Value]], colon: str = ":", comma: str = ",") -> Value:
    parts = [
        f"{string(comma * bool(n) + json.dumps(name, ensure_ascii=False) + colon)}, {json_member(value)}"
        for n, (name, value) in enumerate(members)
    ]
    return Value(f"concat({', '.join([string('{'), *parts, string('}')])})::json", "json")


def build_object(*values: Value) -> Value:
    if len(values) % 2:
        raise PgError(SqlState.BAD_SETTING, "json_build_object() needs a value for each key")
    names = [key.text_of_constant("a key of json_build_object") for key in values[::2]]
    return json_object(list(zip(names, values[1::2], strict=True)), " : ", ", ")


def json_at(value: Value, path: Sequence[str | int], *, as_text: bool) -> Value:
    """A number in the path is a place in an array, and a text is a key."""
    steps = ["$"]
    for step in path:
        if isinstance(step, int):
            steps.append(f"[{'#' * (step < 0)}{step}]")
        elif re.search(r'["\\*]|^$', step):
            raise unsupported(f"the JSON key {step!r}")
        else:
            steps.append(f'."{step}"')
    return _extracted(value, string("".join(steps)), as_text)


def json_at_keys(value: Value, keys: Value, *, as_text: bool) -> Value:
    """Like `json_at`, for an array of keys that are only known when the query runs."""
    path = checked(
        """array_to_string(['$'] || list_transform(@0, lambda _key: '."' || _key || '"'), '')""",
        r"""len(list_filter(@0, lambda _key: regexp_matches(coalesce(_key, ''), '["\\*]|^\s*[-+]?\d*$'))) > 0""",
        SqlState.NOT_SUPPORTED,
        "a JSON key that is a number or empty, or has a quote, backslash or star, is not supported",
    )
    return _extracted(value, fill(path, keys.sql), as_text)


def _extracted(value: Value, path: str, as_text: bool) -> Value:
    function, kind = ("json_extract_string", "text") if as_text else ("json_extract", "json")
    return Value(f"{function}({value.sql}, {path})", kind)
