"""Rewrites a surviving broker's data folder, to recover a cluster that has lost its quorum.

It follows a `Plan`, which is made from *surveys*: descriptions of each survivor's folder. It sets
the new cluster id and metadata, ends open transactions and rewinds groups. No record is removed.

The surveys are stored in the folder first. While they are there no broker starts from it, and
`finish` can be repeated: each step finds out what is left to do.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from typing import Final

import msgspec

from flowlog.broker.admin.topics import OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTIONS_TOPIC
from flowlog.broker.controller.metadata_log import TOPIC_ID
from flowlog.broker.controller.offline_log import RECOVERY_UNFINISHED, write_metadata_log
from flowlog.broker.peers import Address
from flowlog.broker.shard_runtime.machine import CoordinatorRecord, LogEntry
from flowlog.broker.storage import directory_files as df
from flowlog.broker.storage.files.file_system import FileSystem, read_file, replace_file
from flowlog.broker.storage.files.names import directory_name
from flowlog.broker.storage.files.text_formats import encode_topic_id
from flowlog.broker.storage.log_directory import take_lock
from flowlog.broker.storage.log_manager import LogManager
from flowlog.broker.storage.partition_log import AppendOrigin, PartitionLog
from flowlog.errors import ConfigError
from flowlog.records.builder import build_batch
from flowlog.records.markers import ControlType, EndTransactionMarker
from flowlog.records.record import Record

from .coordinator_logs import forget_transactions, rewind_groups, rewind_share_groups
from .plan import PartitionPlan, Plan, make_plan
from .survey import UNREADABLE, Survey, open_transactions, opened, take_survey

BATCH_BYTES: Final = 64 * 1024


def check_is_surveyed(own: Survey, surveys: Sequence[Survey]) -> None:
    """Raise ConfigError unless one of `surveys` describes the folder as it is now."""
    saved = [survey for survey in surveys if survey.node_id == own.node_id]
    if not saved:
        raise ConfigError(
            f"none of the surveys is of this folder, which is node {own.node_id}'s",
            hint="give every survivor the same surveys, its own among them",
        )
    if not own.has_the_data_of(saved[0]):
        raise ConfigError(
            f"the folder of node {own.node_id} is not as its survey says",
            hint="keep all brokers stopped, and save the survey again",
        )


def begin(files: FileSystem, paths: Sequence[str], plan: Plan) -> None:
    """Bind the folder to the plan. Raises ConfigError and OSError."""
    with opened(files, paths) as directory:
        check_is_surveyed(take_survey(directory, {}, 0), plan.surveys)
        marker = f"{directory.paths[0]}/{RECOVERY_UNFINISHED}"
        replace_file(files, marker, msgspec.json.encode(plan.surveys))


def unfinished(files: FileSystem, paths: Sequence[str]) -> Plan | None:
    """The plan of a recovery that has begun in this folder. Raises ConfigError and OSError."""
    home = _home(files, paths)
    if home is None:
        return None
    marker = f"{home}/{RECOVERY_UNFINISHED}"
    try:
        return make_plan(msgspec.json.decode(read_file(files, marker), type=list[Survey]))
    except msgspec.DecodeError as error:
        raise ConfigError(f"{marker} is damaged: {error}") from None


def finish(files: FileSystem, paths: Sequence[str], plan: Plan) -> None:
    """Carry out the plan that `begin` has stored. Raises ConfigError and OSError."""
    home = _home(files, paths)
    assert home is not None, "begin comes first"
    node_id = _change_cluster(files, paths, home, plan)
    with opened(files, paths, writes=True) as directory:
        _repair_logs(directory, plan, node_id)
        _replace_metadata(directory, plan)
        address = Address(*plan.voter.endpoints[0][1:])
        directory.remember_voters(f"{plan.voter.node_id}@{address}")
    files.remove(f"{home}/{RECOVERY_UNFINISHED}")
    files.sync_dir(home)


def _home(files: FileSystem, paths: Sequence[str]) -> str | None:
    return next((path for path in paths if files.exists(f"{path}/{RECOVERY_UNFINISHED}")), None)


def _change_cluster(files: FileSystem, paths: Sequence[str], home: str, plan: Plan) -> int:
    """Give the directories the new cluster's id; return the node id."""
    ours = {
        encode_topic_id(directory_id)
        for survey in plan.surveys
        for directory_id in survey.directory_ids
    }
    with ExitStack() as locks:
        identities = {path: df.read_identity(files, path) or {} for path in paths}
        for path, identity in identities.items():
            if identity.get("directory.id") not in ours:
                raise ConfigError(f"{path} is not a directory of the recovery that has begun")
            locks.callback(take_lock(files, path).release)
        for path, identity in identities.items():
            df.write_identity(files, path, identity | {"cluster.id": plan.cluster_id})
        # A crash may have come between setting the old metadata log aside and making the new one.
        files.make_dirs(f"{home}/{directory_name(TOPIC_ID, 0)}")
    return int(identities[home]["node.id"])


