"""CSV and JSONL sinks. Collects changes to a file, and saves them: after each batch for a worker,
at the end for a staged output.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from tempfile import SpooledTemporaryFile
from typing import Final

from msgspec.structs import replace

from flowlog.streams.connectors.clearing import StagedOutputLostError
from flowlog.streams.connectors.protocols import ConnectorError, SinkBatch, SinkRun

from .lines import LineFormat, Shape
from .stored import WRITE_ANEW, Found, Offsets, StoredFile, Version, translated

_MEMORY_BYTES: Final = 16 << 20
"""More of a stream's lines wait in a file without a name, so a kill leaves nothing of them."""


class Edit:
    """The changes to a file that are not saved yet."""

    def __init__(self, file: StoredFile, found: Found) -> None:
        self._file = file
        self.found = found
        version = found.version
        self.offsets: Offsets = dict(version.offsets) if version else {}
        self.row_count = version.row_count if version else 0
        self._shape = version.shape if version else None
        self._kept = version
        """The version whose rows stay."""
        self._is_refused = found.is_touched
        self._lines: dict[bytes, bytes] | None = None
        """A table's lines, by sort key, once they are needed."""
        self._added = SpooledTemporaryFile(_MEMORY_BYTES, dir=str(file.folder))  # noqa: SIM115  # It outlives this call.
        self._needs_rewrite = False

    def close(self) -> None:
        self._added.close()

    def clear(self) -> None:
        self.offsets = {}
        self.row_count = 0
        self._lines = None
        self._shape = None
        self._kept = None
        self._is_refused = False
        self._drop_added()

    def fit(self, form: LineFormat) -> None:
        """Give the file the shape of `form`.

        Raises ConnectorError if the file is not the sinks' own, or has rows of another shape.
        """
        path = self._file.path
        if self._is_refused and self.found.version is None:
            raise ConnectorError(
                f"{path} exists, and no sink has written it, or {self._file.folder.name} is lost",
                hint=f"write to another file; or {WRITE_ANEW}",
            )
        if self._is_refused:
            raise ConnectorError(f"{path} was changed after the sink wrote it", hint=WRITE_ANEW)
        if self._shape == form.shape:
            return
        if self._shape is not None and self.row_count:
            raise ConnectorError(f"{path} {_difference(self._shape, form.shape)}", hint=WRITE_ANEW)
        self._shape = form.shape
        self._kept = None
        self._needs_rewrite = True

    def take(self, sink_id: str, batch: SinkBatch, form: LineFormat) -> None:
        """Add a batch to the edit. See `SinkWriter.write`."""
        self.fit(form)
        own = self.offsets.get(sink_id, {})
        if own.get(batch.partition, (None,))[0] != batch.stored_offset:
            raise RuntimeError(
                f"another worker has written partition {batch.partition}, or the file is new"
            )
        if not form.shape.key_kinds:
            self._added.write(b"".join(form.lines(batch.rows)))
            self.row_count += len(batch.rows)
        elif batch.rows:
            self._change(form.changes(batch.rows))
        self.offsets[sink_id] = own | {batch.partition: (batch.next_offset, batch.checksum)}

    def save(self) -> None:
        """Write the changes. The caller holds the file's lock, and `found` must still be true."""
        file = self._file
        found = self.found
        kept = self._kept
        if self._shape is None:
            return
        if self._needs_rewrite:
            version = Version(self._shape, dict(self.offsets), self.row_count)
            self.found = file.rewrite(found, version, self._lines or {}, self._added)
        elif kept is not None and kept.offsets != self.offsets:
            version = replace(kept, offsets=dict(self.offsets), row_count=self.row_count)
            if self._added.tell():
                self.found = file.append(found, version, self._added)
            else:
                self.found = file.move_offsets(found, version)
        self._kept = self.found.version
        self._needs_rewrite = False
        self._drop_added()

    def _change(self, changes: Mapping[bytes, bytes | None]) -> None:
        if self._lines is None:
            self._lines = self._file.read_lines(self._kept) if self._kept else {}
        lines = self._lines
        for key, line in changes.items():
            if lines.get(key) != line:
                self._needs_rewrite = True
                if line is None:
                    del lines[key]
                else:
                    lines[key] = line
        self.row_count = len(lines)

    def _drop_added(self) -> None:
        self._added.seek(0)
        self._added.truncate()


