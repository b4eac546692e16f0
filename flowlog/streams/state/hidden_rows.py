"""For erasing keys: shows a state store as it will be once the next commit deletes or replaces rows."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from .store import Store


class WithoutRows:
    """A view for reading a `Store`, in which some rows are replaced or hidden.

    `rests` has what is left of each such row, or None.
    """

    def __init__(self, store: Store, rests: Mapping[bytes, bytes | None]) -> None:
        self._store = store
        self._rests = rests

    def get(self, key: bytes) -> bytes | None:
        return self._rests[key] if key in self._rests else self._store.get(key)

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        return list(map(self.get, keys))

    def scan(self, begin: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        for key, stored in self._store.scan(begin, end):
            if (rest := self._rests.get(key, stored)) is not None:
                yield key, rest

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)
