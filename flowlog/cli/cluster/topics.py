"""`flowlog topics`: list, describe, create, config, alter, partitions, delete, trim."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import click

from flowlog.cli.common import options
from flowlog.cli.common.commands import Group, confirm
from flowlog.cli.common.deleting import position_in_words, records_in
from flowlog.cli.common.options import Options
from flowlog.cli.common.output import Column, Row, emit, emit_document, table_section
from flowlog.cli.common.text import plural
from flowlog.errors import ConfigError, FlowlogError

if TYPE_CHECKING:
    from flowlog.client.cluster import Cluster
    from flowlog.client.offsets import OffsetRange, Partition

_LIKE_A_DATE: Final = re.compile(r"(19|20)\d\d(0[1-9]|1[0-2])[0-3]\d(\d\d){0,3}")

# librdkafka's limits
_PARTITION_COUNT = click.IntRange(1, 100_000)
_REPLICA_COUNT = click.IntRange(1, 10_000)

PARTITION_COLUMNS = (
    Column("partition", "number"),
    Column("leader", "number"),
    Column("replicas"),
    Column("in_sync"),
    Column("start_offset", "number"),
    Column("end_offset", "number"),
    Column("records", "count"),
)
TIER_COLUMNS = (
    Column("partition", "number"),
    Column("local_start_offset", "number"),
    Column("local_bytes", "bytes"),
    Column("remote_end_offset", "number"),
    Column("remote_bytes", "bytes"),
    Column("pending_bytes", "bytes"),
    Column("upload_lag_seconds", "seconds", wide=True),
)
SETTING_COLUMNS = (
    Column("name"),
    Column("value"),
    Column("source"),
    Column("is_read_only", wide=True),
)
GROUP_COLUMNS = (Column("group"), Column("state"), Column("lag", "count"))


def describe_with_readers(
    cluster: Any, topic: str, *, all_settings: bool, groups: bool
) -> dict[str, Any]:
    """A topic's full description, with stable field names; raises TOPIC_NOT_FOUND.

    `records` and `groups` are None if they are unknown, because a partition's offsets are.
    Only a tiered topic has `tiers`.
    """
    from flowlog.client.configs import ResourceKind, describe_settings
    from flowlog.client.topics import describe_topic

    detail = describe_topic(cluster, topic, partial=True)
    partitions = [_partition_row(partition) for partition in detail.partitions]
    settings = describe_settings(cluster, ResourceKind.TOPIC, topic)
    is_online = all(partition.range is not None for partition in detail.partitions)
    is_tiered = any(
        (setting.name, setting.value) == ("remote.storage.enable", "true") for setting in settings
    )
    return {
        "topic": topic,
        "topic_id": detail.topic_id,
        "is_internal": detail.is_internal,
        "partition_count": len(partitions),
        "replication_factor": min((len(part.replicas) for part in detail.partitions), default=0),
        "records": sum(row["records"] for row in partitions) if is_online else None,
        "settings": [
            setting_row(setting) for setting in settings if all_settings or not setting.is_default
        ],
        "partitions": partitions,
        **({"tiers": _tier_rows(cluster, topic, detail.partitions)} if is_tiered else {}),
        "groups": (_reader_rows(cluster, topic) if is_online else None) if groups else [],
    }


def topic_sections(chosen: Options, document: Row) -> list[str]:
    """A table for each non-empty list in the document."""
    tables = [
        ("settings", SETTING_COLUMNS),
        ("partitions", PARTITION_COLUMNS),
        ("tiers", TIER_COLUMNS),
        ("groups", GROUP_COLUMNS),
    ]
    return [
        table_section(chosen, title, columns, document[title])
        for title, columns in tables
        if document.get(title)
    ]


def topic_summary(document: Row) -> list[str]:
    """The document in a line, for people."""
    copies = document["replication_factor"]
    records = document["records"]
    return [
        f"topic {document['topic']}",
        f"id {document['topic_id'] or '-'}",
        plural(document["partition_count"], "partition"),
        plural(copies, "replica"),
        "records unknown" if records is None else f"at most {plural(records, 'record')}",
    ]


def _partition_row(partition: Any) -> dict[str, Any]:
    bounds = partition.range
    return {
        "partition": partition.number,
        "leader": partition.leader,
        "replicas": list(partition.replicas),
        "in_sync": list(partition.in_sync),
        "start_offset": bounds.start if bounds else None,
        "end_offset": bounds.end if bounds else None,
        "records": bounds.record_count if bounds else None,
    }


def _tier_rows(cluster: Any, topic: str, partitions: Any) -> list[dict[str, Any]]:
    from msgspec.structs import asdict

    from flowlog.client.admin.log_dirs import topic_tiers

    leaders = {partition.number: partition.leader for partition in partitions if partition.range}
    return [asdict(tiers) for tiers in topic_tiers(cluster.wire, topic, leaders).values()]


def _note_tiers(chosen: Options, document: Row) -> None:
    if count := document["partition_count"] - len(document["tiers"]):
        chosen.note(
            f"the tiers of {plural(count, 'partition')} are not known. A flowlog leader reports"
            " them after a second, to users with Describe on the cluster"
        )
    for row in document["tiers"]:
        if row["problem"]:
            chosen.note(f"warning: {row['topic']}-{row['partition']}: {row['problem']}")


def setting_row(setting: Any) -> dict[str, Any]:
    """A setting of a topic as a row of `SETTING_COLUMNS`."""
    return {
        "name": setting.name,
        "value": setting.value,
        "source": setting.source,
        "is_read_only": setting.is_read_only,
    }


def _reader_rows(cluster: Any, topic: str) -> list[dict[str, Any]] | None:
    from flowlog.client.errors import NO_COORDINATOR, ClientError
    from flowlog.client.lag.group_offsets import topic_readers

    try:
        readers = topic_readers(cluster, topic)
    except ClientError as error:
        if error.code != NO_COORDINATOR:
            raise
        return None
    return [
        {"group": reader.group_id, "state": reader.state, "lag": reader.lag} for reader in readers
    ]


LIST_COLUMNS = (
    Column("topic"),
    Column("partitions", "number"),
    Column("replication_factor", "number"),
    Column("is_internal", wide=True),
)
MOVE_COLUMNS = (
    Column("topic"),
    Column("partition", "number"),
    Column("start_offset", "number"),
    Column("new_start_offset", "number"),
)


@click.group("topics", cls=Group)
def command() -> None:
    """List, describe, create, change and delete topics."""


@command.command("list")
@click.option("-i", "--internal", is_flag=True, help="Include internal topics (named __*).")
def list_command(internal: bool) -> None:
    """List the topics."""
    from flowlog.client.topics import list_topics

    chosen = options.current()
    rows = [
        {
            "topic": topic.name,
            "partitions": topic.partition_count,
            "replication_factor": topic.replication_factor,
            "is_internal": topic.is_internal,
        }
        for topic in list_topics(chosen.cluster(), internal=internal)
    ]
    emit(chosen, LIST_COLUMNS, rows)


@command.command("describe")
@click.argument("topic")
@click.option("--all-settings", is_flag=True, help="Include default settings.")
@click.option("--groups/--no-groups", default=True, help="Look for groups that read the topic.")
def describe_command(topic: str, all_settings: bool, groups: bool) -> None:
    """Show a topic's settings, partitions, and the groups that read it with their lag."""
    chosen = options.current()
    cluster = chosen.cluster()
    described = describe_with_readers(cluster, topic, all_settings=all_settings, groups=groups)
    sections = topic_sections(chosen, described)
    emit_document(chosen, described, sections, summary=topic_summary(described))
    if "tiers" in described:
        _note_tiers(chosen, described)
    health = chosen.completed("flowlog cluster health")
    unknown = [row for row in described["partitions"] if row["end_offset"] is None]
    if led := [f"{topic}-{row['partition']}" for row in unknown if row["leader"] is not None]:
        chosen.note(
            f"warning: the offsets of {', '.join(led)} are unknown"
            f"{', and so are the groups' if groups else ''}: a new leader does not know yet"
            f" which records are committed; see {health}"
        )
    elif described["groups"] is None:
        chosen.note(
            f"warning: the groups are unknown while partitions have no leader; see {health}"
        )


