"""`flowlog cluster recover`: make a new cluster after most metadata voters have lost their disks.

It rewrites the data directories of the stopped brokers that survived. A *survey* lists the metadata
and the logs that one of them has, and the plan is made from the surveys of all.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from flowlog.base.clock import SystemClock
from flowlog.base.data_paths import data_path
from flowlog.cli.common import options
from flowlog.cli.common.commands import LocalCommand, confirm
from flowlog.cli.common.options import Options
from flowlog.cli.common.output import Column, emit_document, table_section
from flowlog.cli.common.text import plural
from flowlog.errors import ConfigError

if TYPE_CHECKING:
    from flowlog.broker.recovery.plan import Plan
    from flowlog.broker.recovery.survey import Survey

NODE_COLUMNS: Final = (
    Column("node", "number"),
    Column("metadata_epoch", "number"),
    Column("metadata_end_offset", "number"),
    Column("metadata_intact"),
    Column("logs", "number"),
)
PARTITION_COLUMNS: Final = (
    Column("topic"),
    Column("partition", "number"),
    Column("state"),
    Column("leader", "number"),
    Column("end_offset", "number"),
    Column("copies"),
    Column("aborted_transactions", "number"),
)
NO_STORE: Final = "none"
LOSSES: Final = {
    "behind": "no survivor was in sync, so the records after end_offset are lost",
    "lost": "no survivor has any record, so they begin again empty",
    "damaged": "the best log is damaged or set aside; see flowlog log verify",
    "unknown": "the metadata lacks them; they are kept, and a topic's settings are lost with it",
}


@click.command("recover", cls=LocalCommand)
@click.argument("data_dir", metavar="DATA_DIR[,DIR]")
@click.option(
    "--save",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Only write a survey of this folder to a new file, for --with.",
)
@click.option(
    "--with",
    "survey_files",
    type=click.Path(dir_okay=False, path_type=Path),
    multiple=True,
    metavar="FILE",
    help="With several survivors: the survey of each, this one's too.",
)
@options.broker_settings("A broker setting for internal topics that the metadata lacks.")
@click.option(
    "--remote-storage",
    metavar="URL",
    help="The brokers' remote storage, which the new cluster takes over; `none` if it is lost.",
)
@click.option("--apply", is_flag=True, help="Rewrite the folder; without this only show the plan.")
@click.option("-y", "--yes", is_flag=True, help="Do not ask.")
def command(
    data_dir: str,
    save: Path | None,
    survey_files: tuple[Path, ...],
    properties: tuple[str, ...],
    remote_storage: str | None,
    apply: bool,
    yes: bool,
) -> None:
    """Make a new cluster of the stopped survivors, after most voters lost their disks.

    Shows what each survivor has and what would be lost. DATA_DIR is one broker's.
    """
    from flowlog.broker.recovery import apply as applying
    from flowlog.broker.recovery.plan import make_plan
    from flowlog.broker.recovery.survey import decode_survey, opened, take_survey
    from flowlog.broker.storage.files.os_file_system import OsFiles

    if save and (apply or survey_files):
        raise click.UsageError("--save excludes --with and --apply")
    if survey_files and properties:
        raise click.UsageError("give -X with --save: the surveys carry the settings")
    chosen = options.current()
    files = OsFiles()
    paths = [os.path.abspath(data_path(path.strip())) for path in data_dir.split(",")]
    plan = applying.unfinished(files, paths)
    is_begun = plan is not None
    if plan is None:
        settings = _settings(properties)
        with opened(files, paths) as directory:
            own = take_survey(directory, settings, SystemClock().now_ms())
        if save:
            _save(own, save)
            chosen.note(f"wrote {save}. It has users' credentials: delete it afterwards")
            return
        surveys = [decode_survey(path.read_bytes(), str(path)) for path in survey_files] or [own]
        applying.check_is_surveyed(own, surveys)
        plan = make_plan(surveys)
    elif not apply:
        raise ConfigError("a recovery of this folder was interrupted", hint="--apply finishes it")
    _show(chosen, plan)
    _check_store(chosen, plan, remote_storage, apply=apply)
    if not apply:
        chosen.note("nothing was changed; add --apply to recover")
        return
    if not is_begun:
        if not yes:
            confirm("recover", "this gives up all that only the other nodes have")
        applying.begin(files, paths, plan)
    if remote_storage not in (None, NO_STORE):
        _take_over(plan, remote_storage, only_check=False)
    applying.finish(files, paths, plan)
    chosen.note(
        f"recovered: this folder is in cluster {plan.cluster_id}, whose only voter is node"
        f" {plan.voter.node_id}. Start that node as before; all others --join it"
    )


def _check_store(chosen: Options, plan: Plan, place: str | None, *, apply: bool) -> None:
    """Check that the new cluster can take over the remote storage.

    The operator must name the store, so that a rehearsal never takes a running cluster's.
    """
    from flowlog.broker.controller.tiered_topics import HAS_STORE, tiered_topics

    image = plan.source.metadata.snapshot().image()
    tiered = set(tiered_topics(image))
    if count := sum(
        partition.topic in tiered and partition.state in ("behind", "lost")
        for partition in plan.partitions
    ):
        chosen.note(
            f"warning: {plural(count, 'tiered partition')} may have remote records after"
            " end_offset. Those stay in the store, but are not served"
        )
    if place is None and any(
        HAS_STORE.name in broker.features for broker in image.brokers.values()
    ):
        problem = "the brokers have remote storage, which the new cluster must take over"
        hint = f"add their --remote-storage URL, or --remote-storage {NO_STORE} if it is lost"
        if apply:
            raise ConfigError(problem, hint=hint)
        chosen.note(f"{problem}: {hint}")
    elif place not in (None, NO_STORE):
        _take_over(plan, place, only_check=True)
        chosen.note(f"the new cluster takes {place} over, and the old one can no longer use it")


def _take_over(plan: Plan, place: str, *, only_check: bool) -> None:
    from flowlog.base.object_store.places import open_store
    from flowlog.broker.tiering.ownership import OWNER, Owner, take_over
    from flowlog.broker.tiering.segment_objects import unseal

    old = plan.source.cluster_id
    new = plan.cluster_id
    with closing(open_store(place)) as store:
        content = store.read_durable(OWNER)
        owner = None if content is None else unseal(store, OWNER, content, Owner).cluster_id
        if owner not in (old, new):
            raise ConfigError(
                f"{store.name} belongs to {f'cluster {owner}' if owner else 'no cluster'}, but"
                f" this folder is from cluster {old}",
                hint=f"give the brokers' --remote-storage, or {NO_STORE} if it is lost",
            )
        if not only_check:
            take_over(store, old_cluster_id=old, new_cluster_id=new)


def _settings(properties: Sequence[str]) -> dict[str, str]:
    """Parse the -X settings. Only internal topics' are accepted, so no secret is in a survey."""
    from flowlog.broker.config.broker_config import BrokerConfig
    from flowlog.broker.coordinator_topics import COORDINATOR_TOPICS
    from flowlog.client.settings import parse_property

    settings = dict(map(parse_property, properties))
    prefixes = tuple(f"{topic.prefix}." for topic in COORDINATOR_TOPICS)
    for name in settings:
        if not name.startswith(prefixes):
            raise click.UsageError(f"{name} is not a setting of an internal topic")
    return dict(BrokerConfig.from_properties(settings).properties)


