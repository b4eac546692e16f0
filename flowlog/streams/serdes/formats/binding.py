"""Binds a declared format, such as `fl.avro(...)`, to one topic's keys or values, giving a serde."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field, fields
from typing import Any, NamedTuple

from flowlog.errors import ConfigError
from flowlog.registry.schemas import Schema, head_of
from flowlog.schema.model import DataType
from flowlog.streams.serdes.resolve import key_serde_for, serde_for
from flowlog.streams.serdes.serde import Converted, Serde
from flowlog.streams.serdes.typed_json import type_name

from .link import AnyRegistry, Cached, RegistryLink


class Place(NamedTuple):
    """The place where a format is used: the keys or values of one topic.

    It has the app's schema registry too.

    `subject` is TOPIC-key or TOPIC-value.
    """

    link: RegistryLink
    subject: str
    is_key: bool = False


class Codec(NamedTuple):
    """A format's encode and decode functions for the keys or values of one topic.

    is_framed: its bytes begin with a schema id, and plain bytes never do.
    has_deletes: `decode` returns None for a value that stands for a delete.
    """

    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]
    is_framed: bool = False
    has_deletes: bool = False


@dataclass(frozen=True, eq=False)
class TopicFormat[T](Serde[T]):
    """A declared format for values of type `T`, as `fl.avro` returns it, not yet bound to a topic.

    Anywhere but in a topic, it acts as the serde `inside`.
    """

    title: str = field(kw_only=True)
    inside: Serde[T] = field(kw_only=True)
    codec: Callable[[Place], Codec] = field(kw_only=True)


def topic_format(
    title: str,
    kind: Any,
    codec: Callable[[Place], Codec],
    inside: Serde[Any] | None = None,
    *,
    schema_type: Callable[[], DataType] | None = None,
    options: dict[str, Any] | None = None,
) -> TopicFormat[Any]:
    """Declare a format for a type.

    Raises ConfigError if `inside` is not given and the type has no plain serde.
    """
    inside = inside or serde_for(kind)
    attributes = {
        serde_field.name: getattr(inside, serde_field.name) for serde_field in fields(Serde)
    }
    attributes |= {"schema_type": schema_type, "options": options}
    return TopicFormat(**attributes, title=title, inside=inside, codec=codec)


def value_serde_in(topic: str, given: Any, link: RegistryLink) -> Serde[Any]:
    """The serde of a topic's values, for a type or a format. Raises as `serde_for`."""
    if not isinstance(given, TopicFormat):
        return serde_for(given)
    codec = given.codec(Place(link, f"{topic}-value"))
    plain = given.inside
    if codec.has_deletes:
        return _converted(given, topic, codec, plain, rewrites=True)
    if not codec.is_framed:
        return _converted(given, topic, codec, plain)

    def decode_row(data: bytes) -> Any:
        """A table keeps its topic's bytes. The tables that are made of it write plain ones."""
        return codec.decode(data) if data[:1] == b"\0" else plain.decode(data)

    if plain.type in (str, bytes):  # These may begin with a zero byte, and have no fields to keep.
        return _converted(given, topic, codec, plain, rewrites=True)
    rows = _converted(given, f"the table {topic}", Codec(plain.encode, decode_row), plain)
    return _converted(given, topic, codec, plain, in_table=rows)


def key_serde_in(topic: str, given: Any, link: RegistryLink) -> Serde[Any]:
    """Like `value_serde_in`, for keys."""
    if not isinstance(given, TopicFormat):
        return key_serde_for(given)
    codec = given.codec(Place(link, f"{topic}-key", is_key=True))
    try:
        plain = key_serde_for(given.type)
    except ConfigError:
        if given.inside.format != "other":
            raise
        return given.inside  # A class that only the user's own functions can write.
    return _converted(given, topic, codec, plain, rewrites=True)


def _converted(
    given: TopicFormat[Any],
    where: str,
    codec: Codec,
    plain: Serde[Any],
    *,
    rewrites: bool = False,
    in_table: Serde[Any] | None = None,
) -> Converted[Any]:
    """The serde of a format in one place.

    Its name has the topic, so bytes never pass unchanged into a topic with another subject.
    """

    def to_plain(data: bytes) -> bytes | None:
        value = codec.decode(data)
        return None if value is None else plain.encode(value)

    return Converted(
        f"{given.title}:{type_name(given.type)} in {where}",
        given.type,
        codec.encode,
        codec.decode,
        needs_check=plain.needs_check,
        is_immutable=plain.is_immutable,
        schema_type=given.schema_type,
        options=given.options,
        plain=plain,
        to_plain=to_plain if rewrites else None,
        in_table=in_table,
    )


@dataclass(frozen=True)
class Registration:
    """The options of a format that say where its schema is registered."""

    subject: str | None
    may_add: bool

    def head(self, place: Place, schema: Callable[[AnyRegistry], Schema]) -> Callable[[], bytes]:
        """A function that returns the start of each written record. Its first call registers."""

        def register(registry: AnyRegistry, _: None) -> bytes:
            subject = self.subject or place.subject
            return head_of(registry.register(subject, schema(registry), may_add=self.may_add))

        return Cached(place.link, register)
