"""`flowlog doctor`: runs the checks in order, and prints each finding as it comes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Generator, Iterable, Iterator
from functools import partial
from typing import Final

import click

from flowlog.base.data_paths import data_path
from flowlog.base.logs import escaped, shortened, with_app_argument
from flowlog.cli.common import options
from flowlog.cli.common.commands import Command
from flowlog.cli.common.exits import MESSAGE_MAX, ExitCode
from flowlog.cli.common.output import Column, Row, emit, utf8_stdout
from flowlog.cli.common.text import plural
from flowlog.errors import FlowlogError

from .findings import Finding, guarded, of_error
from .installation import check_programs, check_state_dir, check_transport

COLUMNS: Final = tuple(map(Column, ("area", "check", "status", "message", "hint", "try")))
_COLORS: Final = {
    "ok": "green",
    "skipped": "bright_black",
    "note": "yellow",
    "warning": "yellow",
    "failed": "red",
}


@click.command("doctor", cls=Command)
@click.argument("app", required=False)
@click.option("--strict", is_flag=True, help="Exit with 6 after a warning too.")
def command(app: str | None, strict: bool) -> int:
    """Check the installation, the connection, the cluster and APP, and say what to do.

    APP is the app's code (module:attr or file.py), or just its name. With the code, each connector
    checks its connection, rights and columns from this machine. Nothing is changed. Exits
    with 6 if a check fails.
    """
    chosen = options.current()
    is_for_people = chosen.output in ("", "table", "wide")
    rows: list[Row] = []
    for area, finding in _findings(chosen, app):
        if finding.check == "workers" and chosen.has_stopped_folder():
            finding = Finding("workers", "skipped", f"nothing runs on {chosen.data_dir}")
        if chosen.data_dir:
            finding = finding._replace(hint=with_app_argument(finding.hint))
        row = {"area": area, **finding._asdict(), "try": chosen.completed(finding.try_command)}
        if is_for_people:
            _print(chosen, row, is_first=not rows or rows[-1]["area"] != area)
        rows.append(row)
    statuses = Counter(row["status"] for row in rows)
    if is_for_people:
        counts = (
            f"{plural(statuses['failed'], 'failure')}, {plural(statuses['warning'], 'warning')}"
        )
        skipped = f", {plural(statuses['skipped'], 'check')} skipped" if statuses["skipped"] else ""
        notes = f", {plural(statuses['note'], 'note')}" if statuses["note"] else ""
        print(f"\n{counts}{notes}{skipped}")
    else:
        emit(chosen, COLUMNS, rows)
    is_unhealthy = statuses["failed"] or (strict and statuses["warning"])
    return ExitCode.UNHEALTHY if is_unhealthy else ExitCode.OK


def _findings(chosen: options.Options, app: str | None) -> Iterator[tuple[str, Finding]]:
    """Each finding with its area. An area needs those before it, even to be imported."""
    areas = ["installation", "connection", "cluster", *(["app"] if app else [])]

    def skipped_after(area: str) -> Iterator[tuple[str, Finding]]:
        for later in areas[areas.index(area) + 1 :]:
            yield later, Finding(later, "skipped", f"fix the {area} first")

    if not (yield from _area("installation", _installation(chosen))):
        yield from skipped_after("installation")
        return
    from .connection import check_connection

    cluster = chosen.cluster()
    if not (
        yield from _area("connection", guarded("settings", partial(check_connection, cluster)))
    ):
        yield from skipped_after("connection")
        return
    from .cluster import check_broker_versions, check_health, check_retention, check_transactions
    from .held_input import check_holds

    yield from _area("cluster", guarded("broker-version", partial(check_broker_versions, cluster)))
    yield from _area("cluster", guarded("health", partial(check_health, cluster)))
    yield from _area("cluster", guarded("retention", partial(check_retention, cluster)))
    yield from _area("cluster", guarded("holds", partial(check_holds, cluster)))
    yield from _area("cluster", guarded("transactions", partial(check_transactions, cluster)))
    if app:
        from .app import check_app

        yield from _area("app", guarded("app", partial(check_app, cluster, app)))


def _installation(chosen: options.Options) -> Iterator[Finding]:
    programs = list(check_programs())
    yield from programs
    if any(finding.status == "failed" for finding in programs):
        return
    try:
        yield check_transport(chosen.settings(), chosen.config())
        yield from check_state_dir(data_path(chosen.state_dir(None)))
    except FlowlogError as error:
        yield of_error("settings", error)


def _area(area: str, findings: Iterable[Finding]) -> Generator[tuple[str, Finding], None, bool]:
    """Yield the findings with their area, and return whether none has failed."""
    has_failed = False
    for finding in findings:
        has_failed |= finding.status == "failed"
        yield area, finding
    return not has_failed


def _print(chosen: options.Options, row: Row, *, is_first: bool) -> None:
    status = f"{row['status']:8}"
    if chosen.use_color():
        status = click.style(status, fg=_COLORS[row["status"]])
    message, hint, command = (
        shortened(escaped(row[name]), MESSAGE_MAX) for name in ("message", "hint", "try")
    )
    lines = [row["area"]] if is_first else []
    lines.append(f"  {status} {message}")
    lines += [f"{'':11}{name}: {text}" for name, text in (("hint", hint), ("try", command)) if text]
    print("\n".join(lines), file=utf8_stdout(), flush=True)