@command.command("create")
@click.argument("topics", nargs=-1, required=True, metavar="TOPIC...")
@click.option(
    "-p", "--partitions", type=_PARTITION_COUNT, help="By default the broker's num.partitions."
)
@click.option(
    "-r",
    "--replication-factor",
    type=_REPLICA_COUNT,
    help="By default the broker's default.replication.factor.",
)
@click.option("-c", "--config", "settings", multiple=True, metavar="KEY=VALUE", help="A setting.")
@click.option("--if-not-exists", is_flag=True, help="Skip topics that already exist.")
@click.option("--dry-run", is_flag=True, help="Only check that it could be created.")
def create_command(
    topics: tuple[str, ...],
    partitions: int | None,
    replication_factor: int | None,
    settings: tuple[str, ...],
    if_not_exists: bool,
    dry_run: bool,
) -> None:
    """Create topics."""
    from flowlog.client.settings import parse_property
    from flowlog.client.topics import NewTopic, create_topic

    chosen = options.current()
    cluster = chosen.cluster()
    values = dict(parse_property(text) for text in settings)
    for name in topics:
        try:
            create_topic(
                cluster,
                NewTopic(name, partitions or -1, replication_factor or -1, values),
                validate_only=dry_run,
            )
        except FlowlogError as error:
            if error.code != "TOPIC_ALREADY_EXISTS" or not if_not_exists:
                raise
            chosen.note(f"topic {name} already exists")
        else:
            chosen.note(f"{'could create' if dry_run else 'created'} topic {name}")


