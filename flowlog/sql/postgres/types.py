"""`flowlog sql --listen`: the PostgreSQL type for each type of DuckDB.

What no such type holds exactly is sent as text.

psycopg's adapters cannot encode the values: they go through Python's types, which have no months in
an interval, no infinite date and no year before 1.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final, NamedTuple
from uuid import UUID

from . import forms


class OutputForm(NamedTuple):
    """How a column is sent in one format, text or binary.

    `encode` gets the value of the SQL expression, in which {0} is the column.
    """

    encode: Callable[[Any], bytes] = forms.plain_text
    expression: str = "{0}::varchar"


@dataclass(frozen=True, slots=True)
class PgType:
    """A type of PostgreSQL, with the ways to send its values and to read parameters.

    `read_text` and `read_binary` turn a parameter into text that DuckDB casts to `duckdb_name`.
    """

    oid: int
    array_oid: int
    name: str
    sql_name: str
    duckdb_name: str
    size_bytes: int = -1
    text: OutputForm = OutputForm()  # noqa: RUF009  # it is immutable
    binary: OutputForm = OutputForm()  # noqa: RUF009
    read_text: Callable[[str], Any] = str
    read_binary: Callable[[bytes], Any] = bytes.decode
    example: Any = "1"
    """The value that stands in for a parameter while a statement is described.

    NULL cannot serve, because it would change the types.
    """
    element: PgType | None = None


def _number(oid: int, array_oid: int, name: str, sql_name: str, layout: str) -> PgType:
    packing = struct.Struct(f"!{layout}")
    is_float = layout in "fd"
    return PgType(
        *(oid, array_oid, name, sql_name, sql_name, packing.size),
        text=OutputForm(forms.float_text if is_float else str.encode),
        binary=OutputForm(packing.pack, "{0}"),
        read_text=forms.read_float if is_float else lambda text: str(int(text)),
        read_binary=lambda data: repr(packing.unpack(data)[0]),
    )


def _since_2000(layout: str, difference: str) -> OutputForm:
    packing = struct.Struct(layout)
    highest = 2 ** (8 * packing.size - 1) - 1
    return OutputForm(
        packing.pack,
        f"case when isfinite({{0}}) then {difference} when {{0}} = 'infinity' then {highest}"
        f" when {{0}} = '-infinity' then -{highest} - 1 end",
    )


def _array(element: PgType) -> PgType:
    def each(convert: Callable[[Any], Any], items: list[Any]) -> list[Any]:
        return [None if value is None else convert(value) for value in items]

    def output(form: OutputForm, join: Callable[[list[Any]], bytes]) -> OutputForm:
        expression = f"list_transform({{0}}, lambda item: {form.expression.format('item')})"
        return OutputForm(lambda items: join(each(form.encode, items)), expression)

    def read_binary(data: bytes) -> list[Any]:
        oid, items = forms.read_binary_array(data)
        if oid != element.oid:
            raise ValueError
        return each(element.read_binary, items)

    return PgType(
        *(element.array_oid, 0, f"_{element.name}", f"{element.sql_name}[]"),
        duckdb_name=f"{element.duckdb_name}[]",
        text=output(element.text, forms.array_text),
        binary=output(element.binary, partial(forms.array_binary, oid=element.oid)),
        read_text=lambda text: each(element.read_text, forms.read_array(text)),
        read_binary=read_binary,
        example=[element.example],
        element=element,
    )


INT2: Final = _number(21, 1005, "int2", "smallint", "h")
INT4: Final = _number(23, 1007, "int4", "integer", "i")
INT8: Final = _number(20, 1016, "int8", "bigint", "q")
FLOAT4: Final = _number(700, 1021, "float4", "real", "f")
FLOAT8: Final = _number(701, 1022, "float8", "double precision", "d")
TEXT: Final = PgType(25, 1009, "text", "text", "varchar", example="day")  # also fits date_trunc
CHAR: Final = PgType(18, 1002, "char", '"char"', "varchar", 1)
JSON: Final = PgType(114, 199, "json", "json", "json")
NUMERIC: Final = PgType(
    *(1700, 1231, "numeric", "numeric", "decimal"),
    text=OutputForm(forms.numeric_text),
    binary=OutputForm(forms.numeric_binary),
    read_text=forms.read_numeric,
    read_binary=forms.read_binary_numeric,
)
_TIMESTAMP: Final = PgType(
    *(1114, 1115, "timestamp", "timestamp without time zone", "timestamp", 8),
    text=OutputForm(forms.dated_text),
    binary=_since_2000("!q", "epoch_us({0}) - 946684800000000"),
    read_text=forms.read_dated,
    read_binary=forms.read_binary_timestamp,
    example="2000-01-01",
)
BY_DUCKDB_ID: Final = {
    **dict.fromkeys(("tinyint", "utinyint", "smallint"), INT2),
    **dict.fromkeys(("usmallint", "integer"), INT4),
    **dict.fromkeys(("uinteger", "bigint"), INT8),
    **dict.fromkeys(("ubigint", "hugeint", "uhugeint", "decimal"), NUMERIC),
    **dict.fromkeys(("timestamp", "timestamp_s", "timestamp_ms"), _TIMESTAMP),
    "float": FLOAT4,
    "double": FLOAT8,
    "varchar": TEXT,
    "boolean": PgType(
        *(16, 1000, "bool", "boolean", "boolean", 1),
        text=OutputForm(lambda value: b"t" if value else b"f", "{0}"),
        binary=OutputForm(struct.Struct("?").pack, "{0}"),
        read_text=forms.read_boolean,
        read_binary=lambda data: str(*struct.unpack("?", data)),
    ),
    "blob": PgType(
        *(17, 1001, "bytea", "bytea", "blob"),
        text=OutputForm(lambda data: b"\\x" + data.hex().encode(), "{0}"),
        binary=OutputForm(bytes, "{0}"),
        read_text=forms.read_bytes,
        read_binary=forms.read_binary_bytes,
    ),
    "uuid": PgType(
        *(2950, 2951, "uuid", "uuid", "uuid", 16),
        binary=OutputForm(lambda text: UUID(text).bytes),
        read_binary=lambda data: str(UUID(bytes=data)),
        example=str(UUID(int=0)),
    ),
    "date": PgType(
        *(1082, 1182, "date", "date", "date", 4),
        text=OutputForm(forms.dated_text),
        binary=_since_2000("!i", "{0} - date '2000-01-01'"),
        read_text=forms.read_dated,
        read_binary=forms.read_binary_date,
        example="2000-01-01",
    ),
    "timestamp with time zone": replace(
        _TIMESTAMP,
        oid=1184,
        array_oid=1185,
        name="timestamptz",
        sql_name="timestamp with time zone",
        duckdb_name="timestamptz",
        read_binary=partial(forms.read_binary_timestamp, offset="+00"),
    ),
    "time": PgType(
        *(1083, 1183, "time", "time without time zone", "time", 8),
        binary=OutputForm(struct.Struct("!q").pack, "epoch_us({0})"),
        read_binary=lambda data: forms.clock_text(*struct.unpack("!q", data)),
        example="00:00:00",
    ),
    "time with time zone": PgType(
        *(1266, 1270, "timetz", "time with time zone", "timetz", 12),
        binary=OutputForm(forms.zoned_time_binary),
        read_binary=forms.read_binary_zoned_time,
        example="00:00:00+00",
    ),
    "interval": PgType(
        *(1186, 1187, "interval", "interval", "interval", 16),
        text=OutputForm(forms.interval_text),
        binary=OutputForm(forms.interval_binary),
        read_text=lambda text: text.replace("+", ""),
        read_binary=forms.read_binary_interval,
        example="1 day",
    ),
}
_ONLY_PARAMETERS: Final = (
    _number(26, 1028, "oid", "oid", "I"),
    PgType(19, 1003, "name", "name", "varchar", 64),
    PgType(1042, 1014, "bpchar", "character", "varchar", example=TEXT.example),
    PgType(1043, 1015, "varchar", "character varying", "varchar", example=TEXT.example),
    PgType(3802, 3807, "jsonb", "jsonb", "json", read_binary=lambda data: data[1:].decode()),
)
BY_OID: Final = {
    kind.oid: kind
    for scalar in (*BY_DUCKDB_ID.values(), JSON, CHAR, *_ONLY_PARAMETERS)
    for kind in (scalar, _array(scalar))
}
BY_NAME: Final = {kind.name: kind for kind in BY_OID.values()}
_NESTED: Final = ("list", "array", "struct", "tuple", "map")


def pg_type(kind: Any) -> PgType:
    """The PostgreSQL type for a type of DuckDB.

    A list of plain values is an array. All other nested values are JSON.
    """
    if kind.id in ("list", "array") and (element := pg_type(kind.children[0][1])) is not JSON:
        return BY_OID.get(element.array_oid, JSON)
    return JSON if kind.id in _NESTED or str(kind) == "JSON" else BY_DUCKDB_ID.get(kind.id, TEXT)


def type_modifier(kind: Any) -> int:
    """A decimal's precision and scale, as PostgreSQL packs them."""
    if kind.id != "decimal":
        return -1
    (_, precision), (_, scale) = kind.children
    return int(precision << 16 | scale) + 4
