"""The settings of a topic's partition logs; names and defaults are Kafka's."""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import cached_property

from flowlog.records.batch import Codec, RecordBatchView
from flowlog.records.validation import BatchLimits, RecordRules

DAY_MS = 24 * 60 * 60 * 1000
UNLIMITED = 2**63 - 1
AS_RETENTION = -2
USUAL_GZIP_LEVEL = -1
USUAL_LZ4_LEVEL = 9
USUAL_ZSTD_LEVEL = 3
ZSTD_LEVEL_MAX = 19
"""Higher levels take a window above 8 MiB, which RFC 8878 allows a consumer to refuse."""


@dataclass(frozen=True)
class LogConfig:
    """Settings of one partition log. Unlimited is 2^63 - 1, or -1 where Kafka has it so.

    Attributes follow Kafka's keys (`segment.bytes` is `segment_bytes`). The policy lives with
    `PartitionLog`; callers validate values that come from a user.
    """

    segment_bytes: int = 1024 * 1024 * 1024
    segment_ms: int = 7 * DAY_MS
    segment_jitter_ms: int = 0
    segment_index_bytes: int = 10 * 1024 * 1024
    index_interval_bytes: int = 4096
    retention_ms: int = 7 * DAY_MS
    """-1: keep for ever."""
    retention_bytes: int = -1
    """-1: no bound."""
    cleanup_policy: frozenset[str] = frozenset({"delete"})
    flush_messages: int = UNLIMITED
    """Flush after so many records; 1: no acknowledgement before the disk has it."""
    flush_ms: int = UNLIMITED
    max_message_bytes: int = 1_048_588
    message_timestamp_type: str = "CreateTime"
    message_timestamp_before_max_ms: int = UNLIMITED
    message_timestamp_after_max_ms: int = 3_600_000
    file_delete_delay_ms: int = 60_000
    delete_retention_ms: int = DAY_MS
    min_compaction_lag_ms: int = 0
    max_compaction_lag_ms: int = UNLIMITED
    min_cleanable_dirty_ratio: float = 0.5
    compression_type: str = "producer"
    compression_gzip_level: int = USUAL_GZIP_LEVEL
    compression_lz4_level: int = USUAL_LZ4_LEVEL
    compression_zstd_level: int = USUAL_ZSTD_LEVEL
    max_decompressed_bytes: int = 100 * 1024 * 1024
    """Bound on what one batch may expand to where its records have to be read."""
    producer_id_expiration_ms: int = DAY_MS
    remote_storage_enable: bool = False
    local_retention_ms: int = AS_RETENTION
    local_retention_bytes: int = AS_RETENTION
    remote_log_copy_disable: bool = False
    remote_log_delete_on_disable: bool = False

    @cached_property
    def local(self) -> LogConfig:
        """These settings with the retention of a tiered log's local part."""
        time_ms = self.local_retention_ms
        size_bytes = self.local_retention_bytes
        return replace(
            self,
            cleanup_policy=frozenset({"delete"}),
            retention_ms=self.retention_ms if time_ms == AS_RETENTION else time_ms,
            retention_bytes=self.retention_bytes if size_bytes == AS_RETENTION else size_bytes,
        )

    @cached_property
    def uploads(self) -> bool:
        return self.remote_storage_enable and not self.remote_log_copy_disable

    @cached_property
    def drops_remote_part(self) -> bool:
        """Whether the log's remote records are to be deleted.

        That happens only on request: a topic whose settings were lost keeps its remote records.
        """
        return self.remote_log_delete_on_disable and not self.remote_storage_enable

    @cached_property
    def takes_append_time(self) -> bool:
        return self.message_timestamp_type == "LogAppendTime"

    @cached_property
    def codec(self) -> Codec | None:
        """The codec for stored batches; None keeps the producer's codec."""
        if self.compression_type == "producer":
            return None
        return Codec[
            "NONE" if self.compression_type == "uncompressed" else self.compression_type.upper()
        ]

    @cached_property
    def compression_level(self) -> int | None:
        """The level for `codec`; None for its usual one. As in Kafka, LZ4's is the fast mode."""
        if self.codec is Codec.GZIP and self.compression_gzip_level != USUAL_GZIP_LEVEL:
            return self.compression_gzip_level
        if self.codec is Codec.LZ4 and self.compression_lz4_level != USUAL_LZ4_LEVEL:
            return self.compression_lz4_level
        if self.codec is Codec.ZSTD and self.compression_zstd_level != USUAL_ZSTD_LEVEL:
            return min(self.compression_zstd_level, ZSTD_LEVEL_MAX)
        return None

    @cached_property
    def compresses_slowly(self) -> bool:
        """Whether even a small batch may take too long to compress on the event loop."""
        return (self.compression_level or 0) > 6

    @cached_property
    def is_compacted(self) -> bool:
        return "compact" in self.cleanup_policy and not self.remote_storage_enable

    @cached_property
    def record_rules(self) -> RecordRules:
        """The validation rules for the records of a client's batch, if they are decoded."""
        return RecordRules(
            self.batch_limits,
            needs_keys=self.is_compacted,
            codec=self.codec,
            level=self.compression_level,
        )

    @cached_property
    def may_read_records(self) -> bool:
        """False for most topics: they have no rules for records, and large batches stay unread."""
        return self._checks_each_record or self.codec is not None

    def reads_records(self, batch: RecordBatchView) -> bool:
        """Whether the records of this client batch must be decoded before it is stored."""
        return self._checks_each_record or self.codec not in (None, batch.codec)

    @cached_property
    def _checks_each_record(self) -> bool:
        """Whether keys or old timestamps need checking; a header has only the max timestamp."""
        is_bounded = self.message_timestamp_before_max_ms < UNLIMITED
        return self.is_compacted or (is_bounded and not self.takes_append_time)

    @cached_property
    def max_jitter_ms(self) -> int:
        """How much earlier than `segment_ms` a segment may roll."""
        return min(self.segment_jitter_ms, self.segment_ms)

    @cached_property
    def batch_limits(self) -> BatchLimits:
        return BatchLimits(
            max_message_bytes=self.max_message_bytes,
            timestamp_before_max_ms=self.message_timestamp_before_max_ms,
            timestamp_after_max_ms=self.message_timestamp_after_max_ms,
            checks_timestamps=not self.takes_append_time,
        )

    @cached_property
    def is_deleted_by_retention(self) -> bool:
        return "delete" in self.cleanup_policy
