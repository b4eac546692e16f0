"""With the native codec, a log checks every record of a client's batch, and answers as without."""

from __future__ import annotations

from random import Random

import pytest
from kio.schema.errors import ErrorCode

from flowlog.broker.storage import record_reading
from flowlog.broker.storage.compaction.offset_map import OffsetMap
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.partition_log import _client_batch
from flowlog.broker.storage.record_reading import NeedsThreadError, conform_in_thread
from flowlog.errors import KafkaError
from flowlog.records import native, rewriting
from flowlog.records.batch import HEADER_BYTES, Codec, RecordBatchView
from flowlog.records.builder import build_batch
from flowlog.records.compression import compress
from flowlog.records.record import Record
from tests.records.malformed import NOW_MS, changed

pytestmark = pytest.mark.skipif(native.codec is None, reason=native.why_missing)

PLAIN = LogConfig(max_message_bytes=1 << 21)
COMPACTED = LogConfig(max_message_bytes=1 << 21, cleanup_policy=frozenset({"compact"}))
GOOD = Record(b"key", b"v" * 100, (), NOW_MS)
DAY_MS = 86_400_000


def outcome(batch: bytes, config: LogConfig) -> tuple[ErrorCode, list[int]]:
    """As a produce request goes: the error code, and the records that it names."""
    try:
        try:
            _client_batch(batch, config, NOW_MS, True, False)
        except NeedsThreadError:
            _client_batch(conform_in_thread(batch, config, NOW_MS), config, NOW_MS, True, True)
    except KafkaError as error:
        return error.error_code, [place for place, _ in getattr(error, "record_errors", ())]
    return ErrorCode.none, []


@pytest.mark.parametrize("codec", Codec)
@pytest.mark.parametrize("count", [1, 100, 12_000])
def test_the_last_record_is_checked_on_every_topic(
    codec: Codec, count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    records = [GOOD] * (count - 1)
    good = build_batch([*records, GOOD], codec=codec)
    body = build_batch([*records, GOOD])[HEADER_BYTES:]
    assert outcome(changed(good, compress(codec, body[:-2])), PLAIN)[0] is ErrorCode.invalid_record
    ahead = build_batch([GOOD, *records, Record(b"k", b"v", (), NOW_MS + DAY_MS)], codec=codec)
    hidden = changed(ahead, max_timestamp_ms=NOW_MS)
    assert outcome(hidden, PLAIN) == (ErrorCode.invalid_timestamp, [count])
    monkeypatch.delattr(rewriting, "check_records")  # A good batch is not scanned in Python.
    assert outcome(good, PLAIN) == outcome(good, COMPACTED) == (ErrorCode.none, [])


def test_a_batch_too_large_to_expand_at_once_is_checked_too(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(record_reading, "NATIVE_HERE_MAX", (100,) * len(Codec))
    monkeypatch.setattr(record_reading, "NATIVE_BYTES_MAX", 1000)
    good = build_batch([GOOD] * 2000, codec=Codec.ZSTD)
    assert outcome(good, PLAIN)[0] is ErrorCode.none
    short = changed(good, record_count=2001, last_offset_delta=2000)
    assert outcome(short, PLAIN)[0] is ErrorCode.invalid_record


def some_records(random: Random) -> list[Record]:
    return [
        Record(
            random.choices([b"a", b"b", b"long" * 20, None], [9, 9, 9, 1])[0],
            random.choice([b"", b"value", None]),
            random.choice([(), (("name", b"value"),)]),
            NOW_MS + random.choices([0, 5, -DAY_MS, DAY_MS], [30, 30, 1, 1])[0],
        )
        for _ in range(random.choice([1, 2, 20]))
    ]


def test_both_codecs_give_the_same_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    """On topics whose records are all read without the native codec too."""
    random, seen = Random(1), set()
    for _ in range(1500):
        codec, plain = random.choice(list(Codec)), build_batch(some_records(random))
        body = bytearray(plain[HEADER_BYTES:])
        if random.random() < 0.3:
            body[random.randrange(len(body))] = random.randrange(256)
        batch = changed(plain, compress(codec, body), attributes=codec)
        config = random.choice([COMPACTED, LogConfig(message_timestamp_before_max_ms=1000)])
        found = outcome(batch, config)
        with monkeypatch.context() as patches:
            patches.setattr(native, "codec", None)
            assert outcome(batch, config) == found, batch.hex()
        seen.add(found[0])
    assert seen == {ErrorCode.none, ErrorCode.invalid_record, ErrorCode.invalid_timestamp}


def test_both_codecs_give_compaction_the_same_survivors(monkeypatch: pytest.MonkeyPatch) -> None:
    def survivors(batch: RecordBatchView) -> list[int]:
        offsets = OffsetMap(0, keys_max=100, max_decompressed_bytes=1 << 20)
        offsets.note(batch)
        offsets.finish()
        return offsets.survivors_in(batch)

    random = Random(2)
    batches = [RecordBatchView(build_batch(some_records(random), base_offset=n)) for n in range(99)]
    found = list(map(survivors, batches))
    monkeypatch.setattr(native, "codec", None)
    assert list(map(survivors, batches)) == found
