"""`SqlType`: the types of a view's values, under DuckDB's names.

boolean, double, varchar, blob    bool, float, str, bytes
float                             a float that 32 bits can hold
tinyint ... hugeint               int
decimal                           a finite Decimal, with exactly the digits of its scale if it has one
uuid, date, time                  UUID, date, a time without a zone
timestamp, timestamptz            a datetime without a zone, and one in UTC
interval                          timedelta
months                            int: an interval of months, which only moves or buckets a time
struct, list                      dict, list
json                              plain data of no declared type, which a view only passes on
null                              None
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

INTEGER_BITS: Final = {"tinyint": 8, "smallint": 16, "integer": 32, "bigint": 64, "hugeint": 128}
MOMENTS: Final = ("date", "timestamp", "timestamptz")
"""The types of points in time. Each is cast to the later ones where they meet."""


@dataclass(frozen=True, slots=True)
class SqlType:
    """The type of a SQL value, and whether the value may be NULL.

    precision, scale: of a decimal. Both are None if it declares none: it then keeps all its digits.
    item, fields: of a list, and of a struct.
    """

    kind: str
    nullable: bool = False
    precision: int | None = None
    scale: int | None = None
    item: SqlType | None = None
    fields: tuple[tuple[str, SqlType], ...] = ()

    def or_null(self, nullable: bool = True) -> SqlType:
        """The same type, with or without NULL."""
        nullable = nullable or self.kind == "null"
        return self if nullable is self.nullable else replace(self, nullable=nullable)

    @property
    def is_integer(self) -> bool:
        return self.kind in INTEGER_BITS

    @property
    def is_exact(self) -> bool:
        return self.is_integer or self.kind == "decimal"

    @property
    def is_floating(self) -> bool:
        return self.kind in ("float", "double")

    @property
    def is_number(self) -> bool:
        return self.is_exact or self.is_floating

    @property
    def is_ordered(self) -> bool:
        """Whether views compare and sort such values."""
        return self.kind not in ("struct", "list", "json", "months")

    @property
    def integers(self) -> range:
        """The values of an integer type."""
        limit = 1 << INTEGER_BITS[self.kind] - 1
        return range(-limit, limit)

    def text(self) -> str:
        """Its name in SQL, which does not say whether it has NULL. Stored plans hold this text."""
        if self.item is not None:
            return f"{self.item.text()}[]"
        if self.kind == "struct":
            return f"struct({', '.join(f'{quoted(name)} {kind.text()}' for name, kind in self.fields)})"
        return self.kind if self.scale is None else f"decimal({self.precision}, {self.scale})"


def quoted(name: str) -> str:
    """A name as SQL writes it."""
    return name if name.isascii() and name.isidentifier() else '"' + name.replace('"', '""') + '"'


NULL: Final = SqlType("null", nullable=True)
BOOLEAN: Final = SqlType("boolean")
INTEGER: Final = SqlType("integer")
BIGINT: Final = SqlType("bigint")
HUGEINT: Final = SqlType("hugeint")
FLOAT: Final = SqlType("float")
DOUBLE: Final = SqlType("double")
DECIMAL: Final = SqlType("decimal")
VARCHAR: Final = SqlType("varchar")
BLOB: Final = SqlType("blob")
