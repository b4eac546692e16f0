"""File source: finds and reads new rows, and handles files whose rows have changed.

For example, after the 100 rows of a.csv were read:

    a.csv gets 20 more rows         only these 20 are read
    a.csv is renamed to b.csv       its position moves to b.csv, and nothing is read again
    row 7 of a.csv is corrected     a table takes the new rows; a stream stops, or is recomputed

A *position* is the stored record of how far one file has been read.
"""

from __future__ import annotations

import dataclasses
import hashlib
import os
import time
from collections.abc import Generator, Iterator, Mapping
from contextlib import suppress
from typing import Any, BinaryIO, Final

import msgspec
from msgspec.structs import replace

from flowlog.io.reading.file_pattern import in_reading_order, path_text
from flowlog.io.reading.file_problems import (
    DamagedFileError,
    Problems,
    ProblemWarnings,
    log,
    noting_problem,
)
from flowlog.streams.connectors.corrections import SourceChange, missing_names
from flowlog.streams.connectors.protocols import BadRow, Chunk, ConnectorError, Diagnosis, SourceRun
from flowlog.streams.losses import note_loss

from .moves import may_have_moved, positions_after_move
from .open_file import (
    STILL_OPEN,
    FileChangedError,
    OpenFile,
    Reading,
    explained_errors,
    is_open_for_writing,
)
from .positions import EARLIER_FILES, ForgottenFile, FoundFile, Position, Stamp, is_unread
from .table import FileTable

OPEN_LINE_FACTOR: Final = 5
"""A text file whose last line has no end must settle so many times as long."""
CHANGING_S: Final = 30.0
"""The steps stop waiting for a table's file that still changes so long after the source's start."""
FORGET_MS: Final = 30 * 86_400_000
FORGOTTEN_MAX: Final = 2_000
"""So many forgotten files are still recognized. They share one record, with about 100 bytes each."""
DIAGNOSED_FILES: Final = 20
_LONG_GONE: Final = "a file that was removed long ago"
_IS_BACK: Final = "%s is back; its first %d rows are not read again"
_POLL_S: Final = 0.5
_LEFT_OUT: Final = (
    "source %s fills a table, and the steps start without %s: %s. Records that are joined before its"
    " rows are read will not find them"
)
_READ_AGAIN: Final = (
    "%s has other rows than before, and is read from its start; its earlier rows stay%s"
)

Chunks = Generator[Chunk[Any, Any]]


