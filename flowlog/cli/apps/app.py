"""`flowlog app`: the group of commands for a stream app, with `describe` and `reset` defined here.

`describe` shows the app's workers, lag, tables and topics. `reset` deletes its state, so that it is
recomputed.

APP is the app's code (module:attr or file.py[:attr]), or just its name. The code lists the app's
topics exactly; without it, they are recognised by their names.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

import click

from flowlog.base.clock import SystemClock
from flowlog.base.data_paths import data_path
from flowlog.base.logs import with_app_argument
from flowlog.base.text_values import listed
from flowlog.cli.common import options
from flowlog.cli.common.commands import Group
from flowlog.cli.common.deleting import position_in_words, records_in
from flowlog.cli.common.loading import is_code, load_app
from flowlog.cli.common.output import Column, Row, emit, emit_document, table_section
from flowlog.cli.common.text import plural
from flowlog.client.errors import GROUP_NOT_FOUND, ClientError
from flowlog.client.groups import names_for_hints
from flowlog.client.lag.group_offsets import deleted_notes, group_lag, lag_notes, partition_lags
from flowlog.client.offsets import partitions_of
from flowlog.client.reading.positions import Anchor, parse_position
from flowlog.config.file import suggestion
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.activity.inactive_versions import read_inactive
from flowlog.streams.activity.reading import waiting_count, waiting_steps
from flowlog.streams.control.checks.offset_checks import missing_input
from flowlog.streams.control.checks.unimported_steps import unimported_steps
from flowlog.streams.control.commands.reset import (
    OwnTopics,
    ResetPlan,
    connector_notes,
    prepare_reset,
    survey_reset,
)
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.control.logs.matches import with_current_matches
from flowlog.streams.control.logs.placement_log import as_placed
from flowlog.streams.control.planning.change_plan import advised_findings, problems
from flowlog.streams.control.planning.change_survey import cluster_problems
from flowlog.streams.control.planning.rebuild_plan import replay_notes
from flowlog.streams.control.planning.repeated_calls import calls_after_reset, calls_warning
from flowlog.streams.control.resources.input_holds import overdue_topics
from flowlog.streams.control.resources.inventory import Inventory, kind_of, take_inventory
from flowlog.streams.ports import Admin
from flowlog.streams.refusals import unfinished_reset
from flowlog.streams.topology.graph.names import (
    CRON_SUFFIX,
    application_id,
    calls_topic,
    changelog_topic,
    gather_topic,
    serves_gathering,
)
from flowlog.streams.topology.topology import Topology
from flowlog.streams.transports.direct.transport import admin_of

from .accept import accept_command
from .diff import diff_command
from .forget import forget_command
from .plan import plan_command
from .planned import carry_out, plan_options, state_dir_option
from .rebuild import PLAN_COLUMNS, promote_command, rebuild_command, rollback_command
from .repartition import repartition_command

VERSION_COLUMNS = (Column("group"), Column("state"), Column("note"))
WORKER_COLUMNS = (
    Column("member_id", wide=True),
    Column("host"),
    Column("http"),
    Column("partitions"),
)
INPUT_COLUMNS = (
    Column("sub_topology", "number"),
    Column("topic"),
    Column("partitions", "number"),
    Column("lag", "count"),
    Column("lag_seconds", "seconds"),
    Column("deleted_unread", "count", wide=True),
)
TABLE_COLUMNS = (Column("table"), Column("topic"), Column("partitions", "number"))
TOPIC_COLUMNS = (
    Column("topic"),
    Column("kind"),
    Column("partitions", "number"),
    Column("is_used"),
)
PROBLEM_COLUMNS = (Column("code"), Column("message"), Column("hint"), Column("try"))


@click.group(
    "app",
    cls=Group,
    lazy={"top": ("flowlog.cli.apps.top", "Watch APP's steps, lag, tasks and errors live.")},
)
def command() -> None:
    """Inspect, reset or rebuild an app."""


command.add_command(plan_command)
command.add_command(accept_command)
command.add_command(forget_command)
command.add_command(rebuild_command)
command.add_command(diff_command)
command.add_command(promote_command)
command.add_command(rollback_command)
command.add_command(repartition_command)


@command.command("describe")
@click.argument("app")
def describe_command(app: str) -> None:
    """Show APP's workers, lag, tables and topics, and what keeps it from starting."""

    chosen = options.current()
    cluster = chosen.cluster()
    admin = admin_of(cluster)
    name, topology = resolve_app(admin, app)
    inventory = take_inventory(admin, name, topology)
    members = admin.members(name)
    if topology is None:
        refuse_unknown(cluster, inventory, has_group=bool(members or inventory.positions))
    http = {part: position.owner for part, position in inventory.positions.items()}
    workers = [
        {
            "member_id": member.member_id,
            "host": member.host,
            "http": next(
                iter({http.get((part.topic, part.number), "") for part in member.partitions}), ""
            ),
            "partitions": [str(partition) for partition in member.partitions],
        }
        for member in members
    ]
    inputs = input_rows(cluster, name, topology, chosen.note)
    for note in deleted_notes((row["topic"], row["deleted_unread"]) for row in inputs):
        chosen.note(f"warning: {note}")
    for note in commit_batch_notes(name, inputs):
        chosen.note(note)
    if waiting := waiting_count(inventory.positions):
        steps = listed(waiting_steps(inventory.positions))
        chosen.note(
            f"the lag leaves out {plural(waiting, 'record')} waiting for the calls of {steps}"
        )
    document: dict[str, Any] = {
        "app": name,
        "workers": workers,
        "lag": sum(row["lag"] for row in inputs),
        "inactive_versions": [
            {"group": version.app, "state": version.state, "note": version.text}
            for version in read_inactive(admin, name).values()
        ],
        "inputs": inputs,
        "tables": _table_rows(inventory, topology),
        "topics": _topic_rows(inventory, topology),
        "problems": problem_rows(admin, inventory, topology),
    }
    sections = [
        table_section(chosen, title.replace("_", " "), columns, document[title])
        for title, columns in (
            ("inactive_versions", VERSION_COLUMNS),
            ("workers", WORKER_COLUMNS),
            ("inputs", INPUT_COLUMNS),
            ("tables", TABLE_COLUMNS),
            ("topics", TOPIC_COLUMNS),
            ("problems", PROBLEM_COLUMNS),
        )
        if document[title]
    ]
    summary = (f"app {name}", plural(len(workers), "worker"), f"lag {document['lag']:,}")
    emit_document(chosen, document, sections, summary=summary)


