"""Which rows of which files are new. A file's position is a count of rows, and their digest.

To go on in a file, the rows that were read are read again and compared with the digest. So the rest of a
file may grow or be corrected, and any change to what was read is noticed.

One rule then serves CSV in any encoding, gzip and Parquet. A byte offset would resume at once, but
would notice nothing. Names, inodes and times do not identify a file, because tools reuse them.
"""

from __future__ import annotations

import gzip
import hashlib
import os
import time
import zlib
from collections.abc import Callable, Generator, Iterator, Mapping, Set
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cache
from typing import Any, BinaryIO, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from flowlog.base.text_files import EncodingError
from flowlog.errors import FlowlogError
from flowlog.streams.connectors.protocols import BadRow, Chunk, ConnectorError, Diagnosis, SourceRun
from flowlog.streams.losses import note_loss

from .file_rows import GZIP_MAGIC, RowBlock
from .files_formats import Format, format_of
from .files_pattern import FilePattern, path_text
from .files_problems import DamagedFileError, Problems, ProblemWarnings, log, noting_problem

CHUNK_ROWS: Final = 2_000
CHUNK_BYTES: Final = 2**20
MISFIT_ROWS: Final = 10
"""If so many first rows of a file are bad, the file does not fit the type."""
OPEN_LINE_FACTOR: Final = 5
"""A text file whose last line has no end must settle so many times as long."""
CHANGING_S: Final = 30.0
"""The steps stop waiting for a table's file that still changes so long after the source's start."""
FORGET_MS: Final = 30 * 86_400_000
DIAGNOSED_FILES: Final = 20
_POLL_S: Final = 0.5
_DAMAGE_CODES: Final = "INVALID_RECORD", "LINE_TOO_LONG"
_LEFT_OUT: Final = (
    "source %s fills a table, and the steps start without %s: %s. Records that are joined before its"
    " rows are read will not find them"
)

Chunks = Generator[Chunk[Any, Any], None, None]


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    """What `fl.io.files` was asked for."""

    pattern: FilePattern
    format: Format | None
    rows: Callable[[BinaryIO, str, Format], Iterator[RowBlock]]
    record_of: Callable[[bytes], Any]
    settle_s: float
    reads_again: bool


class Stamp(NamedTuple):
    """What changes when a file does."""

    size: int
    modified_ns: int
    changed_ns: int

    @classmethod
    def of(cls, status: os.stat_result) -> Stamp:
        return cls(status.st_size, status.st_mtime_ns, status.st_ctime_ns)


class Position(msgspec.Struct, frozen=True):
    """A stored format; its name is the file's absolute path.

    digest: SHA-256 of the rows that were read, each with an LF. gone_ms: since when the file is missing.
    damaged: the file's stamp when its damage was reported as a bad row.
    """

    stamp: Stamp
    rows: int
    digest: str
    is_done: bool
    gone_ms: int | None = None
    damaged: Stamp | None = None


class _FileChangedError(Exception):
    """The file is written to while it is read."""


