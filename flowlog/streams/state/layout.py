"""Describes a state store's kinds of rows: their key ranges, owning record keys and expiry.

Repartitioning, erasure, migration and restore know a store only by this declaration.

An *erasure* is the removal of one key's data by `flowlog app forget`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum
from itertools import chain
from typing import Final, NamedTuple, Protocol

from .entry import ChangelogRow, Flushed, without_timestamp
from .store import Store, prefix_end


@dataclass(frozen=True, slots=True)
class KeyAfter:
    """A function that extracts the record's key from a store key, by skipping a prefix of `size_bytes`."""

    size_bytes: int

    def __call__(self, row_key: bytes) -> bytes:
        return row_key[self.size_bytes :]


WHOLE_KEY: Final = KeyAfter(0)
PARTITION: Final = None
"""The owner of a row that all keys of its partition need. A repartition copies it; no erasure deletes it."""


class Expiry(Enum):
    """The rule for when rows expire, unless they have a `Retention`."""

    NEVER = "They may stay until a record or an erasure deletes them."
    WHEN_DUE = "The operator removes them as time passes, and emits whatever follows from that."


@dataclass(frozen=True, slots=True)
class Retention:
    """An expiry by age.

    Rows are forgotten no sooner than `kept_ms` after a time in their key. Outputs keep them.
    """

    kept_ms: int
    time_of: Callable[[bytes], int]

    def may_have_expired(self, row_key: bytes, stream_time_ms: int) -> bool:
        return self.time_of(row_key) + self.kept_ms <= stream_time_ms


class Packing(Protocol):
    """The interface that reads and splits a row which holds the data of several keys."""

    def owners(self, value: bytes) -> Collection[bytes]:
        """The keys whose data the value holds."""
        ...

    def only(self, value: bytes, is_kept: Callable[[bytes], bool]) -> bytes | None:
        """The value with only some of the keys; None if none is left."""
        ...


@dataclass(frozen=True, slots=True)
class RowKind:
    """One kind of row in a store, with its range of keys, its owner and its expiry.

    The keys lie from `begin` on and below `end` (None: to the last).

    owner: reads the record's key from a row's key in the store; or `PARTITION`.
    emitted_keys: given a row's key and stored value, the keys under which the outputs may have it.
        An erasure deletes these. None if there are none, or the operator emits its own deletes.
    packing: if the row has the data of several keys. A repartition or an erasure then splits it.
    is_derived: its `LogForm` writes and deletes it, together with the row that it belongs to.
    """

    name: str
    owner: Callable[[bytes], bytes] | None
    expiry: Expiry | Retention
    begin: bytes = b""
    end: bytes | None = None
    emitted_keys: Callable[[bytes, bytes], Iterable[bytes]] | None = None
    packing: Packing | None = None
    is_derived: bool = False

    def has(self, row_key: bytes) -> bool:
        return self.begin <= row_key and (self.end is None or row_key < self.end)


def scan_kinds(
    store: Store, kinds: Iterable[RowKind], first_key: bytes = b""
) -> Iterator[tuple[bytes, bytes]]:
    """The stored rows of these kinds, from a key on."""
    ahead = (kind for kind in kinds if kind.end is None or first_key < kind.end)
    return chain.from_iterable(store.scan(max(first_key, kind.begin), kind.end) for kind in ahead)


def prefixed_rows(name: str, prefix: bytes, expiry: Expiry) -> RowKind:
    """One row for each key: the prefix, and then the key."""
    return RowKind(name, KeyAfter(len(prefix)), expiry, prefix, prefix_end(prefix))


class KeyForm(NamedTuple):
    """The conversion of a row's key between its form in the store and its form elsewhere."""

    from_store: Callable[[bytes], bytes]
    to_store: Callable[[bytes], bytes]


