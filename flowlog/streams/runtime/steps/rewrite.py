"""Writes a store's rows to its changelog again, so that a restore can skip all that came before.

Compaction keeps deletes and transaction markers for a day, for readers that were away. Under small commits
those are many times the live rows. A store that starts empty needs none of them.

A rewrite adds a few rows to commits that write to the changelog anyway. Every row that is live at its end was
either changed meanwhile or met by its scan, so a restore may start where the rewrite began.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import Final

from flowlog.streams.ports import OutRow
from flowlog.streams.state.entry import CHANGELOG_KEY, ChangelogRow, unpack_value
from flowlog.streams.state.layout import StoreLayout
from flowlog.streams.state.store import Store
from flowlog.streams.stored.restore_start import REPEAT_HEADER, START_HEADER, encode_start

SLACK_BYTES: Final = 8_000_000
"""A rewrite is due once a task has written this much, and twice its live rows."""
WASTE_SHARE: Final = 8
"""And once its deletes and commits take an eighth as much as its live rows. Compaction removes the rest."""
PAUSE_MS: Final = 300_000
STEP_ROWS: Final = 500
STEP_BYTES: Final = 250_000
ROW_BYTES_MAX: Final = 500_000
"""A larger row might not fit the changelog with one more header."""
RECORD_BYTES: Final = 10
COMMIT_BYTES: Final = 240
"""A batch's header, the record with the inputs, and a marker."""
OFFSET_BYTES: Final = 80
"""A guess for what was written before the task started."""
SAMPLE_ROWS: Final = 8

_REPEATED: Final = [(REPEAT_HEADER, b"")]


class Rewrite:
    """The writer that copies one store's rows to its changelog again, to shorten restores.

    It first measures the rows, and gives up if they are too many as yet.
    """

    def __init__(
        self, store: Store, layout: StoreLayout, partition: int, start_offset: int, now_ms: int
    ) -> None:
        """`store` is restored. `start_offset`: the start that its changelog names."""
        self._store = store
        self._layout = layout
        self._partition = partition
        self._written_bytes = (store.position().changelog_offset - start_offset) * OFFSET_BYTES
        self._waste_bytes = self._written_bytes // 2
        self._live_bytes = 0
        """At least so many, at the last measurement."""
        self._paused_ms = now_ms
        self._cursor: bytes | None = None
        """The next key of the scan; None between rewrites."""
        self._next_start: int | None = None
        """Where the rewrite began; None while it measures."""
        self._is_written = False
        """The last rows are in the commit that is under way."""
        self.headers: list[tuple[str, bytes | None]] | None = None
        """For the record that ends a commit."""
        self._name(start_offset)

    @property
    def is_running(self) -> bool:
        return self._cursor is not None or self._is_written

    def step(self, changes: Sequence[ChangelogRow], now_ms: int) -> list[OutRow]:
        """The rows to add to a commit with these changes. The store has all earlier commits."""
        self.count(changes)
        if self._is_written:
            assert self._next_start is not None
            self._name(self._next_start)
            self.cancel()
        if self._cursor is None:
            if abs(now_ms - self._paused_ms) < PAUSE_MS or not self._is_worthwhile():
                return []
            self._cursor = b""
            self._live_bytes = 0
        self._paused_ms = now_ms
        rows = self._scan(len(changes))
        if self._next_start is None:
            self._measure(rows)
            return []
        self._is_written = self._cursor is None
        changed = {row[CHANGELOG_KEY] for row in changes}
        records = self._records_of(rows)
        return [
            (*record, _REPEATED, None) for record in records if record[CHANGELOG_KEY] not in changed
        ]

    def _records_of(self, rows: Sequence[tuple[bytes, bytes]]) -> list[ChangelogRow]:
        if self._layout.log_form is not None:
            return self._layout.log_form(self._store).records_of(rows)
        unpacked = ((key, *unpack_value(stored)) for key, stored in rows)
        return [(self._layout.changelog_key(key), value, at_ms) for key, at_ms, value in unpacked]

    def cancel(self) -> None:
        """End the running rewrite. Call it if rows of a step were not committed."""
        self._cursor = None
        self._next_start = None
        self._is_written = False

    def _name(self, start_offset: int) -> None:
        self.start_offset = start_offset
        if start_offset:
            changelog_id = self._store.position().changelog_id
            self.headers = [
                (START_HEADER, encode_start(changelog_id, self._partition, start_offset))
            ]

    def count(self, rows: Sequence[ChangelogRow]) -> None:
        """Add a commit to the estimate of what a restore reads. `step` does that."""
        every = len(rows) // SAMPLE_ROWS | 1  # Odd, because puts and deletes often alternate.
        written = waste = 0
        for key, value, _ in rows[::every]:
            size = len(key or b"") + RECORD_BYTES
            if value is None:
                waste += size
            else:
                written += size + len(value)
        self._written_bytes += (written + waste) * every + COMMIT_BYTES
        self._waste_bytes += waste * every + COMMIT_BYTES

    def _is_worthwhile(self) -> bool:
        return (
            self._written_bytes >= SLACK_BYTES + 2 * self._live_bytes
            and self._waste_bytes * WASTE_SHARE >= self._live_bytes
        )

    def _scan(self, changed_count: int) -> list[tuple[bytes, bytes]]:
        """The next rows. It takes more than a commit adds, or it might never reach the end."""
        assert self._cursor is not None
        stored_rows = iter(self._store.scan(self._cursor, None))
        rows = list(islice(stored_rows, min(changed_count, STEP_ROWS)))
        size_bytes = 0
        for row in stored_rows:
            row_key, stored = row
            is_full = len(rows) >= STEP_ROWS + changed_count or size_bytes >= STEP_BYTES
            if is_full:
                self._cursor = row_key
                return rows
            rows.append(row)
            size_bytes += len(stored) if len(rows) > changed_count else 0
        self._cursor = None
        return rows

    def _measure(self, rows: Sequence[tuple[bytes, bytes]]) -> None:
        sizes = [len(key) + len(stored) + RECORD_BYTES + len(REPEAT_HEADER) for key, stored in rows]
        self._live_bytes += sum(sizes)
        if not self._is_worthwhile() or max(sizes, default=0) > ROW_BYTES_MAX:
            if self._cursor is not None:  # Else each measurement would be followed by the next.
                self._live_bytes += self._live_bytes // 2
            self.cancel()
        elif self._cursor is None:
            self._next_start = self._store.position().changelog_offset
            self._cursor = b""
            self._written_bytes = self._waste_bytes = 0
