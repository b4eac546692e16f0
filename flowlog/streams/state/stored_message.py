"""A copy of a topic's message, for records that are kept until they can be processed."""

from __future__ import annotations

from typing import Any, Self

import msgspec


class StoredMessage(msgspec.Struct, array_like=True):
    """A copy of a client's message, with the same methods.

    Its MessagePack form is a stored format.
    """

    place: tuple[str, int, int]
    key_bytes: bytes | None
    value_bytes: bytes | None
    time: tuple[int, int]
    header_pairs: list[tuple[str, bytes | None]]

    @classmethod
    def of(cls, message: Any, *subclass_fields: Any) -> Self:
        """Copy a client's message."""
        place = (message.topic(), message.partition(), message.offset())
        headers = list(message.headers() or ())
        return cls(
            place, message.key(), message.value(), message.timestamp(), headers, *subclass_fields
        )

    def topic(self) -> str:
        topic, _, _ = self.place
        return topic

    def partition(self) -> int:
        _, partition, _ = self.place
        return partition

    def offset(self) -> int:
        _, _, offset = self.place
        return offset

    def key(self) -> bytes | None:
        return self.key_bytes

    def value(self) -> bytes | None:
        return self.value_bytes

    def timestamp(self) -> tuple[int, int]:
        return self.time

    def headers(self) -> list[tuple[str, bytes | None]]:
        return self.header_pairs
