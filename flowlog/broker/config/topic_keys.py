"""The settings of a topic, with Kafka's names and defaults.

All of Kafka 4.3's are here, so that tools can copy a topic with its settings.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from .keys import INT_MAX, LONG_MAX, ConfigKey, ConfigType, table

DAY_MS: Final = 24 * 3600 * 1000
INTERNAL_SEGMENT_BYTES: Final = "internal.segment.bytes"

TOPIC_KEYS: Final[Mapping[str, ConfigKey]] = table(
    [
        ConfigKey(
            "cleanup.policy",
            ConfigType.LIST,
            "delete",
            "What happens to old segments: delete, compact, or both.",
            choices=("delete", "compact"),
            broker_key="log.cleanup.policy",
        ),
        ConfigKey(
            "compression.gzip.level",
            ConfigType.INT,
            "-1",
            "The level for compression.type=gzip: 1 to 9, or -1 for the usual one.",
            pattern="-1|[1-9]",
            broker_key="compression.gzip.level",
        ),
        ConfigKey(
            "compression.lz4.level",
            ConfigType.INT,
            "9",
            "The level for compression.type=lz4; 9 selects the fast compressor, as in Kafka.",
            low=1,
            high=17,
            broker_key="compression.lz4.level",
        ),
        ConfigKey(
            "compression.zstd.level",
            ConfigType.INT,
            "3",
            "The level for compression.type=zstd; levels above 19 work as 19.",
            low=-131072,
            high=22,
            broker_key="compression.zstd.level",
        ),
        ConfigKey(
            "compression.type",
            ConfigType.STRING,
            "producer",
            "The codec that batches are stored with; producer keeps the producer's.",
            choices=("producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"),
            broker_key="compression.type",
        ),
        ConfigKey(
            "delete.retention.ms",
            ConfigType.LONG,
            str(DAY_MS),
            "How long a tombstone of a compacted topic can still be read, in milliseconds.",
            low=0,
            broker_key="log.cleaner.delete.retention.ms",
        ),
        ConfigKey(
            "file.delete.delay.ms",
            ConfigType.LONG,
            "60000",
            "How long a deleted segment's file stays on disk, in milliseconds.",
            low=0,
            broker_key="log.segment.delete.delay.ms",
        ),
        ConfigKey(
            "flush.messages",
            ConfigType.LONG,
            str(LONG_MAX),
            "With durability=replicated, the records after which the log is forced to disk; 1 means"
            " before each acknowledgement.",
            low=1,
            broker_key="log.flush.interval.messages",
        ),
        ConfigKey(
            "flush.ms",
            ConfigType.LONG,
            str(LONG_MAX),
            "Milliseconds after which written records are forced to disk.",
            low=0,
            broker_key="log.flush.interval.ms",
        ),
        *(
            ConfigKey(
                f"{side}.replication.throttled.replicas",
                ConfigType.LIST,
                "",
                f"The replicas that {side}.replication.throttled.rate applies to, as "
                "PARTITION:BROKER,PARTITION:BROKER; * for all.",
                pattern=r"\*|[0-9]+:[0-9]+",
            )
            for side in ("follower", "leader")
        ),
        ConfigKey(
            "index.interval.bytes",
            ConfigType.INT,
            "4096",
            "Bytes of log between two entries of the offset index.",
            low=0,
            broker_key="log.index.interval.bytes",
        ),
        ConfigKey(
            INTERNAL_SEGMENT_BYTES,
            ConfigType.INT,
            None,
            "Takes the place of segment.bytes; Kafka has it for tests.",
            low=14,
        ),
        *(
            ConfigKey(
                f"local.retention.{unit}",
                ConfigType.LONG,
                "-2",
                f"As retention.{unit}, for the part of a tiered topic that stays on disk; -2 for the"
                " same value.",
                low=-2,
                broker_key=f"log.local.retention.{unit}",
            )
            for unit in ("bytes", "ms")
        ),
        ConfigKey(
            "max.compaction.lag.ms",
            ConfigType.LONG,
            str(LONG_MAX),
            "The longest time a record stays uncompacted, in milliseconds.",
            low=1,
            broker_key="log.cleaner.max.compaction.lag.ms",
        ),
        ConfigKey(
            "max.message.bytes",
            ConfigType.INT,
            "1048588",
            "The largest record batch that is accepted, in bytes.",
            low=0,
            broker_key="message.max.bytes",
        ),
        ConfigKey(
            "message.timestamp.after.max.ms",
            ConfigType.LONG,
            "3600000",
            "How far a record's timestamp may lie ahead of the broker's clock, in milliseconds.",
            low=0,
            broker_key="log.message.timestamp.after.max.ms",
        ),
        ConfigKey(
            "message.timestamp.before.max.ms",
            ConfigType.LONG,
            str(LONG_MAX),
            "How far a record's timestamp may lie behind the broker's clock, in milliseconds.",
            low=0,
            broker_key="log.message.timestamp.before.max.ms",
        ),
        ConfigKey(
            "message.timestamp.type",
            ConfigType.STRING,
            "CreateTime",
            "Whether a record's timestamp is the producer's or the log append time.",
            choices=("CreateTime", "LogAppendTime"),
            broker_key="log.message.timestamp.type",
        ),
        ConfigKey(
            "min.cleanable.dirty.ratio",
            ConfigType.DOUBLE,
            "0.5",
            "The part of a compacted log that must be dirty before it is compacted.",
            low=0,
            high=1,
            broker_key="log.cleaner.min.cleanable.ratio",
        ),
        ConfigKey(
            "min.compaction.lag.ms",
            ConfigType.LONG,
            "0",
            "The shortest time a record stays uncompacted, in milliseconds.",
            low=0,
            broker_key="log.cleaner.min.compaction.lag.ms",
        ),
        ConfigKey(
            "min.insync.replicas",
            ConfigType.INT,
            "1",
            "Replicas that must have a record before an acks=all write is acknowledged.",
            low=1,
            broker_key="min.insync.replicas",
        ),
        ConfigKey(
            "preallocate",
            ConfigType.BOOLEAN,
            "false",
            "No effect: segments grow as they are written.",
            broker_key="log.preallocate",
        ),
        ConfigKey(
            "remote.log.copy.disable",
            ConfigType.BOOLEAN,
            "false",
            "Stops a tiered topic's uploads; its remote records can still be read.",
        ),
        ConfigKey(
            "remote.log.delete.on.disable",
            ConfigType.BOOLEAN,
            "false",
            "Allows turning remote.storage.enable off, which deletes the remote records.",
        ),
        ConfigKey(
            "remote.storage.enable",
            ConfigType.BOOLEAN,
            "false",
            "Whether closed segments are uploaded to the brokers' --remote-storage.",
        ),
        ConfigKey(
            "retention.bytes",
            ConfigType.LONG,
            "-1",
            "Partition size in bytes above which the oldest segments are deleted; -1 for no limit.",
            broker_key="log.retention.bytes",
        ),
        ConfigKey(
            "retention.ms",
            ConfigType.LONG,
            str(7 * DAY_MS),
            "Age after which segments are deleted, in milliseconds; -1 for never.",
            low=-1,
            broker_key="log.retention.ms",
        ),
        ConfigKey(
            "segment.bytes",
            ConfigType.INT,
            str(2**30),
            "Size at which a new segment begins, in bytes.",
            low=14,
            high=INT_MAX,
            broker_key="log.segment.bytes",
        ),
        ConfigKey(
            "segment.index.bytes",
            ConfigType.INT,
            "10485760",
            "Size of an offset index at which a new segment begins, in bytes.",
            low=4,
            broker_key="log.index.size.max.bytes",
        ),
        ConfigKey(
            "segment.jitter.ms",
            ConfigType.LONG,
            "0",
            "Up to how many milliseconds before segment.ms a new segment begins, so that "
            "partitions do not all roll at once.",
            low=0,
            broker_key="log.roll.jitter.ms",
        ),
        ConfigKey(
            "segment.ms",
            ConfigType.LONG,
            str(7 * DAY_MS),
            "Age at which a new segment begins, in milliseconds.",
            low=1,
            broker_key="log.roll.ms",
        ),
        ConfigKey(
            "unclean.leader.election.enable",
            ConfigType.BOOLEAN,
            "false",
            "Whether an out-of-sync replica may become leader when no other is left.",
            broker_key="unclean.leader.election.enable",
        ),
    ]
)
