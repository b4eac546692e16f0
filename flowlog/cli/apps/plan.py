"""`flowlog app plan`: what deploying an app's code would do, and how to deploy it."""

from __future__ import annotations

from itertools import groupby
from operator import itemgetter
from typing import Any

import click

from flowlog.base.logs import escaped, with_app_argument
from flowlog.cli.common import options
from flowlog.cli.common.commands import Command
from flowlog.cli.common.exits import ExitCode
from flowlog.cli.common.loading import is_code, load_app
from flowlog.cli.common.output import Column, emit, emit_document
from flowlog.errors import ConfigError
from flowlog.streams.control.logs.matches import with_current_matches
from flowlog.streams.control.logs.placement_log import as_placed
from flowlog.streams.control.planning.change_survey import survey_change
from flowlog.streams.control.planning.flawed_views import NewCode
from flowlog.streams.transports.direct.transport import admin_of

PART_COLUMNS = (Column("name"), Column("kind"), Column("action"), Column("reason"))


@click.command("plan", cls=Command)
@click.argument("app")
@click.option("--strict", is_flag=True, help="Exit with 6 after a warning too.")
def plan_command(app: str, strict: bool) -> ExitCode:
    """Compare APP's code with the live version, and show how to deploy it.

    APP is the new code (module:attr or file.py[:attr]). Nothing is changed. Exits with 0 if workers
    can start with this code, and with 6 if something else has to be done first.

    Notes name the views that may show rows which were never true. They do not change the exit code.
    """
    if not is_code(app):
        raise ConfigError(
            f"{app!r} does not name the app's code", hint="give APP as module:attr or file.py"
        )
    chosen = options.current()
    admin = admin_of(chosen.cluster())
    loaded = load_app(app, is_deployed=True)
    code = NewCode(loaded.topology(), is_exactly_once=loaded.processing != "at_least_once")
    topology = with_current_matches(admin, as_placed(admin, code.topology))
    plan = survey_change(admin, topology, code)

    def completed(command: str) -> str:
        return chosen.completed(with_app_argument(command))

    document: dict[str, Any] = {
        "app": topology.app,
        "can_start": plan.can_start,
        "repeated_calls": plan.repeated_calls or None,
        "parts": [part._asdict() for part in plan.parts],
        "findings": [
            {
                "code": finding.code or None,
                "message": finding.message,
                "hint": with_app_argument(finding.hint),
                "try": completed(finding.command),
            }
            for finding in plan.findings
        ],
        "flawed_views": [
            {
                "name": view.name,
                "reason": view.reason,
                "hint": with_app_argument(view.hint),
                "try": completed(view.command),
            }
            for view in plan.flawed_views
        ],
        "reads": plan.reads,
        "costs": plan.costs,
        "hint": with_app_argument(plan.hint),
        "run": completed(plan.command),
    }
    if chosen.output in ("json", "jsonl"):
        emit_document(chosen, document, ())
    else:
        if plan.repeated_calls:
            click.echo(f"warning: {escaped(plan.repeated_calls)}", err=chosen.output == "csv")
        emit(chosen, PART_COLUMNS, document["parts"])
        for label, text in _advice(document):
            if text:
                click.echo(f"{label}: {escaped(text)}", err=chosen.output == "csv")
    is_ready = plan.can_start and not (strict and plan.findings)
    return ExitCode.OK if is_ready else ExitCode.UNHEALTHY


def _advice(document: dict[str, Any]) -> list[tuple[str, str]]:
    """The lines below the table. The next step comes last, and only once."""
    lines = []
    for (hint, command), views in groupby(document["flawed_views"], itemgetter("hint", "try")):
        lines += [
            ("note", f"view {view['name']} may show rows that were never true: {view['reason']}")
            for view in views
        ]
        lines += [("  hint", hint), ("  try", command)]
    for finding in document["findings"]:
        lines.append(
            (f"error[{finding['code']}]" if finding["code"] else "warning", finding["message"])
        )
        if finding["hint"] != document["hint"]:
            lines.append(("  hint", finding["hint"]))
        if finding["try"] != document["run"]:
            lines.append(("  try", finding["try"]))
    lines += [("cost", text) for text in document["costs"]]
    return [*lines, ("hint", document["hint"]), ("run", document["run"])]
