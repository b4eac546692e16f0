"""The schema of a Kafka message at one version, as plain data taken from kio's class definitions.

kio has one dataclass per message and version. Their fields' names, types, tags and defaults are
the only thing flowlog takes from them: no kio reader ever sees a byte (its native reader trusts
lengths). Importing all of them costs over a second, so a build stores their descriptions (see
`stored_schemas`). Without those, a module is imported when its version is first asked for.

Where kio's Python types cost a checked call per value, flowlog has plain ones: durations and
times of day are `int` milliseconds, in fields that end in `_ms` as Kafka's own schemas name them.
"""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from functools import cache, lru_cache
from importlib import import_module
from pathlib import Path
from types import NoneType, UnionType
from typing import Any, Final, Literal, get_args, get_origin

from kio.schema.errors import ErrorCode
from kio.schema.index import api_key_map, schema_name_map
from kio.static.constants import EntityType

from . import stored_schemas
from .dropped_versions import DROPPED_VERSIONS, Difference

Direction = Literal["request", "response", "data"]

STRUCT: Final = "struct"
"""The kind of a field that holds another struct; all other kinds are kio's `kafka_type`."""

_MILLISECOND_KINDS: Final = frozenset({"timedelta_i32", "timedelta_i64", "datetime_i64"})
_NULL_TIMESTAMP_MS: Final = -1


@dataclass(frozen=True, slots=True)
class FieldSchema:
    """One field of a struct at one version.

    For an array field, `is_nullable` refers to the array, not its elements. A UUID is never
    nullable on the wire: all zeroes stand for `None`.
    """

    name: str
    kind: str
    is_array: bool
    is_nullable: bool
    tag: int | None
    default: Any
    struct: StructSchema | None

    @property
    def default_is_struct(self) -> bool:
        """Whether a missing value means a struct of defaults rather than a plain value."""
        return self.kind == STRUCT and not self.is_array and not self.is_nullable


@dataclass(frozen=True, slots=True)
class StructSchema:
    """A message, or a struct inside one, at one version."""

    name: str
    version: int
    is_flexible: bool
    fields: tuple[FieldSchema, ...]


def versions(name: str, direction: Direction) -> tuple[int, ...]:
    """The versions kio knows of a message, ascending; raises `KeyError` for an unknown name."""
    kind = EntityType[direction]
    return tuple(sorted(v for v, kinds in schema_name_map[name].items() if kind in kinds))


def directions(name: str) -> tuple[Direction, ...]:
    """The directions a message has: request and response for an API, data for the others."""
    kinds = {kind for by_kind in schema_name_map[name].values() for kind in by_kind}
    found: tuple[Direction, ...] = ("request", "response", "data")
    return tuple(direction for direction in found if EntityType[direction] in kinds)


def kio_class(name: str, version: int, direction: Direction) -> Any:
    """Import kio's class; raises `KeyError` when there is no such message or version."""
    module, class_name = schema_name_map[name][version][EntityType[direction]].split(":")
    # The package imports both the request's module and the response's. Two threads that began
    # with one of those each would wait for each other, and Python would fail one of them.
    package = import_module(module.rpartition(".")[0])
    return getattr(package, class_name)


@cache
def message_schema(name: str, version: int, direction: Direction) -> StructSchema:
    """Describe a message at one version; raises `KeyError` when there is none."""
    if (difference := DROPPED_VERSIONS.get((name, version))) is not None:
        return _one_version_earlier(message_schema(name, version + 1, direction), difference)
    stored = stored_schemas.read().get(f"{name} {version} {direction}")
    if stored is None:
        return _describe(kio_class(name, version, direction))
    return _struct_from_json(json.loads(stored))


def _one_version_earlier(struct: StructSchema, difference: Difference) -> StructSchema:
    fields = []
    old = difference.has
    for field in struct.fields:
        if field.name not in difference.lacks:
            inner = field.struct and _one_version_earlier(field.struct, difference)
            fields.append(dataclasses.replace(field, struct=inner))
        if old is not None and field.name == old.follows:
            fields.append(FieldSchema(old.name, old.kind, False, False, None, old.default, None))
    return StructSchema(struct.name, struct.version - 1, struct.is_flexible, tuple(fields))


def store_schemas(path: str | Path = stored_schemas.PATH) -> None:
    """Describe all messages at all versions in a file. The build calls this."""
    schemas = {}
    for name in schema_name_map:
        for direction in directions(name):
            for version in versions(name, direction):
                row = dataclasses.astuple(_describe(kio_class(name, version, direction)))
                schemas[f"{name} {version} {direction}"] = json.dumps(row, default=bytes.hex)
    stored_schemas.write(Path(path), schemas)


def _struct_from_json(row: list[Any]) -> StructSchema:
    name, version, is_flexible, fields = row
    return StructSchema(name, version, is_flexible, tuple(map(_field_from_json, fields)))


