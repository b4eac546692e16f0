"""`flowlog app finish-upgrade`: let an app store its data in a new flowlog release's formats now.

Otherwise it waits for a day after the upgrade, because earlier releases cannot read them.
"""

from __future__ import annotations

import click

from flowlog.cli.common import options
from flowlog.cli.common.commands import Command
from flowlog.cli.common.loading import is_code, load_app
from flowlog.streams.control.commands.finish_upgrade import finish_upgrade
from flowlog.streams.transports.direct.transport import admin_of


@click.command("finish-upgrade", cls=Command)
@click.argument("app")
def finish_upgrade_command(app: str) -> None:
    """Let an app begin the formats of this release now, and not a day after its upgrade.

    APP is the app's name or its code. Run it once all workers are upgraded; they may keep running.
    If the app has a use for a new format, workers and programs of earlier releases then refuse it.
    """
    chosen = options.current()
    name = load_app(app).topology().app if is_code(app) else app
    finish_upgrade(admin_of(chosen.cluster()), name)
    chosen.note(f"{name} no longer waits for workers of earlier releases")