class FolderReader:
    """One run of the source."""

    def __init__(self, reading: Reading, run: SourceRun) -> None:
        self._reading = reading
        self._wait, self._is_once = run.wait, run.is_once
        self._warnings = ProblemWarnings(run.report_unreadable)
        self._positions = msgspec.convert(dict(run.positions), dict[str, Position])
        self._seen: dict[str, tuple[Stamp | None, float]] = {}
        """Each file's stamp, None if it is missing, and since when it has been so."""
        self._cut_off: dict[str, Stamp] = {}
        self._names_by_digest = {one.digest: name for name, one in self._positions.items()}
        self._has_ended = False
        self._name, self._is_awaited, self._start_s = run.name, run.is_awaited, time.monotonic()
        self._backlog: set[str] | None = None
        """The files of the first listing."""

    def chunks(self) -> Chunks:
        """Read new and changed files in the order of their names, for ever unless the run `is_once`."""
        while True:
            problems: Problems = {}
            listed = self._reading.pattern.find(problems)
            found = {path_text(path): (path, one) for path, one in listed.items()}
            self._note_stamps({name: Stamp.of(status) for name, (_, status) in found.items()})
            hidden = tuple(path_text(path) + os.sep for path in problems)
            absent = [name for name in self._positions if name not in found]
            missing = [name for name in absent if not (name + os.sep).startswith(hidden)]
            changed = {name for name, (_, one) in found.items() if self._is_changed(name, one)}
            moved = [*missing, *changed]
            # Changed files come last: their old content may have moved to a new name.
            for name in sorted(found, key=changed.__contains__):
                path, stamp = found[name][0], Stamp.of(found[name][1])
                if self._is_due(name, stamp):
                    with (
                        noting_problem(path, problems),
                        suppress(_FileChangedError),
                        open(path, "rb") as file,
                    ):
                        yield from self._read_checked(file, name, stamp, moved)
            self._warnings.update(unreadable := self._content_problems() | problems)
            ends_backlog = self._is_awaited and self._maybe_end_backlog(found.keys(), unreadable)
            if self._is_once and all(
                self._is_passed(name, problems, *found[name]) for name in found
            ):
                yield Chunk(positions=self._note_missing(missing))
                return
            has_all = not (self._has_ended or self._is_once or problems) and self._has_read_all()
            self._has_ended |= has_all
            positions = self._note_missing(missing)
            yield Chunk(positions=positions, ends_history=has_all, ends_backlog=ends_backlog)
            self._wait(_POLL_S)

    def diagnose(self) -> Iterator[Diagnosis]:
        """Open each file, and try the first rows of the next files that are to be read."""
        problems: Problems = {}
        readable = tried = 0
        for path, status in self._reading.pattern.find(problems).items():
            name, stamp = path_text(path), Stamp.of(status)
            known = self._positions.get(name)
            is_read = known is not None and known.is_done and known.stamp == stamp
            with noting_problem(path, problems), open(path, "rb") as file:
                if stamp.size and not is_read and (tried := tried + 1) <= DIAGNOSED_FILES:
                    yield from self._diagnose_rows(file, name, stamp)
                readable += 1
        yield from self._reading.pattern.diagnoses(readable, problems)

    def _diagnose_rows(self, file: BinaryIO, name: str, stamp: Stamp) -> Iterator[Diagnosis]:
        try:
            with _explained_errors(file, name, stamp):
                _, bad_rows, _ = _OpenFile(
                    self._reading, file, name, self._format(name), stamp
                ).take()
        except (EOFError, _FileChangedError):
            yield Diagnosis("warning", f"{name} lacks its end", "it is read when it is complete")
        except ConnectorError as error:
            yield Diagnosis("failed", str(error), error.hint)
        else:
            for bad in bad_rows[:1]:
                yield Diagnosis("warning", f"{bad.place}: {bad.error}", "such rows follow on_error")

    def _content_problems(self) -> Problems:
        damaged = {name: one.damaged for name, one in self._positions.items() if one.damaged}
        return {
            name: reason
            for stamps, reason in ((self._cut_off, "it lacks its end"), (damaged, "it is damaged"))
            for name, stamp in stamps.items()
            if name in self._seen and self._seen[name][0] == stamp
        }

    def _is_passed(self, name: str, problems: Problems, path: str, status: os.stat_result) -> bool:
        """Whether a file, as it was listed, has been read or has turned out to be unreadable."""
        stamp = Stamp.of(status)
        is_unreadable = path in problems or self._cut_off.get(name) == stamp
        return is_unreadable or not _is_unread(self._positions.get(name), stamp)

    def _maybe_end_backlog(self, found: Set[str], unreadable: Problems) -> bool:
        """End it if each of its files is read or given up on, and warn of the latter."""
        if self._backlog is None:
            self._backlog = set(found)
        read = {name for name, one in self._positions.items() if one.is_done}
        left_out = {path_text(path): reason for path, reason in unreadable.items()}
        for name in (self._backlog & found) - read - left_out.keys():
            stamp, since_s = self._seen[name]
            if stamp is not None and not stamp.size and self._has_settled(name):
                left_out[name] = "it is empty"
            elif since_s - self._start_s > CHANGING_S:
                left_out[name] = "it keeps changing"
            else:
                return False
        if not (read or left_out):
            if found:  # The files have been renamed or replaced.
                self._backlog = set(found)
                return False
            left_out[path_text(os.path.abspath(self._reading.pattern.text))] = "no file matches"
        for name, reason in sorted(left_out.items()):
            log.warning(_LEFT_OUT, self._name, name, reason)
        self._is_awaited = False
        return True

    def _has_read_all(self) -> bool:
        """Whether a file was read and none is left. It looks again: more may have come meanwhile."""
        done = {
            name: one.damaged or one.stamp
            for name, one in self._positions.items()
            if one.is_done or one.damaged
        }
        return bool(done) and all(
            done.get(name := path_text(path)) == Stamp.of(status)
            or (not status.st_size and name in self._seen and self._has_settled(name))
            for path, status in self._reading.pattern.find({}).items()
        )

    def _note_stamps(self, stamps: dict[str, Stamp]) -> None:
        """Our own clock tells how long a file is unchanged: a file server's may be another."""
        before, now_s = self._seen, time.monotonic()
        self._seen = {}
        for name in stamps.keys() | self._positions.keys():
            is_same = name in before and before[name][0] == stamps.get(name)
            self._seen[name] = before[name] if is_same else (stamps.get(name), now_s)

    def _has_settled(self, name: str, factor: int = 1) -> bool:
        return time.monotonic() - self._seen[name][1] >= self._reading.settle_s * factor

    def _is_changed(self, name: str, status: os.stat_result) -> bool:
        known = self._positions.get(name)
        return known is not None and known.stamp.modified_ns != status.st_mtime_ns

    def _is_due(self, name: str, stamp: Stamp) -> bool:
        known = self._positions.get(name)
        if known is not None and known.damaged == stamp:
            return False
        if known is not None and known.stamp == stamp and known.gone_ms is None:
            return not known.is_done and self._cut_off.get(name) != stamp
        return stamp.size > 0 and self._cut_off.get(name) != stamp and self._has_settled(name)

    def _note_missing(self, missing: list[str]) -> dict[str, Any]:
        changes: dict[str, Position | None] = {}
        now_ms = time.time_ns() // 1_000_000
        for name in filter(self._has_settled, self._positions.keys() & missing):
            known = self._positions[name]
            if known.gone_ms is None:
                changes[name] = replace(known, gone_ms=now_ms)
                if not known.is_done:
                    note_loss("source")
                    log.warning("%s is gone, and only %d of its rows were read", name, known.rows)
            elif now_ms - known.gone_ms > FORGET_MS:
                changes[name] = None
                self._names_by_digest.pop(known.digest, None)
        return self._stored(changes)

    def _stored(self, changes: dict[str, Position | None]) -> dict[str, Any]:
        for name, position in changes.items():
            if position is None:
                del self._positions[name]
            else:
                self._positions[name] = position
        return {name: msgspec.to_builtins(position) for name, position in changes.items()}

    def _format(self, name: str) -> Format:
        form = self._reading.format or format_of(name)
        if form is None:
            raise ConnectorError(
                f"the name of {name} does not give its format",
                hint='give format="csv", "jsonl" or "parquet", or a narrower pattern',
            )
        return form

    def _read_checked(self, file: BinaryIO, name: str, stamp: Stamp, moved: list[str]) -> Chunks:
        """Read a file, and give its errors their meaning."""
        form = self._format(name)
        is_open = form != "parquet" and _ends_within_a_line(file, stamp)
        # A renamed file has settled before. If it waited, a new one could take its old position.
        is_renamed = any(self._positions[old].stamp[:2] == stamp[:2] for old in moved)
        if is_open and not (is_renamed or self._has_settled(name, OPEN_LINE_FACTOR)):
            return
        try:
            with _explained_errors(file, name, stamp):
                yield from self._read(_OpenFile(self._reading, file, name, form, stamp), moved)
        except EOFError:
            self._cut_off[name] = stamp
        except DamagedFileError as error:
            unread = Position(stamp, 0, hashlib.sha256().hexdigest(), is_done=False)
            position = replace(self._positions.get(name, unread), damaged=stamp)
            bad = BadRow(error, f"{name}, after {position.rows:,} rows", name.encode())
            yield Chunk(positions=self._stored({name: position}), bad_rows=[bad])

    def _read(self, file: _OpenFile, moved: list[str]) -> Chunks:
        """`moved`: the names whose files may have been renamed."""
        name, changes = file.name, dict[str, Position | None]()
        known = self._positions.get(name)
        if known is not None and known.damaged and not known.rows:
            known = None
        if name in moved:
            moved.remove(name)
        if known is not None and (yield from file.skip(known)):
            if known.gone_ms is not None:
                log.warning("%s is back; its first %d rows are not read again", name, known.rows)
        elif known is not None and known.gone_ms is None and not self._reading.reads_again:
            raise ConnectorError(
                f"{name} has changed within the {known.rows:,} rows that were read",
                hint="restore it, or move it away, and put corrected rows into a new file; to read"
                ' all its rows again, give it a new name or pass on_change="read_again"',
            )
        else:
            for old_name in moved:
                old = self._positions[old_name]
                if (
                    old.rows and old.damaged and old.damaged[:2] == file.stamp[:2]
                ):  # Its rows cannot be compared.
                    moved.remove(old_name)
                    renamed = replace(old, damaged=file.stamp, gone_ms=None)
                    yield Chunk(positions=self._stored({old_name: None, name: renamed}))
                    return
                if _may_be_renamed(old_name, old.stamp, file) and (yield from file.skip(old)):
                    log.info("%s was read as %s", name, old_name)
                    moved.remove(old_name)
                    changes[old_name] = None
                    break
            if known is not None and not changes:
                log.warning("%s has other rows than before, and is read from its start", name)
        has_records = False
        while True:
            records, bad_rows, position = file.take()
            stored = self._stored({**changes, name: position})
            yield Chunk(records, stored, bad_rows, has_more=True)
            has_records |= bool(records)
            if position.is_done:
                break
            changes = {}
        if (
            has_records
            and (first := self._names_by_digest.setdefault(position.digest, name)) != name
        ):
            log.warning("%s has the same rows as %s, so they are in the topic twice", name, first)


