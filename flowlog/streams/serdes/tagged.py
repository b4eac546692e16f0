"""Serializes the events or commands of an event-sourced aggregate, whose classes share a topic.

Each is a JSON object whose field "type", the *tag*, names its class.

Classes are added one by one, and may be dataclasses, Structs and pydantic models side by side.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Sequence
from dataclasses import is_dataclass, replace
from functools import partial, reduce
from operator import or_
from typing import Any, Final, NamedTuple, NoReturn

import msgspec

from flowlog.errors import ConfigError
from flowlog.schema.model import DataType, union_of

from .round_trip import with_round_trips
from .serde import Serde
from .typed_json import field_types, json_serde, models_in

TAG: Final = "type"
_CLOSING_BRACE: Final = ord("}")
_FIRST_TAG: Final = re.compile(rb'\s*\{\s*"type"\s*:\s*"([^"\\]+)"\s*,?')


class _Writer(NamedTuple):
    """The start of a class's JSON, and its encoders for the app's own paths and for other topics."""

    head: bytes
    encode: Callable[[Any], bytes]
    encode_output: Callable[[Any], bytes]


class Tagged:
    """The encoder and decoder for the classes of one topic, each under its tag."""

    def __init__(self, what: str, owner: str) -> None:
        """For errors, `what` is "event" or "command", and `owner` is its aggregate."""
        self._what = what
        self._owner = owner
        self._by_class: dict[type, _Writer] = {}
        self._by_tag: dict[bytes, Serde[Any]] = {}
        self.upcasts: dict[type, Callable[[Any], Any]] = {}

    def __contains__(self, kind: object) -> bool:
        return kind in self._by_class

    def add(self, kind: Any, upcast: Callable[[Any], Any] | None = None) -> None:
        """Register a class.

        With `upcast`, values of this class are only read, and turned into what it returns.

        Raises:
            ConfigError: it cannot be tagged, or its tag is taken.
        """
        tag = _tag_of(kind, self._what)
        if tag in self._by_tag:
            is_same = self._by_tag[tag].type is kind
            raise ConfigError(
                f"{self._owner} has two "
                + (
                    f"functions for {kind.__name__}" if is_same else f"classes named {tag.decode()}"
                ),
                hint=f"each {self._what} has one function, and is stored under its class's name",
            )
        checked = partial(with_round_trips, json_serde(kind), self._what, self._owner)
        serde = self._by_tag[tag] = checked()
        if upcast is None:
            head = b'{"type":"%s"' % tag
            self._by_class[kind] = _Writer(head, serde.encode, checked(is_output=True).encode)
        else:
            self.upcasts[kind] = upcast

    def serde(self, only: Sequence[type] = ()) -> Serde[Any]:
        """The serde of a stream of these values. It writes them for any topic, and reads every form.

        Its type is the union of the classes so far; its functions know later ones too.
        `only`: the classes that the stream has, if not all.
        """
        union = reduce(or_, only or self._by_class or [Any])
        name = f"{self._what}s of {self._owner}"
        serde = Serde(
            name,
            union,
            self.encode_output,
            self.decode,
            "json",
            schema_type=partial(self.data_type, only) if only else self.data_type,
        )
        own = replace(serde, name=f"stored {name}", encode=self.encode)
        return replace(serde, on_own_paths=own)

    def data_type(self, only: Sequence[type] = ()) -> DataType:
        """The union of all classes that it reads, or `only` of these, each with its tag."""
        return union_of(
            replace(serde.data_type(), tag=(TAG, tag.decode()))
            for tag, serde in self._by_tag.items()
            if not only or serde.type in only
        )

    def encode(self, value: Any) -> bytes:
        """A value as JSON with its tag, from which `decode` gives the same value.

        Raises TypeError for another class, and NotStorableError for a value that would change.
        """
        head, encode, _ = self._by_class.get(type(value)) or self._refuse(value)
        return _with_head(head, encode(value))

    def encode_output(self, value: Any) -> bytes:
        """Like `encode`, without what only the app needs; see `with_round_trips`."""
        head, _, encode = self._by_class.get(type(value)) or self._refuse(value)
        return _with_head(head, encode(value))

    def _refuse(self, value: Any) -> NoReturn:
        raise TypeError(self._unknown(type(value).__name__))

    def decode(self, data: bytes) -> Any:
        """Read a value of the class that its tag names, and upcast it.

        Raises ValueError if the data has no known tag, and whatever its class's serde raises.
        """
        tag, body = _split(data)
        if (serde := self._by_tag.get(tag)) is None:
            raise ValueError(self._unknown(tag.decode(errors="replace")))
        value = serde.decode(body)
        for _ in self.upcasts:  # Each at most once.
            if (upcast := self.upcasts.get(type(value))) is None:
                break
            value = upcast(value)
        if type(value) not in self._by_class:
            raise ValueError(f"after an upcast, {self._unknown(type(value).__name__)}")
        return value

    def decode_any(self, data: bytes) -> Any:
        """Like `decode`, but a value of an unknown class becomes a dictionary, with its tag."""
        tag, _ = _split(data)
        return self.decode(data) if tag in self._by_tag else msgspec.json.decode(data)

    def _unknown(self, name: str) -> str:
        known = ", ".join(kind.__name__ for kind in self._by_class) or "none"
        return f"no function of {self._owner} takes the {self._what} {name!r}; it has {known}"


def _with_head(head: bytes, body: bytes) -> bytes:
    if body.startswith(head):  # A Struct with a tag.
        return body
    return head + (body[1:] if body[1] == _CLOSING_BRACE else b"," + body[1:])


def _tag_of(kind: Any, what: str) -> bytes:
    is_struct = isinstance(kind, type) and issubclass(kind, msgspec.Struct)
    if not (
        isinstance(kind, type) and (is_struct or is_dataclass(kind) or kind in models_in(kind))
    ):
        raise ConfigError(
            f"{getattr(kind, '__name__', kind)} cannot be an {what}".replace("an c", "a c"),
            hint="use a dataclass, a msgspec.Struct or a pydantic model",
        )
    config = getattr(kind, "__struct_config__", None)
    if TAG in field_types(kind) or (config is not None and config.array_like):
        raise ConfigError(
            f'{kind.__name__} is stored as a JSON object whose field "type" names its class',
            hint="rename its field type; a Struct must not be array_like",
        )
    has_tag = config is not None and config.tag_field == TAG
    return str(config.tag if config is not None and has_tag else kind.__name__).encode()


def _split(data: bytes) -> tuple[bytes, bytes]:
    """The tag, and the object without it: a class may refuse unknown fields."""
    if match := _FIRST_TAG.match(data):
        return match[1], b"{" + data[match.end() :]
    fields = msgspec.json.decode(data, type=dict[str, msgspec.Raw])
    tag = json.loads(bytes(fields.pop(TAG, b"null")))
    if not isinstance(tag, str):
        raise ValueError('the JSON object has no field "type" that names its class')
    return tag.encode(), msgspec.json.encode(fields)