@command.command("config")
@click.argument("topic")
def config_command(topic: str) -> None:
    """Show all of a topic's settings and where each comes from; those not at default first."""
    from flowlog.client.configs import ResourceKind, describe_settings

    chosen = options.current()
    cluster = chosen.cluster()
    cluster.partitions_of(topic)
    rows = [
        setting_row(setting) for setting in describe_settings(cluster, ResourceKind.TOPIC, topic)
    ]
    emit(chosen, SETTING_COLUMNS, rows)


@command.command("alter")
@click.argument("topic")
@click.option("-s", "--set", "to_set", multiple=True, metavar="KEY=VALUE", help="Set a setting.")
@click.option(
    "-d", "--delete", "to_reset", multiple=True, metavar="KEY", help="Back to the default."
)
@click.option("--dry-run", is_flag=True, help="Only check that the broker would accept it.")
def alter_command(
    topic: str, to_set: tuple[str, ...], to_reset: tuple[str, ...], dry_run: bool
) -> None:
    """Change a topic's settings; other settings are kept."""
    from flowlog.client.configs import ResourceKind, alter_settings
    from flowlog.client.settings import parse_property

    chosen = options.current()
    values = dict(parse_property(text) for text in to_set)
    if not values and not to_reset:
        raise click.UsageError("nothing to change: give --set KEY=VALUE or --delete KEY")
    cluster = chosen.cluster()
    cluster.partitions_of(topic)
    alter_settings(
        cluster, ResourceKind.TOPIC, topic, to_set=values, to_reset=to_reset, validate_only=dry_run
    )
    chosen.note(f"{'could change' if dry_run else 'changed'} topic {topic}")


@command.command("partitions")
@click.argument("topic")
@click.argument("total", type=_PARTITION_COUNT)
@click.option("--dry-run", is_flag=True, help="Only check that the broker would accept it.")
def partitions_command(topic: str, total: int, dry_run: bool) -> None:
    """Grow a topic to TOTAL partitions; from then on keys may go to other partitions."""
    from flowlog.client.topics import add_partitions

    chosen = options.current()
    add_partitions(chosen.cluster(), topic, total_count=total, validate_only=dry_run)
    chosen.note(f"topic {topic} {'could have' if dry_run else 'has'} {plural(total, 'partition')}")


