"""`flowlog app accept`: keep the rows of stale tables as they are, and end the warnings about them.

A table is *stale* if its rows may differ from those that a fresh run of the current code would give.
"""

from __future__ import annotations

import click

from flowlog.cli.common import options
from flowlog.cli.common.commands import Command
from flowlog.cli.common.loading import is_code, load_app
from flowlog.streams.control.commands.accept import accept_tables
from flowlog.streams.transports.direct.transport import admin_of


@click.command("accept", cls=Command)
@click.argument("app")
@click.argument("tables", metavar="TABLE...", nargs=-1, required=True)
def accept_command(app: str, tables: tuple[str, ...]) -> None:
    """Accept the rows of stale tables as they are, which ends the warnings about them.

    APP is the app's name or its code. No row changes, and the workers may keep running. A later
    change makes a table stale again.
    """
    chosen = options.current()
    name = load_app(app).topology().app if is_code(app) else app
    accepted = accept_tables(admin_of(chosen.cluster()), name, tables)
    for table in tables:
        chosen.note(
            f"accepted the rows of {table}"
            if table in accepted
            else f"{table} is not stale; a change can be accepted once a worker has started with it"
        )
