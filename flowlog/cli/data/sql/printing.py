"""`flowlog sql`: runs statements, and prints their results, progress and warnings."""

from __future__ import annotations

import sys
from contextlib import AbstractContextManager, ExitStack
from itertools import count
from typing import IO, Final

from flowlog.base.logs import escaped, say
from flowlog.cli.common import options
from flowlog.cli.common.progress import progress
from flowlog.errors import FlowlogError
from flowlog.frames.source import ColumnsChangedError, Watch
from flowlog.sql.following import follow
from flowlog.sql.session import Query, Result, Session

from .writers import WRITERS, Style, Writer

_CLEAR: Final = b"\x1b[H\x1b[2J"


class Printer:
    """A runner of queries that writes their results in `form`, which is a key of `WRITERS`."""

    def __init__(
        self,
        session: Session,
        out: IO[bytes],
        form: str,
        *,
        keeps_formulas: bool,
        can_rewrite: bool = False,
    ) -> None:
        self.form = form
        self.row_count = 0
        """The number of rows in the last result."""
        self._session = session
        self._out = out
        self._keeps_formulas = keeps_formulas
        self._is_shown = out is sys.stdout.buffer and sys.stdout.isatty()
        self._can_rewrite = can_rewrite
        self.has_written = False

    def run(self, query: Query) -> None:
        """Run a query and write its result. Raises as `Query.run`.

        In a file, the result starts again if a late record needs other columns.
        """
        position = self._out.tell() if self._can_rewrite else 0
        had_written = self.has_written
        while True:
            try:
                return self._run(query)
            except ColumnsChangedError as change:
                if not self._can_rewrite:
                    raise
                change.learn()
                self._out.truncate(self._out.seek(position))
                self.has_written = had_written

    def _run(self, query: Query) -> None:
        writer = self._writer()
        try:
            with ExitStack() as stack:
                with _progress(query.watch, is_wanted=True):
                    result = stack.enter_context(query.run(writer.cells))
                self.row_count = 0
                if result.names:
                    self._separate()
                    with _progress(query.watch, is_wanted=bool(result.rest) and not self._is_shown):
                        writer.write(result)
                    writer.close()
                    self.row_count = writer.row_count
        finally:
            self._out.flush()
            _warn(query.watch)

    def follow(self, query: Query) -> None:
        """Write a query's results as records arrive, until Ctrl-C."""
        writer = self._writer()
        numbers = count(1)

        def show(result: Result, is_whole: bool) -> None:
            if is_whole and self._is_shown:
                self._out.write(_CLEAR)
            elif is_whole and self.form == "jsonl":  # The other formats have a header.
                self._out.write(b'{"_result":%d}\n' % next(numbers))
            elif is_whole:
                self._separate()
            (self._writer() if is_whole else writer).write(result)

        follow(self._session.cluster, query, writer.cells, show, lambda: _warn(query.watch))

    def _separate(self) -> None:
        if self.has_written and self.form == "parquet":
            raise FlowlogError("a Parquet file holds the result of only one query", code="USAGE")
        if self.has_written and self.form != "jsonl" and not self._is_shown:
            self._out.write(b"\n")
        self.has_written = True

    def _writer(self) -> Writer:
        style = Style(
            is_shown=self._is_shown,
            cuts_cells=self._is_shown and self.form == "table",
            dims_header=self._is_shown and options.current().use_color(),
            keeps_formulas=self._keeps_formulas,
        )
        return WRITERS[self.form](self._out, style)


def _progress(watch: Watch, *, is_wanted: bool) -> AbstractContextManager[None]:
    return progress(
        "reading", lambda: watch.read_count, lambda: watch.total_count, is_wanted=is_wanted
    )


def _warn(watch: Watch) -> None:
    """Print a query's warnings, even with --quiet, since the result may lack something."""
    while watch.warnings:
        say(escaped(f"warning: {watch.warnings.pop(next(iter(watch.warnings)))}"))
