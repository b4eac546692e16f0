"""The interface of a state store, which holds one partition of a table: an ordered map of bytes.

Its *position*, how far it is in its changelog and inputs, is written atomically with the rows.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Final, Protocol

import msgspec

Change = tuple[bytes, bytes | None]
"""A key and its new value; None deletes."""
NOTHING_EXPIRED: Final = -1
"""The `expiry_ms` of a store that is known to have lost no window to its retention."""


class StorePosition(msgspec.Struct, frozen=True, array_like=True):
    """The position that a store has reached in its changelog and its inputs.

    changelog_offset: all records of the changelog below it are in the store; later ones may be.
    stream_time_ms: the task's stream time when the store was written; -1 before any record.
    changelog_id: the id of the changelog's topic. A topic of the same name in another cluster, or
        one that was recreated, has another. "" where it is not known.
    inputs: by source topic, its id and the next offset whose record is not in the state.
    current_ms: by the wall clock, when the store last had all of its changelog.
    commit_number: of the last commit that this worker wrote to the store; see `TaskPosition`.
    cluster_id: a cluster restored from a backup has another, but the same topic ids. "" if not known.
    end_ms: the later time at which the end of the input has closed its windows; -1 before that.
    logged_number: of the last commit in its changelog that the store has; 0 if not known. See `commit_link`.
    logged_offset: the record that ended that commit lies here or later.
    is_mixed: the store is a gathered view's table, and its rows are not those of one answer.
    expiry_ms: the stream time by which windows may have expired as of `logged_number`, or `NOTHING_EXPIRED`.
        None if it has no windows, or that is not known; see `EXPIRY_HEADER`.
    """

    changelog_offset: int = 0
    stream_time_ms: int = -1
    changelog_id: str = ""
    inputs: dict[str, tuple[str, int]] = {}
    current_ms: int = 0
    commit_number: int = 0
    cluster_id: str = ""
    end_ms: int = -1
    logged_number: int = 0
    logged_offset: int = 0
    is_mixed: bool = False
    expiry_ms: int | None = None

    @property
    def closing_ms(self) -> int:
        """The time that says which windows are closed."""
        return max(self.stream_time_ms, self.end_ms)


class StoreReader(Protocol):
    """The read interface that a store and its snapshots have in common."""

    def get(self, key: bytes) -> bytes | None:
        """The value, or None."""
        ...

    def scan(self, begin: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        """Keys from `begin` on and below `end` (exclusive; None: to the last), in order."""
        ...

    def position(self) -> StorePosition:
        """The position that was written last."""
        ...


class StoreSnapshot(StoreReader, Protocol):
    """A store as it was at one moment.

    Later writes do not change it. Once its store is closed, it may raise `StoreClosedError`.
    """

    def scan_index(
        self, begin: bytes, end: bytes | None, is_descending: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """Like `scan`, in the key space of the indexes."""
        ...

    def close(self) -> None:
        """Release it. Safe to call twice."""
        ...


class IndexKeeper(Protocol):
    """The interface that derives a store's indexes from its rows; see `indexing`."""

    @property
    def is_building(self) -> bool:
        """Whether an index lacks rows that were stored before it was declared."""
        ...

    def build(self, now_s: float) -> None:
        """Index a bounded number of such rows. Now and then, try failed rows again."""
        ...

    def is_due(self, now_s: float) -> bool:
        """Whether `build` has something to do."""
        ...

    def changes_for(self, changes: Collection[Change], position: StorePosition) -> Iterable[Change]:
        """What a write must change in the key space of the indexes."""
        ...

    def note_cleared(self) -> None:
        """Note that the store has deleted all rows and entries."""
        ...


class StoreWatcher(Protocol):
    """An observer of a store's changes.

    It keeps data of its own in the store's key space for indexes, which `clear` empties too.
    """

    def note_changes(self, changes: Collection[Change]) -> None:
        """Note changes that are about to be written."""
        ...

    def before_close(self) -> None:
        """Finish up while the store can still be read and written. It must not raise."""
        ...


class Store(StoreReader, Protocol):
    """The interface of a state store, which holds one partition of one table.

    Written by one thread; read by any.

    A write is atomic: after a crash a store holds all of it or nothing, and never a later write
    without the earlier ones.
    """

    indexes: IndexKeeper | None

    @property
    def damage(self) -> str:
        """The error, once any thread has met damage. The store is empty when it is opened again."""
        ...

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        """Like `get` for each, but faster."""
        ...

    def write(self, changes: Collection[Change], position: StorePosition) -> None:
        """Apply the changes, those of the indexes, and the position together."""
        ...

    def read_index(self, keys: list[bytes], prefix: bytes = b"") -> list[bytes | None]:
        """The value of each `prefix + key` in the indexes' key space, which `scan` does not see."""
        ...

    def scan_index(self, begin: bytes, end: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        """Like `scan`, in that key space."""
        ...

    def write_index(self, changes: Collection[Change], cleared: Collection[bytes] = ()) -> None:
        """In that key space, delete the keys with the `cleared` prefixes, and apply the changes."""
        ...

    def clear(self) -> None:
        """Delete everything, the position too."""
        ...

    def snapshot(self) -> StoreSnapshot:
        """The store as of its last write. Close the snapshot soon: it keeps old values alive."""
        ...

    def begin_load(self) -> None:
        """Switch to bulk loading: until `end_load`, reads are slow in all stores of its task.

        It does nothing if one of them has indexes.
        """
        ...

    def end_load(self) -> None:
        """End bulk loading."""
        ...

    def flush(self, *, waits: bool = True) -> None:
        """Make what has been written survive a crash of the process; soon, unless it `waits`."""
        ...

    def close(self) -> None:
        """Close the store; it may be opened again. The last store of a task flushes all of them."""
        ...


def prefix_end(prefix: bytes) -> bytes | None:
    """The first key after all keys that begin with the prefix; None if there is no such key."""
    stripped = prefix.rstrip(b"\xff")
    return stripped[:-1] + bytes([stripped[-1] + 1]) if stripped else None
