"""Warns when a topic's serde leaves out the fields that a subclass adds to a declared class.

pydantic writes only the fields of the declared class. Programs hide secrets that way, so the bytes stay
as they are.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

from flowlog.schema.annotations import describe
from flowlog.schema.model import DataType

from .serde import Serde, plain_of
from .typed_json import models_in

log: Final = logging.getLogger("flowlog.streams")

_LEFT_OUT: Final = (
    "topic %s gets a %s without %s, because its type declares %s there. To write all fields, declare"
    " the subclass. To leave them out without this warning, convert the value to the declared class"
)

_Finder = Callable[[Any], Iterator[tuple[DataType, Any]]]
"""Gives each object in a value that is of a subclass, with the type that is declared for it."""


class SubclassWatch:
    """An encoder for one topic that warns once of each subclass whose fields are left out.

    encode: the serde's own function, if that writes the fields of subclasses too.
    plain_class: a class whose own objects need no watching; or None.
    """

    def __init__(self, topic: str, serde: Serde[Any]) -> None:
        self.serde = serde
        self.encode: Callable[[Any], bytes] = serde.encode
        self.plain_class: type | None = None
        self._topic = topic
        # The serde of a repartition topic refuses such a value, and the user's own may write anything.
        if serde.has_padding or plain_of(serde).is_own or not models_in(serde.type):
            return
        declared = describe(serde.type)
        parts = [part for part in declared.walk() if part.kind in ("record", "reference")]
        self._records = {part.name: part for part in parts if part.kind == "record"}
        self._subclass_lists = [
            partial(type.__subclasses__, part.cls) for part in self._records.values()
        ]
        self._seen: set[tuple[int, type]] = set()
        if find := self._finder(declared):
            self._find = find
            self.encode = self._encode_and_watch
            self.plain_class = declared.cls if parts == [declared] else None

    def _encode_and_watch(self, value: Any) -> bytes:
        encoded = self.serde.encode(value)
        for subclasses in self._subclass_lists:  # Mostly there are none, which saves the search.
            if subclasses():
                self._watch(value)
                break
        return encoded

    def _watch(self, value: Any) -> None:
        for declared, part in self._find(value):
            if (place := (id(declared), type(part))) not in self._seen:
                self._seen.add(place)
                self._warn(declared, type(part), value)

    def _warn(self, declared: DataType, subclass: type, value: Any) -> None:
        known = {field.name for field in declared.fields}
        names = [field.name for field in describe(subclass).fields if field.name not in known]
        if names and not self._writes_all_fields(value):
            log.warning(_LEFT_OUT, self._topic, subclass.__name__, ", ".join(names), declared.name)

    def _writes_all_fields(self, value: Any) -> bool:
        """Whether the model asks pydantic for them, as with `SerializeAsAny`."""
        from pydantic import TypeAdapter

        with suppress(ValueError, TypeError):
            dump = TypeAdapter(self.serde.type).dump_json
            return dump(value) == dump(value, serialize_as_any=True)
        return False

    def _finder(self, declared: DataType) -> _Finder | None:
        """None if the type has no class with fields."""
        if declared.kind == "reference":
            finders: list[Any] = []  # It is made when it is first needed, as it leads back here.

            def find_again(value: Any) -> Iterator[tuple[DataType, Any]]:
                finders[:] = finders or [self._finder(self._records[declared.name])]
                yield from finders[0](value) if finders[0] else ()

            return find_again
        if declared.kind == "record":
            return self._record_finder(declared)
        inner = [(part.cls, find) for part in declared.items if (find := self._finder(part))]
        if not inner:
            return None

        def find_in_member(value: Any) -> Iterator[tuple[DataType, Any]]:
            exact = [find for cls, find in inner if type(value) is cls]
            for find in exact or [find for _, find in inner]:
                yield from find(value)

        def find_in_items(value: Any) -> Iterator[tuple[DataType, Any]]:
            if declared.cls is not None and isinstance(value, declared.cls):
                for part in value.values() if isinstance(value, Mapping) else value:
                    yield from find_in_member(part)

        return find_in_member if declared.kind == "union" else find_in_items

    def _record_finder(self, declared: DataType) -> _Finder | None:
        fields = [(field.name, self._finder(field.type)) for field in declared.fields]
        inner = [(name, find) for name, find in fields if find]
        is_dict = hasattr(declared.cls, "__total__")
        cls = dict if is_dict else declared.cls

        def find_in_record(value: Any) -> Iterator[tuple[DataType, Any]]:
            if isinstance(value, cls):
                if type(value) is not cls and not is_dict:
                    yield declared, value
                for name, find in inner:
                    yield from find(value.get(name) if is_dict else getattr(value, name, None))

        return find_in_record if inner or not is_dict else None