def _field_from_json(row: list[Any]) -> FieldSchema:
    name, kind, is_array, is_nullable, tag, default, struct = row
    if default is not None:
        if is_array:
            default = tuple(default)
        elif kind in ("bytes", "records"):
            default = bytes.fromhex(default)
        elif kind == "error_code":
            default = ErrorCode(default)
    if struct is not None:
        struct = _struct_from_json(struct)
    return FieldSchema(name, kind, is_array, is_nullable, tag, default, struct)


def _own(name: str, kind: str, tag: int, default: Any) -> FieldSchema:
    return FieldSchema(name, kind, False, False, tag, default, None)


OWN_FIELDS: Final[Mapping[str, tuple[FieldSchema, ...]]] = {
    "ListOffsetsPartition": (_own("unread_from", "int64", 27_000, -1),),
    "ListOffsetsPartitionResponse": (
        _own("unread_from", "int64", 27_000, -1),
        _own("unread_count", "int64", 27_001, 0),
        _own("waited_ms", "int64", 27_002, 0),
        _own("is_lower_bound", "bool", 27_003, False),
        _own("log_start_offset", "int64", 27_004, 0),
        _own("error_message", "string", 27_005, ""),
    ),
    "fetch.PartitionData": (_own("error_message", "string", 27_000, ""),),
    "DescribeLogDirsResult": (_own("set_aside", "bytes", 27_000, b""),),
    "DescribeLogDirsRequest": (
        _own("backup_question", "bytes", 27_000, b""),
        _own("include_stalled", "bool", 27_001, False),
        _own("include_tiers", "bool", 27_002, False),
    ),
    "DescribeLogDirsResponse": (
        _own("backup_answer", "bytes", 27_000, b""),
        _own("stalled", "bytes", 27_001, b""),
        _own("tiers", "bytes", 27_002, b""),
    ),
    "DescribeClusterRequest": (
        _own("include_flowlog_version", "bool", 27_000, False),
        _own("include_links", "bool", 27_001, False),
    ),
    "DescribeClusterResponse": (
        _own("flowlog_version", "string", 27_000, ""),
        _own("links", "bytes", 27_001, b""),
    ),
    "BrokerHeartbeatRequest": (_own("links", "bytes", 27_000, b""),),
    "VoteRequest": (_own("include_flowlog_cluster_id", "bool", 27_000, False),),
    "VoteResponse": (
        _own("flowlog_cluster_id", "string", 27_000, ""),
        _own("flowlog_epoch", "int32", 27_001, 0),
    ),
}
"""flowlog's own tagged fields, by struct, with its API if the name is common. Kafka's tags start at 0.

See `unread`, `set_aside`, `stalled`, `links`, `tiers`, `backup`, `client.admin.broker_versions` and `broker.raft.founding`.
"""


def own_fields(api: str, struct: str) -> tuple[FieldSchema, ...]:
    return OWN_FIELDS.get(struct) or OWN_FIELDS.get(f"{api}.{struct}", ())


def _describe(kio_struct: Any) -> StructSchema:
    api = kio_struct.__module__.split(".")[2]
    own = own_fields(api, kio_struct.__name__) if kio_struct.__flexible__ else ()
    return StructSchema(
        name=kio_struct.__name__,
        version=kio_struct.__version__,
        is_flexible=kio_struct.__flexible__,
        fields=(*map(_describe_field, dataclasses.fields(kio_struct)), *own),
    )


def _describe_field(field: dataclasses.Field[Any]) -> FieldSchema:
    value_type, is_nullable = _without_none(field.type)
    is_array = get_origin(value_type) is tuple
    if is_array:
        value_type, _ = _without_none(get_args(value_type)[0])
    struct = _describe(value_type) if dataclasses.is_dataclass(value_type) else None
    kind = STRUCT if struct else field.metadata["kafka_type"]
    return FieldSchema(
        name=_field_name(field.name, kind),
        kind=kind,
        is_array=is_array,
        is_nullable=is_nullable and (is_array or kind not in ("uuid", "datetime_i64")),
        tag=field.metadata.get("tag"),
        default=_default(field.default, kind, is_array=is_array, is_nullable=is_nullable),
        struct=struct,
    )


def _without_none(declared: Any) -> tuple[Any, bool]:
    if get_origin(declared) is not UnionType:
        return declared, False
    (inner,) = (part for part in get_args(declared) if part is not NoneType)
    return inner, True


def _field_name(kio_name: str, kind: str) -> str:
    if kind in _MILLISECOND_KINDS and not kio_name.endswith("_ms"):
        return kio_name + "_ms"
    return kio_name


def _default(declared: Any, kind: str, *, is_array: bool, is_nullable: bool) -> Any:
    """The value of an unset field: the schema's default, else zero or empty.

    A nullable array without a default is empty, since null often means "all"; any other nullable
    field without a default is `None`.
    """
    if isinstance(declared, timedelta):
        return declared // timedelta(milliseconds=1)
    if kind == "datetime_i64":
        return _datetime_default_ms(declared)
    if declared is not dataclasses.MISSING:
        return _plain(declared)
    if is_array:
        return ()
    return None if is_nullable else _ZERO_VALUES.get(kind)


