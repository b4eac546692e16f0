"""Restores a backup into a data directory, from which the first broker of a new cluster starts.

The broker's own code writes it: the metadata as a snapshot, the logs as a follower would, and then
the coordinators end the transactions that were open at the cut. A marker file keeps brokers out until then.

A backup's *cut* is where every log of the cluster ended at one instant.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import AsyncIterator, Callable, Collection, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from struct import Struct
from typing import Final

import anyio

from flowlog.base.clock import SystemClock
from flowlog.base.data_paths import data_path
from flowlog.base.durable_files import sync_folder
from flowlog.base.file_locks import try_lock, unlocking
from flowlog.base.object_store import ObjectStore
from flowlog.base.object_store.folder import open_private
from flowlog.broker.admin.topics import INTERNAL_TOPICS, TopicAdmin
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.tiering_keys import TOPIC_ENABLE
from flowlog.broker.controller.control_records import Voter, VoterEndpoint
from flowlog.broker.controller.image import MetadataImage, ResourceType
from flowlog.broker.controller.last_backup import last_backup_record
from flowlog.broker.controller.offline_log import write_metadata_log
from flowlog.broker.controller.records import (
    ConfigRecord,
    MetadataRecord,
    PartitionRecord,
    ProducerIdsRecord,
    RegisterBrokerRecord,
    RegisterControllerRecord,
)
from flowlog.broker.controller.snapshot import Snapshot, SnapshotId, image_records
from flowlog.broker.controller.tiered_topics import tiered_topics
from flowlog.broker.coordinators.lifecycle import Coordinators
from flowlog.broker.node import SILENT_PRODUCERS, Node
from flowlog.broker.storage.files.file_system import TEMPORARY_SUFFIX
from flowlog.broker.storage.files.names import parse_directory_name
from flowlog.broker.storage.inspect.verify import KNOWN_FILES
from flowlog.broker.storage.log_manager import LogManager
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.broker.storage.unfinished_restore import RESTORE_UNFINISHED
from flowlog.broker.transactions.requests import Filters
from flowlog.errors import ConfigError, FlowlogError, KafkaError
from flowlog.records.batch import BATCH_LENGTH_MIN, HEADER, HEADER_BYTES, LENGTH_PREFIX_BYTES, MAGIC
from flowlog.records.builder import seal

from .cut import image_of
from .expiry import expiry_warning
from .manifest import Manifest, Piece
from .offloading import Offloader, RestorePrefix
from .target import Progress, Target

MARKERS_S: Final = 60.0
GAP_MAX: Final = 2**30
"""The offsets of one empty batch."""
_PLACE: Final = Struct(">qii")
"""A batch's base offset, length and leader epoch."""
_NOT_DATA: Final = {RESTORE_UNFINISHED, "lost+found"}


def restore(
    target: Target,
    manifest: Manifest,
    data_dir: Path,
    *,
    node_id: int = 1,
    progress: Progress | None = None,
    store: ObjectStore | None = None,
    notice: Callable[[str], None] = lambda _: None,
) -> None:
    """Fill `data_dir`, which is empty or holds an unfinished restore. Every file is verified.

    `store`: a new prefix for the tiered topics. Without one, they become ordinary topics.

    Raises:
        FlowlogError: the backup is damaged, or the directory is not empty.
        OSError: the directory cannot be written.
    """
    progress = progress or Progress()
    progress.total_bytes = manifest.size_bytes - manifest.metadata.size_bytes
    target.check_present(manifest)
    image = image_of(b"".join(target.read(manifest.metadata)))
    image.apply(last_backup_record(manifest.time_ms))
    data_dir = data_path(data_dir).absolute()
    if "," in str(data_dir):
        raise ConfigError(
            "a restore fills one data directory", hint="the broker can be given more afterwards"
        )
    own = {"log.dirs": str(data_dir), "node.id": str(node_id)}
    config = BrokerConfig.from_properties(own)
    data_dir = config.data_dir  # The setting loses trailing spaces.
    tiered = tiered_topics(image)
    for topic in tiered if store is None else ():
        image.apply(ConfigRecord(ResourceType.TOPIC, topic, TOPIC_ENABLE, None))
        notice(f"topic {topic} was tiered; without --remote-storage it becomes an ordinary topic")
    with _unfinished(data_dir):
        _check_room(manifest, data_dir, set(tiered), has_store=store is not None)
        _write_metadata(image, config)
        prefix = anyio.run(_write_logs, target, manifest, config, progress, store)
        anyio.run(_end_transactions, config)
        if prefix is not None:
            prefix.hand_over()
    if warning := expiry_warning(manifest, now_ms=SystemClock().now_ms()):
        notice(warning)


