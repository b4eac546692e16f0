"""How a store declares its rows: where each kind lies, whose it is, and when it expires.

Repartitioning, erasure, migration and restore know a store only by this declaration.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from enum import Enum
from typing import Final, NamedTuple

from .store import prefix_end


@dataclass(frozen=True, slots=True)
class KeyAfter:
    """Reads a record's key that is all of a row's key after so many bytes."""

    size_bytes: int

    def __call__(self, row_key: bytes) -> bytes:
        return row_key[self.size_bytes :]


WHOLE_KEY: Final = KeyAfter(0)
PARTITION: Final = None
"""The owner of a row that all keys of its partition need. A repartition copies it; no erasure deletes it."""


class Expiry(Enum):
    """When rows expire, unless they have a `Retention`."""

    NEVER = "They may stay until a record or an erasure deletes them."
    WHEN_DUE = "The operator removes them as time passes, and emits whatever follows from that."


@dataclass(frozen=True, slots=True)
class Retention:
    """Rows are forgotten no sooner than `kept_ms` after a time in their key. Outputs keep them."""

    kept_ms: int
    time_of: Callable[[bytes], int]

    def may_have_expired(self, row_key: bytes, stream_time_ms: int) -> bool:
        return self.time_of(row_key) + self.kept_ms <= stream_time_ms


@dataclass(frozen=True, slots=True)
class RowKind:
    """The rows whose keys in the store lie from `begin` on and below `end` (None: to the last).

    owner: reads the record's key from a row's key in the store; or `PARTITION`.
    emitted_keys: given a row's key and stored value, the keys under which the outputs may have it.
        An erasure deletes these. None if there are none, or the operator emits its own deletes.
    """

    name: str
    owner: Callable[[bytes], bytes] | None
    expiry: Expiry | Retention
    begin: bytes = b""
    end: bytes | None = None
    emitted_keys: Callable[[bytes, bytes], Iterable[bytes]] | None = None

    def has(self, row_key: bytes) -> bool:
        return self.begin <= row_key and (self.end is None or row_key < self.end)


def prefixed_rows(name: str, prefix: bytes, expiry: Expiry) -> RowKind:
    """One row for each key: the prefix, and then the key."""
    return RowKind(name, KeyAfter(len(prefix)), expiry, prefix, prefix_end(prefix))


class KeyForm(NamedTuple):
    """Converts a row's key between its form in the store and its form elsewhere."""

    from_store: Callable[[bytes], bytes]
    to_store: Callable[[bytes], bytes]


@dataclass(frozen=True, slots=True)
class StoreLayout:
    """All kinds of row in one store. Their ranges do not overlap.

    main: the rows that readers see, if the store is a table.
    hidden: more rows with states like those, which lie right behind them.
    others: the operator's own entries.
    changelog: the keys in the changelog; None if they are the same.
    emitted: the keys of the `main` rows in the outputs; None if they only lack the prefix `begin`.
    window_bytes: see `Node.window_bytes`. They are no part of the key that has chosen the partition.
    """

    main: RowKind
    hidden: RowKind | None = None
    others: tuple[RowKind, ...] = ()
    changelog: KeyForm | None = None
    emitted: KeyForm | None = None
    window_bytes: int = 0

    @property
    def kinds(self) -> tuple[RowKind, ...]:
        return self.main, *filter(None, [self.hidden]), *self.others

    @property
    def states(self) -> tuple[bytes, bytes | None]:
        """Where the rows with a state begin and end."""
        return self.main.begin, (self.hidden or self.main).end

    def kind_of(self, row_key: bytes) -> RowKind:
        for kind in self.kinds:
            if kind.has(row_key):
                return kind
        raise AssertionError(f"the store declares no kind of row for {row_key[:100]!r}")

    # Whose a row is

    def owner_of(self, row_key: bytes) -> bytes | None:
        """The record key that has chosen the row's partition, or `PARTITION`."""
        owner = (self.main if self.main.has(row_key) else self.kind_of(row_key)).owner
        return PARTITION if owner is None else owner(row_key)[: -self.window_bytes or None]

    def owners_in_changelog(self, keys: Collection[bytes]) -> Collection[bytes | None]:
        """`owner_of` for many rows of the changelog."""
        if self.changelog is not None:
            return list(map(self.owner_of, map(self.changelog.to_store, keys)))
        is_whole = self.kinds == (self.main,) and self.main.owner == WHOLE_KEY
        return keys if is_whole and not self.window_bytes else list(map(self.owner_of, keys))

    def row_keys_of(self, kind: RowKind, keys: Iterable[bytes]) -> Iterator[bytes] | None:
        """Where these keys would have rows of a kind; None if only a scan can find them."""
        if kind.owner is PARTITION:
            return iter(())
        is_exact = kind.owner == KeyAfter(len(kind.begin)) and not self.window_bytes
        return (kind.begin + key for key in keys) if is_exact else None

    # A row's key in other places

    def changelog_key(self, row_key: bytes) -> bytes:
        return row_key if self.changelog is None else self.changelog.from_store(row_key)

    def row_key_of_changelog(self, key: bytes) -> bytes:
        return key if self.changelog is None else self.changelog.to_store(key)

    def emitted_key(self, row_key: bytes) -> bytes:
        if self.emitted is None:
            return row_key[len(self.main.begin) :]
        return self.emitted.from_store(row_key)

    def row_key_of_emitted(self, key: bytes) -> bytes:
        return self.main.begin + key if self.emitted is None else self.emitted.to_store(key)


def row_per_key(expiry: Expiry | Retention) -> StoreLayout:
    """A store that has nothing but one row for each key, under that key."""
    return StoreLayout(RowKind("row", WHOLE_KEY, expiry))
