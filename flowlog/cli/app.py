"""`flowlog app`: describe an app's resources on a cluster, reset it, or rebuild it.

APP is the app's code (module:attr or file.py[:attr]), or just its name. The code lists the app's
topics exactly; without it, they are recognised by their names.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

import click

from flowlog.base.text_files import data_path
from flowlog.errors import ConfigError, FlowlogError

from . import options
from .app_rebuild import rebuild_command, warn_of_deleted_records
from .apps import is_code, load_app
from .commands import Group, confirm
from .deleting import position_in_words, records_in
from .output import Column, emit, emit_document, table_section
from .text import plural

if TYPE_CHECKING:
    from flowlog.client.cluster import Cluster
    from flowlog.streams.control.inventory import Inventory
    from flowlog.streams.control.reset import ResetPlan
    from flowlog.streams.topology.topology import Topology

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
PLAN_COLUMNS = (Column("action"), Column("kind"), Column("name"))


@click.group(
    "app",
    cls=Group,
    lazy={"top": ("flowlog.cli.top", "Watch APP's steps, lag, tasks and errors live.")},
)
def command() -> None:
    """Inspect, reset or rebuild an app."""


command.add_command(rebuild_command)


@command.command("describe")
@click.argument("app")
def describe_command(app: str) -> None:
    """Show APP's workers, lag, tables and topics, and what keeps it from starting."""
    from flowlog.client.group_offsets import deleted_notes
    from flowlog.streams.control.inventory import members_of, take_inventory

    chosen = options.current()
    cluster = chosen.cluster()
    name, topology = resolve_app(cluster, app)
    inventory = take_inventory(cluster, name, topology)
    members = members_of(cluster, name)
    if topology is None:
        refuse_unknown(cluster, inventory, has_group=bool(members or inventory.positions))
    http = {part: position.owner for part, position in inventory.positions.items()}
    workers = [
        {
            "member_id": member.member_id,
            "host": member.host,
            "http": next(iter({http.get((p.topic, p.number), "") for p in member.partitions}), ""),
            "partitions": [str(partition) for partition in member.partitions],
        }
        for member in members
    ]
    inputs = input_rows(cluster, name, topology, chosen.note)
    for note in deleted_notes((row["topic"], row["deleted_unread"]) for row in inputs):
        chosen.note(f"warning: {note}")
    document: dict[str, Any] = {
        "app": name,
        "workers": workers,
        "lag": sum(row["lag"] for row in inputs),
        "inputs": inputs,
        "tables": _table_rows(inventory, topology),
        "topics": _topic_rows(inventory, topology),
        "problems": problem_rows(cluster, inventory, topology),
    }
    sections = [
        table_section(chosen, title, columns, document[title])
        for title, columns in (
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
@click.option(
    "--state-dir",
    metavar="DIR",
    help="State directory of the workers on this machine (default flowlog-state).",
)
@click.option(
    "--own-topics",
    type=click.Choice(["skip", "reread"]),
    help="What to do with the old records of topics that the app both writes and reads.",
)
@click.option("-y", "--yes", is_flag=True, help="Do not ask.")
@click.option("--dry-run", is_flag=True, help="Only show the plan.")
def reset_command(
    app: str,
    position: str,
    state_dir: str | None,
    own_topics: Literal["skip", "reread"] | None,
    yes: bool,
    dry_run: bool,
) -> None:
    """Reset APP so that it recomputes its tables; shows the plan and asks for confirmation.

    Its workers must have stopped. Its offsets, changelogs and repartition topics are deleted. Topics
    that it writes output to are kept, and its results are written to them again.
    """
    from flowlog.base.clock import SystemClock
    from flowlog.client.positions import Anchor, parse_position
    from flowlog.streams.control.inventory import take_inventory
    from flowlog.streams.control.letters import AppLetters
    from flowlog.streams.control.reset import execute_reset, plan_reset
    from flowlog.streams.errors import StateError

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
    name, topology = resolve_app(cluster, app)
    if topology is not None:
        _refuse_other_version(cluster, name)
    plan_for = partial(
        plan_reset,
        cluster,
        begin=begin,
        topology=topology,
        state_dir=data_path(chosen.state_dir(state_dir)),
        own_topics=own_topics,
    )
    inventory = take_inventory(cluster, name, topology)
    plan = plan_for(inventory)
    _refuse_unsent_commands(cluster, plan, topology)
    if plan.is_empty:
        refuse_unknown(cluster, inventory, has_group=False)
    emit(chosen, PLAN_COLUMNS, _plan_rows(plan, position))
    chosen.note(
        f"resetting {name} to {position_in_words(begin, now_ms=now_ms)} deletes "
        f"{records_in(cluster, plan.topics)} in its own topics{_skipped_input(cluster, plan)}"
    )
    if kept := [topic for topic in inventory.unused_topics if topic not in plan.topics]:
        chosen.note(
            "unused topics are kept; if no other app uses them: "
            + chosen.completed(f"flowlog topics delete {' '.join(kept)}")
        )
    if begin.anchor is Anchor.START:
        warn_of_deleted_records(chosen, plan.sources, topology)
    else:
        chosen.note(
            f"warning: windows and joins that span {position} lack their earlier records, and are"
            " written that way. Tables of topics keep all rows"
        )
    chosen.note(
        "output topics keep their old records, including rows that the app no longer computes:"
        " delete a topic that must match its table"
    )
    for note in _connector_notes(name, topology, inventory.partition_counts):
        chosen.note(note)
    if dry_run:
        return
    if not yes:
        confirm(name, f"resetting {name} deletes its tables, which are then recomputed")
        plan = plan_for(take_inventory(cluster, name, topology))  # A worker may have run meanwhile.
        _refuse_unsent_commands(cluster, plan, topology)
    try:
        execute_reset(cluster, plan)
        if count := AppLetters(cluster, name, topology).drop_reread(plan):
            chosen.note(
                f"dropped {plural(count, 'dead letter')}: the app reads their records again"
            )
    except StateError:
        raise
    except FlowlogError as error:
        error.hint = (
            "run the reset again with the same options; until then workers may refuse to start"
        )
        error.try_command = ""
        raise
    chosen.note(f"reset {name}; its next worker begins at {position}")


def _connector_notes(app: str, topology: Topology | None, topics: Iterable[str]) -> Iterator[str]:
    """What a reset means for sources and sinks. Without the code, their topics give them away."""
    from flowlog.streams.topology.names import name_and_version

    if topology is None:
        prefix = f"{name_and_version(app)[0]}-"
        if any(one.startswith(prefix) and one.endswith(("-positions", "-sink")) for one in topics):
            yield "sources keep their positions; sinks of steps and tables get all results again"
        return
    for one in topology.connectors:
        if one.kind == "source":
            yield f"source {one.name} keeps its position: the app reads its topic again, not its origin"
        elif one.is_table:
            yield f"sink {one.name} gets all rows again, and keeps those that are not computed any more"
        elif one.owns_topic:
            yield f"warning: sink {one.name} appends all results again: empty its target first"


def _skipped_input(cluster: Any, plan: ResetPlan) -> str:
    from flowlog.client.offsets import start_offsets

    starts = start_offsets(cluster, plan.offsets)
    count = sum(max(0, offset - starts[partition]) for partition, offset in plan.offsets.items())
    return f", and skips up to {plural(count, 'input record')}" if count else ""


def resolve_app(cluster: Any, app: str) -> tuple[str, Topology | None]:
    """The application id, and the topology if the app's code is given.

    A bare name means the live version.
    """
    from flowlog.streams.control.matches import with_current_matches
    from flowlog.streams.control.version_log import VersionLog
    from flowlog.streams.topology.names import application_id

    if not is_code(app):
        return application_id(app, VersionLog(cluster, app).refresh().live), None
    topology = with_current_matches(cluster, load_app(app).topology())
    return topology.app, topology


def _refuse_unsent_commands(cluster: Cluster, plan: ResetPlan, topology: Topology | None) -> None:
    """Without the app's code, only the names of its topics show that it may have an aggregate."""
    from flowlog.streams.control.letters import AppLetters

    if any(topic.endswith("-commands") for topic in plan.sources):
        AppLetters(cluster, plan.app, topology).refuse_unsent_commands()


def _refuse_other_version(cluster: Any, app: str) -> None:
    """Resetting a version that cannot start would look like a success and change nothing."""
    from flowlog.streams.control.inventory import take_inventory
    from flowlog.streams.control.version_log import VersionLog
    from flowlog.streams.topology.names import application_id, name_and_version

    name, version = name_and_version(app)
    live = VersionLog(cluster, name).refresh().live
    if version == live:
        return
    inventory = take_inventory(cluster, application_id(name, live))
    if version < live or inventory.positions or inventory.is_resetting:
        raise FlowlogError(
            f"this is version {version} of {name}, but version {live} is live",
            code="VERSION_NOT_LIVE",
            hint="to reset the live version, give the app's name instead of its code",
            try_command=f"flowlog app reset {name}",
        )


def refuse_unknown(cluster: Any, inventory: Inventory, *, has_group: bool) -> None:
    from flowlog.client.groups import names_for_hints

    if has_group or inventory.internal_topics or inventory.is_resetting:
        return
    from difflib import get_close_matches

    close = get_close_matches(inventory.app, names_for_hints(cluster), 1)
    raise FlowlogError(
        f"no app {inventory.app!r} has run on this cluster, or it was reset",
        code="APP_NOT_FOUND",
        hint=f"did you mean {close[0]!r}?" if close else "give its name, or its code as in app.py",
        try_command="flowlog groups list",
    )


def input_rows(
    cluster: Any, name: str, topology: Topology | None, on_note: Callable[[str], None]
) -> list[dict[str, Any]]:
    """A row for each topic that the app reads. `on_note` gets the limits of their lag in seconds."""
    from flowlog.base.clock import SystemClock
    from flowlog.client.errors import GROUP_NOT_FOUND, ClientError
    from flowlog.client.group_offsets import group_lag, lag_notes, partition_lags
    from flowlog.client.offsets import partitions_of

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
    never_read = dict.fromkeys(p for topic in unread for p in partitions_of(cluster, topic))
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


def _table_rows(inventory: Inventory, topology: Topology | None) -> list[dict[str, Any]]:
    from flowlog.streams.topology.names import changelog_topic

    if topology is not None:
        topics = {node.name: topology.changelog_of(node) for _, node in topology.tables()}
    else:
        named = {name: changelog_topic(inventory.app, name) for name in sorted(inventory.tables)}
        topics = {
            name: topic for name, topic in named.items() if topic in inventory.internal_topics
        }
    return [
        {"table": name, "topic": topic, "partitions": inventory.partition_counts.get(topic)}
        for name, topic in topics.items()
    ]


def _topic_rows(inventory: Inventory, topology: Topology | None) -> list[dict[str, Any]]:
    from flowlog.streams.control.inventory import kind_of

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
    cluster: Any, inventory: Inventory, topology: Topology | None
) -> list[dict[str, Any]]:
    """The errors that would keep a worker from starting; most need the app's code."""
    from flowlog.streams.control.offset_checks import moved_offsets, stranded_records
    from flowlog.streams.control.start_checks import problems
    from flowlog.streams.refusals import unfinished_reset

    found: list[FlowlogError] = []
    if inventory.is_resetting:
        found.append(unfinished_reset(inventory.app))
    elif topology is not None:
        found += [*problems(topology, inventory), *moved_offsets(cluster, topology, inventory)]
        found += stranded_records(cluster, topology, inventory)
    return [
        {
            "code": error.code,
            "message": str(error),
            "hint": error.hint,
            "try": options.current().completed(error.try_command),
        }
        for error in found
    ]


def _plan_rows(plan: ResetPlan, position: str) -> list[dict[str, Any]]:
    from flowlog.streams.control.inventory import kind_of

    rows = [("delete", "state", str(path)) for path in plan.state]
    rows += [("delete", str(kind_of(plan.app, topic)), topic) for topic in plan.topics]
    moved = {part.topic for part in plan.offsets}
    begins = dict.fromkeys(moved, position) | dict.fromkeys(plan.skipped, "end")
    rows += [(f"read from {begins.get(topic, 'start')}", "source", topic) for topic in plan.sources]
    return [{"action": action, "kind": kind, "name": name} for action, kind, name in rows]