class FolderReader:
    """The reader for one run of the source, which watches a pattern's files and reads new rows."""

    def __init__(self, reading: Reading, run: SourceRun, *, is_quiet: bool = False) -> None:
        self._reading = reading
        self._run = run
        self._is_quiet = is_quiet
        self._warnings = ProblemWarnings(run.report_unreadable)
        self._positions = msgspec.convert(dict(run.positions), dict[str, Position])
        self._found: dict[str, FoundFile] = {}
        """The path and the stamp of each file of the last listing, in the order in which they are read."""
        self._earlier = set[str]()
        """As of that listing, the files before one that was read."""
        self._is_whole = True
        """Whether that listing still has every file that was read."""
        self._seen: dict[str, tuple[Stamp | None, float]] = {}
        """Each file's stamp, None if it is missing, and since when it has been so."""
        self._set_aside: dict[str, tuple[Stamp, str]] = {}
        """The files that stay unread while they have this stamp, and why; "" if they are deferred."""
        self._accepted: dict[str, Stamp] = {}
        """The changes that are not deferred."""
        self._rewritten: set[str] = set()
        """The files of this listing whose rows replace their earlier ones in the table."""
        self._names_by_digest = {
            position.digest: name for name, position in self._positions.items()
        }
        for forgotten in self._forgotten_files():
            self._names_by_digest.setdefault(forgotten.digest, _LONG_GONE)
        self._vanished: dict[str, Stamp] = {}
        """The files of the last listing that were gone when their turn came."""
        self._has_ended = self._has_ended_backlog = False
        self._start_s = time.monotonic()
        self._backlog: set[str] | None = None
        """The files of the first listing that have not been read since."""

    def chunks(self) -> Chunks:
        """Read new and changed files in the order of their names, for ever unless the run `is_once`."""
        while True:
            problems: Problems = {}
            if moves := self._list(problems):
                yield Chunk(positions=moves, has_more=True)
            missing = self._missing(problems)
            yield from self._read_due(missing, problems)
            if self._rewritten:
                yield from self._rewrite_table(problems)
            self._warnings.update(unreadable := self._content_problems() | problems)
            ends_backlog = not self._has_ended_backlog and self._maybe_end_backlog(unreadable)
            has_unread = any(self._waits(name, problems) for name in self._found)
            if not has_unread:  # Until then, a missing file may turn out to be renamed.
                self._report_missing()
            if self._run.is_once and not has_unread:
                yield Chunk(positions=self._note_missing(missing))
                return
            has_all = (
                not (self._has_ended or self._run.is_once or problems) and self._has_read_all()
            )
            self._has_ended |= has_all
            positions = self._note_missing(missing)
            yield Chunk(positions=positions, ends_history=has_all, ends_backlog=ends_backlog)
            self._run.wait(_POLL_S)

    @classmethod
    def changes(cls, reading: Reading, run: SourceRun) -> list[SourceChange]:
        """List how the files have changed; see `CorrectedSource`.

        This reads with a copy of the positions, and defers every change.
        """
        changes: list[SourceChange] = []

        def note(change: SourceChange) -> bool:
            changes.append(change)
            return True

        at_once = dataclasses.replace(reading, settle_s=0)
        reader = cls(at_once, dataclasses.replace(run, defers=note), is_quiet=True)
        problems: Problems = {}
        reader._list(problems)
        for _ in reader._read_due(reader._missing(problems), {}):
            pass
        gone = reader._gone()
        is_whole = not missing_names(gone)
        renamed = [
            SourceChange(name, "renamed") for name in run.positions if name not in reader._positions
        ]
        return [*(change._replace(is_whole=is_whole) for change in changes), *gone, *renamed]

    def diagnose(self) -> Iterator[Diagnosis]:
        """Open each file, and try the first rows of the next files that are to be read."""
        problems: Problems = {}
        readable = tried = 0
        for path, status in self._reading.pattern.find(problems).items():
            name = path_text(path)
            stamp = Stamp.of(status)
            known = self._positions.get(name)
            is_read = known is not None and known.is_done and known.stamp == stamp
            with noting_problem(path, problems), open(path, "rb") as file:
                if stamp.size and not is_read and (tried := tried + 1) <= DIAGNOSED_FILES:
                    yield from self._diagnose_rows(file, name, stamp)
                readable += 1
        yield from self._reading.pattern.diagnoses(readable, problems)

    def _diagnose_rows(self, file: BinaryIO, name: str, stamp: Stamp) -> Iterator[Diagnosis]:
        try:
            with explained_errors(file, name, stamp):
                _, bad_rows, _ = OpenFile(self._reading, file, name, stamp).take()
        except EOFError, FileChangedError:
            yield Diagnosis("warning", f"{name} lacks its end", "it is read when it is complete")
        except ConnectorError as error:
            yield Diagnosis("failed", str(error), error.hint)
        else:
            if bad_rows:
                bad = bad_rows[0]
                yield Diagnosis("warning", f"{bad.place}: {bad.error}", "such rows follow on_error")

    # What the folder has

    def _list(self, problems: Problems) -> dict[str, Any]:
        """Look at the files. Return the positions to store because their project has moved."""
        listed = self._reading.pattern.find(problems)
        earlier_names = set(self._found)
        self._found = {
            path_text(path): FoundFile(path, Stamp.of(listed[path]))
            for path in in_reading_order(listed)
        }
        moves = self._stored(
            positions_after_move(
                self._positions, self._found, self._reading.code_folder, self._run.data_folder
            )
        )
        self._note_stamps({name: stamp for name, (_, stamp) in self._found.items()})
        if self._backlog is None:
            self._backlog = {name for name in self._found if not self._is_read(name)}
        self._note_order()
        self._report_vanished(self._found.keys() - earlier_names)
        return moves

    def _report_vanished(self, new_names: set[str]) -> None:
        """Report the files that were ready to be read, and were removed before their turn."""
        new_times = {self._found[name].stamp.modified_ns for name in new_names}
        for name, stamp in self._vanished.items():
            is_known = name in self._found or name in self._positions
            is_renamed = stamp.modified_ns in new_times
            if not (is_known or is_renamed):
                note_loss("source")
                log.warning("%s is gone, and none of its rows were read", name)
        self._vanished = {}

    def _missing(self, problems: Problems) -> list[str]:
        """The names of the files that have a position, and that the last listing lacks."""
        hidden = tuple(path_text(path) + os.sep for path in problems)
        absent = (name for name in self._positions if name not in self._found)
        return [
            name
            for name in absent
            if name != EARLIER_FILES and not (name + os.sep).startswith(hidden)
        ]

    def _gone(self) -> list[SourceChange]:
        """The files that were read, and that are missing or empty now."""
        return [
            SourceChange(name, "gone", position.rows)
            for name, position in self._positions.items()
            if name not in self._found or not self._found[name].stamp.size
        ]

    def _report_missing(self) -> None:
        """Report the files whose rows cannot be read again, unless one may just be being saved."""
        names = missing_names(self._gone())
        if self._run.is_once or all(map(self._has_settled, self._seen.keys() & names)):
            self._run.report_missing(names)

    def _is_read(self, name: str) -> bool:
        known = self._positions.get(name)
        return known is not None and known.is_done and known.stamp == self._found[name].stamp

    def _reason_to_leave(self, name: str) -> str | None:
        """Why the file is set aside; None if it is not."""
        stamp, reason = self._set_aside.get(name, (None, ""))
        return reason if stamp == self._found[name].stamp else None

    def _waits(self, name: str, problems: Problems) -> bool:
        """Whether a file, as it was listed, is unread, and has not turned out to be unreadable."""
        path, stamp = self._found[name]
        is_left = path in problems or self._reason_to_leave(name) is not None
        return not is_left and is_unread(self._positions.get(name), stamp)

    def _note_order(self) -> None:
        """Work out `_earlier` and `_is_whole` for the last listing.

        A file that is missing has probably been renamed if an unread one has its time.
        """
        known = self._positions
        names = list(self._found)
        read = (index for index, name in enumerate(names) if name in known and known[name].rows)
        self._earlier = set(names[: max(read, default=0)])
        times = {self._found[name].stamp.modified_ns for name in names if not self._is_read(name)}
        missing = (
            position
            for name, position in known.items()
            if position.rows and name not in self._found
        )
        self._is_whole = all(position.stamp.modified_ns in times for position in missing)

    def _content_problems(self) -> Problems:
        problems = {}
        for name, (_, stamp) in self._found.items():
            known = self._positions.get(name)
            if reason := self._reason_to_leave(name):
                problems[name] = reason
            elif known is not None and known.damaged == stamp:
                problems[name] = "it is damaged"
            elif known and known.rows and not stamp.size and self._follows_changes(known):
                problems[name] = "it is empty, so its earlier rows stay"
        return problems

    def _maybe_end_backlog(self, unreadable: Problems) -> bool:
        """End the backlog if each of its files is read or given up on.

        If steps wait for the backlog, warn of the files that are left out.
        """
        left_out = {path_text(path): reason for path, reason in unreadable.items()}
        unread = (self._backlog or set()) & self._found.keys()
        for name in unread - left_out.keys():
            stamp, since_s = self._seen[name]
            if stamp is not None and not stamp.size and self._has_settled(name):
                left_out[name] = "it is empty"
            elif since_s - self._start_s > CHANGING_S:
                left_out[name] = "it keeps changing"
            elif self._reason_to_leave(name) is None:
                return False
        if not (
            left_out or unread or any(position.is_done for position in self._positions.values())
        ):
            if self._found:  # The files have been renamed or replaced.
                self._backlog = set(self._found)
                return False
            left_out[path_text(os.path.abspath(self._reading.pattern.text))] = "no file matches"
        if self._run.is_awaited:
            for name, reason in sorted(left_out.items()):
                log.warning(_LEFT_OUT, self._run.name, name, reason)
        self._has_ended_backlog = True
        self._backlog = set()
        return True

    def _has_read_all(self) -> bool:
        """Whether a file was read and none is left. It looks again: more may have come meanwhile."""
        done = {
            name: position.damaged or position.stamp
            for name, position in self._positions.items()
            if position.is_done or position.damaged
        }
        return bool(done) and all(
            done.get(name := path_text(path)) == Stamp.of(status)
            or (not status.st_size and name in self._seen and self._has_settled(name))
            for path, status in self._reading.pattern.find({}).items()
        )

    def _note_stamps(self, stamps: dict[str, Stamp]) -> None:
        """Note since when each file is unchanged, by our own clock: a file server's may differ."""
        before = self._seen
        now_s = time.monotonic()
        self._seen = {}
        for name in stamps.keys() | self._positions.keys():
            is_same = name in before and before[name][0] == stamps.get(name)
            self._seen[name] = before[name] if is_same else (stamps.get(name), now_s)

    def _has_settled(self, name: str, factor: int = 1) -> bool:
        return time.monotonic() - self._seen[name][1] >= self._reading.settle_s * factor

    def _is_due(self, name: str, stamp: Stamp) -> bool:
        known = self._positions.get(name)
        if self._reason_to_leave(name) not in (None, STILL_OPEN):
            return False
        if known is not None and known.damaged == stamp:
            return False
        if known is not None and known.stamp == stamp and known.gone_ms is None:
            return not known.is_done
        return stamp.size > 0 and self._has_settled(name)

    # Positions

    def _note_missing(self, missing: list[str]) -> dict[str, Any]:
        changes: dict[str, Position | None] = {}
        now_ms = time.time_ns() // 1_000_000
        forgotten = list(self._forgotten_files())
        for name in filter(self._has_settled, self._positions.keys() & missing):
            known = self._positions[name]
            if known.gone_ms is None:
                changes[name] = replace(known, gone_ms=now_ms)
                if not known.is_done:
                    note_loss("source")
                    log.warning("%s is gone, and only %d of its rows were read", name, known.rows)
            elif now_ms - known.gone_ms > FORGET_MS:
                changes |= {name: None, **self._forgotten(known)}
                if known.rows:
                    self._names_by_digest[known.digest] = _LONG_GONE
                    forgotten.append(
                        ForgottenFile(known.stamp.modified_ns, known.rows, known.digest)
                    )
        if marker := changes.get(EARLIER_FILES):
            changes[EARLIER_FILES] = replace(marker, forgotten=tuple(forgotten[-FORGOTTEN_MAX:]))
            for dropped in forgotten[:-FORGOTTEN_MAX]:
                self._names_by_digest.pop(dropped.digest, None)
        return self._stored(changes)

    def _stored(self, changes: dict[str, Position | None]) -> dict[str, Any]:
        for name, position in changes.items():
            if position is None:
                del self._positions[name]
            else:
                self._positions[name] = position
                if position.is_done and self._backlog:
                    self._backlog.discard(name)
        return {name: msgspec.to_builtins(position) for name, position in changes.items()}

    def _forgotten(self, position: Position) -> dict[str, Position]:
        """The marker which records that the topic has rows that no file can give again."""
        marker = Position(
            Stamp(0, 0, 0),
            position.rows,
            "",
            is_done=True,
            gone_ms=0,
            forgotten=self._forgotten_files(),
        )
        return {EARLIER_FILES: marker} if position.rows else {}

    def _forgotten_files(self) -> tuple[ForgottenFile, ...]:
        marker = self._positions.get(EARLIER_FILES)
        return marker.forgotten if marker else ()

    def _skip_forgotten(self, file: OpenFile) -> Generator[Chunk[Any, Any], None, Position | None]:
        """Go past the rows that were read, if the file has the time and the rows of a forgotten one."""
        for forgotten in self._forgotten_files():
            if forgotten.modified_ns == file.stamp.modified_ns:
                position = Position(file.stamp, forgotten.rows, forgotten.digest, is_done=True)
                if (yield from file.skip(position)):
                    self._warn(_IS_BACK, file.name, position.rows)
                    return position
        return None

    # Reading

    def _read_due(self, missing: list[str], problems: Problems) -> Chunks:
        """Read the files that are ready.

        In a single run and in the backlog, a file waits for the earlier ones to settle.
        """
        known = {name: self._positions[name].stamp for name in self._found.keys() & self._positions}
        changed = [
            name for name in known if known[name].modified_ns != self._found[name].stamp.modified_ns
        ]
        moved = [*missing, *changed]
        self._rewritten = set()
        # A file whose earlier content may have moved to another name comes last.
        times = {stamp.modified_ns for _, stamp in self._found.values()}
        last = {name for name in changed if known[name].modified_ns in times}
        for name in sorted(self._found, key=last.__contains__):
            path, stamp = self._found[name]
            if self._is_due(name, stamp):
                if not os.path.exists(path):
                    self._vanished[name] = stamp
                with (
                    noting_problem(path, problems),
                    suppress(FileChangedError),
                    open(path, "rb") as file,
                ):
                    yield from self._read_checked(file, name, stamp, moved)
            keeps_order = self._run.is_once or name in (self._backlog or ())
            if keeps_order and name not in self._rewritten and self._waits(name, problems):
                return

    def _read_checked(self, file: BinaryIO, name: str, stamp: Stamp, moved: list[str]) -> Chunks:
        """Read a file, and give its errors their meaning."""
        if self._reason_to_leave(name) == STILL_OPEN and is_open_for_writing(file):
            return
        self._set_aside.pop(name, None)
        opened = OpenFile(self._reading, file, name, stamp)
        known = self._positions.get(name)
        # A renamed file has settled before. If it waited, a new one could take its old position.
        is_renamed = any(self._positions[old].stamp[:2] == stamp[:2] for old in moved)
        if opened.is_open and not (is_renamed or self._has_settled(name, OPEN_LINE_FACTOR)):
            return
        try:
            with explained_errors(file, name, stamp):
                yield from self._read(opened, moved)
        except EOFError:
            self._set_aside[name] = stamp, "it lacks its end"
        except ConnectorError as error:
            if self._is_saved_table(known):
                self._set_aside[name] = stamp, f"{error}. The table keeps its rows"
            elif isinstance(error, DamagedFileError):
                unread = Position(stamp, 0, hashlib.sha256().hexdigest(), is_done=False)
                position = replace(self._positions.get(name, unread), damaged=stamp)
                bad = BadRow(error, f"{name}, after {position.rows:,} rows", name.encode())
                yield Chunk(positions=self._stored({name: position}), bad_rows=[bad])
            else:
                raise

    def _follows_changes(self, known: Position) -> bool:
        """Whether other rows under this name are meant to replace those that were read."""
        return self._reading.on_change is None and known.gone_ms is None

    def _is_saved_table(self, known: Position | None) -> bool:
        has_rows = (
            known is not None and known.is_done and known.rows and self._follows_changes(known)
        )
        return bool(has_rows) and self._run.table is not None

    def _read(self, file: OpenFile, moved: list[str]) -> Chunks:
        """Find where to go on in a file, and read from there.

        `moved` has the names whose files may have been renamed.
        """
        name = file.name
        changes = dict[str, Position | None]()
        known = start = self._positions.get(name)
        if known is not None and known.damaged and not known.rows:
            known = start = None
        if name in moved:
            moved.remove(name)
        if known is not None and (yield from file.skip(known)):
            if known.gone_ms is not None:
                self._warn(_IS_BACK, name, known.rows)
        elif (
            known is not None and known.gone_ms is None and self._reading.on_change != "read_again"
        ):
            yield from self._take_correction(file, known)
            return
        else:
            start = None
            for old_name in moved:
                old = self._positions[old_name]
                if old.rows and old.damaged and old.damaged[:2] == file.stamp[:2]:
                    moved.remove(old_name)  # Its rows cannot be compared.
                    renamed = replace(old, damaged=file.stamp, gone_ms=None)
                    yield Chunk(positions=self._stored({old_name: None, name: renamed}))
                    return
                may_be_same = _may_be_renamed(old_name, old.stamp, file) or may_have_moved(
                    old_name, old, name, self._reading.code_folder
                )
                if may_be_same and (yield from file.skip(old)):
                    log.info("%s was read as %s", name, old_name)
                    moved.remove(old_name)
                    changes[old_name] = None
                    start = old
                    break
            if start is None:
                start = yield from self._skip_forgotten(file)
            if known is not None:
                changes |= self._forgotten(known)
        if start is None and self._is_deferred(file, start):
            return
        if known is not None and start is None:
            advice = ". If it was corrected, leave out on_change" if known.gone_ms is None else ""
            self._warn(_READ_AGAIN, name, advice)
        yield from self._read_rest(file, start, changes)

    def _read_rest(
        self, file: OpenFile, start: Position | None, changes: Mapping[str, Position | None]
    ) -> Chunks:
        name = file.name
        has_records = False
        table = self._run.table
        while True:
            records, bad_rows, position = file.take()
            if start and start.is_done and position.rows > start.rows:
                if self._is_deferred(file, start):
                    return
                if bad_rows and table and table.stops_at_bad_rows and self._is_saved_table(start):
                    raise ConnectorError(f"{bad_rows[0].place}: {bad_rows[0].error}")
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
            self._warn("%s has the same rows as %s, so they are in the topic twice", name, first)

    def _take_correction(self, file: OpenFile, known: Position) -> Chunks:
        """Handle a change to rows that were already read. A stream cannot take them back."""
        follows = self._follows_changes(known)
        if follows and (sign := (yield from file.sign_of_half(known))):
            self._set_aside[file.name] = file.stamp, sign
        elif follows and self._is_deferred(file, known, is_corrected=True):
            pass
        elif follows and self._run.table is not None:
            self._rewritten.add(file.name)
        else:
            raise ConnectorError(
                f"{file.name} has changed within the {known.rows:,} rows that were read",
                hint="restore it, or move it away. The rows that were read still count, so a new file"
                " must have only the differences. If it is a new delivery under an old name, pass"
                ' on_change="read_again". Without on_change and --keep-state, flowlog dev and flowlog'
                " run --data recompute the results instead",
            )

    def _is_deferred(
        self, file: OpenFile, known: Position | None, *, is_corrected: bool = False
    ) -> bool:
        """Whether the run defers this change.

        It is asked once for each save of a file; see `SourceRun.defers`.
        """
        name = file.name
        defers = self._run.defers
        if defers is None or self._accepted.get(name) == file.stamp:
            return False
        kind: Any = "corrected" if is_corrected else "earlier" if name in self._earlier else "added"
        if defers(SourceChange(name, kind, known.rows if known else 0, self._is_whole)):
            self._set_aside[name] = file.stamp, ""
            return True
        self._accepted[name] = file.stamp
        return False

    def _rewrite_table(self, problems: Problems) -> Chunks:
        """Bring the table in line with its files. All count, because several may have a key."""
        assert self._run.table is not None, "only the files of a table are rewritten"
        files = {name: listed for name, listed in self._found.items() if name in self._positions}
        if unready := [
            name for name in files if name not in self._rewritten and not self._is_read(name)
        ]:
            if not any(self._waits(name, problems) for name in unready):
                reason = f"the table's file {unready[0]} has to be read first"
                problems.update((files[name].path, reason) for name in self._rewritten)
            return
        yield Chunk()  # It commits the earlier chunks.
        table = FileTable(self._reading, self._run.table, files, self._rewritten)
        has_others = any(
            position.rows for name, position in self._positions.items() if name not in files
        )
        row_count = 0 if has_others else sum(self._positions[name].rows for name in files)
        try:
            with (
                noting_problem(files[min(self._rewritten)].path, problems),
                suppress(FileChangedError),
            ):
                records = table.changes(row_count)
                yield Chunk(records, self._stored(dict(table.positions)), table.bad_rows)
        except (EOFError, ConnectorError) as error:
            reason = f"{error}. The table keeps its rows"
            self._set_aside |= {name: (files[name].stamp, reason) for name in self._rewritten}

    def _warn(self, message: str, *arguments: object) -> None:
        if not self._is_quiet:
            log.warning(message, *arguments)


def _may_be_renamed(old_name: str, old: Stamp, file: OpenFile) -> bool:
    """`mv` and `gzip` keep a file's time. A new delivery of the same rows has another."""
    is_repacked = old_name.endswith(".gz") != file.name.endswith(".gz")
    return old.modified_ns == file.stamp.modified_ns and (
        is_repacked or old.size == file.stamp.size
    )