@command.command("reset")
@click.argument("app")
@click.option(
    "--to",
    "position",
    default="start",
    show_default=True,
    metavar="POSITION",
    help="Where to start in the input topics: start, end or @TIME.",
)
@state_dir_option
@click.option(
    "--own-topics",
    type=click.Choice(["skip", "reread"]),
    help="What to do with the old records of topics that the app both writes and reads.",
)
@plan_options
def reset_command(
    app: str,
    position: str,
    state_dir: str | None,
    own_topics: OwnTopics,
    yes: bool,
    dry_run: bool,
) -> None:
    """Reset APP so that it recomputes its tables; shows the plan and asks for confirmation.

    Its workers must have stopped. Its offsets, changelogs and repartition topics are deleted. Topics
    that it writes output to are kept, and its results are written to them again.
    """

    now_ms = SystemClock().now_ms()
    begin = parse_position(position, now_ms=now_ms)
    if begin.anchor not in (Anchor.START, Anchor.END, Anchor.TIME):
        raise ConfigError(f"--to {position}: an app begins at start, end or @TIME")
    if not is_code(app) and begin.anchor is not Anchor.START:
        raise ConfigError(
            f"--to {position} needs the app's code to find its input topics",
            hint="give APP as module:attr or file.py",
        )
    chosen = options.current()
    cluster = chosen.cluster()
    admin = admin_of(cluster)
    name, topology = resolve_app(admin, app)
    folder = data_path(chosen.state_dir(state_dir))
    survey = partial(survey_reset, admin, name, topology, begin, folder)
    reset = prepare_reset(admin, survey, own_topics)
    facts, plan = reset.plan
    inventory = facts.inventory
    if plan.is_empty:
        refuse_unknown(cluster, inventory, has_group=False)
    calling = _calling_steps(topology, inventory) if begin.anchor is not Anchor.END else ()
    if calling:
        chosen.note(f"warning: {calls_warning(calling, 'reset')}")
    emit(chosen, PLAN_COLUMNS, _plan_rows(plan, position))
    count = sum(max(0, offset - facts.ranges[part].start) for part, offset in plan.offsets.items())
    skipped = f", and skips up to {plural(count, 'input record')}" if count else ""
    chosen.note(
        f"resetting {name} to {position_in_words(begin, now_ms=now_ms)} deletes "
        f"{records_in(cluster, plan.topics)} in its own topics{skipped}"
    )
    if kept := [topic for topic in inventory.unused_topics if topic not in plan.topics]:
        chosen.note(
            "unused topics are kept; if no other app uses them: "
            + chosen.completed(f"flowlog topics delete {' '.join(kept)}")
        )
    for overdue in overdue_topics(admin, name):
        command = chosen.completed(f"flowlog topics alter {overdue.topic} -s retention.ms=-1")
        chosen.note(
            f"warning: {name} holds unread records of {overdue.topic} beyond the retention, and the"
            f" reset releases them. To keep them for the next worker, first run {command}"
        )
    if begin.anchor is Anchor.START:
        for note in missing_input(admin, plan.sources, topology):
            chosen.note(note)
        if topology is not None:
            for note in replay_notes(topology):
                chosen.note(note)
    else:
        chosen.note(
            f"warning: windows and joins that span {position} lack their earlier records, and are"
            " written that way. Tables of topics keep all rows"
        )
    tables = topology.tables() if topology else ()
    outputs = sorted({topic.name for _, table in tables for topic in table.sink_topics})
    chosen.note(
        "output topics keep their old records, including rows that the app no longer computes:"
        " delete a topic that must match its table"
        + (f". Tables write to {', '.join(outputs)}" if outputs else "")
    )
    for note in connector_notes(plan, inventory.partition_counts):
        chosen.note(note)
    if topology:
        for finding in unimported_steps(admin, topology, inventory):
            chosen.note(f"warning: {finding.message}. Hint: {finding.hint}")
        for finding in advised_findings(topology, inventory):
            if finding.recomputes and not finding.command.startswith("flowlog app reset"):
                chosen.note(f"{finding.message}. That needs no reset: {finding.hint}")
    in_sinks = " and their rows in sinks" if plan.cleared else ""
    effect = f"resetting {name} deletes its tables{in_sinks}, which are then recomputed"
    effect += f", and repeats the calls of {listed(calling)}" if calling else ""
    if count := carry_out(reset, name, effect, yes=yes, dry_run=dry_run):
        chosen.note(f"dropped {plural(count, 'dead letter')}: the app reads their records again")
    chosen.note(f"reset {name}; its next worker begins at {position}")


