"""`flowlog app accept`: keep the rows of stale tables as they are, or go on without deleted input.

A table is *stale* if its rows may differ from those that a fresh run of the current code would give.
"""

from __future__ import annotations

import click

from flowlog.cli.common import options
from flowlog.cli.common.commands import Command
from flowlog.cli.common.loading import is_code, load_app
from flowlog.streams.control.commands.accept import accept_gaps, accept_tables
from flowlog.streams.transports.direct.transport import admin_of


@click.command("accept", cls=Command)
@click.argument("app")
@click.argument("tables", metavar="[TABLE]...", nargs=-1)
@click.option(
    "--missing-input",
    is_flag=True,
    help="Go on without the records that were deleted before the app read them.",
)
def accept_command(app: str, tables: tuple[str, ...], missing_input: bool) -> None:
    """Accept the rows of stale tables as they are, or input that is lost.

    APP is the app's name or its code. No row changes. Accepting a table ends the warnings about it,
    until a later change makes it stale again; the workers may keep running.

    For --missing-input, stop the workers. A later gap stops them again.
    """
    if not tables and not missing_input:
        raise click.UsageError("name a TABLE, or give --missing-input")
    chosen = options.current()
    name = load_app(app).topology().app if is_code(app) else app
    admin = admin_of(chosen.cluster())
    accepted = accept_tables(admin, name, tables) if tables else []
    for table in tables:
        chosen.note(
            f"accepted the rows of {table}"
            if table in accepted
            else f"{table} is not stale; a change can be accepted once a worker has started with it"
        )
    if missing_input:
        gaps = accept_gaps(admin, name)
        for gap in gaps:
            chosen.note(f"accepted that the results lack {gap}")
        if not gaps:
            chosen.note(
                f"no gap was found in the input of {name}; one can be accepted once a worker has stopped for it"
            )