def unread_files(pattern: FilePattern, positions: Mapping[str, Any]) -> list[str]:
    """See `ListedSource`. Files that this process may not read are left out."""
    known = msgspec.convert(dict(positions), dict[str, Position])
    return [
        name
        for path, status in pattern.find({}).items()
        if _is_unread(known.get(name := path_text(path)), Stamp.of(status))
        and os.access(path, os.R_OK)
    ]


def _is_unread(known: Position | None, stamp: Stamp) -> bool:
    if known is None:
        return stamp.size > 0
    return stamp.size > 0 and stamp not in (known.damaged, known.is_done and known.stamp)


class _OpenFile:
    """The rows of a file, with the count and the digest of those that were taken."""

    def __init__(
        self, reading: Reading, file: BinaryIO, name: str, form: Format, stamp: Stamp
    ) -> None:
        self.name = name
        self.stamp = stamp
        self._reading = reading
        self._file = file
        self._form = form
        self._size_bytes = 0
        """Of the rows in the current chunk."""
        self._rewind()

    def _rewind(self) -> None:
        self._blocks = self._reading.rows(self._file, self.name, self._form)
        self._raws: list[bytes] = []
        self._at = 0
        """The index of the next row in the current block, whose rows are `_raws`."""
        self._count, self._good_count, self._digest = 0, 0, hashlib.sha256()

    def _advance(self, most: int) -> range:
        """Take rows of one block, and return their indexes. There are none at the end of the file."""
        while self._at == len(self._raws):
            if (block := next(self._blocks, None)) is None:
                return range(0)
            self._numbers, self._to_json = block.numbers, cache(block.to_json)
            self._raws, self._at = block.raws(), 0
        taken = range(self._at, min(self._at + most, len(self._raws)))
        text = b"\n".join([*self._raws[taken.start : taken.stop], b""])
        self._digest.update(text)
        self._at, self._count = taken.stop, self._count + len(taken)
        self._size_bytes += len(text)
        return taken

    def skip(self, position: Position) -> Generator[Chunk[Any, Any], None, bool]:
        """Go to the position if the file begins with its rows; else stay at the start."""
        while self._count < position.rows and self._advance(position.rows - self._count):
            yield Chunk()
        _check_unchanged(self._file, self.stamp)
        if self._digest.hexdigest() != position.digest:
            self._rewind()
        self._good_count = self._count
        return self._digest.hexdigest() == position.digest

    def take(self) -> tuple[list[Any], list[BadRow], Position]:
        """The next records and bad rows, and the position after them."""
        records: list[Any] = []
        bad_rows: list[BadRow] = []
        end, self._size_bytes, is_done = self._count + CHUNK_ROWS, 0, False
        while self._count < end and (self._size_bytes <= CHUNK_BYTES or self._count < MISFIT_ROWS):
            if is_done := not (taken := self._advance(end - self._count)):
                break
            self._convert(taken, records, bad_rows)
        _check_unchanged(self._file, self.stamp)
        self._good_count += len(records)
        if not self._good_count and len(bad_rows) >= MISFIT_ROWS:
            raise ConnectorError(
                f"none of the first {len(bad_rows):,} rows fits; {bad_rows[0].place}: {bad_rows[0].error}",
                hint="if a column has changed, change the value's class; else correct or remove the file",
            )
        return (
            records,
            bad_rows,
            Position(self.stamp, self._count, self._digest.hexdigest(), is_done),
        )

    def _convert(self, taken: range, records: list[Any], bad_rows: list[BadRow]) -> None:
        record_of, (values, errors) = self._reading.record_of, self._to_json()
        for at in taken:
            try:
                if at in errors:
                    raise errors[at]
                records.append(record_of(values[at]))
            except FlowlogError:
                raise
            except Exception as error:  # A class's own checks, and `key`, may raise anything.
                place = f"{self.name}:{self._numbers[at]}"
                bad_rows.append(BadRow(error.with_traceback(None), place, self._raws[at]))


