"""`flowlog app top`: where an app's time goes, and what its tasks wait for."""

from __future__ import annotations

import sys
import time
from collections import deque
from collections.abc import Iterator
from typing import Any, Final

import click
import msgspec

from flowlog.cli.common import options
from flowlog.cli.common.commands import Command
from flowlog.cli.common.exits import ExitCode
from flowlog.cli.common.output import Column, Row, emit_document, table_section
from flowlog.cli.common.text import cell, plural, short_count, short_time
from flowlog.client.cluster import Cluster
from flowlog.client.errors import ClientError, is_transient
from flowlog.client.lag.group_offsets import deleted_notes
from flowlog.errors import FlowlogError
from flowlog.streams.activity.inactive_versions import inactive_among, read_inactive
from flowlog.streams.activity.reading import find_apps, read_app, waiting_count
from flowlog.streams.activity.summary import AppActivity, StepActivity, WorkerActivity
from flowlog.streams.control.resources.inventory import take_inventory
from flowlog.streams.transports.direct.transport import admin_of

from .app import commit_batch_notes, input_rows, refuse_unknown, resolve_app
from .live import live_screen

READINGS_KEPT: Final = 3
"""Rates cover so many intervals, because records count in bursts, at each commit."""
ROWS_SHOWN: Final = 6
BAR_WIDTH: Final = 10
SINK_LAG: Final = "lag", "lag_seconds", "deleted_unread"

STEP_COLUMNS: Final = (
    Column("step"),
    Column("kind"),
    Column("busy"),
    Column("per_record"),
    Column("records_per_s", "count"),
    Column("records", "count"),
    Column("failed", "count"),
    Column("late", "count", wide=True),
    Column("dropped", "count", wide=True),
    Column("unmatched", "count", wide=True),
    Column("calls"),
)
CALL_COLUMNS: Final = (
    Column("step"),
    Column("waiting", "count"),
    Column("oldest_call"),
    Column("pause"),
    Column("pause_reason"),
)
INPUT_COLUMNS: Final = (
    Column("topic"),
    Column("records_per_s", "count"),
    Column("lag", "count"),
    Column("lag_seconds", "seconds"),
    Column("deleted_unread", "count", wide=True),
)
CONNECTOR_COLUMNS: Final = (
    Column("connector"),
    Column("kind"),
    Column("description", wide=True),
    Column("state"),
    Column("records_per_s", "count"),
    Column("records", "count"),
    Column("failed", "count"),
    Column("lag", "count"),
    Column("retries", "count", wide=True),
    Column("error"),
)
WORKER_COLUMNS: Final = (
    Column("member_id", wide=True),
    Column("worker"),
    Column("busy"),
    Column("tasks", "number"),
    Column("commits", "count"),
    Column("rollbacks", "count"),
    Column("rebalances", "count"),
    Column("problem"),
)
TASK_COLUMNS: Final = (Column("task"), Column("worker"), Column("state"), Column("waits_for"))
ERROR_COLUMNS: Final = (
    Column("time"),
    Column("step"),
    Column("record"),
    Column("error"),
    Column("outcome", wide=True),
    Column("place", wide=True),
    Column("key", wide=True),
    Column("value", wide=True),
)


@click.command("top", cls=Command)
@click.argument("app", required=False)
@click.option("--once", is_flag=True, help="Measure for one interval, print, and exit.")
@click.option(
    "--interval",
    "interval_s",
    type=options.Seconds(min=0.1, max=3600),
    default=2,
    show_default=True,
    metavar="SECONDS",
    help="Time between two readings.",
)
def command(app: str | None, once: bool, interval_s: float) -> int:
    """Watch APP's steps, connectors, lag, tasks and errors live.

    APP may be left out if the cluster has only one. Press q or Ctrl-C to leave. -o jsonl prints
    a line for each interval; -o json and -o csv imply --once.
    """
    chosen = options.current()
    cluster = chosen.cluster()
    readings = Readings(cluster, _only_app(cluster) if app is None else app)
    if chosen.has_stopped_folder():
        _print(chosen, readings.document)
    elif once or chosen.output in ("json", "csv"):
        time.sleep(interval_s)
        _print(chosen, readings.next())
    elif chosen.output != "jsonl" and sys.stdout.isatty():
        _watch(chosen, readings, interval_s)
    else:
        _follow(chosen, readings, interval_s)
    return ExitCode.OK


def _only_app(cluster: Cluster) -> str:
    apps = find_apps(admin_of(cluster))
    inactive = inactive_among(admin_of(cluster), apps)
    apps = [app for app in apps if app not in inactive]
    if len(apps) == 1:
        return apps[0]
    if not apps:
        raise FlowlogError(
            "no app has run on this cluster", code="APP_NOT_FOUND", try_command="flowlog worker APP"
        )
    raise click.UsageError(f"name one of the apps: {', '.join(apps)}")


