"""What the commands that change an app share: `--yes`, `--dry-run` and the question."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial

import click

from flowlog.streams.control.driver import P, PlannedCommand, R, run_command

from .commands import confirm


def plan_options(function: Callable[..., None]) -> Callable[..., None]:
    function = click.option("--dry-run", is_flag=True, help="Only show the plan.")(function)
    return click.option("-y", "--yes", is_flag=True, help="Do not ask.")(function)


def carry_out(
    command: PlannedCommand[P, R],
    name: str,
    warning: str,
    *,
    yes: bool,
    dry_run: bool,
    during: AbstractContextManager[object] | None = None,
) -> R:
    """Run a command whose plan has been shown. A dry run exits here."""
    if dry_run:
        click.get_current_context().exit()
    return run_command(command, None if yes else partial(confirm, name, warning), during)