@contextmanager
def _explained_errors(file: BinaryIO, name: str, stamp: Stamp) -> Iterator[None]:
    """Raise ConnectorError for what is wrong with a file's content, unless it is being written."""
    try:
        yield
    except (gzip.BadGzipFile, zlib.error, FlowlogError) as error:
        _check_unchanged(file, stamp)
        if not isinstance(error, FlowlogError):
            raise DamagedFileError(f"{name} is damaged: {error}", hint="replace it") from None
        if isinstance(error, DamagedFileError) or error.code in _DAMAGE_CODES:
            raise DamagedFileError(str(error), hint=error.hint) from None
        is_encoding = isinstance(error, EncodingError) and error.__cause__ is not None
        hint = 'name the encoding, as in encoding="cp1252"' if is_encoding else error.hint
        raise ConnectorError(str(error), hint=hint) from None


def _check_unchanged(file: BinaryIO, stamp: Stamp) -> None:
    """A file that is only renamed or deleted is read to its end."""
    if Stamp.of(os.fstat(file.fileno()))[:2] != stamp[:2]:
        raise _FileChangedError


def _may_be_renamed(old_name: str, old: Stamp, file: _OpenFile) -> bool:
    """`mv` and `gzip` keep a file's time. A new delivery of the same rows has another."""
    is_repacked = old_name.endswith(".gz") != file.name.endswith(".gz")
    return old.modified_ns == file.stamp.modified_ns and (
        is_repacked or old.size == file.stamp.size
    )


def _ends_within_a_line(file: BinaryIO, stamp: Stamp) -> bool:
    end = os.pread(file.fileno(), 4, max(stamp.size - 4, 0)).rstrip(b"\0")  # UTF-16 has zeros.
    return not end.endswith((b"\n", b"\r")) and os.pread(file.fileno(), 2, 0) != GZIP_MAGIC
