"""`Node`: this broker's on-disk state and cluster metadata, without sockets.

At startup it also detects folders that are damaged, copied or another broker's, and repairs the
metadata or refuses to start.

Opened in order: the data folder, the metadata log and its image, the partitions. Closed in the
opposite order, leaving the folder marked clean.

The *image* is the cluster's metadata in memory, as built from the metadata log.
"""

from __future__ import annotations

import logging
import os
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final
from uuid import uuid4

import anyio.to_thread
from msgspec import structs

from flowlog.base.clock import Clock, ExpiryTime
from flowlog.broker import descriptors
from flowlog.broker.admin.configs import ConfigAdmin
from flowlog.broker.admin.stray_topics import decide_restored_partitions, decide_restored_topics
from flowlog.broker.admin.topics import INTERNAL_TOPICS
from flowlog.broker.backup_holds import BackupHolds
from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.keys import ConfigValue
from flowlog.broker.config.listeners import Endpoint
from flowlog.broker.config.tiering_keys import STORE_URL
from flowlog.broker.controller.brokers import RESERVED_DIRECTORIES
from flowlog.broker.controller.control_records import Voter, VoterEndpoint
from flowlog.broker.controller.controller import Controller
from flowlog.broker.controller.format_versions import check_metadata_formats
from flowlog.broker.controller.image import (
    METADATA_VERSION,
    UNFENCE,
    MetadataImage,
    ResourceType,
    newest_levels,
)
from flowlog.broker.controller.leadership import MIN_ISR
from flowlog.broker.controller.metadata_log import (
    TOPIC,
    TOPIC_ID,
    PartitionMetadataLog,
    UnknownOutcomeError,
    read_cluster_id,
    write_cluster_id,
)
from flowlog.broker.controller.offline_log import check_recovery_finished
from flowlog.broker.controller.producer_ids import (
    ProducerIds,
    first_producer_ids,
    producer_ids_record,
)
from flowlog.broker.controller.records import (
    BrokerEndpoint,
    BrokerRegistrationChangeRecord,
    MetadataRecord,
    RegisterBrokerRecord,
    TopicRecord,
)
from flowlog.broker.controller.snapshot import SnapshotFolder, partition_record
from flowlog.broker.controller.tiered_topics import check_needs_no_store, supported_features
from flowlog.broker.peers import Address
from flowlog.broker.replication.log_config import log_config
from flowlog.broker.replication.partitions import Partitions, reconcile_logs
from flowlog.broker.retention_holds import RetentionHolds
from flowlog.broker.security.dialers import dialer_for
from flowlog.broker.storage.directory_files import (
    START_ANEW,
    VOTERS,
    known_voter_ids,
    read_identity,
)
from flowlog.broker.storage.directory_survey import (
    RESTORE,
    DirectoriesError,
    refusal,
)
from flowlog.broker.storage.files.environment import NO_SPACE
from flowlog.broker.storage.files.file_system import FileSystem
from flowlog.broker.storage.files.names import directory_name
from flowlog.broker.storage.files.os_file_system import OsFiles
from flowlog.broker.storage.files.text_formats import decode_topic_id
from flowlog.broker.storage.folder_stamp import FolderStamp
from flowlog.broker.storage.format_versions import check_formats
from flowlog.broker.storage.group_commit import GroupCommit
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.log_manager import LogManager
from flowlog.broker.storage.partition_log import PartitionLog
from flowlog.broker.storage.reserve import FREE_BYTES_MIN, Reserve
from flowlog.errors import ConfigError, FlowlogError, StorageError

from .coordinator_topics import COORDINATOR_TOPICS

if TYPE_CHECKING:
    from flowlog.broker.raft.quorum import Quorum
    from flowlog.broker.tiering.service import Tiering

SILENT_PRODUCERS: Final = 1_000_000
"""Ids to skip above those found in logs: a producer that has not written yet is in no log."""

SNAPSHOT_BYTES: Final = "metadata.log.max.record.bytes.between.snapshots"

KEPT: Final = LogConfig(retention_ms=-1, retention_bytes=-1)

logger = logging.getLogger(__name__)


