"""`ScriptedTopic`: the logs of topic "t" on a `ScriptedBroker`, built batch by batch."""

from __future__ import annotations

import struct
import time
from dataclasses import replace
from uuid import uuid4

from kio.schema.errors import ErrorCode

from flowlog.records.batch import HEADER_BYTES, LENGTH_PREFIX_BYTES, Codec, RecordBatchView
from flowlog.records.builder import _append_record, build_batch, seal
from flowlog.records.compression import compress
from flowlog.records.markers import ControlType, EndTransactionMarker, build_end_marker
from flowlog.records.record import Record
from flowlog.wire import messages
from tests.client.direct.scripted import FETCH, LIST_OFFSETS, topic_row


class ScriptedLog:
    """One partition. `committed` is what a reader must get."""

    def __init__(self):
        self.batches, self.committed, self.aborted = [], [], []
        self.start = self.end = self.epoch = 0
        self.open = {}
        """By producer, the first offset and the records of its transaction."""
        self.error = ErrorCode.none
        self.damage = None
        """Bytes of the log, and what is sent in their place."""

    @property
    def stable(self):
        return min((first for first, _ in self.open.values()), default=self.end)

    def write(self, *values):
        self.append([Record(b"k", value, (), 5) for value in values])

    def append(self, records, *, codec=Codec.NONE, producer=-1, kept=None):
        """`kept`: the indexes of the records that compaction has left."""
        kept = range(len(records)) if kept is None else kept
        whole = build_batch(
            records, codec=codec, producer_id=producer, is_transactional=producer >= 0
        )
        body = bytearray()
        for n in kept:
            _append_record(body, records[n], n, records[n].timestamp_ms - records[0].timestamp_ms)
        batch = bytearray(whole[:HEADER_BYTES] + (compress(codec, body) if kept else b""))
        struct.pack_into(">i", batch, 8, len(batch) - LENGTH_PREFIX_BYTES)
        struct.pack_into(">i", batch, HEADER_BYTES - 4, len(kept))
        into = self.committed if producer < 0 else self.open.setdefault(producer, (self.end, []))[1]
        into += [replace(records[n], offset=self.end + n) for n in kept]
        self._add(batch, len(records))

    def end_transaction(self, producer, *, commits):
        first, records = self.open.pop(producer)
        if commits:
            self.committed = sorted(self.committed + records, key=lambda record: record.offset)
        else:
            self.aborted.append((producer, first, self.end))
        marker = EndTransactionMarker(ControlType(commits), 0)
        batch = build_end_marker(marker, producer_id=producer, producer_epoch=0, timestamp_ms=5)
        self._add(bytearray(batch), 1)

    def _add(self, batch, offset_count):
        struct.pack_into(">q", batch, 0, self.end)
        struct.pack_into(">i", batch, 12, self.epoch)
        seal(batch)
        self.batches.append(batch)
        self.end += offset_count

    def fetch(self, wanted, room_bytes, *, is_first):
        kinds, offset = messages.fetch, wanted.fetch_offset
        row = kinds.PartitionData(partition_index=wanted.partition, error_code=self.error)
        row.high_watermark, row.last_stable_offset = self.end, self.stable
        views = [*map(RecordBatchView, self.batches)]
        later = [v.base_offset for v in views if v.leader_epoch > wanted.last_fetched_epoch >= 0]
        if self.error:
            pass
        elif later and later[0] < offset:
            epoch = wanted.last_fetched_epoch
            row.diverging_epoch = kinds.EpochEndOffset(epoch=epoch, end_offset=later[0])
        elif wanted.last_fetched_epoch > self.epoch or not self.start <= offset <= self.end:
            row.error_code = ErrorCode.offset_out_of_range
        elif views := [v for v in views if offset < v.next_offset <= row.last_stable_offset]:
            size_bytes = min(room_bytes, wanted.partition_max_bytes)
            size_bytes = max(size_bytes, views[0].size_bytes if is_first else 0)
            row.records = b"".join(view.encoded for view in views)[:size_bytes]
            row.records = row.records.replace(*self.damage) if self.damage else row.records
            row.aborted_transactions = [
                kinds.AbortedTransaction(producer_id=producer, first_offset=first)
                for producer, first, marker in self.aborted
                if marker >= offset
            ]
        return row


class ScriptedTopic:
    def __init__(self, server, partition_count=1):
        self.logs = [ScriptedLog() for _ in range(partition_count)]
        self.id, self.sent_bytes = uuid4(), 0
        server.topics = [topic_row("t", self.id, *[(1, 0)] * partition_count)]
        server.handlers |= {FETCH: self.fetch, LIST_OFFSETS: self._list_offsets}

    def fetch(self, request):
        topics, size_bytes = [], 0
        for topic in request.topics:
            rows = []
            for wanted in topic.partitions:
                log, room_bytes = self.logs[wanted.partition], request.max_bytes - size_bytes
                row = log.fetch(wanted, room_bytes, is_first=not size_bytes)
                if topic.topic_id not in (None, self.id):
                    row.records, row.error_code = b"", ErrorCode.unknown_topic_id
                size_bytes += len(row.records or b"")
                rows.append(row)
            kind = messages.fetch.FetchableTopicResponse
            topics.append(kind(topic="t", topic_id=topic.topic_id, partitions=rows))
        self.sent_bytes += size_bytes
        time.sleep(0 if size_bytes else min(request.max_wait_ms, 2) / 1000)
        return messages.fetch.FetchResponse(responses=topics)

    def _list_offsets(self, request):
        kinds, rows = messages.list_offsets, []
        for wanted in (one for topic in request.topics for one in topic.partitions):
            number, log = wanted.partition_index, self.logs[wanted.partition_index]
            offset = log.start if wanted.timestamp == -2 else log.stable
            rows.append(kinds.ListOffsetsPartitionResponse(partition_index=number, offset=offset))
        topic = kinds.ListOffsetsTopicResponse(name="t", partitions=rows)
        return kinds.ListOffsetsResponse(topics=[topic])
