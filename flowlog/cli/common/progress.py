"""A progress bar on standard error, if that is a terminal."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from . import options


@contextmanager
def progress(
    what: str,
    count: Callable[[], int],
    total: int | Callable[[], int] | None,
    *,
    is_wanted: bool = True,
) -> Iterator[None]:
    """Show `count()` while the block runs. It is polled, so that a record costs nothing."""
    chosen = options.current()
    if chosen.quiet or chosen.verbosity or not (is_wanted and sys.stderr.isatty()):
        yield
        return
    from rich.console import Console
    from rich.live import Live
    from rich.progress import BarColumn, Progress, TextColumn, TimeRemainingColumn

    console = Console(stderr=True)
    counted = "{task.completed:,}" + (" of {task.total:,}" if total else "")
    bar = Progress(
        TextColumn("{task.description}", markup=False),
        BarColumn(),
        TextColumn(counted),
        *([TimeRemainingColumn()] if total else []),
        console=console,
    )
    task = bar.add_task(what, total=None if callable(total) else total or None)

    def render() -> Any:
        bar.update(task, completed=count(), total=total() if callable(total) else None)
        return bar.get_renderable()

    with Live(console=console, get_renderable=render, transient=True, redirect_stdout=False):
        yield