def _calling_steps(topology: Topology | None, inventory: Inventory) -> tuple[str, ...]:
    """The steps whose calls a reset repeats. Without the code, only a topic shows that there may be any."""
    if topology is not None:
        return calls_after_reset(topology)
    has_calls = calls_topic(inventory.app) in inventory.partition_counts
    return ("the async steps",) * has_calls


def resolve_app(admin: Admin, app: str) -> tuple[str, Topology | None]:
    """The application id, and the topology if the app's code is given.

    A bare name means the live version.
    """

    if not is_code(app):
        return application_id(app, VersionLog(admin, app).refresh().live), None
    topology = with_current_matches(admin, as_placed(admin, load_app(app).topology()))
    return topology.app, topology


def refuse_unknown(cluster: Any, inventory: Inventory, *, has_group: bool) -> None:
    """Raise `APP_NOT_FOUND` if the cluster has no trace of the app."""
    if has_group or inventory.internal_topics or inventory.is_resetting:
        return

    hint = suggestion(inventory.app, names_for_hints(cluster))
    raise FlowlogError(
        f"no app {inventory.app!r} has run on this cluster, or it was reset",
        code="APP_NOT_FOUND",
        hint=hint or "give its name, or its code as in app.py",
        try_command="flowlog groups list",
    )