class Readings:
    """The last few readings of an app's counters and lag, which it polls and computes rates from.

    `document` is the latest, as `-o json` prints it.
    """

    def __init__(self, cluster: Cluster, app: str) -> None:
        """Take the first reading. Raises FlowlogError if there is no such app."""
        self._cluster = cluster
        self._name, self._topology = resolve_app(admin_of(cluster), app)
        self._last: deque[AppActivity] = deque(maxlen=READINGS_KEPT)
        self.problem = ""
        self.document = self.next()
        if self._topology is None and not (self.document["workers"] or self.document["inputs"]):
            refuse_unknown(cluster, take_inventory(admin_of(cluster), self._name), has_group=False)

    def next(self) -> dict[str, Any]:
        """Take another reading. Raises ClientError if the cluster does not respond."""
        before = self._last[0] if self._last else None
        activity = read_app(admin_of(self._cluster), self._name, before)
        self._last.append(activity)
        notes = [
            version.text for version in read_inactive(admin_of(self._cluster), self._name).values()
        ]
        inputs = input_rows(self._cluster, self._name, self._topology, notes.append)
        connectors = connector_rows(self._cluster, activity)
        read = [*inputs, *connectors]
        deleted = deleted_notes((row["topic"], row["deleted_unread"] or 0) for row in read)
        notes += [f"warning: {note}" for note in deleted]
        notes += commit_batch_notes(self._name, inputs)
        notes += count_notes(activity, before, has_lag=any(row["lag"] for row in inputs))
        waiting = waiting_count(admin_of(self._cluster).positions(self._name))
        return _document(activity, inputs) | {
            "connectors": connectors,
            "waiting": waiting,
            "notes": notes,
        }

    def try_next(self) -> bool:
        """Update `document`; False, with a `problem`, while the cluster is away."""
        try:
            self.document = self.next()
            self.problem = ""
        except ClientError as error:
            if not is_transient(error):
                raise
            self.problem = str(error)
        return not self.problem


def _print(chosen: options.Options, document: Row) -> None:
    emit_document(chosen, document, _sections(chosen, document), summary=_title(document))


def _follow(chosen: options.Options, readings: Readings, interval_s: float) -> None:
    while True:
        time.sleep(interval_s)
        if readings.try_next():
            _print(chosen, readings.document)
            print(end="" if chosen.output == "jsonl" else "\n", flush=True)
        else:
            chosen.note(readings.problem)


def _watch(chosen: options.Options, readings: Readings, interval_s: float) -> None:
    with live_screen() as screen:
        wait_s = min(interval_s, 1.0)
        while True:
            title = "  ".join(map(cell, _title(readings.document)))
            stale = f"not current: {cell(readings.problem)}\n" if readings.problem else ""
            screen.show("\n".join([f"{title}\n{stale}", *_sections(chosen, readings.document)]))
            if not screen.wait(wait_s):
                return
            wait_s = interval_s
            readings.try_next()


# The document


def _document(activity: AppActivity, inputs: list[dict[str, Any]]) -> dict[str, Any]:
    return {
        "app": activity.app,
        "at_ms": time.time_ns() // 1_000_000,
        "busiest_step": activity.busiest_step,
        "steps": [_step(activity, step) for step in activity.steps],
        "calls": msgspec.to_builtins(list(activity.calls)),
        "inputs": [
            {**row, "records_per_s": activity.topic_rates.get(row["topic"])} for row in inputs
        ],
        "workers": [_worker(worker) for worker in activity.workers],
        "tasks": [
            {**msgspec.to_builtins(task), "worker": worker.place}
            for worker in activity.workers
            for task in (worker.report.tasks if worker.report else ())
        ],
        "errors": msgspec.to_builtins(list(activity.errors)),
    }


def count_notes(activity: AppActivity, before: AppActivity | None, *, has_lag: bool) -> list[str]:
    """Why rates are missing, and what the totals cover."""
    if not activity.workers:
        return ["no rates: no worker is running"]
    if not any(worker.report for worker in activity.workers):
        return [f"no rates: no worker can be read; {activity.workers[0].problem}"]
    notes = ["totals count since the living workers started"]
    if before is None:
        return notes
    if all(worker.busy_share is None for worker in activity.workers):
        return ["no rates yet: they take two readings of the same worker; try again", *notes]
    if has_lag and not any(activity.topic_rates.values()):
        why = "records count when they are committed, and none was in this interval"
        return [f"no rates yet: {why}; try a longer --interval", *notes]
    return notes


def _step(activity: AppActivity, step: StepActivity) -> dict[str, Any]:
    node = next(
        (candidate for candidate in activity.graph.steps if candidate.name == step.name), None
    )
    return {
        "step": step.name,
        "kind": "topic" if node is None else node.kind,
        "busy_share": step.busy_share,
        "record_s": step.record_s,
        "records_per_s": step.rates.get("processed"),
        "outcomes": step.outcomes,
        "running_calls": step.running_calls,
        "concurrency": 0 if node is None else node.concurrency,
    }


