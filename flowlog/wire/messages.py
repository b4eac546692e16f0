"""Dataclasses for Kafka's protocol messages, built on demand from the `kio` library's schemas.

Get one by name: `messages.metadata.MetadataResponseTopic(name="a")`.

The first name is the API or data message in kio's spelling (`list_offsets`,
`consumer_protocol_subscription`), the second one of its classes. Nothing is built or imported
before a class is first touched. Where request and response use one name for different structs
(Vote's `TopicData`), say which: `messages.vote.request.TopicData`.

A class has the fields of all versions, because newer versions drop fields that older clients still
send. With kio's class for each version, a handler would have to know them all.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Mapping
from functools import cache
from types import MappingProxyType
from typing import Any, Final

from kio.schema.index import api_key_map, schema_name_map

from .schema import Direction, FieldSchema, StructSchema, directions, message_schema, versions

RETIRED_FIELD_VERSIONS: Final[Mapping[tuple[str, str], tuple[int, ...]]] = {
    ("add_partitions_to_txn", "request"): (3,),
    ("add_partitions_to_txn", "response"): (3,),
    ("alter_partition", "request"): (2,),
    ("delete_topics", "request"): (5,),
    ("describe_configs", "response"): (0,),
    ("end_quorum_epoch", "request"): (0,),
    ("fetch", "request"): (12,),
    ("fetch", "response"): (12,),
    ("find_coordinator", "request"): (3,),
    ("find_coordinator", "response"): (3,),
    ("leave_group", "request"): (2,),
    ("metadata", "request"): (10,),
    ("metadata", "response"): (10,),
    ("offset_commit", "request"): (4, 1),
    ("offset_commit", "response"): (9,),
    ("offset_fetch", "request"): (9, 7),
    ("offset_fetch", "response"): (9, 7),
    ("produce", "request"): (12,),
    ("produce", "response"): (12,),
    ("streams_group_heartbeat", "response"): (0,),
    ("txn_offset_commit", "request"): (5,),
    ("txn_offset_commit", "response"): (5,),
    ("update_features", "request"): (0,),
    ("update_features", "response"): (1,),
}


_Fields = dict[str, FieldSchema]
_CLASSES: dict[tuple[str, Direction], Mapping[str, type[Any]]] = {}


@cache
def message_classes(name: str, direction: Direction) -> Mapping[str, type[Any]]:
    """The classes of one message and its structs, by kio's class names.

    The message's own class comes last. Raises `KeyError` for a name kio does not know.
    """
    merged = fields_of_all_versions(name, direction)
    made: dict[str, type[Any]] = {}
    for struct_name, fields in merged.items():
        made[struct_name] = _make_class(struct_name, fields, made, f"{__name__}.{name}")
    # Two threads may get here at once: both must return the same classes.
    return _CLASSES.setdefault((name, direction), MappingProxyType(made))


def message_class(name: str, direction: Direction) -> type[Any]:
    """The class of the message itself; raises `KeyError` for a name kio does not know."""
    *_, last = message_classes(name, direction).values()
    return last


def fields_of_all_versions(
    name: str, direction: Direction
) -> Mapping[str, Mapping[str, FieldSchema]]:
    """Merge the fields that each struct has at any version, inner structs first."""
    merged: dict[str, _Fields] = {}
    newest = versions(name, direction)[-1]
    for version in (newest, *RETIRED_FIELD_VERSIONS.get((name, direction), ())):
        for struct in _inner_first(message_schema(name, version, direction)):
            fields = merged.setdefault(struct.name, {})
            for field in struct.fields:
                fields.setdefault(field.name, field)
    outermost = message_schema(name, newest, direction).name
    merged[outermost] = merged.pop(outermost)
    return merged


def _inner_first(struct: StructSchema) -> Iterator[StructSchema]:
    for field in struct.fields:
        if field.struct is not None:
            yield from _inner_first(field.struct)
    yield struct


def _make_class(
    struct_name: str, fields: Mapping[str, FieldSchema], made: Mapping[str, type[Any]], module: str
) -> type[Any]:
    made_class = dataclasses.make_dataclass(
        struct_name,
        [(field.name, Any, _class_field(field, made)) for field in fields.values()],
        # Without a docstring, `dataclass` takes long to make one from the signature.
        namespace={"__doc__": "A struct of Kafka's protocol."},
        slots=True,
        kw_only=True,
    )
    made_class.__module__ = module
    return made_class


def _class_field(field: FieldSchema, made: Mapping[str, type[Any]]) -> Any:
    if field.default_is_struct:
        assert field.struct is not None
        return dataclasses.field(default_factory=made[field.struct.name])
    return dataclasses.field(default=field.default)


class ClassesOf:
    """A namespace with the classes of one direction of a message, such as its request."""

    def __init__(self, name: str, direction: Direction) -> None:
        self._name = name
        self._direction: Direction = direction

    def __getattr__(self, class_name: str) -> Any:
        found = message_classes(self._name, self._direction).get(class_name)
        if found is None:
            raise AttributeError(f"{self._name} has no {self._direction} class {class_name!r}")
        setattr(self, class_name, found)
        return found


class Message:
    """A namespace with every class of one API or data message; see the module docstring."""

    def __init__(self, name: str) -> None:
        self._name = name
        for direction in directions(name):
            setattr(self, direction, ClassesOf(name, direction))

    def __getattr__(self, class_name: str) -> Any:
        found = [
            classes[class_name]
            for direction in directions(self._name)
            if class_name in (classes := message_classes(self._name, direction))
        ]
        if not found:
            raise AttributeError(f"{self._name} has no message class {class_name!r}")
        if len(found) > 1:
            raise AttributeError(f"both directions of {self._name} have {class_name}: say which")
        setattr(self, class_name, found[0])
        return found[0]


def request_class(api_key: int) -> type[Any]:
    """The request class of an API; raises `KeyError` when kio does not know the API."""
    return message_class(api_key_map[api_key], "request")


def __getattr__(name: str) -> Message:
    if name not in schema_name_map or not directions(name):
        raise AttributeError(f"kio knows no message {name!r}")
    message = globals()[name] = Message(name)
    return message