def _check_room(
    manifest: Manifest, data_dir: Path, tiered: Collection[str], *, has_store: bool
) -> None:
    remote = (copy for copy in manifest.partitions if has_store and copy.topic in tiered)
    size_bytes = manifest.size_bytes - sum(
        piece.size_bytes for copy in remote for piece in copy.pieces
    )
    if (free_bytes := shutil.disk_usage(data_dir).free) < size_bytes:
        raise ConfigError(
            f"the backup has {size_bytes:,} bytes for the disk, and {data_dir} has room for"
            f" {free_bytes:,}",
            hint="--remote-storage keeps tiered topics off it" if tiered and not has_store else "",
        )


@contextmanager
def _unfinished(data_dir: Path) -> Iterator[None]:
    """Mark the directory while the block runs, and after it has failed."""
    data_dir.mkdir(0o700, parents=True, exist_ok=True)
    names = set(os.listdir(data_dir))
    mark = data_dir / RESTORE_UNFINISHED
    left = set(filter(_is_of_a_broker, names)) if RESTORE_UNFINISHED in names else set()
    if others := names - left - _NOT_DATA:
        raise ConfigError(
            f"{data_dir} is not empty: it has {min(others)!r}",
            hint="a restore needs a new data directory",
        )
    with unlocking(open_private(mark)) as file:
        if not try_lock(file):
            raise ConfigError(f"another restore into {data_dir} is running")
        sync_folder(data_dir)
        sync_folder(data_dir.parent)
        for path in [data_dir / name for name in left]:
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path)
            else:
                path.unlink()
        yield
        mark.unlink()
        sync_folder(data_dir)


def _is_of_a_broker(name: str) -> bool:
    is_log = parse_directory_name(name.partition(".")[0]) is not None
    return is_log or name.removesuffix(TEMPORARY_SUFFIX) in KNOWN_FILES


def _write_metadata(image: MetadataImage, config: BrokerConfig) -> None:
    """Write the metadata log.

    The cluster gets a new id, so that no broker of the old one can join it.
    """
    node_id = config.integer("node.id")
    listener = config.quorum_listeners[0]
    directory = LogManager.open(config.data_dirs, node_id=node_id)
    try:
        endpoint = VoterEndpoint(listener.quorum_name, *listener.bound.address)
        me = Voter(node_id, directory.directory_ids[0], (endpoint,))
        records = list(restored_records(image, me, now_ms=SystemClock().now_ms()))
        write_metadata_log(directory, Snapshot(SnapshotId(len(records), 1), records, (me,)))
    finally:
        directory.close()


def restored_records(image: MetadataImage, me: Voter, *, now_ms: int) -> Iterator[MetadataRecord]:
    """The metadata without the old brokers: `me` has the only replica of everything."""
    for record in image_records(image):
        match record:
            case RegisterBrokerRecord() | RegisterControllerRecord():
                pass
            case ConfigRecord() if _is_about_brokers(record):
                pass
            case ProducerIdsRecord():
                yield ProducerIdsRecord(-1, -1, record.next_producer_id + SILENT_PRODUCERS)
            case PartitionRecord():
                # As after any loss, above the epochs that clients may have seen since the cut.
                is_internal = image.topic_name(record.topic_id) in INTERNAL_TOPICS
                yield PartitionRecord(
                    partition_id=record.partition_id,
                    topic_id=record.topic_id,
                    replicas=(me.node_id,),
                    isr=(me.node_id,),
                    leader=me.node_id,
                    leader_epoch=max(
                        record.leader_epoch + 1, 0 if is_internal else now_ms // 60_000
                    ),
                    directories=(me.directory_id,),
                )
            case _:
                yield record


def _is_about_brokers(setting: ConfigRecord) -> bool:
    is_of_one = setting.resource_type == ResourceType.BROKER and setting.resource_name != ""
    return is_of_one or ".replication.throttled." in setting.name


@asynccontextmanager
async def _opened(config: BrokerConfig) -> AsyncIterator[Node]:
    node = await Node.open(config, SystemClock())
    try:
        yield node
    finally:
        with anyio.CancelScope(shield=True):
            await node.group_commit.close()
        node.close()


async def _write_logs(
    target: Target,
    manifest: Manifest,
    config: BrokerConfig,
    progress: Progress,
    store: ObjectStore | None,
) -> RestorePrefix | None:
    async with _opened(config) as node:
        prefix = None if store is None else RestorePrefix(store, node)
        if prefix is not None:
            await prefix.claim()
        for copy in manifest.partitions:
            partition = node.partitions.find_by_id(*copy.key)
            log = partition.log
            is_tiered = log.config.remote_storage_enable
            offloader = Offloader(partition, prefix) if prefix and is_tiered else None
            first_offset = min(
                [copy.start_offset, *(first.start_offset for first in copy.pieces[:1])]
            )
            if first_offset:
                log.truncate_fully_and_start_at(first_offset)
            log.append_times.late_below = copy.end_offset
            for piece in copy.pieces:
                _append_piece(log, target, piece, progress, node.clock.now_ms())
                await anyio.lowlevel.checkpoint()  # Ctrl-C
                if offloader is not None:
                    if piece is copy.pieces[-1]:  # Else each partition would leave a segment here.
                        log.roll()
                    await offloader.move_closed_segments()
            epoch = partition.leader_epoch
            now_ms = node.clock.now_ms()
            _fill(log, end_offset=copy.end_offset, leader_epoch=epoch, now_ms=now_ms)
            log.delete_records_before(copy.start_offset)
    return prefix


