"""`flowlog app diff`: how the tables of a held version differ from those of the live one.

A *held* version is one that `flowlog app rebuild --hold` has computed, but has not made live.
"""

from __future__ import annotations

from dataclasses import asdict

import click
import msgspec

from flowlog.base.text_values import format_time
from flowlog.cli.common import options
from flowlog.cli.common.commands import Command
from flowlog.cli.common.loading import load_app_with_login
from flowlog.cli.common.output import Column, emit_document, table_section
from flowlog.streams.control.commands.rebuild.version_diff import SAMPLES, diff_versions
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.transports.direct.transport import admin_of

_COUNTS = tuple(map(Column, ("table", "added", "changed", "removed", "not_compared")))
_SAMPLES = tuple(map(Column, ("table", "change", "key", "old", "new")))
_FAILURES = tuple(map(Column, ("step", "new_failures", "error")))


@click.command("diff", cls=Command)
@click.argument("app")
@click.option(
    "--samples",
    type=click.IntRange(0),
    default=SAMPLES,
    metavar="N",
    help=f"Rows to show for each table and kind of change (default {SAMPLES}).",
)
def diff_command(app: str, samples: int) -> None:
    """Compare the tables of a held version with those of the live version.

    Both are compared as they were when `rebuild --hold` ended, after exactly the same input. APP
    is the new code, or the app's name to see the rows as they are stored.
    """
    topology = load_app_with_login(app).topology() if ":" in app or app.endswith(".py") else None
    chosen = options.current()
    name = name_and_version(topology.app if topology else app).name
    diff = diff_versions(admin_of(chosen.cluster()), name, topology, samples)
    parts = (
        ("tables", _COUNTS, [asdict(table) for table in diff.tables]),
        (
            "samples",
            _SAMPLES,
            [
                {"table": table.table, **asdict(sample)}
                for table in diff.tables
                for sample in table.samples
            ],
        ),
        (
            "failures",
            _FAILURES,
            [
                {"step": failure.step, "new_failures": failure.count, "error": failure.error}
                for failure in diff.failures
            ],
        ),
    )
    emit_document(
        chosen,
        msgspec.to_builtins(diff),
        [table_section(chosen, title, columns, rows) for title, columns, rows in parts if rows],
        summary=[
            f"version {diff.live} and version {diff.next} of {name}, at {format_time(diff.at_ms)}"
        ],
    )
    for note in diff.pending:
        chosen.note(note)
