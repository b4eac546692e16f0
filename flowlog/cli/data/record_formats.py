"""Converts keys and values between JSON and their stored format, for `consume` and `produce`.

That is MessagePack, or Avro, Protobuf or JSON Schema with a schema registry. The command-line
options that choose it are defined here too.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from flowlog.cli.common import options
from flowlog.errors import ConfigError, FlowlogError

if TYPE_CHECKING:
    from flowlog.client.records import OutgoingRecord, ReceivedRecord
    from flowlog.registry.display import Encoding
    from flowlog.registry.schemas import SchemaType
    from flowlog.schema.model import DataType


_PARTS: Final = "key", "value"
_SUFFIXES: Final[dict[str, SchemaType]] = {".avsc": "AVRO", ".proto": "PROTOBUF", ".json": "JSON"}

registry_option: Final = click.option(
    "--registry", metavar="URL", help="The schema registry; FLOWLOG_REGISTRY unless given."
)


def decoding_options[F: Callable[..., Any]](command: F) -> F:
    """Adds `registry`, `key_format` and `value_format`."""
    for part in reversed(_PARTS):
        command = click.option(
            f"--{part}-format",
            type=click.Choice(["auto", "raw", "registry", "msgpack"]),
            help=f"Show {part}s as JSON. auto decodes those that name a schema; it is the default,"
            " except with -o json, jsonl and csv, which keep the bytes.",
        )(command)
    return registry_option(command)


def encoding_options[F: Callable[..., Any]](command: F) -> F:
    """Adds `registry`, and `PART_format`, `PART_schema` and `PART_message` for keys and values."""
    for part in reversed(_PARTS):
        command = click.option(
            f"--{part}-message",
            metavar="NAME",
            help="The Protobuf message, if not the file's first.",
        )(command)
        command = click.option(
            f"--{part}-schema",
            metavar="FILE",
            help=f"Register this .avsc, .proto or .json file as TOPIC-{part}, and encode with it.",
        )(command)
        command = click.option(
            f"--{part}-format",
            type=click.Choice(["raw", "registry", "msgpack"]),
            help=f"Read {part}s as JSON and encode them; registry takes TOPIC-{part}'s latest schema.",
        )(command)
    return registry_option(command)


class RecordDecoder:
    """A decoder that replaces a record's key and value with their JSON."""

    def __init__(
        self, stack: ExitStack, url: str | None, key: Encoding | None, value: Encoding | None
    ) -> None:
        from flowlog.registry.display import open_decoder

        chosen = options.current()
        default: Encoding = "raw" if chosen.output in ("json", "jsonl", "csv") else "auto"
        self._key = key or default
        self._value = value or default
        self._decoder = open_decoder(chosen.cluster(), stack, url)

    def __call__(self, record: ReceivedRecord) -> ReceivedRecord:
        """Decode a record. Raises FlowlogError if a part is not in the requested format."""
        key = self._decoded(record, "key", record.key, self._key)
        value = self._decoded(record, "value", record.value, self._value)
        if key is record.key and value is record.value:
            return record
        return replace(record, key=key, value=value, stored_bytes=record.size_bytes)

    def _decoded(
        self, record: ReceivedRecord, part: str, data: bytes | None, encoding: Encoding
    ) -> bytes | None:
        if data is None or encoding == "raw" or (encoding == "auto" and data[:1] != b"\0"):
            return data
        try:
            return self._decoder.decode(data, encoding).data
        except ValueError as error:
            raise FlowlogError(
                f"the {part} at offset {record.offset} of {record.topic}-{record.partition} cannot"
                f" be decoded: {error}",
                code="INVALID_RECORD",
                hint=f"--{part}-format raw shows its bytes",
            ) from None


def record_encoder(
    topic: str, given: dict[str, Any], *, value_hint: str = ""
) -> tuple[Callable[[OutgoingRecord], OutgoingRecord] | None, DataType | None]:
    """A function that encodes the JSON in a record's key and value, as `encoding_options` say.

    It is None if both stay as they are. With it comes the type of the values' schema, if they have one.

    Raises:
        FlowlogError: the options do not fit, or the registry is away or refuses.
    """
    (key, _), (value, value_type) = (_part_encoder(topic, part, given) for part in _PARTS)

    def encode(record: OutgoingRecord) -> OutgoingRecord:
        return replace(
            record,
            key=_encoded("key", record.key, key),
            value=_encoded("value", record.value, value, value_hint),
        )

    return encode if key or value else None, value_type


def _encoded(
    part: str, data: bytes | None, encode: Callable[[bytes], bytes] | None, hint: str = ""
) -> bytes | None:
    try:
        return data if data is None or encode is None else encode(data)
    except Exception as error:  # each library has errors of its own
        raise FlowlogError(
            f"the {part} cannot be encoded: {error}",
            code="INVALID_RECORD",
            hint=hint or f"each {part} is JSON, as consume shows it; a string has quotes",
        ) from None


def _part_encoder(
    topic: str, part: str, given: dict[str, Any]
) -> tuple[Callable[[bytes], bytes] | None, DataType | None]:
    form, file, message = (given[f"{part}_{name}"] for name in ("format", "schema", "message"))
    if form != "registry" and (form if file else message):
        raise click.UsageError(
            f"--{part}-schema and --{part}-message need --{part}-format registry"
        )
    if file is None and form in (None, "raw"):
        return None, None
    from flowlog.registry import display
    from flowlog.registry.client import VARIABLE, named_registry
    from flowlog.registry.schemas import Schema
    from flowlog.registry.types import parse, require_library

    if form == "msgpack":
        return display.json_to_msgpack, None
    registry = named_registry(given["registry"], access=options.current().http())
    if registry is None:
        raise ConfigError(
            "no schema registry is named", hint=f"pass --registry URL, or set {VARIABLE}"
        )
    if file is None:
        schema_id = registry.latest_id(f"{topic}-{part}")
    elif kind := _SUFFIXES.get(Path(file).suffix.lower()):
        require_library(kind, f"--{part}-schema")
        schema_id = registry.register(f"{topic}-{part}", Schema(_text_of(file), kind))
    else:
        raise ConfigError(f"{file} does not end in {', '.join(_SUFFIXES)}, which give its type")
    try:
        schema = registry.schema(schema_id)
        return display.json_encoder(schema_id, schema, message), parse(schema).data_type(message)
    except ValueError as error:
        raise ConfigError(f"{topic}-{part}: {error}") from None


def _text_of(file: str) -> str:
    from flowlog.base.text_files import read_lines

    return "\n".join(line.decode() for _, line in read_lines(file, keep_blank=True))