def _append_piece(
    log: PartitionLog, target: Target, piece: Piece, progress: Progress, now_ms: int
) -> None:
    rest = memoryview(b"")
    for chunk in target.read(piece):
        rest = memoryview(bytes(rest) + chunk)
        while size_bytes := _run_bytes(rest):
            base_offset, _, leader_epoch = _PLACE.unpack_from(rest)
            if base_offset >= piece.end_offset:
                raise target.damaged(piece, f"has offset {base_offset}, which is beyond its end")
            if base_offset - log.log_end_offset >= GAP_MAX:
                _fill(log, end_offset=base_offset, leader_epoch=leader_epoch, now_ms=now_ms)
            try:
                log.append_as_follower(rest[:size_bytes], now_ms=now_ms)
            except KafkaError as error:
                raise target.damaged(piece, f"is damaged: {error}") from None
            rest = rest[size_bytes:]
        progress.done_bytes += len(chunk)
    if rest or log.log_end_offset != piece.end_offset:
        raise target.damaged(piece, f"ends at offset {log.log_end_offset}, not {piece.end_offset}")


def _run_bytes(batches: memoryview) -> int:
    """The size of the first batches, up to one that is cut short, damaged in length, or far ahead."""
    position = far_offset = 0
    while position + HEADER_BYTES <= len(batches):
        base_offset, length, _ = _PLACE.unpack_from(batches, position)
        end = position + LENGTH_PREFIX_BYTES + length
        if not position:
            far_offset = base_offset + GAP_MAX
        if length < BATCH_LENGTH_MIN or end > len(batches) or base_offset >= far_offset:
            break
        position = end
    return position


def _fill(log: PartitionLog, *, end_offset: int, leader_epoch: int, now_ms: int) -> None:
    """Stand in for the batches that compaction has emptied, which brokers do not serve.

    At the log's end their offsets must stay used. Elsewhere, no segment could span a longer gap.
    """
    while (count := min(end_offset - log.log_end_offset, GAP_MAX)) > 0:
        place = log.log_end_offset, BATCH_LENGTH_MIN, leader_epoch
        empty = bytearray(HEADER.pack(*place, MAGIC, 0, 0, count - 1, -1, -1, -1, -1, -1, 0))
        seal(empty)
        log.append_as_follower(empty, now_ms=now_ms)


async def _end_transactions(config: BrokerConfig) -> None:
    """Complete those that were decided, abort the others, and fence all their producers.

    A producer that still runs could otherwise commit a transaction of which the cut has a part.
    """
    async with _opened(config) as node:
        coordinators = Coordinators(config, node, TopicAdmin(node.controller, config), node.clock)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(coordinators.run)
            await coordinators.load_all()
            await _fence_all(coordinators)
            coordinators.shutdown()
            tasks.cancel_scope.cancel()
        for partition in node.partitions:
            if partition.log.producers.transactions.open:
                raise _unended(f"a transaction in {partition.log.name}")


async def _fence_all(coordinators: Coordinators) -> None:
    """Give every transactional producer a new id. Raises if one keeps its old id."""

    def names_by_id() -> dict[int, str]:
        listed = coordinators.transactions.list_transactions(Filters())
        return {transaction.producer_id: name for name, transaction in listed}

    await _wait_for_markers(coordinators)
    old = names_by_id()
    await coordinators.load_after_loss()
    await _wait_for_markers(coordinators)
    if left := old.keys() & names_by_id().keys():
        name = old[min(left)]
        raise FlowlogError(f"the producer {name!r} could not be fenced", hint="-v shows why")


async def _wait_for_markers(coordinators: Coordinators) -> None:
    deadline_s = anyio.current_time() + MARKERS_S
    while ending := [
        name
        for name, transaction in coordinators.transactions.list_transactions(Filters())
        if transaction.state.is_ending
    ]:
        if anyio.current_time() > deadline_s:
            raise _unended(f"the transaction of {ending[0]!r}")
        await anyio.sleep(0.01)


def _unended(what: str) -> FlowlogError:
    return FlowlogError(f"{what} could not be ended", hint="-v shows why")