class LogForm(Protocol):
    """A translator between one store and a changelog that has some of its rows in another form."""

    def write(self, flushed: Flushed, time_ms: int) -> None:
        """Change what a commit writes."""
        ...

    def records_of(self, rows: Sequence[tuple[bytes, bytes]]) -> list[ChangelogRow]:
        """The records that stand for these stored rows in the changelog."""
        ...

    def read(self, rows: dict[bytes, bytes | None]) -> None:
        """Turn the last records of the changelog's keys into the changes of the store."""
        ...


@dataclass(frozen=True, slots=True)
class StoreLayout:
    """The description of a store, which lists all its kinds of row. Their ranges do not overlap.

    main: the rows that readers see, if the store is a table.
    hidden: more rows with states like those, which have greater keys.
    others: the operator's own entries.
    changelog: the keys in the changelog; None if they are the same.
    emitted: the keys of the `main` rows in the outputs; None if they only lack the prefix `begin`.
    log_form: makes the `LogForm` of a store, if it needs one. It reads the store during a restore.
    window_bytes: see `Node.window_bytes`. They are no part of the key that has chosen the partition.
    """

    main: RowKind
    hidden: RowKind | None = None
    others: tuple[RowKind, ...] = ()
    changelog: KeyForm | None = None
    emitted: KeyForm | None = None
    log_form: Callable[[Store], LogForm] | None = None
    window_bytes: int = 0

    @property
    def kinds(self) -> tuple[RowKind, ...]:
        return *self.states, *self.others

    @property
    def states(self) -> tuple[RowKind, ...]:
        """The kinds of row that have a state, in the order of their keys."""
        return (self.main,) if self.hidden is None else (self.main, self.hidden)

    def kind_of(self, row_key: bytes) -> RowKind:
        for kind in self.kinds:
            if kind.has(row_key):
                return kind
        raise AssertionError(f"the store declares no kind of row for {row_key[:100]!r}")

    # Whose a row is

    def owner_of(self, row_key: bytes) -> bytes | None:
        """The record key that has chosen the row's partition, or `PARTITION`."""
        owner = (self.main if self.main.has(row_key) else self.kind_of(row_key)).owner
        return PARTITION if owner is None else self.partitioning_key(owner(row_key))

    def partitioning_key(self, key: bytes) -> bytes:
        return key[: -self.window_bytes or None]

    def packing_of(self, row_key: bytes) -> Packing | None:
        packed = (kind for kind in self.others if kind.packing and kind.has(row_key))
        return next((kind.packing for kind in packed), None)

    def belongs_to(self, row_key: bytes, stored: bytes, keys: Collection[bytes]) -> bool:
        """Whether a row has data of one of these keys."""
        if (owner := self.owner_of(row_key)) is not PARTITION:
            return owner in keys
        packing = self.packing_of(row_key)
        owners = packing.owners(without_timestamp(stored)) if packing else ()
        return any(self.partitioning_key(key) in keys for key in owners)

    def value_without(self, row_key: bytes, value: bytes, keys: Collection[bytes]) -> bytes | None:
        """What is left of a row that `belongs_to` these keys, once they are erased."""
        packing = self.packing_of(row_key)
        if packing is None:
            return None
        return packing.only(value, lambda key: self.partitioning_key(key) not in keys)

    def owners_in_changelog(self, keys: Collection[bytes]) -> Collection[bytes | None]:
        """`owner_of` for many rows of the changelog."""
        if self.changelog is not None:
            return list(map(self.owner_of, map(self.changelog.to_store, keys)))
        is_whole = self.kinds == (self.main,) and self.main.owner == WHOLE_KEY
        return keys if is_whole and not self.window_bytes else list(map(self.owner_of, keys))

    def row_keys_of(self, kind: RowKind, keys: Iterable[bytes]) -> Iterator[bytes] | None:
        """Where these keys would have rows of a kind; None if only a scan can find them."""
        if kind.is_derived or (kind.owner is PARTITION and kind.packing is None):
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
