"""`fl.io.csv` and `fl.io.jsonl`: sinks that write one file.

`lines` turns rows into text. `stored` keeps the file and its offsets together through kills. `writer`
collects the changes of one batch, or those of a whole run's staged output.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from typing import Any

from flowlog.errors import ConfigError
from flowlog.io.writing.columns import KeyNames, layout_of
from flowlog.streams.connectors.clearing import StagedOutput, TargetFacts
from flowlog.streams.connectors.protocols import Diagnosis, Sink, SinkInfo, SinkRun, SinkWriter

from .lines import LineFormat, Spelling
from .stored import StoredFile, translated
from .writer import Edit, FileWriter, LiveFile, StagedCsvOutput, StagedFile


def csv(
    path: str | os.PathLike[str],
    *,
    key: KeyNames = None,
    timestamp: str | None = None,
    bom: bool = False,
    keep_formulas: bool = False,
) -> Sink:
    """Write one CSV file with a header, each record exactly once.

    The file of a table has its current rows, sorted by key. The rows of a stream are appended.

    Args:
        path: the file. The sink keeps its offsets in a hidden folder beside it.
        key: the name of the key's column, or one name for each part of the key. `()` leaves out the
            key of a stream.
        timestamp: the name of a column for each record's time.
        bom: begin with a byte order mark, as Excel wants for UTF-8.
        keep_formulas: put no `'` before text such as `=1+1`, which a spreadsheet then runs.

    Raises:
        ConfigError: the path is not that of a plain, local file.
    """
    return _sink(path, Spelling("csv", bom, keep_formulas), key, timestamp)


def jsonl(
    path: str | os.PathLike[str], *, key: KeyNames = None, timestamp: str | None = None
) -> Sink:
    """Write one JSON Lines file, each record exactly once.

    The file of a table has its current rows, sorted by key. The rows of a stream are appended.

    Args:
        path, key, timestamp: as for `fl.io.csv`.

    Raises:
        ConfigError: the path is not that of a plain, local file.
    """
    return _sink(path, Spelling("jsonl"), key, timestamp)


def _sink(
    path: str | os.PathLike[str], spelling: Spelling, key: KeyNames, timestamp: str | None
) -> Sink:
    text = os.fspath(path)
    form = spelling.form
    if text in ("", "-") or text.endswith(("/", ".gz")) or "://" in text:
        raise ConfigError(
            f"fl.io.{form} writes one uncompressed file on this machine, and {text!r} names none",
            hint=f'as in fl.io.{form}("results/totals.{form}")',
        )
    place = os.path.abspath(os.path.expanduser(text))
    # Each batch of a table writes the whole file.
    info = SinkInfo(
        kind=form, description=place, batch_records=100_000, batch_s=1.0, takes_answers=True
    )
    return _FileSink(info, spelling, key, timestamp)


@dataclass(frozen=True, slots=True)
class _FileSink:
    """The sink that `fl.io.csv` and `fl.io.jsonl` return."""

    info: SinkInfo
    spelling: Spelling
    key: KeyNames
    timestamp: str | None

    @contextmanager
    def open(self, run: SinkRun) -> Iterator[SinkWriter]:
        with closing(LiveFile(self._file())) as file:
            yield FileWriter(file.editing, run, self._format(run))

    def diagnose(self, run: SinkRun) -> Iterator[Diagnosis]:
        file = self._file()
        with translated(file.path):
            on_disk = file.look()
            file.check_writable(is_appended=not run.is_table)
        yield Diagnosis("ok", f"{file.path} can be written")
        with closing(Edit(file, on_disk)) as edit:
            edit.fit(self._format(run))
        if on_disk.version is not None:
            yield Diagnosis("ok", f"{file.path} is as the sink has left it, with the right columns")

    def describe_target(self, run: SinkRun, own_ids: Collection[str]) -> TargetFacts:
        """Report who has written the file. Any change by others counts as one added row."""
        file = self._file()
        with translated(file.path):
            on_disk = file.look()
        ids = set(on_disk.version.offsets if on_disk.version else ())
        others = ids - set(own_ids) if on_disk.version and on_disk.version.row_count else set()
        app = run.id.partition("/")[0]
        return TargetFacts(
            is_local=True,
            has_own_offsets=not ids.isdisjoint(own_ids),
            has_other_rows=on_disk.is_touched or bool(others),
            may_repeat_rows=not run.is_table
            and any(sink_id.startswith(f"{app}/") for sink_id in others),
            is_shared=any(not sink_id.startswith(f"{app}/") for sink_id in ids),
            added_count=int(on_disk.is_touched),
        )

    @contextmanager
    def stage_output(
        self, run: SinkRun, replaced_ids: Collection[str] | None, shared: dict[Any, Any]
    ) -> Iterator[StagedOutput]:
        file = self._file()
        form = self._format(run)
        if (key := ("file", file.path)) not in shared:
            shared[key] = StagedFile(file)
        try:
            with closing(shared[key]) as staged_file:
                if replaced_ids is not None:
                    with staged_file.editing() as edit:
                        edit.clear()
                yield StagedCsvOutput(staged_file, form)
        finally:
            shared.pop(key, None)

    def _file(self) -> StoredFile:
        return StoredFile(self.info.description)

    def _format(self, run: SinkRun) -> LineFormat:
        layout = layout_of(run, key=self.key, timestamp=self.timestamp)
        return LineFormat(layout, self.spelling, is_table=run.is_table)