class Node:
    """One broker's durable part: logs, metadata, configuration."""

    def __init__(
        self,
        config: BrokerConfig,
        clock: Clock,
        directory: LogManager,
    ) -> None:
        self.config = config
        self.node_id = config.integer("node.id")
        self.directory = directory
        self.group_commit = GroupCommit()
        self.backups = BackupHolds()
        self.reserve = directory.reserve()
        self.expiry = _expiry_time(directory, clock)
        """The time source for all age-based deletion."""
        self.clock = clock
        self._last_values: Mapping[str, ConfigValue] = {}
        self._last_log_config = LogConfig()
        self.quorum: Quorum | None = None
        """None: this broker alone keeps the metadata."""
        self.tiering: Tiering | None = None
        """None: this broker has no remote storage."""
        self._is_joining = bool(config.voters)
        if config.voters:
            self._join(clock)
            return
        listener = config.quorum_listeners[0]
        me = Voter(
            self.node_id,
            decode_topic_id(directory.directory_id),
            (VoterEndpoint(listener.quorum_name, *listener.bound.address),),
        )
        log = PartitionMetadataLog(directory, self.group_commit, clock.now_ms, me)
        image = self._load_image(log)
        reconcile_logs(image, directory)
        if config.boolean(RESTORE):
            self._restore_topics(log, image)
        elif config.boolean(START_ANEW) and not image.topics and directory.strays():
            logger.warning(
                "storage.anew: the metadata is reset, and the logs of all topics are set aside."
                " To restore them with their groups and transactions, stop now, before clients"
                " write, and start with -X %s=true",
                RESTORE,
            )
        self._restore_partitions(log, image)
        self._set_up(Controller(log, image, self.reserve.give_up))
        self.partitions.open_all()
        self._skip_used_producer_ids(log, image)
        self._raise_leader_epochs(log, image)
        self.stamp = FolderStamp(directory.files, self._metadata_folder)
        if not directory.files.exists(self.stamp.path):
            self.stamp.renew()  # A backup may be restored after this broker has become a cluster.

    @property
    def _metadata_folder(self) -> str:
        return f"{self.directory.paths[0]}/{directory_name(TOPIC_ID, 0)}"

    def _set_up(self, controller: Controller) -> None:
        self.controller = controller
        self.configs = ConfigAdmin(controller, self.config, self.node_id)
        self.holds = RetentionHolds(controller.image, self.configs)
        self.producer_ids = ProducerIds(controller, self.node_id, self.clock)
        self.partitions = Partitions(
            controller.image,
            self.directory,
            self.group_commit,
            self.log_config,
            node_id=self.node_id,
            clock=self.clock,
            min_isr=self._min_isr,
        )

    def open_tiering(self) -> Tiering | None:
        """Set up remote storage without contacting it. Raises FlowlogError if it is needed and absent."""
        if self.config.string(STORE_URL):
            from flowlog.broker.tiering.service import Tiering

            self.tiering = Tiering(
                self.config,
                self.controller,
                self.partitions,
                self.group_commit,
                self.clock,
                self.expiry,
                self.backups,
                self.holds,
            )
        elif tiered := [log.name for log in self.directory.all() if log.has_remote_part]:
            raise ConfigError(
                f"{len(tiered)} partition(s), such as {min(tiered)}, have records in remote storage",
                hint="start with the same --remote-storage as before, even if it is unreachable",
            )
        return self.tiering

    async def check_store(self) -> None:
        """Once the metadata is loaded, raise ConfigError if the store is missing or foreign."""
        if self.tiering is None:
            check_needs_no_store(self.controller.image, self.node_id)
        else:
            await self.tiering.refuse_foreign_store()

    def _min_isr(self, topic: str) -> int:
        value = self.configs.topic_values(topic)["min.insync.replicas"]
        assert isinstance(value, int), value
        return value

    def _join(self, clock: Clock) -> None:
        """Set up as a cluster member; the metadata arrives later, from the quorum.

        Raises:
            DirectoriesError: the data folder belongs to another cluster.
        """
        from flowlog.broker.cluster.controller import ClusterController
        from flowlog.broker.raft.machine import Key
        from flowlog.broker.raft.quorum import Quorum
        from flowlog.broker.raft.quorum_state import StateFile

        directory = self.directory
        directory.settle_identity(directory.cluster_id)
        if (given := self.config.string("cluster.id")) not in ("", directory.cluster_id):
            directory.change_cluster_id(given)  # Only unused folders open with another id.
        snapshot_bytes = self.config.integer(SNAPSHOT_BYTES)
        kept = replace(KEPT, segment_bytes=snapshot_bytes)  # Only whole segments are deleted.
        self.stamp = FolderStamp(directory.files, self._metadata_folder)
        log = directory.get(TOPIC_ID, 0)
        is_recreated = log is None or log.has_damage
        has_partitions = any(stored.topic_id != TOPIC_ID for stored in directory.all())
        may_begin_cluster = not has_partitions or self.config.boolean(START_ANEW)
        if not may_begin_cluster and (log is None or is_recreated or not log.log_end_offset):
            self._report_lost_metadata()
        if log is None or is_recreated:
            log = self._recreate_metadata_log()
        log.config = kept
        log.segments.active.log.ensure_created()
        log.flush()  # Recovered records count in elections, so they must be durable.
        self._copy_cluster_id()
        if is_recreated and self.stamp.is_copy:
            self.stamp.mark_as_copy()  # The old stamp was set aside with the log.
        snapshots = SnapshotFolder(directory.files, log.directory)
        if snapshots.newest is not None and snapshots.newest.end_offset > log.log_end_offset:
            # Crashed before truncating.
            log.truncate_fully_and_start_at(snapshots.newest.end_offset)
        voters = {node: Address(*at) for node, at in self.config.voters.items()}
        servers = self.config.strings("controller.quorum.bootstrap.servers")
        self.quorum = Quorum(
            Key(self.node_id, decode_topic_id(directory.directory_id)),
            voters,
            log,
            StateFile(directory.files, log.directory),
            snapshots,
            snapshot_bytes=snapshot_bytes,
            cluster_id=directory.cluster_id,
            group_commit=self.group_commit,
            clock=clock,
            remember_voters=directory.remember_voters,
            bootstrap=[
                Address(server.host, server.port) for server in map(Endpoint.parse, servers)
            ],
            is_copy=self.stamp.is_copy,
            may_begin_cluster=may_begin_cluster,
            dialer=dialer_for(self.config, self.config.quorum_security),
            listener_name=next(
                iter(self.config.controller_names), self.config.quorum_listeners[0].quorum_name
            ),
        )
        self._check_voters(self.quorum, is_joining=bool(servers))
        if self.stamp.is_copy:
            logger.warning(
                "storage.copy: %s was copied or restored, or its permissions were changed. It may be"
                " out of date, so this node votes only once all other voters have answered. If one is"
                " lost for good, and this folder has all that this broker ever stored: stop this"
                " broker, remove %s, and start it again",
                directory.paths[0],
                self.stamp.path,
            )
        else:
            self.stamp.renew()
        directory.remember_voters(self.config.text(VOTERS) or "")
        image = MetadataImage()
        image.kraft_version = 0  # Until a record raises it, the configured voters apply.
        self._set_up(ClusterController(self.quorum, image))
        self.partitions.may_lead = False

    def change_cluster_id(self, cluster_id: str) -> None:
        """Replace a provisional id; see `raft.founding`. Raises OSError."""
        self.directory.change_cluster_id(cluster_id)
        self._copy_cluster_id()

    def _copy_cluster_id(self) -> None:
        """Keep the id beside the metadata log too, in case `meta.properties` is lost."""
        files = self.directory.files
        folder = self._metadata_folder
        if read_cluster_id(files, folder) != self.directory.cluster_id:
            write_cluster_id(files, folder, self.directory.cluster_id)

    def _check_voters(self, quorum: Quorum, *, is_joining: bool) -> None:
        """Raise ConfigError if this node would form a quorum apart from its cluster's."""
        path = self.directory.paths[0]
        given = self.config.voters
        identity = read_identity(self.directory.files, path) or {}
        # Voters that were removed may stay in the list. A copy cannot know if they came back.
        has_shrunk = not self.stamp.is_copy and set(map(str, given)) <= known_voter_ids(identity)
        if len(given) > 1 and quorum.machine.is_alone and not has_shrunk:
            raise ConfigError(
                f"the data in {path} is from a single broker or an only voter, which would lead"
                " alone and ignore the other voters",
                hint="if this broker is the only voter, list only it in --voters and let others"
                " --join. If it is a backup from before the cluster grew, start with an empty folder",
            )
        stored = identity.get(VOTERS, "")
        is_static = stored and quorum.log.log_end_offset and not (is_joining or quorum.voters)
        if is_static and BrokerConfig({VOTERS: stored}).voters.keys() != given.keys():
            raise ConfigError(
                f"the data in {path} belongs to the voters {stored}: another list could split the cluster",
                hint="start with those voters, or with --join; flowlog cluster quorum changes them",
            )

    def _report_lost_metadata(self) -> None:
        """Report that this folder has partitions, but a damaged or empty metadata log.

        A new cluster would not know the partitions here. Raises if no other voter is known.
        """
        problem = (
            f"{self.directory.paths[0]} has partitions, but its metadata log is damaged or empty"
        )
        remedy = (
            f"restore {self._metadata_folder} from a backup, or start once with -X {START_ANEW}=true"
            " to begin a cluster without topics"
        )
        if self.config.voters.keys() == {self.node_id}:
            raise DirectoriesError(
                problem,
                hint=f"if other voters were added, --join one that runs. Otherwise {remedy}",
            )
        logger.warning(
            "storage.damage: %s. This broker waits for a voter that has the metadata. If all have"
            " lost it, %s",
            problem,
            remedy,
        )

    def _recreate_metadata_log(self) -> PartitionLog:
        """Create an empty metadata log, to be filled by replication. The node is then `is_new`."""
        if self.directory.has(TOPIC_ID, 0):
            aside = self.directory.set_aside(TOPIC_ID, 0)
            logger.error(
                "storage.damage: the metadata log is damaged: it is fetched again from the other "
                "brokers; the damaged log is kept as %s",
                aside,
            )
        return self.directory.create(TOPIC, TOPIC_ID, 0, KEPT)

    def why_not_joinable(self) -> str:
        """What keeps this standalone broker from reopening as a cluster; empty if nothing does."""
        config = self.config
        directory = self.directory
        if config.boolean(START_ANEW) or config.boolean(RESTORE):
            return f"it runs with {START_ANEW} or {RESTORE}, which are for one start only"
        if any((own.advertised or own.bound).is_wildcard for own in config.listeners.values()):
            return "it listens on every address, and has no --advertise"
        try:
            for listener in (config.quorum_security, config.client_listeners[0].security):
                dialer_for(config, listener)
        except ConfigError as error:
            return str(error)
        if self.stamp.is_copy:
            return "its folder was copied or restored, and may be an old backup of a cluster's first broker"
        if any(status.is_offline for status in directory.statuses()):
            return "one of its data folders is offline"
        if directory.files.free_bytes(directory.paths[0]) < FREE_BYTES_MIN:
            return "its disk is full"
        return ""

    def open_partitions(self) -> None:
        """Once metadata is loaded, open the local partitions and set aside stray logs."""
        if not self.config.boolean(START_ANEW):
            self._check_unreplicated_partitions(self.controller.image)
        reconcile_logs(self.controller.image, self.directory)
        self.partitions.open_all()
        if self.stamp.is_copy:
            self._distrust_replicas(self.controller.image)
        self._is_joining = False
        self._maybe_warn_of_min_isr()

    def _distrust_replicas(self, image: MetadataImage) -> None:
        """The folder is a copy: mark its replicas, unless it is from the broker's last shutdown."""
        before = image.brokers.get(self.node_id)
        if before is not None and before.epoch == self.directory.previous_broker_epoch:
            return
        unreplicated = []
        for replica in self.partitions.followed.values():
            replica.is_copy = replica.log.log_end_offset > 0
            if len(image.topics_by_id[replica.topic_id].partitions[replica.index].replicas) == 1:
                unreplicated.append(replica.log.name)
        self.partitions.unreplicated_copies = unreplicated
        if unreplicated:
            logger.error(
                "storage.copy: %d partition(s), such as %s, have no other replica. Records that were"
                " written to them after this copy was made are lost, and their offsets are reused",
                len(unreplicated),
                unreplicated[0],
            )

    def _maybe_warn_of_min_isr(self) -> None:
        """The cluster keeps the value of its first start, because all brokers must agree on it."""
        own = self.config.properties.get(MIN_ISR)
        shared = self.controller.image.overrides(ResourceType.BROKER, "").get(MIN_ISR, own)
        if own is not None and own != shared:
            logger.warning(
                "the cluster's %s=%s overrides this broker's %s. To change it: flowlog cluster set %s=%s",
                MIN_ISR,
                shared,
                own,
                MIN_ISR,
                own,
            )

    def _check_unreplicated_partitions(self, image: MetadataImage) -> None:
        """Raise ConfigError if the broker last used another folder, with a partition's only complete replica."""
        before = image.brokers.get(self.node_id)
        directory = self.directory
        missing = {
            f"{topic.name}-{partition.index}": partition.directories[
                partition.replicas.index(self.node_id)
            ]
            for topic in image.topics.values()
            for partition in topic.partitions
            if partition.depends_on(self.node_id, image.brokers)
            and not directory.has(topic.topic_id, partition.index)
        }
        # Once the broker is unregistered, only its partitions tell which folders it had.
        known = missing.values() if before is None else before.directories
        used = {folder_id for folder_id in known if folder_id.int >= RESERVED_DIRECTORIES}
        if missing and used and used.isdisjoint(directory.directory_ids):
            raise ConfigError(
                f"{directory.paths[0]} is not the folder that broker {self.node_id} last used, which"
                f" had the only complete replica of {len(missing)} partition(s), such as {min(missing)}",
                hint="mount or specify that folder. If that is lost, start once with"
                f" -X {START_ANEW}=true: these partitions then keep only what other brokers had copied",
            )

    def _load_image(self, log: PartitionMetadataLog) -> MetadataImage:
        """Replay the metadata log, and check that it belongs to this broker.

        Raises:
            ConfigError: it is another broker's, or empty where there are logs of topics.
        """
        directory = self.directory
        image = log.load()
        if image.brokers and self.node_id not in image.brokers:
            known = min(image.brokers)
            raise ConfigError(
                f"the metadata log belongs to broker {known}, but this one has node.id={self.node_id}",
                hint=f"start with --node-id {known}",
            )
        if log.is_empty and len(directory.log_keys()) > 1 and not self.config.boolean(START_ANEW):
            raise refusal(
                f"the metadata log in {directory.paths[0]} is empty, but topic logs exist",
                "restore its folder from a backup",
                directory.paths,
            )
        directory.settle_identity(log.read_cluster_id() or directory.cluster_id)
        self._lead(log, image)
        return image

    def _lead(self, log: PartitionMetadataLog, image: MetadataImage) -> None:
        """Begin a new epoch; in a new cluster, write the feature levels. Raises StorageError."""
        image.offset = log.begin_epoch()
        if METADATA_VERSION not in image.features:
            first_ids = first_producer_ids(image, self.node_id, self.clock.now_ms())
            self._write(log, image, [*newest_levels(), first_ids])
        log.keep_cluster_id(self.directory.cluster_id)

    def _restore_topics(self, log: PartitionMetadataLog, image: MetadataImage) -> None:
        """Recreate topics from the logs that were set aside."""
        strays = {
            key: stray.identity.topic
            for key, stray in self.directory.strays().items()
            if key[0] not in self.directory.reserved
        }
        internal = [topic.as_new(self.config) for topic in COORDINATOR_TOPICS]
        records = decide_restored_topics(image, strays, internal, self.node_id)
        if records:
            self._write(log, image, records)
            names = [record.name for record in records if isinstance(record, TopicRecord)]
            logger.warning(
                "restored %d topic(s); their settings are lost, and they keep all records: %s",
                len(names),
                ", ".join(names),
            )

    def _restore_partitions(self, log: PartitionMetadataLog, image: MetadataImage) -> None:
        """Serve the partitions that were added after this copy of the metadata was made."""
        found = [(stored.topic_id, stored.partition) for stored in self.directory.all()]
        found += [
            key
            for key, stray in self.directory.strays().items()
            if stray.identity.partition == key[1]
        ]
        if records := decide_restored_partitions(image, found, self.node_id):
            self._write(log, image, records)
            logger.warning(
                "restored %d partition(s) that the metadata lacked; check the settings of: %s",
                len(records),
                ", ".join(sorted({image.topics_by_id[record.topic_id].name for record in records})),
            )

    def _skip_used_producer_ids(self, log: PartitionMetadataLog, image: MetadataImage) -> None:
        """Skip producer ids found in the logs, which stale metadata would allocate again.

        The new producer's first batches would pass for duplicates of the old one's, and be lost.
        """
        used = (entry.producer_id for stored in self.directory.all() for entry in stored.producers)
        last_id = max(used, default=-1)
        if last_id >= image.next_producer_id:
            logger.warning(
                "producer ids up to %d are in use, but the metadata has no record of them", last_id
            )
            next_id = last_id + 1 + SILENT_PRODUCERS
            self._write(log, image, [producer_ids_record(image, self.node_id, next_id)])

    def _raise_leader_epochs(self, log: PartitionMetadataLog, image: MetadataImage) -> None:
        """Bump leader epochs where records may have been lost, as an unclean election does.

        The lost offsets are reused. A consumer that stayed connected sees the new epoch, queries
        the end offset of its old one, and rewinds to it (KIP-320). Both the metadata and the log
        may have lost the consumer's epoch, so the new one is at least the time in minutes.
        """
        is_after_loss = self.config.boolean(START_ANEW) or self.config.boolean(RESTORE)
        minutes = self.clock.now_ms() // 60_000
        records = []
        for partition in self.partitions:
            if partition.topic in INTERNAL_TOPICS:
                continue
            known = max(partition.leader_epoch, partition.log.epochs.latest_epoch)
            if is_after_loss or known > partition.leader_epoch:
                partition.leader_epoch = epoch = max(known + 1, minutes)
                topic = image.topics[partition.topic]
                old = partition_record(topic, topic.partitions[partition.index])
                records.append(
                    structs.replace(
                        old, leader_epoch=epoch, partition_epoch=old.partition_epoch + 1
                    )
                )
        if records:
            self._write(log, image, records)

    def _write(
        self, log: PartitionMetadataLog, image: MetadataImage, records: Sequence[MetadataRecord]
    ) -> None:
        log.append_now(records)
        for record in records:
            image.apply(record)

    @classmethod
    async def open(
        cls, config: BrokerConfig, clock: Clock, *, files: FileSystem | None = None
    ) -> Node:
        """Open the data folders of `config`, recovering from a crash if needed.

        `files` replaces the operating system's file system.

        Raises:
            FlowlogError: the folder is another node's, in use, or newer than this flowlog.
            StorageError: the folder cannot be read or written.
        """
        if config.voters and config.boolean(RESTORE):
            raise ConfigError(f"{RESTORE} works only on a single broker", hint="remove it")
        try:
            return await anyio.to_thread.run_sync(cls._open, config, clock, files)
        except DirectoriesError as error:
            if config.voters and error.cluster_hint:
                error.hint = error.cluster_hint
                error.try_command = ""
            raise

    @classmethod
    def _open(cls, config: BrokerConfig, clock: Clock, files: FileSystem | None) -> Node:
        starts_anew = config.boolean(START_ANEW)
        if starts_anew:
            logger.warning("%s is for one start only: remove it afterwards", START_ANEW)
        for path in config.data_dirs:
            check_recovery_finished(files or OsFiles(), os.path.abspath(path))
            check_formats(files or OsFiles(), os.path.abspath(path))
            check_metadata_formats(files or OsFiles(), os.path.abspath(path))
        for path in config.data_dirs:
            Reserve(files or OsFiles(), os.path.abspath(path)).give_up_if_full()
        plan = descriptors.plan(descriptors.descriptor_limit(), len(config.data_dirs))
        required_id = config.string("cluster.id") or None
        new_id = None
        if config.voters:
            from flowlog.broker.cluster.folder_ids import ids_to_open_with

            required_id, new_id = ids_to_open_with(config, files or OsFiles())
        directory = LogManager.open(
            config.data_dirs,
            node_id=config.integer("node.id"),
            cluster_id=required_id,
            new_cluster_id=new_id,
            files=files,
            clock=clock,
            free_bytes_floor=config.integer("log.dir.free.bytes.floor"),
            starts_anew=starts_anew,
            open_files_max=plan.open_files_max,
        )
        try:
            return cls._load(config, clock, directory)
        except DirectoriesError:
            if not starts_anew:
                directory.close(clean=False)
                raise
            directory.set_aside(TOPIC_ID, 0)
            directory.close(clean=False)
        except BaseException:
            directory.close(clean=False)
            raise
        return cls._open(config, clock, files)  # Now there is no metadata log.

    @classmethod
    def _load(cls, config: BrokerConfig, clock: Clock, directory: LogManager) -> Node:
        """Create the node. Raises DirectoriesError, with both remedies, for damaged metadata."""
        try:
            return cls(config, clock, directory)
        except FlowlogError as error:
            if error.code != "METADATA_DAMAGED":
                raise
            folder = f"{directory.paths[0]}/{directory_name(TOPIC_ID, 0)}"
            paths = shlex.quote(",".join(directory.paths))
            refused = DirectoriesError(
                str(error),
                hint=f"nothing was changed. Restore {folder} from a backup of the last shutdown."
                " If there is none, start once as below: topics, records and committed offsets"
                " come back; topics' settings, quotas and feature levels do not. Then start"
                " normally",
                try_command=f"flowlog broker --data-dir {paths} -X {START_ANEW}=true -X {RESTORE}=true",
            )
            refused.code = error.code
            raise refused from error

    def close(self, broker_epoch: int = -1) -> None:
        """Flush everything and mark the folder clean; nothing may be appended any more."""
        if any(replica.is_copy for replica in self.partitions.followed.values()):
            broker_epoch = -1  # With this epoch the next start would trust them.
        if self._is_joining:  # The replicas are as they were: after a crash they may have holes.
            broker_epoch = self.directory.previous_broker_epoch
        self.partitions.note_high_watermarks()
        is_clean = not self._is_joining or broker_epoch >= 0
        self.directory.close(clean=is_clean, broker_epoch=broker_epoch)

    async def register(self, endpoints: tuple[BrokerEndpoint, ...]) -> None:
        """Register this broker and its addresses in the metadata.

        If the disk is full the old address stays: nothing on this broker reads it.
        """

        def decide(image: MetadataImage) -> list[MetadataRecord]:
            return [
                RegisterBrokerRecord(
                    broker_id=self.node_id,
                    incarnation_id=uuid4(),
                    broker_epoch=image.offset,
                    end_points=endpoints,
                    features=supported_features(has_store=self.tiering is not None),
                    rack=self.config.string("broker.rack") or None,
                    log_dirs=self.directory.directory_ids,
                ),
                BrokerRegistrationChangeRecord(self.node_id, image.offset, fenced=UNFENCE),
            ]

        try:
            await self.controller.change(decide)
        except UnknownOutcomeError:
            raise
        except StorageError as error:
            if error.errno not in NO_SPACE or self.node_id not in self.controller.image.brokers:
                raise
            logger.error(
                "storage.full: the disk of %s is completely full: only reads work. Remove other "
                "files from it so that topics can be deleted",
                self.directory.paths[0],
            )

    def expiry_ms(self) -> int:
        """The time to compare the ages of records with."""
        return self.expiry.at(now_ms=self.clock.now_ms(), monotonic_ms=self.clock.monotonic_ms())

    def log_config(self, topic: str) -> LogConfig:
        """The log settings in force for a topic."""
        values = self.configs.topic_values(topic)
        if values is not self._last_values:  # Topics usually share the same values.
            synced = {"flush.messages": 1} if self.config.syncs_writes else {}
            self._last_log_config = log_config({**values, **synced})
            self._last_values = values
        return self._last_log_config


def _expiry_time(directory: LogManager, clock: Clock) -> ExpiryTime:
    """Resume expiry time from the data folder's last use: the clock may have gone wrong since."""
    expiry = ExpiryTime()
    now_ms = clock.now_ms()
    monotonic_ms = clock.monotonic_ms()
    if used_ms := directory.trusted_time_ms(now_ms):
        expiry.at(now_ms=used_ms, monotonic_ms=monotonic_ms)
    trusted_time_ms = expiry.at(now_ms=now_ms, monotonic_ms=monotonic_ms)
    if trusted_time_ms != now_ms:
        directory.note_clock_ahead(trusted_time_ms=trusted_time_ms, now_ms=now_ms)
    return expiry
