"""Writes the types of the message classes, which are made at run time, for mypy.

`python -m tests.wire.message_stubs` writes `flowlog/wire/messages.pyi` anew; a test sees that it is current.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from kio.schema.index import schema_name_map

from flowlog.wire import messages
from flowlog.wire.messages import fields_of_all_versions, message_classes
from flowlog.wire.schema import STRUCT, Direction, FieldSchema, directions

HEAD: Final = '''"""Types of the message classes; written by `python -m tests.wire.message_stubs`."""

from collections.abc import Mapping, Sequence
from typing import Any
from uuid import UUID

from .schema import Direction, FieldSchema

Bytes = bytes | bytearray | memoryview

RETIRED_FIELD_VERSIONS: Mapping[tuple[str, str], tuple[int, ...]]

def message_classes(name: str, direction: Direction) -> Mapping[str, type[Any]]: ...
def message_class(name: str, direction: Direction) -> type[Any]: ...
def request_class(api_key: int) -> type[Any]: ...
def fields_of_all_versions(
    name: str, direction: Direction
) -> Mapping[str, Mapping[str, FieldSchema]]: ...
'''
TYPES: Final = {
    "bool": "bool",
    "float64": "float",
    "string": "str",
    "bytes": "Bytes",
    "records": "Bytes",
    "uuid": "UUID | None",
}
"""By kind; all others are numbers."""


def stubs() -> str:
    """The whole file."""
    lines = [HEAD]
    for name in sorted(schema_name_map):
        if directions(name):
            lines += _message(name)
    return "\n".join(lines) + "\n"


def _message(name: str) -> Iterator[str]:
    yield f"class {name}:"
    seen: Counter[str] = Counter()
    for direction in directions(name):
        yield f"    class {direction}:"
        for struct in message_classes(name, direction):
            seen[struct] += 1
            yield from _struct(name, direction, struct)
    for direction in directions(name):
        for struct in message_classes(name, direction):
            if seen[struct] == 1:  # Where both directions have it, it has to be said which.
                yield f"    {struct} = {name}.{direction}.{struct}"
    yield ""


def _struct(name: str, direction: Direction, struct: str) -> Iterator[str]:
    fields = fields_of_all_versions(name, direction)[struct].values()
    yield f"        class {struct}:"
    types = {field.name: _type(field, f"{name}.{direction}") for field in fields}
    for field_name, text in types.items():
        yield f"            {field_name}: {text}"
    if types:
        arguments = ", ".join(f"{field}: {text} = ..." for field, text in types.items())
        yield f"            def __init__(self, *, {arguments}) -> None: ..."
    else:
        yield "            def __init__(self) -> None: ..."


def _type(field: FieldSchema, home: str) -> str:
    text = TYPES.get(field.kind, "int")
    if field.kind == STRUCT:
        assert field.struct is not None
        text = f"{home}.{field.struct.name}"
    if field.is_array:
        text = f"Sequence[{text}]"
    return f"{text} | None" if field.is_nullable and not text.endswith("None") else text


def path() -> Path:
    """Beside the module that it describes."""
    return Path(messages.__file__).with_suffix(".pyi")


if __name__ == "__main__":
    path().write_text(stubs())