def _difference(stored: Shape, wanted: Shape) -> str:
    if stored.names != wanted.names:
        return f"has the columns {', '.join(stored.names)}, and not {', '.join(wanted.names)}"
    if stored.spelling != wanted.spelling:
        return "was written in another format, or with another bom= or keep_formulas="
    return f"has the rows of a {'table with other keys' if stored.key_kinds else 'stream'}"


class FileWriter:
    """The writer of one sink's batches and offsets to a file.

    It is a `RepairableWriter` and an `AppendingWriter`.
    """

    def __init__(
        self, editing: Callable[[], AbstractContextManager[Edit]], run: SinkRun, form: LineFormat
    ) -> None:
        """Create the file with its header. Raises ConnectorError as `Edit.fit` does."""
        self._editing = editing
        self._run = run
        self._form = form
        self._stored()

    def stored_offsets(self) -> Mapping[int, int]:
        return {partition: offset for partition, (offset, _) in self._stored().items()}

    def stored_checksums(self) -> Mapping[int, int]:
        return {partition: checksum for partition, (_, checksum) in self._stored().items()}

    def write(self, batch: SinkBatch) -> None:
        with self._editing() as edit:
            edit.take(self._run.id, batch, self._form)

    def appending_sinks(self) -> Collection[str]:
        with self._editing() as edit:
            return list(edit.offsets) if edit.row_count and not self._run.is_table else []

    def may_start_over(self) -> bool:
        with self._editing() as edit:
            is_foreign = edit.found.is_touched and edit.found.version is None
            return not (is_foreign or (edit.row_count and edit.offsets.keys() - {self._run.id}))

    def start_over(self, offsets: Mapping[int, int]) -> None:
        with self._editing() as edit:
            stored = edit.offsets
            own = stored.get(self._run.id, {}) | {
                partition: (offset, 0) for partition, offset in offsets.items()
            }
            edit.clear()
            edit.fit(self._form)
            edit.offsets = stored | {self._run.id: own}

    def _stored(self) -> Mapping[int, tuple[int, int]]:
        """This sink's offset and checksum, by partition.

        A resync opens a file that does not fit, to replace it.
        """
        with self._editing() as edit:
            if not self._run.is_resync:
                edit.fit(self._form)
            return edit.offsets.get(self._run.id, {})


class LiveFile:
    """A file that workers take turns to change. It keeps a table's lines while no other worker writes."""

    def __init__(self, file: StoredFile) -> None:
        self._file = file
        self._edit: Edit | None = None

    @contextmanager
    def editing(self) -> Iterator[Edit]:
        with translated(self._file.path), self._file.locked():
            found = self._file.settle()
            if self._edit is None or self._edit.found != found:
                self.close()
                self._edit = Edit(self._file, found)
            try:
                yield self._edit
                self._edit.save()
            except BaseException:
                self.close()
                raise

    def close(self) -> None:
        edit = self._edit
        self._edit = None
        if edit is not None:
            edit.close()


class StagedFile:
    """A file whose changes, from all sinks of a run, are held back until `publish`.

    It is thread-safe, and does not hold the file's lock while it collects them.
    """

    def __init__(self, file: StoredFile) -> None:
        self._file = file
        with translated(file.path), file.locked():
            self._edit = Edit(file, file.settle())
        self._lock = threading.RLock()
        self._end = ""
        """Why it takes no more changes."""
        self._is_published = False

    @contextmanager
    def editing(self) -> Iterator[Edit]:
        with self._lock:
            if self._end:
                raise StagedOutputLostError(self._end)
            try:
                with translated(self._file.path):
                    yield self._edit
            except OSError as error:  # Some of a batch's lines may be written.
                self._end = f"the run's rows for {self._file.path} are lost: {error}"
                raise StagedOutputLostError(self._end) from None

    def publish(self, form: LineFormat) -> None:
        with self._lock:
            if self._is_published:
                return
            with self.editing() as edit, self._file.locked():
                if self._file.settle() != edit.found:
                    raise StagedOutputLostError(f"{self._file.path} was changed during the run")
                edit.fit(form)
                edit.save()
            self._is_published = True
            self.close()

    def close(self) -> None:
        with self._lock:
            self._end = self._end or f"the run's staged output for {self._file.path} has ended"
            self._edit.close()


@dataclass(frozen=True, slots=True)
class StagedCsvOutput:
    """One sink's staged output of a file. Publishing it also publishes the other staged outputs of that file."""

    file: StagedFile
    form: LineFormat

    @contextmanager
    def open(self, run: SinkRun) -> Iterator[FileWriter]:
        yield FileWriter(self.file.editing, run, self.form)

    def publish(self) -> None:
        self.file.publish(self.form)
