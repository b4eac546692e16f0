"""The settings of a broker, with Kafka's names and defaults, and flowlog's own few.

Kafka's other settings are in `unused_keys`; any name beyond those is an error with a suggestion.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from .acl_keys import ACL_KEYS
from .keys import INT_MAX, LONG_MAX, ConfigKey, ConfigType, table
from .security_keys import SECURITY_KEYS
from .tiering_keys import TIERING_KEYS
from .topic_keys import TOPIC_KEYS


def _bounded(
    name: str, unit: str, doc: str, *, default: int, low: int, high: int
) -> tuple[ConfigKey, ConfigKey, ConfigKey]:
    """A setting that share groups can override, and the keys for its minimum and maximum."""

    def key(prefix: str, default: int, doc: str) -> ConfigKey:
        return ConfigKey(
            f"group.share.{prefix}{name}", ConfigType.INT, str(default), f"{doc}{unit}.", low=1
        )

    return (
        key("", default, doc),
        key("min.", low, f"Minimum {name} that a share group may set"),
        key("max.", high, f"Maximum {name} that a share group may set"),
    )


RACK_AWARE: Final = "org.apache.kafka.common.replica.RackAwareReplicaSelector"

SHARE_KEYS: Final = (
    ConfigKey(
        "group.share.max.size",
        ConfigType.INT,
        "200",
        "Maximum size of a share group.",
        low=1,
        high=1000,
    ),
    ConfigKey(
        "group.share.assignors",
        ConfigType.LIST,
        "simple",
        "The assignor for share groups.",
        choices=("simple",),
    ),
    *_bounded(
        "session.timeout.ms",
        ", in milliseconds",
        "Session timeout for members of a share group",
        default=45_000,
        low=45_000,
        high=60_000,
    ),
    *_bounded(
        "heartbeat.interval.ms",
        ", in milliseconds",
        "Heartbeat interval for members of a share group",
        default=5_000,
        low=5_000,
        high=15_000,
    ),
    *_bounded(
        "record.lock.duration.ms",
        ", in milliseconds",
        "How long a delivered record stays locked for its consumer",
        default=30_000,
        low=15_000,
        high=60_000,
    ),
    *_bounded(
        "delivery.count.limit",
        "",
        "Maximum number of delivery attempts for a record",
        default=5,
        low=2,
        high=10,
    ),
    *_bounded(
        "partition.max.record.locks",
        "",
        "Maximum number of in-flight records (locked or tracked) per partition",
        default=2_000,
        low=100,
        high=4_000,
    ),
    ConfigKey(
        "group.share.max.share.sessions",
        ConfigType.INT,
        "2000",
        "Maximum number of share sessions that the broker keeps.",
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
        "Replicas that must have a share state record before it is committed.",
        low=1,
    ),
    ConfigKey(
        "share.coordinator.snapshot.update.records.per.snapshot",
        ConfigType.INT,
        "500",
        "Number of share state updates written between two snapshots.",
        low=0,
        high=500,
    ),
    ConfigKey(
        "share.coordinator.state.topic.prune.interval.ms",
        ConfigType.INT,
        "300000",
        "How often obsolete share state records are deleted.",
        low=1,
    ),
    ConfigKey(
        "share.coordinator.cold.partition.snapshot.interval.ms",
        ConfigType.INT,
        "300000",
        "Age at which an idle share partition gets a new snapshot, so that older records can be "
        "deleted, in milliseconds.",
        low=1,
    ),
)


TRANSACTION_KEYS: Final = (
    ConfigKey(
        "transaction.max.timeout.ms",
        ConfigType.INT,
        "900000",
        "Maximum transaction timeout that a producer may request, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "transactional.id.expiration.ms",
        ConfigType.INT,
        "604800000",
        "Idle time after which a transactional id expires, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "transaction.remove.expired.transaction.cleanup.interval.ms",
        ConfigType.INT,
        "3600000",
        "How often to check for expired transactional ids, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "transaction.partition.verification.enable",
        ConfigType.BOOLEAN,
        "true",
        "Whether a transaction's first write to a partition is verified with its coordinator.",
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
        "4194304",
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
        "Replicas that must have a transaction state record before it is committed.",
        low=1,
    ),
)


def _topic_defaults() -> Iterator[ConfigKey]:
    """The broker-wide default of each topic setting."""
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
            pattern=key.pattern,
            dynamic=True,
        )


_OWN = [
    ConfigKey("node.id", ConfigType.INT, "1", "This node's id in the cluster.", low=0),
    ConfigKey(
        "broker.id",
        ConfigType.INT,
        "-1",
        "Another name for node.id, which takes precedence.",
        low=-1,
    ),
    ConfigKey(
        "process.roles",
        ConfigType.LIST,
        None,
        "Must include broker: every node serves clients. Without controller, a cluster to join must be given.",
        choices=("broker", "controller"),
    ),
    ConfigKey(
        "controller.listener.names",
        ConfigType.LIST,
        None,
        "Listeners for the metadata quorum only; this node connects to others by the first. Without"
        " any, the quorum uses the inter-broker listener.",
    ),
    ConfigKey(
        "listener.security.protocol.map",
        ConfigType.LIST,
        None,
        "The protocol of each listener name, as NAME:PROTOCOL: PLAINTEXT, SSL, SASL_PLAINTEXT or"
        " SASL_SSL. A listener that is named after its protocol needs no entry.",
        pattern=r"[^:]+:[^:]+",
    ),
    ConfigKey(
        "inter.broker.listener.name",
        ConfigType.STRING,
        None,
        "The listener for traffic between brokers; by default PLAINTEXT, or else the first one.",
    ),
    ConfigKey(
        "listeners",
        ConfigType.LIST,
        "PLAINTEXT://127.0.0.1:9092",
        "Where the broker listens, as NAME://host:port. No host means every address if clients must"
        " authenticate, else 127.0.0.1. Port 0 takes a free one.",
    ),
    ConfigKey(
        "advertised.listeners",
        ConfigType.LIST,
        None,
        "The address that each listener's clients are told; by default, the one they connected to.",
    ),
    ConfigKey(
        "controller.quorum.voters",
        ConfigType.LIST,
        "",
        "The voters of the metadata quorum, as 1@host:port,2@host:port,3@host:port; the same list"
        " on all nodes. Empty: a standalone broker.",
    ),
    ConfigKey(
        "controller.quorum.bootstrap.servers",
        ConfigType.LIST,
        "",
        "Nodes of the cluster to join, as host:port; used to discover the metadata quorum."
        " It replaces voters from a source of lower precedence, as --join does those of a file.",
    ),
    ConfigKey(
        "broker.session.timeout.ms",
        ConfigType.INT,
        "4000",
        "Time without a heartbeat after which a broker's partitions get new leaders. A follower "
        "that holds up writes leaves the in-sync replicas after this long without a fetch.",
        low=1,
    ),
    ConfigKey(
        "replica.lag.time.max.ms",
        ConfigType.LONG,
        "30000",
        "A follower that has not caught up for this long leaves the in-sync replicas.",
        low=1,
    ),
    ConfigKey(
        "replica.fetch.max.bytes",
        ConfigType.INT,
        "4194304",
        "Bytes of one partition that a follower fetches at once; a larger batch still arrives.",
        low=1,
    ),
    ConfigKey(
        "replica.fetch.response.max.bytes",
        ConfigType.INT,
        "10485760",
        "Bytes of all partitions that a follower fetches at once; a larger batch still arrives.",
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
        "Whether the controller moves leadership back to the preferred replicas.",
    ),
    ConfigKey(
        "leader.imbalance.check.interval.seconds",
        ConfigType.LONG,
        "300",
        "How often leadership moves back to the preferred replicas.",
        low=1,
    ),
    ConfigKey(
        "log.dirs",
        ConfigType.LIST,
        "flowlog-data",
        "The folders that hold the data; ~ is the home directory.",
    ),
    ConfigKey(
        "log.dir", ConfigType.LIST, None, "Another name for log.dirs, which takes precedence."
    ),
    ConfigKey(
        "log.dirs.start.anew",
        ConfigType.BOOLEAN,
        "false",
        "flowlog only, for one start: recreate a metadata log or partitions missing from "
        "log.dirs, and keep logs that do not belong there as ...-stray.",
    ),
    ConfigKey(
        "log.stray.restore",
        ConfigType.BOOLEAN,
        "false",
        "flowlog only, for one start: restore topics from the logs that are kept as ...-stray.",
    ),
    ConfigKey(
        "log.dir.free.bytes.floor",
        ConfigType.LONG,
        "-1",
        "flowlog only: free bytes reserved for offsets, metadata and recovery, which client "
        "records may not use; -1 is 1% of the file system, at most 64 MiB.",
        low=-1,
    ),
    ConfigKey("cluster.id", ConfigType.STRING, "", "The cluster's id; generated when left empty."),
    ConfigKey("broker.rack", ConfigType.STRING, "", "This broker's rack."),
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
        "Retention in minutes; log.retention.ms takes precedence.",
    ),
    ConfigKey(
        "log.retention.hours",
        ConfigType.INT,
        "168",
        "Retention in hours; log.retention.minutes takes precedence.",
    ),
    ConfigKey(
        "log.roll.hours",
        ConfigType.INT,
        "168",
        "Segment age in hours; log.roll.ms takes precedence.",
        low=1,
    ),
    ConfigKey(
        "log.roll.jitter.hours",
        ConfigType.INT,
        "0",
        "Jitter of the segment age in hours; log.roll.jitter.ms takes precedence.",
        low=0,
    ),
    ConfigKey(
        "log.flush.scheduler.interval.ms",
        ConfigType.LONG,
        str(LONG_MAX),
        "The default of log.flush.interval.ms.",
        low=0,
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
        "How often recovery points are checkpointed, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "durability",
        ConfigType.STRING,
        "fsync",
        "When a write is acknowledged: fsync (once it is on disk) or replicated (as in Kafka, so a "
        "power cut can lose the last seconds). A broker with a temporary folder has replicated.",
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
        "socket.listen.backlog.size",
        ConfigType.INT,
        "1024",
        "Connections that may wait to be accepted.",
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
        "quota.window.num",
        ConfigType.INT,
        "11",
        "Over how many windows a client's rate is measured. An idle client may use the quota of all but one of them at once.",
        low=1,
    ),
    ConfigKey(
        "quota.window.size.seconds", ConfigType.INT, "1", "The length of one such window.", low=1
    ),
    ConfigKey(
        "controller.quota.window.num",
        ConfigType.INT,
        "11",
        "How many windows of unused controller_mutation_rate a client may save up.",
        low=1,
    ),
    ConfigKey(
        "controller.quota.window.size.seconds",
        ConfigType.INT,
        "1",
        "The length of one window for controller_mutation_rate.",
        low=1,
    ),
    ConfigKey(
        "max.connections",
        ConfigType.INT,
        str(INT_MAX),
        "Maximum number of connections; capped by the open file limit (ulimit -n) minus the files"
        " reserved for logs. listener.name.NAME.max.connections limits one listener.",
        low=1,
    ),
    ConfigKey(
        "max.connections.per.ip",
        ConfigType.INT,
        str(INT_MAX),
        "Maximum connections from one address; capped at 90% of the total, so that others can "
        "connect.",
        low=1,
    ),
    ConfigKey(
        "max.connections.per.ip.overrides",
        ConfigType.LIST,
        "",
        "Other limits for some IP addresses, as ADDRESS:COUNT; 0 refuses the address.",
        pattern=r"\[?[0-9a-fA-F.:]+\]?:\d+",
    ),
    ConfigKey(
        "fetch.max.bytes",
        ConfigType.INT,
        "57671680",
        "Maximum size of a fetch response, in bytes.",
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
        "How often to check for logs that need compaction, in milliseconds.",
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
        "Maximum bytes per second that compaction reads and writes.",
        low=1024,
    ),
    ConfigKey(
        "max.incremental.fetch.session.cache.slots",
        ConfigType.INT,
        "1000",
        "Maximum number of fetch sessions; further clients send full fetch requests.",
        low=0,
    ),
    ConfigKey(
        "metadata.log.max.record.bytes.between.snapshots",
        ConfigType.LONG,
        "20971520",
        "In a cluster: bytes of metadata records after which a snapshot is written and older "
        "records are deleted.",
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
        "4194304",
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
        "How often to check for expired offsets, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "offset.metadata.max.bytes",
        ConfigType.INT,
        "4096",
        "Maximum size of a committed offset's metadata, in bytes.",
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
    ConfigKey("group.max.size", ConfigType.INT, str(INT_MAX), "Maximum size of a group.", low=1),
    ConfigKey(
        "group.consumer.max.size",
        ConfigType.INT,
        str(INT_MAX),
        "Maximum size of a new-protocol group.",
        low=1,
    ),
    ConfigKey(
        "group.consumer.assignors",
        ConfigType.LIST,
        "uniform,range,flowlog",
        "The assignors available to new-protocol groups; the first is the default.",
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
        "Session timeout for members of a new-protocol group, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "group.consumer.min.session.timeout.ms",
        ConfigType.INT,
        "1000",
        "Minimum session timeout that a group may set, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "group.consumer.max.session.timeout.ms",
        ConfigType.INT,
        "60000",
        "Maximum session timeout that a group may set, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "group.consumer.heartbeat.interval.ms",
        ConfigType.INT,
        "5000",
        "Heartbeat interval for members of a new-protocol group, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "group.consumer.min.heartbeat.interval.ms",
        ConfigType.INT,
        "100",
        "Minimum heartbeat interval that a group may set, in milliseconds.",
        low=1,
    ),
    ConfigKey(
        "group.consumer.max.heartbeat.interval.ms",
        ConfigType.INT,
        "15000",
        "Maximum heartbeat interval that a group may set, in milliseconds.",
        low=1,
    ),
]

BROKER_KEYS: Final[Mapping[str, ConfigKey]] = table(
    [
        *_OWN,
        *SECURITY_KEYS,
        *ACL_KEYS,
        *TRANSACTION_KEYS,
        *SHARE_KEYS,
        *TIERING_KEYS,
        *_topic_defaults(),
    ]
)
