"""The serde for Protobuf message classes. Within an app they are stored in Protobuf's own encoding."""

from __future__ import annotations

from typing import Any

from .serde import Serde


def message_serde(kind: Any) -> Serde[Any]:
    """The serde of a Protobuf class. Its bytes have no schema id."""
    from flowlog.registry.types.protobuf import message_json

    name = kind.DESCRIPTOR.full_name

    def encode(message: Any) -> bytes:
        if type(message) is not kind:
            raise TypeError(f"a {type(message).__name__} is not a {name}")
        encoded: bytes = message.SerializeToString(deterministic=True)
        return encoded

    return Serde(
        f"protobuf:{name}", kind, encode, lambda data: kind.FromString(data), to_json=message_json
    )
