"""`Serde`, a serializer with its deserializer, and the serdes for text, bytes and numbers.

A serde is two functions and a name; serdes with the same name are equal.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Literal, get_args, get_origin

from flowlog.schema.annotations import describe
from flowlog.schema.model import DataType, refined

Format = Literal[
    "str", "bytes", "int", "float", "int32", "int64", "float64",
    "text", "json", "agg", "windowed", "session", "other",
]  # fmt: skip
"""The kind of bytes. "text" is a key without JSON's quotes, and "agg" the state of an `fl.agg`."""


@dataclass(frozen=True)
class Serde[T]:
    """A serializer with its deserializer: the two functions that write and read a type.

    Both functions may raise anything on a value or bytes that are not of the type; the step that
    called them is then the one that failed. Equal names mean equal bytes for equal values.
    """

    name: str
    type: Any
    encode: Callable[[T], bytes]
    decode: Callable[[bytes], T]
    format: Format = "other"
    needs_check: bool = False
    """Whether a value may not be read back as it was written; see `round_trip`."""
    is_immutable: bool = False
    """Whether values are immutable, and so can be shared with a function without copying."""
    encode_in_flight: Callable[[T], bytes] | None = None
    """For values that only the app reads back, if `encode` loses something that a step could see."""
    row_type: Any = None
    """What is known beyond `type`, such as a TypedDict for a plain dict. It does not change the bytes.

    Sinks make their columns from it, and later steps the `row_type` of their results.
    """
    to_json: Callable[[T], bytes] | None = None
    """For queries, if the type is one that msgspec cannot write."""
    schema_type: Callable[[], DataType] | None = None
    """Gives the type of the format's own schema, which may say more than `type`."""
    options: Mapping[str, Any] | None = None
    """The options of the format that a reader needs if it does not have this serde."""
    key_names: tuple[str, ...] | None = None
    """For keys that repeat fields of their rows, those fields. Sinks keep both in one column."""
    is_own: bool = False
    """Whether its functions are the user's own, from `fl.serde`."""
    encode_compactly: Callable[[T], bytes] | None = None
    """For a type with NumPy arrays: it writes them in their stored form; see `arrays`."""
    on_own_paths: Serde[T] | None = None
    """What `round_trip` gives for it, if it consists of other serdes that are checked one by one."""
    has_padding: bool = False
    """Whether its JSON may be followed by white space that is only for the app; see `shapes`."""
    is_unchecked: bool = False
    """Whether later steps need not declare a type that fits; see `Function.may_be_ignored`."""

    def data_type(self) -> DataType:
        """All that is declared about the values."""
        declared = describe(self.row_type or self.type)
        return declared if self.schema_type is None else refined(declared, self.schema_type())

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Serde) and self.name == other.name

    def __hash__(self) -> int:
        return hash(self.name)


@dataclass(frozen=True, eq=False)
class Converted[T](Serde[T]):
    """The serde of a topic whose format, such as Avro, differs from that in the app; see `formats`.

    plain: the serde that they have within the app.
    to_plain: if given, each record is rewritten with it as it is read. None is a delete.
    in_table: the serde of the topic's table, if it is not this one.
    """

    plain: Serde[T] = field(kw_only=True)
    to_plain: Callable[[bytes], bytes | None] | None = field(kw_only=True)
    in_table: Serde[T] | None = field(kw_only=True)

    def from_plain(self, data: bytes) -> bytes:
        """The topic's bytes for plain ones."""
        return self.encode(self.plain.decode(data))


def noted_serde(annotation: Any) -> Serde[Any] | None:
    """The serde in an annotation `Annotated[Model, fl.serde(...)]`."""
    for note in getattr(annotation, "__metadata__", ()):
        if isinstance(note, Serde) and note.is_own:
            return note
    return None


def serdes_in(annotation: Any) -> Iterator[tuple[type, Serde[Any]]]:
    """Each `noted_serde` of an annotation and its arguments, with the class that it is for."""
    arguments = get_args(annotation)
    if (serde := noted_serde(annotation)) is not None:
        yield get_origin(arguments[0]) or arguments[0], serde
    else:
        for argument in arguments:
            yield from serdes_in(argument)


def own_serde_hint(class_name: str) -> str:
    """How to give a class its own serde."""
    return f"Annotated[{class_name}, fl.serde({class_name}, encode=to_bytes, decode=from_bytes)]"


def plain_of[MaybeSerde: (Serde[Any], Serde[Any] | None)](serde: MaybeSerde) -> MaybeSerde:
    """The serde that a topic's keys or values have within the app."""
    return serde.plain if isinstance(serde, Converted) else serde


def rewriter_of(serde: Serde[Any] | None) -> Callable[[bytes], bytes | None] | None:
    """`Converted.to_plain`, for any serde."""
    return serde.to_plain if isinstance(serde, Converted) else None


def rows_of[T](serde: Serde[T]) -> Serde[T]:
    """The serde of the rows of a topic's table, given that of the topic's values."""
    if not isinstance(serde, Converted):
        return serde
    return serde.plain if serde.to_plain else serde.in_table or serde


BYTES: Final[Serde[bytes]] = Serde("bytes", bytes, b"".__add__, bytes, "bytes", is_immutable=True)
"""Its `encode` takes any buffer, and no number: `bytes(5)` would be five zeros."""
STR: Final[Serde[str]] = Serde("str", str, str.encode, bytes.decode, "str", is_immutable=True)


def _encode_int(value: int) -> bytes:
    if type(value) is not int and value != int(value):
        raise TypeError(f"{value!r} is not an int")
    return b"%d" % value


def _encode_float(value: float) -> bytes:
    return repr(float(value)).encode()


INT: Final[Serde[int]] = Serde("int", int, _encode_int, int, "int", is_immutable=True)
FLOAT: Final[Serde[float]] = Serde("float", float, _encode_float, float, "float", is_immutable=True)


def _binary(name: Format, kind: type[int] | type[float], layout: str) -> Serde[float]:
    packer = struct.Struct(layout)
    return Serde(
        name, kind, packer.pack, lambda data: packer.unpack(data)[0], name, is_immutable=True
    )


int32: Final = _binary("int32", int, ">i")
int64: Final = _binary("int64", int, ">q")
float64: Final = _binary("float64", float, ">d")
