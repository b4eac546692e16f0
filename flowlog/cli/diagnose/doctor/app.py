"""`flowlog doctor`. Checks an app: its code against its stored state, its topics, workers, lag,
errors and steps.
"""

from __future__ import annotations

import shlex
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from difflib import get_close_matches
from typing import Final

from flowlog.cli.apps.app import input_rows, problem_rows, refuse_unknown, resolve_app
from flowlog.cli.apps.top import connector_rows
from flowlog.cli.common.output import Row
from flowlog.cli.common.text import plural, short_duration, short_time
from flowlog.client.cluster import Cluster
from flowlog.client.lag.group_offsets import deleted_notes
from flowlog.streams.activity.connector_status import REOPEN_HINT, STALLED_S
from flowlog.streams.activity.inactive_versions import InactiveVersion, read_inactive
from flowlog.streams.activity.reading import read_app, waiting_count
from flowlog.streams.activity.report import STUCK
from flowlog.streams.activity.summary import AppActivity
from flowlog.streams.control.checks.stale_tables import stale_findings
from flowlog.streams.control.logs.app_logs import read_stale_tables
from flowlog.streams.control.planning.change_plan import advised_findings
from flowlog.streams.control.resources.inventory import Inventory, take_inventory
from flowlog.streams.progress.waits import STUCK_CURE
from flowlog.streams.refusals import rebuild_hint
from flowlog.streams.topology.graph.names import gather_topic
from flowlog.streams.topology.topology import Topology
from flowlog.streams.transports.direct.transport import admin_of

from .connectors import diagnose_connectors
from .findings import Finding, Status, guarded, listed
from .gathered_views import FULL_CORE, check_flaws, check_views_task, gathered_steps
from .missing_data import check_left_out, check_letters, check_losses

MEASURE_S: Final = 2.0
LAG_S: Final = 60.0
SINK_LAG_S: Final = 300.0
FAILING_S: Final = 60.0
FULL_SHARE: Final = 0.8
"""A step that takes so much of the task thread's time, or of its places for calls, limits the app."""
RECENT_MS: Final = 3_600_000
SINCE: Final = "since the living workers started"
_WAITS: Final = {
    "leader": ("start the broker that has the partition", "flowlog cluster health"),
    "transaction": ("an open transaction hides them until it ends", "flowlog txn list"),
    "source": ("the views go on when that source does; see whether it runs", ""),
}