def _datetime_default_ms(declared: Any) -> int:
    if isinstance(declared, datetime):
        return round(declared.timestamp() * 1000)
    return _NULL_TIMESTAMP_MS if declared is None else 0


def _plain(declared: Any) -> Any:
    """kio's phantom integers and strings as Python's own, structs as None (see `classes`)."""
    return None if dataclasses.is_dataclass(declared) else declared


_ZERO_VALUES: Final[dict[str, Any]] = {
    "bool": False,
    "float64": 0.0,
    "string": "",
    "bytes": b"",
    "records": b"",
    "uuid": None,
    "error_code": ErrorCode.none,
    STRUCT: None,
    **dict.fromkeys(
        ("int8", "int16", "int32", "int64", "uint16", "timedelta_i32", "timedelta_i64"), 0
    ),
}


def api_numbers() -> tuple[int, ...]:
    """The numbers of all of Kafka's APIs, ascending."""
    return tuple(sorted(api_key_map))


def known(api_key: int) -> bool:
    """Whether Kafka has an API of this number."""
    return api_key in api_key_map


def api_name(api_key: int) -> str:
    """kio's name of an API ("list_offsets"), for logs too: an unknown one is "api-99"."""
    name: str = api_key_map.get(api_key, f"api-{api_key}")
    return name


@cache
def api_versions(api_key: int) -> tuple[int, ...]:
    """The versions that Apache Kafka 4 has, ascending; raises `KeyError` for an unknown API."""
    return versions(api_key_map[api_key], "request")


def has_version(api_key: int, version: int) -> bool:
    """Whether there are messages for this API and version."""
    return known(api_key) and (
        version in api_versions(api_key) or (api_key_map[api_key], version) in DROPPED_VERSIONS
    )


def latest_version(api_key: int) -> int:
    """The newest version there are messages for; raises `KeyError` for an unknown API."""
    return api_versions(api_key)[-1]


@cache
def is_flexible(api_key: int, version: int) -> bool:
    """Whether the version has compact lengths and tagged fields (KIP-482).

    Raises `KeyError` for a version there is no message for.
    """
    return message_schema(api_key_map[api_key], version, "request").is_flexible


@lru_cache(maxsize=1024)
def has_flexible_header(api_key: int, version: int) -> bool:
    """Whether a request's header ends in tags; False where that cannot be known.

    The cache is bounded because clients choose the arguments; it fits all of Kafka's versions.
    """
    return has_version(api_key, version) and is_flexible(api_key, version)


FIXED_FORMATS: Final[Mapping[str, str]] = {
    "bool": "?",
    "int8": "b",
    "int16": "h",
    "uint16": "H",
    "int32": "i",
    "int64": "q",
    "float64": "d",
    "error_code": "h",
    "timedelta_i32": "i",
    "timedelta_i64": "q",
    "datetime_i64": "q",
    "uuid": "16s",
}
"""Kinds that take the same number of bytes always, as `struct` formats (big-endian)."""

_FORMAT_BYTES: Final[Mapping[str, int]] = {
    "?": 1,
    "b": 1,
    "h": 2,
    "H": 2,
    "i": 4,
    "q": 8,
    "d": 8,
    "16s": 16,
}
_LEGACY_LENGTH_BYTES: Final[Mapping[str, int]] = {"string": 2, "bytes": 4, "records": 4}
_LEGACY_COUNT_BYTES: Final = 4


def fixed_bytes(kind: str) -> int:
    """The size in bytes of a kind in `FIXED_FORMATS`."""
    return _FORMAT_BYTES[FIXED_FORMATS[kind]]


def least_struct_bytes(struct: StructSchema) -> int:
    """The fewest bytes that can encode the struct; at least 1 for every struct of Kafka's."""
    fields = sum(
        _least_field_bytes(field, is_flexible=struct.is_flexible)
        for field in struct.fields
        if field.tag is None
    )
    return fields + 1 if struct.is_flexible else fields


def least_element_bytes(field: FieldSchema, *, is_flexible: bool) -> int:
    """The fewest bytes that can encode one element of the array `field`; at least 1.

    Readers multiply it by an array's count to validate the count.
    """
    least = _least_value_bytes(field, is_flexible=is_flexible)
    assert least >= 1, f"elements of {field.name} may take no bytes: their count is unbounded"
    return least


def _least_field_bytes(field: FieldSchema, *, is_flexible: bool) -> int:
    if field.is_array:
        return 1 if is_flexible else _LEGACY_COUNT_BYTES
    if field.kind == STRUCT and field.is_nullable:
        return 1
    return _least_value_bytes(field, is_flexible=is_flexible)


def _least_value_bytes(field: FieldSchema, *, is_flexible: bool) -> int:
    if field.struct is not None:
        return least_struct_bytes(field.struct)
    if field.kind in FIXED_FORMATS:
        return fixed_bytes(field.kind)
    return 1 if is_flexible else _LEGACY_LENGTH_BYTES[field.kind]
