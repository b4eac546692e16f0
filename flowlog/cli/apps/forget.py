"""`flowlog app forget`: erases one key from an app's tables."""

from __future__ import annotations

import time

import click

from flowlog.cli.common import options
from flowlog.cli.common.commands import Command
from flowlog.cli.common.loading import load_app_with_login, require_code
from flowlog.cli.common.output import Column, emit
from flowlog.errors import ConfigError
from flowlog.streams.control.commands.forget.forget import prepare_forget
from flowlog.streams.control.commands.forget.forget_plan import ForgetStep, plan_forget
from flowlog.streams.queries.texts import key_from_text
from flowlog.streams.transports.direct.transport import admin_of

from .planned import carry_out, plan_options


@click.command("forget", cls=Command)
@click.argument("app")
@click.option(
    "--key", "keys", required=True, multiple=True, help="The key to erase, as in flowlog state get."
)
@click.option(
    "--table",
    "tables",
    multiple=True,
    metavar="NAME",
    help="Erase from this table and those made from it; repeatable (default: all tables).",
)
@plan_options
def forget_command(
    app: str, keys: tuple[str, ...], tables: tuple[str, ...], yes: bool, dry_run: bool
) -> None:
    """Erase a key's rows, windows, timers, dead letters and late records from APP.

    APP is the code that the workers run (module:attr or file.py[:attr]). The workers delete the
    rows, also from the tables' sinks, and no rebuild or reset brings them back. The plan shows
    the tables, and where the key's bytes remain. This cannot be undone.
    """
    require_code(app)
    if len(keys) > 1:  # Otherwise only the last one would be erased.
        raise ConfigError("--key is given more than once", hint="run the command for each key")
    [key] = keys
    loaded = load_app_with_login(app)
    chosen = options.current()
    topology = loaded.topology()
    plan = plan_forget(topology, key, lambda node: key_from_text(node.state_key_serde, key), tables)
    admin = admin_of(chosen.cluster())
    if chosen.has_stopped_folder():
        command = prepare_forget(admin, topology, plan, _leave_to_next_run, lambda text: None)
    else:
        command = prepare_forget(admin, topology, plan, time.sleep, chosen.note)
    rows = [step._asdict() for step in command.plan.steps]
    emit(chosen, [Column(name) for name in ForgetStep._fields], rows)
    if not tables and len(plan.request.tables) > 1:
        chosen.note(f"if {key!r} means something else in one of these tables, choose with --table")
    warning = f"this erases the key {key!r} from {loaded.name} for good"
    letter_count = carry_out(command, loaded.name, warning, yes=yes, dry_run=dry_run)
    chosen.note(
        f"erased {key!r}; derived tables and sinks get the deletes next. Open dead letters dropped: {letter_count}"
    )
    for step in command.plan.steps:
        if step.action == "remains" and step.kind in ("dead letters", "late records"):
            chosen.note(f"warning: {step.name} may still have the key's records: {step.detail}")


def _leave_to_next_run(duration_s: float) -> None:
    """A `Pause` for a folder without a worker: say that the request is stored, and exit."""
    chosen = options.current()
    command = chosen.completed("flowlog run APP")
    chosen.note(f"the request is stored; the key stays until the next run erases it: {command}")
    click.get_current_context().exit()