def check_app(cluster: Cluster, app: str) -> Iterator[Finding]:
    """Run all checks of an app, which is given by its code or its name."""
    name, topology = resolve_app(admin_of(cluster), app)
    inventory = take_inventory(admin_of(cluster), name, topology)
    first = read_app(admin_of(cluster), name)
    given = shlex.quote(app)
    if topology is None:
        refuse_unknown(cluster, inventory, has_group=bool(first.workers or inventory.positions))
    inactive = read_inactive(admin_of(cluster), name)
    yield from (_inactive_version(cluster, version) for version in inactive.values())
    if name in inactive:
        message = "this version is not live, so it needs no workers, and its lag is expected"
        command = f"flowlog doctor {inactive[name].live}"
        yield Finding("workers", "skipped", message, "check the live version", command)
        return
    yield from _definition(cluster, inventory, topology, given)
    if topology is not None:
        yield from _topics(inventory, topology)
        yield from diagnose_connectors(admin_of(cluster), topology.connectors)
    activity = first
    if any(worker.report for worker in first.workers):
        time.sleep(MEASURE_S)
        activity = read_app(admin_of(cluster), name, first)
    yield from check_workers(
        activity, "APP" if topology is None else given, inventory.positions != {}
    )
    yield from check_worker_versions(activity)
    inputs: list[Row] = []
    of_views: list[Finding] = []
    if inventory.positions:
        notes: list[str] = []
        inputs += input_rows(cluster, name, topology, notes.append)
        waiting = waiting_count(inventory.positions)
        of_views += check_views_task(activity, first, inputs, "APP" if topology is None else given)
        is_full = any(finding.status == "warning" for finding in of_views)
        obstacle = obstacle_of(activity, first) or (FULL_CORE if is_full else "")
        yield check_lag(inputs, given, obstacle, waiting=waiting, views_topic=gather_topic(name))
        yield from (Finding("lag-seconds", "skipped", note) for note in notes)
    connectors = connector_rows(cluster, activity)
    yield from check_deleted([*inputs, *connectors])
    yield from check_losses(activity)
    yield from check_left_out(activity)
    yield from guarded("dead-letters", lambda: check_letters(admin_of(cluster), name, topology))
    if activity.steps:
        yield from check_waits(activity, first)
        yield from check_calls(activity, first)
        yield from check_time(activity)
        yield from check_errors(activity, given, now_ms=time.time_ns() // 1_000_000)
        yield check_steps(activity, given)
    yield from of_views
    yield from check_flaws(activity.graph, topology, app)
    if topology is not None:
        sinks = {connector.name for connector in topology.connectors if connector.kind == "sink"}
        names = sinks | inventory.left_connectors.keys()
        for finding in advised_findings(topology, inventory):
            if not finding.code:
                check = "connectors" if finding.subject in names else "changes"
                command = finding.command.replace(" APP", f" {given}")
                yield Finding(check, "warning", finding.message, finding.hint, command)
    else:
        for finding in stale_findings(name, read_stale_tables(admin_of(cluster), name).items()):
            yield Finding("changes", "warning", finding.message, rebuild_hint(name, finding.hint))
    yield from (check_connector(row, given) for row in connectors)


def _inactive_version(cluster: Cluster, version: InactiveVersion) -> Finding:
    """Check a version that is not live.

    Its lag matters only once retention has deleted input that it would have to catch up with.
    """
    if version.state in ("held", "kept"):
        inputs = input_rows(cluster, version.app, None, lambda _: None)
        if topics := [row["topic"] for row in inputs if row["deleted_unread"]]:
            message = f"{version.text}, but unread records of {listed(topics)} have been deleted"
            hint = "a switch to this version may need --accept-missing-input"
            return Finding("versions", "warning", message, hint)
    return Finding("versions", "ok", version.text)


def _definition(
    cluster: Cluster, inventory: Inventory, topology: Topology | None, app: str
) -> Iterator[Finding]:
    problems = problem_rows(admin_of(cluster), inventory, topology)
    for row in problems:
        hint = row["hint"] or f"see flowlog errors {row['code']}"
        yield Finding(
            "state", "failed", row["message"], hint, row["try"].replace(" APP", f" {app}")
        )
    if topology is None:
        message = "the code is not compared with the stored state"
        yield Finding("state", "skipped", message, "give APP as app.py or module:attr")
    elif not problems:
        fits = "the code fits the stored state" if inventory.positions else "it has no state yet"
        yield Finding("state", "ok", fits)


def _topics(inventory: Inventory, topology: Topology) -> Iterator[Finding]:
    """Check that the app's topics exist.

    A worker creates a topic that is missing, so a misspelt input only stays empty.
    """
    existing = inventory.partition_counts
    missing = [topic.name for topic in topology.external_topics if topic.name not in existing]
    if not missing:
        yield Finding("topics", "ok", "its topics exist")
        return
    others = existing.keys() - {topic.name for topic in topology.external_topics}
    close = [
        f"did you mean {match!r} for {name!r}? "
        for name in missing
        for match in get_close_matches(name, others, 1, cutoff=0.8)
    ]
    yield Finding(
        "topics",
        "warning",
        f"these topics do not exist: {listed(missing)}",
        f"{''.join(close[:1])}A worker creates them, empty",
        "flowlog topics list",
    )


def check_workers(activity: AppActivity, app: str, has_run: bool) -> Iterator[Finding]:
    """Whether workers run, can be read, and are ready."""
    if not activity.workers:
        status: Status = "failed" if has_run else "warning"
        hint = "start one. If it stops, its last lines say why"
        yield Finding("workers", status, "no worker is running", hint, f"flowlog worker {app}")
    ready_count = 0
    for worker in activity.workers:
        name = f"the worker at {worker.place}" if worker.place else "a worker"
        if worker.report is None:
            status = "skipped" if worker.status == "unknown" else "warning"
            hint = {
                "no_http": "start it with --http HOST:PORT, or app.run(http=...)",
                "unreachable": "if it runs, start it with --http at an address that others can reach",
            }.get(worker.status, "")
            yield Finding("workers", status, f"{name} cannot be read: {worker.problem}", hint)
        elif problem := worker.report.network_problem:
            hint = "if that broker runs, check the routes and firewalls between the two"
            yield Finding("workers", "failed", f"{name} waits: {problem}", hint)
        elif worker.report.hanging_call:
            status = "failed" if worker.report.unready_reason == STUCK else "warning"
            message = f"in {name}, {worker.report.hanging_call}"
            yield Finding("workers", status, message, "give that call a timeout")
        elif (reason := worker.report.unready_reason) == STUCK:
            hint = "a call does not return; the worker's log has its line. Give it a timeout"
            yield Finding("workers", "failed", f"{name} is not ready: {reason}", hint)
        elif reason:
            hint = "watch its progress"
            command = f"flowlog app top {activity.app}"
            yield Finding("workers", "warning", f"{name} is not ready: {reason}", hint, command)
        else:
            ready_count += 1
    if ready_count:
        yield Finding("workers", "ok", f"{plural(ready_count, 'worker')} ready")


def check_worker_versions(activity: AppActivity) -> Iterator[Finding]:
    """One finding for each worker that can be read. `check_workers` reports the others."""
    for worker in activity.workers:
        if (report := worker.report) and report.flowlog_version:
            message = f"the worker at {worker.place} runs flowlog {report.flowlog_version}"
            yield Finding("worker-version", "ok", message)


def obstacle_of(activity: AppActivity, before: AppActivity) -> str:
    """What holds records up, if more workers would not help; else ""."""
    if not activity.workers:
        return "no worker is running"
    for worker in activity.workers:
        if worker.report and worker.report.hanging_call:
            return worker.report.hanging_call
    for calls in *activity.calls, *before.calls:
        if calls.pause_s:
            return f"{calls.step} is paused"
    return next((finding.message for finding in check_waits(activity, before)), "")


def check_lag(
    inputs: Sequence[Row], app: str, obstacle: str = "", *, waiting: int = 0, views_topic: str = ""
) -> Finding:
    """How long the oldest unread record has waited.

    `waiting`: see `waiting_count`. `views_topic`: the gather topic, whose lag does not count records.
    """
    lags = {row["topic"]: row["lag"] for row in inputs}
    commit_batch_count = lags.pop(views_topic, 0)
    unread = plural(sum(lags.values()), "record") + " unread"
    if commit_batch_count:
        noun = "commit batch" if commit_batch_count == 1 else "commit batches"
        unread += f", and {commit_batch_count:,} {noun} of rows for the gathered views"
    if waiting:
        unread += f", and {waiting:,} waiting for calls"
    worst = max(inputs, key=lambda row: row["lag_seconds"] or 0, default=None)
    status: Status = "skipped" if any(row["lag_seconds"] is None for row in inputs) else "ok"
    if worst is None or not worst["lag_seconds"]:
        return Finding("lag", status, unread)
    waited = short_duration(worst["lag_seconds"])
    place = "a commit batch" if worst["topic"] == views_topic else f"in {worst['topic']}"
    message = f"{unread}; the oldest, {place}, has waited {waited}"
    if worst["lag_seconds"] < LAG_S:
        return Finding("lag", status, message)
    if obstacle:
        return Finding("lag", "warning", message, f"the likely cause: {obstacle}")
    hint = "if the lag does not shrink, speed up the busiest step or add workers"
    return Finding("lag", "warning", message, hint, f"flowlog app top {app}")


def check_deleted(readers: Sequence[Row]) -> Iterator[Finding]:
    """One finding for each topic that has lost records which the app had not read."""
    hint = "raise retention.ms or retention.bytes. The error INPUT_MISSING shows how to go on without them"
    for row in readers:
        for message in deleted_notes([(row["topic"], row["deleted_unread"] or 0)]):
            command = f"flowlog topics describe {row['topic']}"
            yield Finding("deleted-unread", "failed", message, hint, command)


def check_waits(activity: AppActivity, before: AppActivity) -> Iterator[Finding]:
    """Tasks that have waited for the same obstacle in both readings."""

    def waits(reading: AppActivity) -> set[tuple[str, str, str]]:
        tasks = (
            task for worker in reading.workers if worker.report for task in worker.report.tasks
        )
        return {(task.wait_reason, task.id, task.waits_for) for task in tasks}

    lasting = sorted(waits(activity) & waits(before))
    for reason, (hint, command) in _WAITS.items():
        if waiting := [f"{task} waits for {text}" for why, task, text in lasting if why == reason]:
            yield Finding("tasks", "warning", f"task {listed(waiting)}", hint, command)


def check_calls(activity: AppActivity, before: AppActivity) -> Iterator[Finding]:
    """One finding for each step with open calls. One reading may fall between two of its pauses."""
    pauses = {calls.step: calls for calls in (*before.calls, *activity.calls) if calls.pause_s}
    command = f"flowlog app top {activity.app}"
    for calls in activity.calls:
        facts = []
        hint = ""
        if calls.waiting:
            waited = short_duration(calls.waited_s)
            facts.append(f"{plural(calls.waiting, 'record')} waiting, the first for {waited}")
        if calls.oldest_call_s is not None:
            facts.append(f"the oldest open call has run for {short_time(calls.oldest_call_s)}")
        if pause := pauses.get(calls.step):
            facts.append(f"paused for another {short_time(pause.pause_s)}: {pause.pause_reason}")
            hint = (
                "check the service that it calls. No record is lost, and the step goes on by itself"
            )
        elif calls.waited_s >= LAG_S:
            hint = "if one call holds them up, give the step a timeout=; else raise its concurrency= or rate="
        message = f"{calls.step}: {'; '.join(facts)}"
        if hint:
            yield Finding("calls", "warning", message, hint, command)
        else:
            yield Finding("calls", "ok", message)


def check_time(activity: AppActivity) -> Iterator[Finding]:
    """One finding for each partition that keeps windows, joins and timers waiting."""
    tasks = [task for worker in activity.workers if worker.report for task in worker.report.tasks]
    stuck = {name: key for task in tasks for name, key in task.stuck.items()}
    longest = {task.held_by: task for task in sorted(tasks, key=lambda task: task.held_s)}
    for partitions, task in sorted(entry for entry in longest.items() if entry[0]):
        message = f"time has waited for {listed(partitions)} for {short_duration(task.held_s)}"
        if task.behind_s is not None:
            message += f", and is {short_duration(task.behind_s)} behind the other input"
        if min(task.held_s, LAG_S if task.behind_s is None else task.behind_s) < LAG_S:
            yield Finding("time", "ok", message)
        elif name := next((name for name in partitions if name in stuck), None):
            message += (
                f": the records of {name} do not move its time, and the last has {stuck[name]}"
            )
            yield Finding("time", "warning", message, f"windows close late. {STUCK_CURE}")
        elif task.wait_reason == "holding_writer":
            hint = "an earlier step holds results until it gets more input: give it idle_close="
            yield Finding("time", "warning", message, hint)
        else:
            hint = "nothing is lost, but windows close late. Do the workers or the producers lag, or is a clock wrong?"
            command = f"flowlog app top {activity.app}"
            yield Finding("time", "warning", message, hint, command)


def check_errors(activity: AppActivity, app: str, *, now_ms: int) -> Iterator[Finding]:
    """One finding for each step that has failed lately."""
    recent = [error for error in activity.errors if now_ms - error.at_ms < RECENT_MS]
    if not recent:
        yield Finding("errors", "ok", "no record has failed in these workers in the last hour")
    outcomes = {step.name: Counter(step.outcomes) for step in activity.steps}
    for name, last in {error.step: error for error in reversed(recent)}.items():
        failed = plural(outcomes[name]["skipped"] + outcomes[name]["dead_letters"], "record")
        place = f" ({last.place})" if last.place else ""
        message = f"{failed} failed in {name} {SINCE}, the last with {last.error}{place}"
        if last.outcome == "dead_letters":
            hint = "fix the cause, then replay them"
            command = f"flowlog dlq list {app}"
        else:
            hint = "they were skipped; on_error=fl.dlq() would keep them"
            command = f"flowlog app top {app} --once -o wide"
        yield Finding("errors", "warning", message, hint, command)


def check_steps(activity: AppActivity, app: str) -> Finding:
    """Whether one step limits the app."""
    if all(step.busy_share is None for step in activity.steps):
        message = "the steps are not measured: that takes two readings of the same worker"
        return Finding("steps", "skipped", message, "run flowlog doctor again")
    step = next((step for step in activity.steps if step.name == activity.busiest_step), None)
    if step is None:
        return Finding("steps", "ok", "no step is busy")
    share = step.busy_share or 0.0
    each = f", {short_time(step.record_s)} a record" if step.record_s else ""
    message = f"the busiest step is {step.name}: {share:.0%} of the time{each}"
    places = sum(node.concurrency for node in activity.graph.steps if node.name == step.name)
    if any(worker.report and worker.report.hanging_call for worker in activity.workers):
        return Finding("steps", "skipped", "the steps are not measured while a call hangs")
    if any(calls.step == step.name and calls.pause_s for calls in activity.calls):
        return Finding(
            "steps", "skipped", f"the steps are not measured while {step.name} is paused"
        )
    if not places and share >= FULL_SHARE and step.name in gathered_steps(activity.graph):
        hint = "it runs in the one task of the gathered views, so more workers do not speed it up"
    elif not places and share >= FULL_SHARE:
        hint = (
            "if it waits for I/O, give it concurrency=; if it computes, add workers (--processes)"
        )
    elif places and step.running_calls >= FULL_SHARE * places * _read_count(activity):
        hint = f"all its {places} places are in use: raise its concurrency=, or its rate="
    else:
        return Finding("steps", "ok", message)
    return Finding("steps", "warning", message, hint, f"flowlog app top {app}")


def check_connector(row: Row, app: str) -> Finding:
    """Whether a connector reaches the other side, keeps up, and takes all rows."""
    name = f"{row['kind']} {row['connector']}"
    top = f"flowlog app top {app}"
    if (failing_s := row.get("failing_s", 0)) >= FAILING_S:
        reason = row["error"] or "the worker's log has the error"
        message = f"{name} is retrying: {reason} (for {short_duration(failing_s)})"
        return Finding("connectors", "failed", message, f"check {row['description']}", top)
    if row["state"] in ("retrying", "failed"):
        message = f"{name} is {row['state']}: {row['error']}"
        hint = f"check {row['description']}"
        return Finding("connectors", "failed", message, hint, top)
    if (stalled_s := row.get("stalled_s", 0)) >= STALLED_S:
        waited = f"it has waited {short_duration(stalled_s)} for {row['description']}"
        hint = "look there for a lock, a slow statement or a cut link"
        return Finding("connectors", "failed", f"{name} makes no progress: {waited}", hint, top)
    if (row["lag_seconds"] or 0) >= SINK_LAG_S:
        message = f"a record has waited {short_duration(row['lag_seconds'])} for {name}"
        hint = "unless its batches take that long, the target is too slow"
        return Finding("connectors", "warning", message, hint, top)
    if row["state"] == "finished" and row.get("has_returned"):
        message = f"{name} reads no more, because its function has returned"
        return Finding("connectors", "warning", message, REOPEN_HINT)
    if row["dead_letters"]:
        message = f"{name} has made {plural(row['dead_letters'], 'dead letter')} {SINCE}"
        return Finding("connectors", "warning", message, "see why", f"flowlog dlq list {app}")
    if row["skipped"]:
        message = f"{name} has skipped {plural(row['skipped'], 'bad row')} {SINCE}"
        hint = "the worker's log names them; on_error=fl.dlq() would keep them"
        return Finding("connectors", "warning", message, hint)
    return Finding("connectors", "ok", f"{name}: {row['state']}")


def _read_count(activity: AppActivity) -> int:
    return sum(worker.report is not None for worker in activity.workers)