@command.command("delete")
@click.argument("topics", nargs=-1, required=True, metavar="TOPIC...")
@click.option("-y", "--yes", is_flag=True, help="Do not ask.")
def delete_command(topics: tuple[str, ...], yes: bool) -> None:
    """Delete topics and all their records; asks you to confirm each name."""
    from flowlog.client.topics import delete_topic, describe_deletable

    chosen = options.current()
    cluster = chosen.cluster()
    for topic in topics:
        describe_deletable(cluster, topic)
        records = records_in(cluster, [topic])
        if not yes:
            confirm(topic, f"deleting topic {topic} with {records} cannot be undone")
        delete_topic(cluster, topic)
        chosen.note(f"deleted topic {topic} with {records}")


@command.command("trim")
@click.argument("topic")
@click.option(
    "--before",
    "position",
    required=True,
    metavar="POSITION",
    help="end, @TIME by the records' timestamps (not a ts= field), an offset, or -N to keep N"
    " offsets. Transaction markers have offsets too.",
)
@click.option(
    "-p", "--partition", "numbers", type=int, multiple=True, help="Only these partitions."
)
@click.option(
    "--execute", is_flag=True, help="Apply the change; without this only the plan is shown."
)
def trim_command(topic: str, position: str, numbers: tuple[int, ...], execute: bool) -> None:
    """Drop a topic's records before a position; shows the plan unless --execute is given."""
    from flowlog.base.clock import SystemClock
    from flowlog.client.offsets import offset_ranges, partitions_of
    from flowlog.client.reading.positions import parse_position, resolve
    from flowlog.client.topics import delete_records

    chosen = options.current()
    cluster = chosen.cluster()
    wanted = partitions_of(cluster, topic, only=numbers)
    now_ms = SystemClock().now_ms()
    target = parse_position(position, now_ms=now_ms)
    before = resolve(cluster, target, wanted)
    ranges = offset_ranges(cluster, wanted)
    if _LIKE_A_DATE.fullmatch(position) and all(
        int(position) > bounds.end for bounds in ranges.values()
    ):
        raise ConfigError(
            f"{position} is past the last offset of {topic}, and may be a date",
            hint="a time is written as @2026-12-27; --before end drops all records",
        )
    after = {part: max(before[part], ranges[part].start) for part in wanted}
    count = sum(after[part] - ranges[part].start for part in wanted)
    total = sum(bounds.record_count for bounds in ranges.values())
    chosen.note(
        f"trimming {topic} before {position_in_words(target, now_ms=now_ms)} deletes "
        f"up to {count:,} of {plural(total, 'record')}{': all of them' if count == total > 0 else ''}"
    )
    for group, unread_count in _unread_between(cluster, ranges, after).items():
        chosen.note(f"warning: group {group} has not read up to {unread_count:,} of them")
    if execute:
        after = delete_records(cluster, before)
    rows = [
        {
            "topic": part.topic,
            "partition": part.number,
            "start_offset": ranges[part].start,
            "new_start_offset": after[part],
        }
        for part in wanted
    ]
    emit(chosen, MOVE_COLUMNS, rows)
    if not execute:
        chosen.note("nothing was changed; add --execute to drop these records")


def _unread_between(
    cluster: Cluster, ranges: Mapping[Partition, OffsetRange], starts: Mapping[Partition, int]
) -> Counter[str]:
    """How many of the offsets below these new starts each group has yet to read."""
    from flowlog.client.groups import committed_offsets, list_groups

    counts = Counter[str]()
    for group in list_groups(cluster):
        with suppress(FlowlogError):  # A group that cannot be read must not prevent the trim.
            for part, offset in committed_offsets(cluster, group.group_id).items():
                if part in starts:
                    counts[group.group_id] += max(0, starts[part] - max(offset, ranges[part].start))
    return +counts
