"""A store as it will be once the next commit has deleted some of its rows."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any

from .store import Store


class WithoutRows:
    """It stands in for a `Store` that is only read."""

    def __init__(self, store: Store, row_keys: Collection[bytes]) -> None:
        self._store, self._hidden = store, frozenset(row_keys)

    def get(self, key: bytes) -> bytes | None:
        return None if key in self._hidden else self._store.get(key)

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        return list(map(self.get, keys))

    def scan(self, begin: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        return (row for row in self._store.scan(begin, end) if row[0] not in self._hidden)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)
