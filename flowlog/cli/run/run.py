"""`flowlog run`: runs an app as a batch job, to the end of its input, and prints a summary."""

from __future__ import annotations

import gc
import shlex
from contextlib import closing, nullcontext
from dataclasses import asdict
from typing import TYPE_CHECKING, Any, Final

import click

from flowlog.base.logs import set_data_option
from flowlog.cli.common import options
from flowlog.cli.common.commands import Command
from flowlog.cli.common.exits import ExitCode
from flowlog.cli.common.loading import load_app
from flowlog.cli.common.output import Column, emit_document, render
from flowlog.cli.common.progress import progress
from flowlog.config.sections import WORKER_VARIABLES, WorkerSettings, worker_settings

if TYPE_CHECKING:
    from flowlog.running.summary import RunSummary

_COLUMNS: Final = Column("what"), Column("name"), Column("count", "count")
_COUNTS: Final = (
    "read",
    "written",
    "late",
    "failed",
    "unreadable",
    "dropped",
    "unmatched",
    "repeated_keys",
)


@click.command("run", cls=Command)
@click.argument("app")
@click.option(
    "--data",
    "data_dir",
    metavar="DIR",
    help="Keep the topics and tables here, so that the next run processes only what is new.",
)
@click.option(
    "--state-dir",
    metavar="DIR",
    envvar=WORKER_VARIABLES["state_dir"],
    help="With a cluster, where the tables are kept between runs (default flowlog-state).",
)
@click.option(
    "--state-memory",
    metavar="SIZE",
    envvar=WORKER_VARIABLES["state_memory"],
    help="How much memory the tables may take, as 2GB (default 512MB).",
)
@click.option(
    "--yes",
    "-y",
    is_flag=True,
    help="Replace or recompute the results even if that loses rows or repeats calls.",
)
@click.option(
    "--keep-state",
    is_flag=True,
    help="With --data, never recompute: as on a cluster, new code applies to new records.",
)
def command(
    app: str,
    data_dir: str | None,
    state_dir: str | None,
    state_memory: str | None,
    yes: bool,
    keep_state: bool,
) -> int:
    """Run APP (module:attr or file.py[:attr]) to the end of its input, and print a summary.

    It starts a broker of its own, closes all windows at the end, and replaces the results of an
    earlier run. With --data, or with a cluster from -b, the environment or flowlog.toml, it processes
    what is new and leaves windows open. It exits with 7 if records were late, failed or lost.

    With --data, an edit, a corrected file or a late file recomputes the results that it reaches.
    For an app without sinks, it also shows the first rows of each final table and stream.
    """
    gc.set_threshold(100_000)  # Imports make many objects and little garbage.
    from flowlog.base.own_process import stop_event
    from flowlog.base.quick_exit import skip_last_collection
    from flowlog.running.data_run import Consent
    from flowlog.running.once import Run
    from flowlog.running.read_files import ReadFiles
    from flowlog.running.workers import uses_cluster

    gc.freeze()  # The worker's first collection need not search these modules.
    skip_last_collection()
    chosen = options.current()
    own = worker_settings(chosen.config(), WorkerSettings(state_dir, None, state_memory))
    has_cluster = uses_cluster(chosen.given_bootstrap(), data_dir, chosen.config())
    # For the hints.
    chosen.data_dir = data_dir or ""
    chosen.has_own_broker = not has_cluster
    set_data_option(chosen.data_option())
    again = ["flowlog", "run", app]
    if data_dir:
        again += ["--data", data_dir]
    if has_cluster and chosen.bootstrap:
        again += ["-b", chosen.bootstrap]
    with closing(ReadFiles()) as files:
        with files.importing() if data_dir else nullcontext():
            loaded = load_app(app)
        stores = [node for part in loaded.topology().sub_topologies for node in part.stores]
        cluster = chosen.settings() if has_cluster else None
        run = Run(
            loaded, cluster, own, data_dir, Consent(yes, keep_state, shlex.join(again)), files
        )
        with stop_event() as stop, progress("records read", run.read_count, None):
            summary = run.run(stop, owns_process=True)
    _print(chosen, summary, has_windows=any(node.window for node in stores))
    return ExitCode.OK if summary.is_complete else ExitCode.INCOMPLETE


def _print(chosen: options.Options, summary: RunSummary, *, has_windows: bool) -> None:
    from .run_tables import preview, preview_section

    document: dict[str, Any] = asdict(summary) | {"is_complete": summary.is_complete}
    rows = [
        {"what": what.replace("_", " "), "name": name, "count": count}
        for what in _COUNTS
        for name, count in getattr(summary, what).items()
    ]
    sections = [render(chosen.output or "table", _COLUMNS, rows)]
    if chosen.output != "csv":
        for table in summary.tables.final:
            shown = preview(table, is_whole=summary.has_closed_windows)
            document.setdefault("tables", {})[table.node.name] = shown
            sections.append(preview_section(chosen, table, shown))
        lines = [f"Lost: {loss}." for loss in summary.losses]
        if summary.recomputed:
            lines.append(f"Recomputed the results, because {summary.recomputed}.")
        lines += [
            f"Replaced the rows of an earlier run in {target}." for target in summary.replaced
        ]
        lines += [
            f"The records of stream {stream} are not kept: give it a sink, or run without --data and a cluster."
            for stream in summary.tables.unkept
        ]
        if not summary.is_complete:
            lines.append("The results may be incomplete; the warnings above say why.")
        if has_windows:
            is_closed = summary.has_closed_windows
            lines.append(
                "All windows are closed." if is_closed else "Open windows wait for the next run."
            )
        if lines:
            sections.append("".join(f"{line}\n" for line in lines))
    emit_document(chosen, document, sections)
