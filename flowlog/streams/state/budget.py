"""One limit for the memory of all tables in a process, and how it is shared out.

    half   RocksDB: rows that are not in a file yet, and blocks, indexes and filters of its files
    half   rows as Python objects, the same for each store

Not counted: uncommitted changes and records in flight.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from flowlog.errors import ConfigError

from .store import Change

DEFAULT_MEMORY: Final = "512MB"
MEMORY_MIN_BYTES: Final = 16 << 20
ROWS_MAX: Final = 200_000
USUAL_ROW_BYTES: Final = 1_000
OPEN_FILES: Final = 1024
OPEN_FILES_MIN: Final = 20  # RocksDB's minimum

_OBJECT_BYTES: Final = 300  # an entry, its key, its places in dictionaries
_OBJECT_FACTOR: Final = 4  # a value as objects, beside its bytes in the store
_SAMPLE: Final = 100
_UNIT_BYTES: Final = {"kb": 1 << 10, "mb": 1 << 20, "gb": 1 << 30}
_SIZE: Final = re.compile(r"(\d+)\s*(kb|mb|gb)", re.IGNORECASE)


class StateMemory:
    """The budget of one process."""

    def __init__(self, size: str = DEFAULT_MEMORY) -> None:
        """`size` as in "512MB" or "2GB".

        Raises:
            ConfigError: it cannot be read, or is too little to work with.
        """
        total_bytes = _to_bytes(size)
        self.rocks_bytes = total_bytes // 2
        self.memtables_bytes = total_bytes // 4
        """Part of `rocks_bytes`."""
        self.store_count = 1
        """How many stores share it; to be set before they are opened."""
        self._objects_bytes = total_bytes - self.rocks_bytes

    def open_files(self) -> int:
        """How many files one store may hold open."""
        return max(OPEN_FILES_MIN, OPEN_FILES // self.store_count)

    def rows(self, row_bytes: int) -> int:
        """How many rows of this size in memory one store may keep as objects."""
        return min(ROWS_MAX, self._objects_bytes // self.store_count // row_bytes)


def row_bytes(changes: Sequence[Change]) -> int:
    """Estimate the memory that a row takes as Python objects, from a sample of the changes."""
    sample = changes[:: len(changes) // _SAMPLE + 1]
    sizes = [len(key) + _OBJECT_FACTOR * len(value or b"") for key, value in sample]
    return _OBJECT_BYTES + sum(sizes) // max(1, len(sizes))


def _to_bytes(size: str) -> int:
    found = _SIZE.fullmatch(size.strip())
    if found is None:
        raise ConfigError(f"{size!r} is not a size of memory", hint='as in "512MB" or "2GB"')
    total_bytes = int(found[1]) * _UNIT_BYTES[found[2].lower()]
    if total_bytes < MEMORY_MIN_BYTES:
        raise ConfigError(f"{size} is too little memory for tables", hint="give them 16MB or more")
    return total_bytes
