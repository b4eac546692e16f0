"""Tiered storage: copies one local segment to the store, and describes it for the list of remote segments.

One request takes a whole segment. The parts of a failed upload in parts would cost money, and no
listing of objects shows them. The checksum is CRC-32C, because MD5 and SHA-256 take many times as
long, and with some kinds of encryption the ETag is no checksum of the content.
"""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from typing import Final

from kio.schema.errors import ErrorCode

from flowlog.broker.storage.epoch_cache import LeaderEpochCache
from flowlog.broker.storage.partition_log import facts_of
from flowlog.broker.storage.producer_snapshots import ensure_snapshot
from flowlog.broker.storage.segment.lookup import find_batch
from flowlog.broker.storage.segment.segment import LogSegment
from flowlog.broker.storage.segment_policy import SegmentFacts
from flowlog.errors import KafkaError
from flowlog.records.batch import CorruptBatchError

from .catalogue import Catalogue
from .head import Entry
from .head_writer import HeadWriter
from .remote import Remote
from .segment_objects import write_segment
from .threads import TIMEOUT_S

SLOWEST_BYTES_PER_S: Final = 100_000
"""A slower upload counts as hung."""


def facts_from(segment: LogSegment, offset: int) -> SegmentFacts:
    """The segment without its batches before the offset, which another leader has uploaded."""
    facts = facts_of(segment)
    if offset <= segment.base_offset:
        return facts
    first = find_batch(segment, offset)
    return replace(facts, size_bytes=facts.size_bytes - first.position if first else 1)


async def upload(offsets: range, catalogue: Catalogue, writer: HeadWriter, remote: Remote) -> None:
    """Upload and record the segment that ends with these offsets, unless it is deleted meanwhile.

    Raises ObjectStoreError, KafkaError or OSError.
    """
    log = catalogue.log
    segment = log.segments[log.segments.floor_index(offsets[-1])]
    async with remote.upload_turn(segment.size_bytes) as threads:
        await remote.check_owner()
        writer.check_leading()
        if segment not in log.segments:
            return
        aborted = log.reader.aborted_transactions(segment.base_offset, offsets.stop)
        producers = ensure_snapshot(log.snapshots, log.segments, offsets.stop)
        epochs = LeaderEpochCache(log.epochs.entries)
        epochs.truncate_from_end(offsets.stop)
        facts = facts_from(segment, offsets.start)
        last_crc = catalogue.local.crc_at(offsets[-1])
        stem = writer.new_stem(offsets.start, offsets.stop)

        def copy() -> int:
            if segment.damaged or segment.lost_bytes:
                raise CorruptBatchError("it has lost records")
            with closing(log.environment.files.open(segment.log.path)) as file:
                return write_segment(
                    remote.store,
                    stem,
                    file,
                    segment.size_bytes,
                    base_offset=segment.base_offset,
                    next_offset=offsets.stop,
                    aborted=aborted,
                    epochs=epochs.entries,
                    producers=producers,
                ).max_timestamp_ms

        timeout_s = TIMEOUT_S + segment.size_bytes / SLOWEST_BYTES_PER_S
        try:
            max_timestamp_ms = await threads.run(copy, timeout_s=timeout_s)
        except CorruptBatchError as error:
            raise KafkaError(
                ErrorCode.corrupt_message,
                f"{segment.log.path} is damaged, and is not uploaded: {error}. Let another replica"
                " lead, or stop this broker and run: flowlog log salvage DATA_DIR --execute",
            ) from None
    if segment not in log.segments:
        writer.sweeps.restart()
        return
    epochs.truncate_from_start(offsets.start)
    await writer.append(
        Entry(
            stem,
            offsets.start,
            offsets.stop,
            size_bytes=facts.size_bytes,
            max_timestamp_ms=max_timestamp_ms,
            retained_from_ms=facts.retained_from_ms,
            epochs=tuple(epochs.entries),
            last_crc=last_crc,
        )
    )
    remote.counters.uploaded_bytes += segment.size_bytes
    remote.counters.uploaded_segment_count += 1
