"""Encodes the columns that identify a row as the record key of an SQL view's tables and aggregations.

no value                      "all"
one value                     that value; NULL is the text \\N
several values                a tuple, which sinks keep as JSON in one column if it may hold NULL
none that identifies a row    a digest of the row's identity, as text

A row's *identity* is the bytes by which its addition and its later retraction name it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from hashlib import blake2b
from types import GenericAlias
from typing import Annotated, Any, Final

from flowlog.streams.serdes.resolve import key_serde_for
from flowlog.streams.serdes.serde import STR, Serde
from flowlog.streams.topology.graph.nodes.changes import one_spelling
from flowlog.views.expressions import (
    Column,
    Expr,
    Input,
    SqlType,
    compile_key,
    compile_value,
    constant,
    key_of,
    python_type,
)
from flowlog.views.expressions.declared import whole_value
from flowlog.views.expressions.tree import Function

ONLY_KEY: Final = "all"
NULL_KEY: Final = "\\N"
"""A record without a key would be dropped. Text that ends like this gets a backslash before it."""

_OR_NULL: Final = "{k} if {0} is None else {0}"
_TEXT_OR_NULL: Final = "{k} if {0} is None else {0} if {0}[-2:] != {k} else '\\\\' + {0}"


@dataclass(frozen=True, slots=True)
class TableKey:
    """The key type of a view's table or aggregation.

    It makes, encodes and reads the keys that consist of values of these types.
    """

    types: Sequence[SqlType]

    @property
    def has_nulls(self) -> bool:
        return any(kind.nullable for kind in self.types)

    def serde(self, names: Sequence[str] = ()) -> Serde[Any]:
        """The serde of the keys. `names` are the row's fields that hold the values, if it has all."""
        if not self.types:
            return STR
        if len(self.types) > 1:
            whole: Any = GenericAlias(tuple, tuple(map(python_type, self.types)))
            serde = key_serde_for(Annotated[whole, "one column"] if self.has_nulls else whole)
        elif self.has_nulls and self.types[0].kind != "varchar":
            serde = _or_null_serde(self.types[0])
        else:
            serde = key_serde_for(python_type(self.types[0].or_null(False)))
        if any(kind.kind in ("decimal", "timestamptz") for kind in self.types):
            encode = serde.encode  # For queries: 1.50 finds 1.5.
            serde = replace(serde, encode=lambda key: encode(one_spelling(key)))
        return replace(serde, key_names=tuple(names) if names and not self.has_nulls else None)

    def function(self, values: Sequence[Expr], source: Input) -> Callable[[Any], Any]:
        """Compile the function from a row to its key, which is never None."""
        if len(values) > 1:
            return compile_key(values, source)
        value = key_of(values[0]) if values else constant(ONLY_KEY)
        if self.has_nulls:
            code = _TEXT_OR_NULL if value.type.kind == "varchar" else _OR_NULL
            spelled = Function("key or null", code, bound=NULL_KEY, nulls="never", takes_nulls=True)
            value = spelled.of([value], value.type)
        return compile_value(value, source)

    def reader(self) -> Callable[[bytes], tuple[Any, ...]]:
        """The function from an encoded key to its values. Decimals get their scale back."""
        decode = self.serde().decode
        reads = [whole_value(python_type(kind)).read for kind in self.types]
        if len(reads) != 1:
            return lambda key: tuple(
                read(value) for read, value in zip(reads, decode(key), strict=False)
            )
        [read] = reads
        if not self.has_nulls and self.types[0].kind != "decimal":
            return lambda key: (decode(key),)
        if not self.has_nulls:
            return lambda key: (read(decode(key)),)

        def value_or_null(key: bytes) -> tuple[Any]:
            value = decode(key)
            if type(value) is str and value.endswith(NULL_KEY):
                return (None if value == NULL_KEY else value[1:],)
            return (read(value),)

        return value_or_null


def _or_null_serde(kind: SqlType) -> Serde[Any]:
    """The serde that writes a key as JSON, and NULL as the JSON text of `NULL_KEY`."""
    single = key_serde_for(GenericAlias(tuple, (python_type(kind),)))
    null = b'"\\\\N"'
    return Serde(
        f"{kind.text()} or null",
        Any,
        lambda key: null if key == NULL_KEY else single.encode((key,))[1:-1],
        lambda data: NULL_KEY if data == null else single.decode(b"[%b]" % data)[0],
        "json",
    )


def key_fields(values: Sequence[Expr]) -> str:
    """The name by which an erasure knows these keys: their fields, as for `by=`."""
    names = (part.name for value in values for part in value.walk() if isinstance(part, Column))
    return ".".join(dict.fromkeys(names))


def identity_key(identity: bytes) -> bytes:
    """The encoded key of a row that no column identifies."""
    return blake2b(identity, digest_size=16).hexdigest().encode()
