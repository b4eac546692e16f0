"""The loads that `benchmarks.broker` puts on a server."""

from __future__ import annotations

from typing import Final

from benchmarks.loads import batches, many, singles
from benchmarks.loads.load import Load
from flowlog.records.batch import Codec

LOADS: Final[tuple[Load, ...]] = (
    batches.through_librdkafka(100, 1),
    batches.through_librdkafka(100, 6),
    batches.through_librdkafka(1024, 1),
    batches.through_librdkafka(100, 1, Codec.LZ4),
    batches.through_librdkafka(100, 1, Codec.ZSTD),
    batches.over_a_socket(100),
    batches.over_a_socket(1024),
    batches.over_a_socket(100, Codec.LZ4),
    batches.over_a_socket(100, Codec.ZSTD),
    batches.over_a_socket(100, Codec.LZ4, batch_kb=16),  # the Java client's default size
    singles.over_sockets(1, 1, -1),
    singles.over_sockets(50, 1, -1),
    singles.over_sockets(50, 1, -1, partitions=2),
    singles.through_librdkafka(),
    singles.end_to_end(1_000),
    many.spread(),
    many.first_record(),
)