def input_rows(
    cluster: Any, name: str, topology: Topology | None, on_note: Callable[[str], None]
) -> list[dict[str, Any]]:
    """A row for each topic that the app reads. `on_note` gets the caveats of `lag_seconds`."""

    numbers = {
        source.topic.name: sub_topology.number
        for sub_topology in (topology.sub_topologies if topology is not None else ())
        for source in sub_topology.sources
    }
    try:
        lags = group_lag(cluster, name, now_ms=SystemClock().now_ms())
    except ClientError as error:
        if error.code != GROUP_NOT_FOUND:
            raise
        lags = ()
    unread = (numbers.keys() - {lag.partition.topic for lag in lags}) & set(cluster.topic_names())
    never_read = dict.fromkeys(part for topic in unread for part in partitions_of(cluster, topic))
    lags += partition_lags(cluster, never_read, {}, now_ms=SystemClock().now_ms())
    for note in lag_notes(lags):
        on_note(note)
    by_topic: dict[str, list[Any]] = {}
    for lag in lags:
        by_topic.setdefault(lag.partition.topic, []).append(lag)
    rows = [
        {
            "sub_topology": numbers.get(topic),
            "topic": topic,
            "partitions": len(parts),
            "lag": sum(part.lag for part in parts),
            "lag_seconds": None
            if any(part.lag_seconds is None for part in parts)
            else max(part.lag_seconds for part in parts),
            "deleted_unread": sum(part.deleted for part in parts),
        }
        for topic, parts in by_topic.items()
    ]
    return sorted(rows, key=lambda row: (row["sub_topology"] or 0, row["topic"]))


def commit_batch_notes(app: str, inputs: Iterable[Row]) -> list[str]:
    """What the numbers of the gather topic mean, if it is among these `input_rows`."""
    return [
        f"{row['topic']} is the input of the gathered views. Its numbers count commit batches, each with"
        " many rows"
        for row in inputs
        if row["topic"] == gather_topic(app)
    ]


def _table_rows(inventory: Inventory, topology: Topology | None) -> list[dict[str, Any]]:

    if topology is not None:
        topics = {node.name: topology.changelog_of(node) for _, node in topology.tables()}
    else:
        names = sorted(name for name in inventory.tables if not serves_gathering(name))
        named = {name: changelog_topic(inventory.app, name) for name in names}
        topics = {
            name: topic for name, topic in named.items() if topic in inventory.internal_topics
        }
    return [
        {"table": name, "topic": topic, "partitions": inventory.partition_counts.get(topic)}
        for name, topic in topics.items()
    ]


def _topic_rows(inventory: Inventory, topology: Topology | None) -> list[dict[str, Any]]:

    return [
        {
            "topic": topic,
            "kind": kind_of(inventory.app, topic),
            "partitions": inventory.partition_counts[topic],
            "is_used": None if topology is None else topic in inventory.internal_topics,
        }
        for topic in (*inventory.internal_topics, *inventory.unused_topics)
    ]


def problem_rows(
    admin: Admin, inventory: Inventory, topology: Topology | None
) -> list[dict[str, Any]]:
    """The errors that would keep a worker from starting; most need the app's code."""

    errors: list[FlowlogError] = []
    if inventory.is_resetting:
        errors.append(unfinished_reset(inventory.app, inventory.moving_to))
    elif topology is not None:
        errors += [*problems(topology, inventory), *cluster_problems(admin, topology, inventory)]
    return [
        {
            "code": error.code,
            "message": str(error),
            "hint": with_app_argument(error.hint),
            "try": options.current().completed(error.try_command),
        }
        for error in errors
    ]


def _plan_rows(plan: ResetPlan, position: str) -> list[dict[str, Any]]:

    rows = [("delete", "state", str(path)) for path in plan.state]
    for topic in plan.topics:
        kind = "cron" if topic.endswith(CRON_SUFFIX) else kind_of(plan.app, topic)
        rows.append(("delete", kind or "topic", topic))
    rows += [("clear", "sink", sink.name) for sink in plan.cleared]
    moved = {part.topic for part in plan.offsets}
    begins = dict.fromkeys(moved, position) | dict.fromkeys(plan.skipped, "end")
    rows += [(f"read from {begins.get(topic, 'start')}", "source", topic) for topic in plan.sources]
    return [{"action": action, "kind": kind, "name": name} for action, kind, name in rows]
