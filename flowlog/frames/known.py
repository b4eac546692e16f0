"""Caches facts about topics from one SQL statement to the next, within a process.

It has no record's content.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Hashable
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:  # An export as text must work without pyarrow.
    from .field_index import FieldIndex


KEPT_S: Final = 60.0
"""A sample is taken again after so long. Until then, new fields and wider types restart a statement."""
_ENTRIES_MAX: Final = 200


class KnownTopics:
    """A cache of topics' columns, published types and field indexes, for one login on one cluster.

    A key has all that its entry depends on.
    """

    def __init__(self) -> None:
        self._entries: dict[Hashable, tuple[float, Any]] = {}

    def recent[T](self, key: Hashable, find: Callable[[], T], *, kept_s: float = KEPT_S) -> T:
        """The last result of `find` for this key, unless that is too old."""
        found_s, found = self._entries.pop(key, (0.0, None))
        if found is None or time.monotonic() - found_s > kept_s:
            found_s = time.monotonic()
            found = find()
        self._entries[key] = found_s, found
        if len(self._entries) > _ENTRIES_MAX:
            del self._entries[next(iter(self._entries))]
        result: T = found
        return result

    def forget(self, key: Hashable) -> None:
        self._entries.pop(key, None)

    def index(self, key: Hashable) -> FieldIndex:
        """The field index for this key. It never grows too old, because each scan checks it."""
        return self.recent(key, dict, kept_s=float("inf"))