def connector_rows(cluster: Cluster, activity: AppActivity) -> list[dict[str, Any]]:
    """A row for each connector. A sink's row has the lag of its group."""
    rows = []
    for connector in activity.connectors:
        row = msgspec.structs.asdict(connector) | dict.fromkeys(SINK_LAG)
        row["connector"] = row.pop("name")
        row["records_per_s"] = row.pop("rate")
        if connector.kind == "sink":
            for read in input_rows(cluster, connector.group, None, lambda _: None):
                row |= {name: read[name] for name in SINK_LAG}
        rows.append(row)
    return rows


def _worker(worker: WorkerActivity) -> dict[str, Any]:
    report = worker.report
    counts = "commits", "rollbacks", "rebalances"
    return {
        "member_id": worker.member_id,
        "worker": worker.place,
        "status": worker.status,
        "problem": (report.network_problem or report.unready_reason) if report else worker.problem,
        "busy_share": worker.busy_share,
        "tasks": len(report.tasks) if report else None,
        **{name: getattr(report, name) if report else None for name in counts},
    }


# The tables


def _title(document: Row) -> list[str]:
    workers = document["workers"]
    inputs = document["inputs"]
    parts = [f"app {document['app']}", plural(len(workers), "worker")]
    if inputs:
        parts.append(f"lag {short_count(sum(row['lag'] for row in inputs))}")
    if waiting := document.get("waiting"):
        parts.append(f"{short_count(waiting)} waiting for calls")
    if unread := sum(worker["status"] != "ok" for worker in workers):
        parts[1] += f" ({unread} not read)"
    if busiest := document["busiest_step"]:
        [share] = (step["busy_share"] for step in document["steps"] if step["step"] == busiest)
        parts.append(f"busiest step: {busiest} ({share:.0%} of the time)")
    return parts


def _sections(chosen: options.Options, document: Row) -> Iterator[str]:
    """The tables and notes of a reading. Only `-o wide` and `-o csv` list every task and error."""
    is_full = chosen.output in ("wide", "csv")
    tasks = [task for task in document["tasks"] if is_full or _is_notable(task)]
    tasks.sort(key=lambda task: not is_full and task["wait_reason"] == "backlog")
    for title, columns, rows, row_limit in (
        ("steps", STEP_COLUMNS, map(_step_cells, document["steps"]), None),
        ("calls", CALL_COLUMNS, map(_call_cells, document.get("calls", ())), None),
        ("inputs", INPUT_COLUMNS, map(_with_rate, document["inputs"]), None),
        ("connectors", CONNECTOR_COLUMNS, map(_connector_cells, document["connectors"]), None),
        ("workers", WORKER_COLUMNS, map(_with_bar, document["workers"]), None),
        ("tasks", TASK_COLUMNS, map(_task_cells, tasks), ROWS_SHOWN),
        ("errors", ERROR_COLUMNS, map(_error_cells, document["errors"]), ROWS_SHOWN),
    ):
        listed = list(rows)
        if shown := listed[: None if is_full else row_limit]:
            part = f" ({len(shown)} of {len(listed)})" if len(shown) < len(listed) else ""
            yield table_section(chosen, title + part, columns, shown)
    if chosen.output != "csv":
        yield from (f"{cell(note)}\n" for note in document["notes"])


def _is_notable(task: Row) -> bool:
    return bool(task["waits_for"] or task["state"] != "running")


def _with_rate(row: Row) -> Row:
    rate = row["records_per_s"]
    return {**row, "records_per_s": None if rate is None else round(rate)}


def _with_bar(row: Row) -> Row:
    if (share := row["busy_share"]) is None:
        return {**row, "busy": None}
    return {**row, "busy": f"{share:4.0%} {'#' * round(share * BAR_WIDTH):{BAR_WIDTH}}"}


def _step_cells(step: Row) -> Row:
    count = step["outcomes"].get
    places = step["concurrency"]
    return {
        **_with_bar(_with_rate(step)),
        "per_record": short_time(step["record_s"]) if step["record_s"] else None,
        "records": count("processed", 0),
        "failed": count("skipped", 0) + count("dead_letters", 0),
        "late": count("late", 0) + count("set_aside", 0),
        "dropped": count("dropped", 0),
        "unmatched": count("unmatched", 0),
        "calls": f"{step['running_calls']:.1f}/{places}" if places else None,
    }


def _call_cells(calls: Row) -> Row:
    oldest_s = calls["oldest_call_s"]
    pause_s = calls["pause_s"]
    return {
        **calls,
        "oldest_call": None if oldest_s is None else short_time(oldest_s),
        "pause": short_time(pause_s) if pause_s else None,
    }


def _connector_cells(row: Row) -> Row:
    return {**_with_rate(row), "failed": row["skipped"] + row["dead_letters"]}


def _task_cells(task: Row) -> Row:
    state = task["state"]
    total = task["restored"] + task["remaining"]
    if state == "restoring" and total:
        state += f" {task['restored'] * 100 // total}%"
    return {**task, "task": task["id"], "state": state}


def _error_cells(error: Row) -> Row:
    record = error["topic"] and f"{error['topic']}-{error['partition']}@{error['offset']}"
    at = time.strftime("%H:%M:%S", time.localtime(error["at_ms"] / 1000))
    return {**error, "time": at, "record": record}
