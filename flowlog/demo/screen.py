"""Flights demo: draws the results so far (the `Board`), as a screen in a terminal or as lines in a pipe.

Only `Display` does I/O.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, date, datetime
from typing import Final, Self

from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.progress_bar import ProgressBar
from rich.table import Table
from rich.text import Text

from .answers import Board
from .flight_data import airline_names
from .flights import RouteDay


@dataclass(frozen=True, slots=True)
class Progress:
    """The replay's progress; `time_ms` is the simulated time."""

    time_ms: int
    published_count: int
    total_count: int
    records_per_second: float


def line(progress: Progress, board: Board) -> str:
    """One line for a log file."""
    parts = [
        f"{_minute(progress.time_ms)}",
        f"{progress.published_count:,} of {progress.total_count:,} flights",
        f"{progress.records_per_second:,.0f}/s",
        f"{board.departures:,} departures: "
        + " ".join(f"{airport} {count:,}" for airport, count in sorted(board.airports.items())),
        f"{len(board.hours):,} carrier hours closed",
        f"{len(board.late):,} late",
    ]
    day = board.newest_day
    routes = board.worst.get(day, []) if day else []
    if routes:
        parts.append(f"worst on {day}: {routes[0].route} {routes[0].mean_minutes:+.0f} min")
    return " | ".join(parts)


def screen(progress: Progress, board: Board, airlines: Mapping[str, str]) -> RenderableType:
    """The whole picture: 20 lines of 80 columns."""
    day = board.newest_day
    right = Group(
        _title("Departed from"),
        _airports(board),
        Text(),
        _title(f"Worst routes on {_day(day)}" if day else "Worst routes"),
        _routes(board.worst.get(day, []) if day else []),
    )
    columns = Table.grid(padding=(0, 4))
    columns.add_row(Group(_title("Carriers, last closed hour"), _carriers(board, airlines)), right)
    return Group(_head(progress), Text(), columns)


def _head(progress: Progress) -> RenderableType:
    head = Table.grid(padding=(0, 2))
    bar = ProgressBar(
        total=progress.total_count,
        completed=progress.published_count,
        width=14,
        complete_style="cyan",
        finished_style="cyan",
    )
    head.add_row(
        Text(f"{_minute(progress.time_ms)} UTC", style="bold"),
        bar,
        f"{progress.published_count:,} of {progress.total_count:,} flights",
        f"{progress.records_per_second:,.0f}/s",
    )
    return head


def _carriers(board: Board, airlines: Mapping[str, str]) -> Table:
    """Each carrier's newest closed hour; an hour closes after a grace period of two hours."""
    table = _table()
    table.add_column("", width=2)
    table.add_column("", width=16, no_wrap=True, overflow="ellipsis", style="dim")
    table.add_column("hour", width=8)
    table.add_column("left", justify="right", width=4)
    table.add_column("delay", justify="right", width=6)
    for carrier, start_ms in sorted(board.newest_hours.items()):
        delays = board.hours[carrier, start_ms]
        table.add_row(
            carrier,
            airlines.get(carrier, ""),
            _hour(start_ms),
            str(delays.departures),
            _delay(delays.mean_minutes),
        )
    return table


def _airports(board: Board) -> Table:
    table = _table(show_header=False)
    table.add_column("", width=13)
    table.add_column("", justify="right", width=6)
    for airport, count in sorted(board.airports.items()):
        table.add_row(airport, f"{count:,}")
    table.add_row("reported late", f"{len(board.late):,}", style="dim")
    return table


def _routes(routes: Sequence[RouteDay]) -> Table:
    table = _table()
    table.add_column("route", width=8)
    table.add_column("left", justify="right", width=4)
    table.add_column("delay", justify="right", width=6)
    for total in routes:
        table.add_row(total.route, str(total.departures), _delay(total.mean_minutes))
    return table


def _title(text: str) -> Text:
    return Text(text, style="bold")


def _table(*, show_header: bool = True) -> Table:
    return Table(
        show_header=show_header,
        header_style="dim",
        box=None,
        pad_edge=False,
        padding=(0, 1, 0, 0),
    )


def _delay(minutes: float) -> Text:
    style = "green" if minutes < 5 else "yellow" if minutes < 20 else "red"
    return Text(f"{minutes:+.0f} m", style=style)


def _day(day: str) -> str:
    return date.fromisoformat(day).strftime("%b %d")


def _minute(time_ms: int) -> str:
    return datetime.fromtimestamp(time_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M")


def _hour(start_ms: int) -> str:
    return datetime.fromtimestamp(start_ms / 1000, UTC).strftime("%d %H:00")


LINE_EVERY_S: Final = 2.0


class Display:
    """A context manager that shows the board on a console. `show` may be called at any rate."""

    def __init__(self, console: Console) -> None:
        self._console = console
        self._live = Live(console=console, auto_refresh=False) if console.is_terminal else None
        self._airlines = airline_names()
        self._next_line_s = 0.0

    def __enter__(self) -> Self:
        if self._live is not None:
            self._live.start()
        return self

    def __exit__(self, *_: object) -> None:
        if self._live is not None:
            self._live.stop()

    def show(self, progress: Progress, board: Board) -> None:
        """Redraw the screen; without a terminal, print a line at most every `LINE_EVERY_S`."""
        if self._live is not None:
            self._live.update(screen(progress, board, self._airlines), refresh=True)
        elif time.monotonic() >= self._next_line_s:
            self._next_line_s = time.monotonic() + LINE_EVERY_S
            self.say(line(progress, board))

    def say(self, text: str) -> None:
        """Print a line that redraws do not overwrite."""
        self._console.print(text, soft_wrap=True, highlight=False, markup=False)
