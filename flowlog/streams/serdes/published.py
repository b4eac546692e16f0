"""The key and value types that an app publishes, so that tools can read its data without its classes."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from flowlog.schema.model import NULL, DataType
from flowlog.schema.stored import type_from_json, type_to_json

from .serde import Converted, Serde


@dataclass(frozen=True, slots=True)
class PartType:
    """The format and type of the keys, or of the values, of a topic or table. Its JSON is stored.

    format: a `serde.Format`, or the title of a topic's format, such as "avro". The keys of windows
        add the format of the inner key: "windowed:int".
    options: of the format.
    """

    format: str
    type: DataType
    options: Mapping[str, Any] = field(default_factory=dict)

    @classmethod
    def of(cls, serde: Serde[Any] | None) -> PartType:
        if serde is None:
            return UNDECLARED
        names = serde.name.split(":")
        if isinstance(serde, Converted):
            return cls(names[0], serde.data_type(), serde.options or {})
        if serde.format in ("windowed", "session"):
            return cls(":".join(names[:2]), serde.data_type(), serde.options or {})
        return cls(serde.format, serde.data_type())

    def to_json(self) -> dict[str, Any]:
        return {"format": self.format, "options": dict(self.options), **type_to_json(self.type)}

    @classmethod
    def from_json(cls, document: Any) -> PartType:
        """The reverse of `to_json`. Raises as `type_from_json`."""
        match document:
            case {"format": str(form), "options": dict(options)}:
                return cls(form, type_from_json(document), options)
        raise ValueError('a published type needs "format" and "options"')


UNDECLARED: Final = PartType("", NULL)