def _repair_logs(directory: LogManager, plan: Plan, node_id: int) -> None:
    """End all transactions and rewind groups, in the logs that this node will lead.

    A flush comes before each append: a power cut could otherwise leave a hole, which is damage.
    """
    readable = [
        partition for partition in plan.partitions if partition.kept.end_offset != UNREADABLE
    ]
    by_name = {
        (partition.topic, partition.index): partition.kept.end_offset for partition in readable
    }
    by_id = {
        (partition.topic_id, partition.index): partition.kept.end_offset for partition in readable
    }
    now_ms = plan.snapshot.last_timestamp_ms
    for partition in readable:
        log = directory.get(partition.topic_id, partition.index)
        if log is None or partition.leader != node_id:
            continue
        _end_transactions(log, partition, plan)
        entries: list[LogEntry] = []
        if partition.topic == TRANSACTIONS_TOPIC:
            entries = forget_transactions(log)
        elif partition.topic == OFFSETS_TOPIC:
            entries = rewind_groups(log, by_name)
        elif partition.topic == SHARE_STATE_TOPIC:
            entries = rewind_share_groups(log, by_id, now_ms)
        for records in _in_batches(entries, now_ms):
            log.flush()
            log.append_as_leader(
                build_batch(records),
                leader_epoch=partition.leader_epoch,
                now_ms=now_ms,
                origin=AppendOrigin.COORDINATOR,
            )


def _in_batches(entries: Sequence[LogEntry], now_ms: int) -> Iterator[list[Record]]:
    records: list[Record] = []
    size = 0
    for entry in entries:
        assert isinstance(entry, CoordinatorRecord), entry
        records.append(Record(entry.key, entry.value, timestamp_ms=now_ms))
        size += len(entry.key) + len(entry.value or b"")
        if size >= BATCH_BYTES:
            yield records
            records = []
            size = 0
    if records:
        yield records


def _end_transactions(log: PartitionLog, partition: PartitionPlan, plan: Plan) -> None:
    for transaction in open_transactions(log):
        entry = log.producers.get(transaction.producer_id)
        assert entry is not None
        outcome = ControlType.COMMIT if plan.commits(partition, transaction) else ControlType.ABORT
        log.flush()
        log.append_marker(
            EndTransactionMarker(outcome, max(entry.coordinator_epoch, 0)),
            producer_id=transaction.producer_id,
            producer_epoch=transaction.producer_epoch,
            transaction_version=0,
            leader_epoch=partition.leader_epoch,
            now_ms=plan.snapshot.last_timestamp_ms,
        )


def _replace_metadata(directory: LogManager, plan: Plan) -> None:
    """The old log stays beside the new one, under a stray name."""
    if directory.has(TOPIC_ID, 0):
        directory.set_aside(TOPIC_ID, 0)
    write_metadata_log(directory, plan.snapshot)