def _save(survey: Survey, path: Path) -> None:
    import msgspec

    try:
        with open(path, "xb", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
            file.write(msgspec.json.encode(survey))
    except FileExistsError:
        raise ConfigError(f"{path} exists", hint="remove it, or choose another name") from None


def _show(chosen: Options, plan: Plan) -> None:
    nodes = [
        {
            "node": survey.node_id,
            "metadata_epoch": survey.metadata.epoch,
            "metadata_end_offset": survey.metadata.end_offset,
            "metadata_intact": survey.metadata.is_intact,
            "logs": len(survey.copies),
        }
        for survey in plan.surveys
    ]
    partitions = _partition_rows(plan)
    # Unused partitions of the internal topics would hide the rest.
    shown = [
        row
        for row in partitions
        if row["copies"] or row["state"] != "in-sync" or not row["topic"].startswith("__")
    ]
    changed_ms = plan.source.metadata.snapshot().last_timestamp_ms
    changed = datetime.fromtimestamp(changed_ms // 1000, UTC).isoformat()
    document = {
        "cluster_id": plan.cluster_id,
        "voter": plan.voter.node_id,
        "lost_nodes": list(plan.lost_nodes),
        "metadata_changed": changed,
        "survivors": nodes,
        "partitions": partitions,
    }
    sections = [
        table_section(chosen, "survivors", NODE_COLUMNS, nodes),
        table_section(chosen, "partitions", PARTITION_COLUMNS, shown),
    ]
    lost = ",".join(map(str, plan.lost_nodes)) or "none"
    summary = (f"voter {plan.voter.node_id}", f"nodes given up: {lost}")
    emit_document(chosen, document, sections, summary=summary)
    chosen.note(
        f"the states are those of the last known metadata change, at {changed}. If the other nodes"
        " went on without the survivors, their later records, topics, users and ACLs are lost too"
    )
    for state, count in Counter(row["state"] for row in partitions).items():
        if state in LOSSES:
            chosen.note(f"warning: {state}: {plural(count, 'partition')}: {LOSSES[state]}")
    if not plan.source.metadata.is_intact:
        chosen.note("warning: the newest metadata is damaged; check settings, users and ACLs")


def _partition_rows(plan: Plan) -> list[dict[str, Any]]:
    return [
        {
            "topic": partition.topic,
            "partition": partition.index,
            "state": partition.state.value,
            "leader": partition.leader,
            "end_offset": None if partition.kept.end_offset < 0 else partition.kept.end_offset,
            "copies": [
                f"{node}:{'?' if copy.end_offset < 0 else copy.end_offset}"
                for node, copy in partition.copies.items()
            ],
            "aborted_transactions": sum(
                not plan.commits(partition, transaction)
                for transaction in partition.kept.open_transactions
            ),
        }
        for partition in plan.partitions
    ]
