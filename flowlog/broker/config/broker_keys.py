"""The settings of a broker, with Kafka's names and defaults, and flowlog's own few.

Only keys that the broker acts on are here; any other is an error with a suggestion.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from .keys import INT_MAX, LONG_MAX, ConfigKey, ConfigType, table
from .topic_keys import TOPIC_KEYS


def _bounded(
    name: str, unit: str, doc: str, *, default: int, low: int, high: int
) -> tuple[ConfigKey, ConfigKey, ConfigKey]:
    """A setting that groups may have of their own, and the bounds that the broker sets them."""

    def key(prefix: str, default: int, doc: str) -> ConfigKey:
        return ConfigKey(
            f"group.share.{prefix}{name}", ConfigType.INT, str(default), f"{doc}{unit}.", low=1
        )

    return (
        key("", default, doc),
        key("min.", low, f"The least that a share group may set as {name}"),
        key("max.", high, f"The most that a share group may set as {name}"),
    )


RACK_AWARE: Final = "org.apache.kafka.common.replica.RackAwareReplicaSelector"

SHARE_KEYS: Final = (
    ConfigKey(
        "group.share.max.size",
        ConfigType.INT,
        "200",
        "The most members of a share group.",
        low=1,
        high=1000,
    ),
    ConfigKey(
        "group.share.assignors",
        ConfigType.LIST,
        "simple",
        "How partitions are shared out among a share group's members.",
        choices=("simple",),
    ),
    *_bounded(
        "session.timeout.ms",
        ", in milliseconds",
        "Silence after which a member of a share group is removed",
        default=45_000,
        low=45_000,
        high=60_000,
    ),
    *_bounded(
        "heartbeat.interval.ms",
        ", in milliseconds",
        "How often members of a share group report",
        default=5_000,
        low=5_000,
        high=15_000,
    ),
    *_bounded(
        "record.lock.duration.ms",
        ", in milliseconds",
        "How long a record that was delivered is kept from the others",
        default=30_000,
        low=15_000,
        high=60_000,
    ),
    *_bounded(
        "delivery.count.limit",
        "",
        "How often a record is delivered at the most",
        default=5,
        low=2,
        high=10,
    ),
    *_bounded(
        "partition.max.record.locks",
        "",
        "The most records of a partition that may be locked, or known apart, at once",
        default=2_000,
        low=100,
        high=4_000,
    ),
    ConfigKey(
        "group.share.max.share.sessions",
        ConfigType.INT,
        "2000",
        "The most share sessions that the broker keeps.",
        low=1,
    ),
    ConfigKey(
        "share.coordinator.state.topic.num.partitions",
        ConfigType.INT,
        "50",
        "Partitions of the topic that keeps share groups' progress; fixed once it exists.",
        low=1,
    ),
    ConfigKey(
        "share.coordinator.state.topic.segment.bytes",
        ConfigType.INT,
        "104857600",
        "Segment size of the topic that keeps share groups' progress, in bytes.",
        low=1,
        high=INT_MAX,
    ),
    ConfigKey(
        "share.coordinator.state.topic.replication.factor",
        ConfigType.SHORT,
        "1",
        "Replicas of the topic that keeps share groups' progress.",
        low=1,
    ),
    ConfigKey(
        "share.coordinator.state.topic.min.isr",
        ConfigType.SHORT,
        "1",
        "Replicas that must have a record of a share group's progress before it counts.",
        low=1,
    ),
    ConfigKey(
        "share.coordinator.snapshot.update.records.per.snapshot",
        ConfigType.INT,
        "500",
        "Changes of a share partition's state that are written between two whole states.",
        low=0,
        high=500,
    ),
    ConfigKey(
        "share.coordinator.state.topic.prune.interval.ms",
        ConfigType.INT,
        "300000",
        "How often what has been superseded of share groups' progress is deleted.",
        low=1,
    ),
    ConfigKey(
        "share.coordinator.cold.partition.snapshot.interval.ms",
        ConfigType.INT,
        "300000",
        "Age at which the whole state of a quiet share partition is written again, so that what "
        "comes before it can be deleted, in milliseconds.",
        low=1,
    ),
)


TRANSACTION_KEYS: Final = (
    ConfigKey(
        "transaction.max.timeout.ms",
        ConfigType.INT,
        "900000",
        "The longest time that a producer may ask for a transaction to take, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "transactional.id.expiration.ms",
        ConfigType.INT,
        "604800000",
        "Idle time after which a transactional id is forgotten, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "transaction.remove.expired.transaction.cleanup.interval.ms",
        ConfigType.INT,
        "3600000",
        "How often transactional ids are looked through for idle ones, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "transaction.partition.verification.enable",
        ConfigType.BOOLEAN,
        "true",
        "Whether a transaction's first write to a partition is held against its coordinator.",
    ),
    ConfigKey(
        "transaction.state.log.num.partitions",
        ConfigType.INT,
        "50",
        "Partitions of the topic that keeps transactions; fixed once it exists.",
        low=1,
    ),
    ConfigKey(
        "transaction.state.log.segment.bytes",
        ConfigType.INT,
        "104857600",
        "Segment size of the topic that keeps transactions, in bytes.",
        low=1,
        high=INT_MAX,
    ),
    ConfigKey(
        "transaction.state.log.replication.factor",
        ConfigType.SHORT,
        "1",
        "Replicas of the topic that keeps transactions.",
        low=1,
    ),
    ConfigKey(
        "transaction.state.log.min.isr",
        ConfigType.INT,
        "1",
        "Replicas that must have a transaction's record before it counts.",
        low=1,
    ),
)


def _topic_defaults() -> Iterator[ConfigKey]:
    """Each topic setting under its broker-wide name: what topics without an own value get."""
    for key in TOPIC_KEYS.values():
        if not key.broker_key:
            continue
        yield ConfigKey(
            key.broker_key,
            key.type,
            key.default,
            f"Default of {key.name} for topics without their own. {key.doc}",
            low=key.low,
            high=key.high,
            choices=key.choices,
            dynamic=True,
        )


_OWN = [
    ConfigKey("node.id", ConfigType.INT, "1", "This node's number in the cluster.", low=0),
    ConfigKey(
        "listeners",
        ConfigType.LIST,
        "PLAINTEXT://127.0.0.1:9092",
        "Where the broker listens: PLAINTEXT://host:port; port 0 takes a free one.",
    ),
    ConfigKey(
        "advertised.listeners",
        ConfigType.LIST,
        None,
        "The address that clients are told; when not given the one that they came in by.",
    ),
    ConfigKey(
        "controller.quorum.voters",
        ConfigType.LIST,
        "",
        "The nodes that keep the cluster's metadata, as 1@host:port,2@host:port,3@host:port; the "
        "same list for all. Empty: this broker is a cluster of its own.",
    ),
    ConfigKey(
        "controller.quorum.bootstrap.servers",
        ConfigType.LIST,
        "",
        "Nodes of a cluster that this broker joins, as host:port: they say who keeps the metadata.",
    ),
    ConfigKey(
        "broker.session.timeout.ms",
        ConfigType.INT,
        "4000",
        "After so long without a sign of life others lead a broker's partitions.",
        low=1,
    ),
    ConfigKey(
        "replica.lag.time.max.ms",
        ConfigType.LONG,
        "30000",
        "A follower that has not caught up for so long is not in sync any more.",
        low=1,
    ),
    *(
        ConfigKey(
            f"{side}.replication.throttled.rate",
            ConfigType.LONG,
            str(LONG_MAX),
            f"Bytes a second that this broker {verb} for replicas that are not in sync, where their "
            f"topic lists it in {side}.replication.throttled.replicas.",
            low=0,
            dynamic=True,
        )
        for side, verb in (("leader", "sends"), ("follower", "fetches"))
    ),
    ConfigKey(
        "auto.leader.rebalance.enable",
        ConfigType.BOOLEAN,
        "true",
        "Whether the controller gives partitions back to the first of their replicas.",
    ),
    ConfigKey(
        "leader.imbalance.check.interval.seconds",
        ConfigType.LONG,
        "300",
        "How often partitions go back to the first of their replicas.",
        low=1,
    ),
    ConfigKey("log.dirs", ConfigType.LIST, "flowlog-data", "The folders that hold the data."),
    ConfigKey(
        "log.dirs.start.anew",
        ConfigType.BOOLEAN,
        "false",
        "flowlog's own, for one start: begin anew what is missing in log.dirs, be it the metadata "
        "log or partitions, and keep logs that do not belong there as ...-stray.",
    ),
    ConfigKey(
        "log.stray.restore",
        ConfigType.BOOLEAN,
        "false",
        "flowlog's own, for one start: restore topics from the logs that are kept as ...-stray.",
    ),
    ConfigKey(
        "log.dir.free.bytes.floor",
        ConfigType.LONG,
        "-1",
        "flowlog's own: free bytes that clients' records may not fill, so that offsets, metadata "
        "and a recovery still can; -1 is 1% of the file system, at most 64 MiB.",
        low=-1,
    ),
    ConfigKey("cluster.id", ConfigType.STRING, "", "The cluster's id; generated when left empty."),
    ConfigKey("broker.rack", ConfigType.STRING, "", "The rack that this broker stands in."),
    ConfigKey(
        "replica.selector.class",
        ConfigType.STRING,
        "",
        "Which replica consumers read from. Empty: the leader. "
        "org.apache.kafka.common.replica.RackAwareReplicaSelector: one in the rack that they name.",
        choices=("", RACK_AWARE),
    ),
    ConfigKey(
        "num.partitions", ConfigType.INT, "1", "Default partition count of new topics.", low=1
    ),
    ConfigKey(
        "default.replication.factor",
        ConfigType.INT,
        "1",
        "Default replication factor of new topics.",
        low=1,
    ),
    ConfigKey(
        "auto.create.topics.enable",
        ConfigType.BOOLEAN,
        "true",
        "Whether a request for an unknown topic creates it.",
    ),
    ConfigKey("delete.topic.enable", ConfigType.BOOLEAN, "true", "Whether topics can be deleted."),
    ConfigKey(
        "log.retention.minutes",
        ConfigType.INT,
        None,
        "Retention in minutes; log.retention.ms goes first.",
    ),
    ConfigKey(
        "log.retention.hours",
        ConfigType.INT,
        "168",
        "Retention in hours; log.retention.minutes goes first.",
    ),
    ConfigKey(
        "log.roll.hours",
        ConfigType.INT,
        "168",
        "Segment age in hours; log.roll.ms goes first.",
        low=1,
    ),
    ConfigKey(
        "log.retention.check.interval.ms",
        ConfigType.LONG,
        "300000",
        "How often retention looks for old segments, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "log.flush.offset.checkpoint.interval.ms",
        ConfigType.INT,
        "60000",
        "How often the recovery points are written down, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "durability",
        ConfigType.STRING,
        "replicated",
        "When an acknowledgement may leave: replicated (as Kafka) or fsync (once the disks of a "
        "majority of the replicas have it).",
        choices=("replicated", "fsync"),
    ),
    ConfigKey(
        "producer.id.expiration.ms",
        ConfigType.INT,
        "86400000",
        "Idle time after which a producer's sequence numbers are forgotten, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "socket.request.max.bytes",
        ConfigType.INT,
        "104857600",
        "The largest request, in bytes.",
        low=1,
    ),
    ConfigKey(
        "queued.max.request.bytes",
        ConfigType.LONG,
        "268435456",
        "Bytes of large requests that may be in memory at once; clients that send more have to "
        "wait. -1, which is Kafka's default, is no limit.",
        low=-1,
    ),
    ConfigKey(
        "connections.max.idle.ms",
        ConfigType.LONG,
        "600000",
        "Idle time after which a connection is closed, and the longest that a fetch waits for "
        "records, in milliseconds.",
    ),
    ConfigKey(
        "max.connections",
        ConfigType.INT,
        str(INT_MAX),
        "The most connections at one time; never more than the open files that the system allows "
        "(ulimit -n), less those for the logs.",
        low=1,
    ),
    ConfigKey(
        "max.connections.per.ip",
        ConfigType.INT,
        str(INT_MAX),
        "The most connections from one address; never more than nine tenths of all, so that others "
        "get in.",
        low=1,
    ),
    ConfigKey(
        "fetch.max.bytes",
        ConfigType.INT,
        "57671680",
        "The most bytes that one fetch is answered with.",
        low=1024,
    ),
    ConfigKey(
        "log.cleaner.enable",
        ConfigType.BOOLEAN,
        "true",
        "Whether topics with cleanup.policy=compact are compacted.",
    ),
    ConfigKey(
        "log.cleaner.backoff.ms",
        ConfigType.LONG,
        "15000",
        "Time between two looks for logs that need compaction, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "log.cleaner.dedupe.buffer.size",
        ConfigType.LONG,
        "134217728",
        "Memory for the keys of one compaction, in bytes; more keys take several rounds.",
        low=1,
    ),
    ConfigKey(
        "log.cleaner.io.max.bytes.per.second",
        ConfigType.DOUBLE,
        "1.7976931348623157E308",
        "The most that compaction reads and writes in a second.",
        low=1024,
    ),
    ConfigKey(
        "max.incremental.fetch.session.cache.slots",
        ConfigType.INT,
        "1000",
        "The most fetch sessions at one time; other clients name their partitions in each fetch.",
        low=0,
    ),
    ConfigKey(
        "metadata.log.max.record.bytes.between.snapshots",
        ConfigType.LONG,
        "20971520",
        "In a cluster: after so many bytes of changes the metadata is written down as a whole, and "
        "older records go.",
        low=1,
    ),
    ConfigKey(
        "offsets.topic.num.partitions",
        ConfigType.INT,
        "50",
        "Partitions of the topic that keeps group offsets; fixed once it exists.",
        low=1,
    ),
    ConfigKey(
        "offsets.topic.segment.bytes",
        ConfigType.INT,
        "104857600",
        "Segment size of the topic that keeps group offsets, in bytes.",
        low=1,
    ),
    ConfigKey(
        "offsets.topic.replication.factor",
        ConfigType.SHORT,
        "1",
        "Replicas of the topic that keeps group offsets.",
        low=1,
    ),
    ConfigKey(
        "offsets.retention.minutes",
        ConfigType.INT,
        "10080",
        "How long an empty group's offsets are kept, in minutes.",
        low=1,
    ),
    ConfigKey(
        "offsets.retention.check.interval.ms",
        ConfigType.LONG,
        "600000",
        "How often expired offsets are looked for, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "offset.metadata.max.bytes",
        ConfigType.INT,
        "4096",
        "The longest text that a committed offset may carry, in bytes.",
    ),
    ConfigKey(
        "group.initial.rebalance.delay.ms",
        ConfigType.INT,
        "3000",
        "How long a new group waits for more members, in milliseconds.",
        low=0,
    ),
    ConfigKey(
        "group.min.session.timeout.ms",
        ConfigType.INT,
        "6000",
        "The shortest session timeout that a member may ask for, in milliseconds.",
    ),
    ConfigKey(
        "group.max.session.timeout.ms",
        ConfigType.INT,
        "1800000",
        "The longest session timeout that a member may ask for, in milliseconds.",
    ),
    ConfigKey(
        "group.max.size", ConfigType.INT, str(INT_MAX), "The most members of a group.", low=1
    ),
    ConfigKey(
        "group.consumer.max.size",
        ConfigType.INT,
        str(INT_MAX),
        "The most members of a new-protocol group.",
        low=1,
    ),
    ConfigKey(
        "group.consumer.assignors",
        ConfigType.LIST,
        "uniform,range,flowlog",
        "The assignors that new-protocol groups may ask for; the first is for those that do not.",
        choices=("uniform", "range", "flowlog"),
    ),
    ConfigKey(
        "group.consumer.migration.policy",
        ConfigType.STRING,
        "bidirectional",
        "Which way a group with members may change between the classic and the new protocol.",
        choices=("disabled", "downgrade", "upgrade", "bidirectional"),
    ),
    ConfigKey(
        "group.consumer.session.timeout.ms",
        ConfigType.INT,
        "45000",
        "Silence after which a member of a new-protocol group is removed, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "group.consumer.min.session.timeout.ms",
        ConfigType.INT,
        "1000",
        "The least that a group may set for its session timeout, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "group.consumer.max.session.timeout.ms",
        ConfigType.INT,
        "60000",
        "The most that a group may set for its session timeout, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "group.consumer.heartbeat.interval.ms",
        ConfigType.INT,
        "5000",
        "How often members of a new-protocol group report, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "group.consumer.min.heartbeat.interval.ms",
        ConfigType.INT,
        "100",
        "The least that a group may set for its heartbeat interval, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "group.consumer.max.heartbeat.interval.ms",
        ConfigType.INT,
        "15000",
        "The most that a group may set for its heartbeat interval, in milliseconds.",
        low=1,
    ),
]

BROKER_KEYS: Final[Mapping[str, ConfigKey]] = table(
    [*_OWN, *TRANSACTION_KEYS, *SHARE_KEYS, *_topic_defaults()]
)
