"""Brings an app's stored data to today's format, before the first worker joins the app's group.

The steps are in `flowlog/migrations`. After them, the version log, the commits and the definition log get the
new number, in this order. Until the last two have it, the next worker to start does all of it again.

No worker joins before that. So any member of the group has another format, and has to stop first. From then
on, such a worker refuses the app.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from functools import partial
from typing import Final

from flowlog.client.errors import GROUP_NOT_EMPTY, NOT_ALLOWED, ClientError, is_transient
from flowlog.client.offsets import Partition
from flowlog.errors import FlowlogError
from flowlog.migrations.apps import migrate_app
from flowlog.migrations.stored_app import StoredApp
from flowlog.streams.control.creating import create, wait_for_ids
from flowlog.streams.control.logs.app_logs import DefinitionLog, VersionLog
from flowlog.streams.control.logs.control_log import ControlLog
from flowlog.streams.control.resources.inventory import Inventory
from flowlog.streams.formats import FORMAT, MEMBER_SUFFIX
from flowlog.streams.migration_errors import unmigrated_workers
from flowlog.streams.ports import INTERRUPTED, Admin, TopicPart
from flowlog.streams.stored.positions import TaskPosition, decode_position, encode_position
from flowlog.streams.topology.graph.names import application_id, definition_topic, name_and_version
from flowlog.streams.topology.topology import Topology

from .key_spelling import keep_first_spelling

log: Final = logging.getLogger("flowlog.streams.start")

OTHER_WORKER_WAIT_S: Final = 30.0


def migrate(admin: Admin, topology: Topology, inventory: Inventory) -> bool:
    """Migrate the app if that is due. Returns whether the inventory is outdated.

    Raises:
        ClientError: OLD_WORKERS_RUN; or the cluster refuses or is away.
        FlowlogError: UPGRADE_BLOCKED.
    """
    app = topology.app
    if inventory.log_format < FORMAT:
        _refuse_other_connectors(admin, topology)
    if not _is_due(topology, inventory.positions, inventory.log_format):
        if not topology.source_topics():  # An app without tasks has no commits.
            _mark_version_log(admin, app)
        return False
    _refuse_other_versions(admin, app)
    has_members = admin.members(app)
    if _is_due_now(admin, topology):  # Asked last, because a member may have migrated the app.
        if has_members:
            raise unmigrated_workers(app, app)
        try:
            _run_steps(admin, topology)
        except ClientError as error:
            if error.code not in (GROUP_NOT_EMPTY, INTERRUPTED):
                raise
            if not _wait_for_other_worker(admin, topology):
                raise error if error.retriable else unmigrated_workers(app, app) from None
    return True


def _is_due(
    topology: Topology, positions: Mapping[TopicPart, TaskPosition], log_format: int
) -> bool:
    read = set(topology.source_topics())
    formats = (position.format for (topic, _), position in positions.items() if topic in read)
    return 0 < log_format < FORMAT or min(formats, default=FORMAT) < FORMAT


def _is_due_now(admin: Admin, topology: Topology) -> bool:
    log_format = DefinitionLog(admin, topology.app).read().format
    return _is_due(topology, admin.positions(topology.app), log_format)


def _refuse_other_connectors(admin: Admin, topology: Topology) -> None:
    """A worker without tasks, or one that waits for a snapshot, is only in its connectors' groups."""
    for group in (connector.group for connector in topology.connectors):
        ids = (member.client_id for member in admin.members(group))
        if any(id_.startswith("flowlog@") and not id_.endswith(MEMBER_SUFFIX) for id_ in ids):
            raise unmigrated_workers(topology.app, group)


def _refuse_other_versions(admin: Admin, app: str) -> None:
    """The workers of both versions in a rebuild follow one version log."""
    name = name_and_version(app).name
    versions = VersionLog(admin, name).refresh()
    others = {application_id(name, number) for number in (versions.live, versions.next) if number}
    for other in sorted(others - {app}):
        if admin.members(other) and any(
            at.format < FORMAT for at in admin.positions(other).values()
        ):
            raise unmigrated_workers(app, other)


def _run_steps(admin: Admin, topology: Topology) -> None:
    app = topology.app
    positions = admin.positions(app).values()
    producers = {position.producer for position in positions if position.format < FORMAT}
    for producer in sorted(producers - {""}):
        admin.end_transaction_of(producer)  # A killed worker may have left one open.
    admin.commits(app, is_stable=True)  # It fails while another one may still commit.
    migrate_app(
        StoredApp(
            admin=admin,
            topology=topology,
            create_topic=partial(create, admin),
            wait_for_ids=partial(wait_for_ids, admin),
            append_definition=ControlLog(admin, definition_topic(app), dict).append,
            set_commits=partial(_set_commits, admin, topology),
            record_json_keys=partial(keep_first_spelling, admin, topology),
        )
    )
    _mark_version_log(admin, app)
    commits = {}
    for commit in admin.commits(app):
        position = decode_position(commit.metadata, commit.offset)
        if position is not None and 0 < position.format < FORMAT:
            part = Partition(commit.topic, commit.partition)
            commits[part] = commit.offset, encode_position(position)
    _set_commits(admin, topology, commits)
    if definition_topic(app) in admin.partition_counts():
        DefinitionLog(admin, app).mark()
    log.info("%s: its stored data is migrated to format %d", app, FORMAT)


def _set_commits(
    admin: Admin, topology: Topology, commits: Mapping[Partition, tuple[int, str]]
) -> None:
    """The ACLs may forbid a commit for a topic that the app has ceased to read. That one stays as it is."""
    read = set(topology.source_topics())
    for is_read in False, True:
        parts = [part for part in commits if (part.topic in read) == is_read]
        offsets = {part: commits[part][0] for part in parts}
        try:
            if parts:
                admin.set_offsets(topology.app, offsets, {part: commits[part][1] for part in parts})
        except ClientError as error:
            if is_read or error.code != NOT_ALLOWED:
                raise


def _mark_version_log(admin: Admin, app: str) -> None:
    """Running workers and connected programs follow this log, so it tells them that they are too old.

    The app can do without, if its workers may not write it.
    """
    try:
        if (versions := VersionLog(admin, name_and_version(app).name).read()).format < FORMAT:
            versions.mark()
    except FlowlogError as error:
        if isinstance(error, ClientError) and is_transient(error):
            raise
        log.debug("%s: the version log does not get its format: %s", app, error)


def _wait_for_other_worker(admin: Admin, topology: Topology) -> bool:
    """Wait for another worker's migration, and return whether it ends in time.

    Another attempt of this worker might interrupt that one.
    """
    deadline_s = admin.clock.monotonic_s() + OTHER_WORKER_WAIT_S
    while _is_due_now(admin, topology):
        if admin.clock.monotonic_s() > deadline_s:
            return False
        admin.clock.sleep(0.5)  # Clients are not notified of commits.
    return True
