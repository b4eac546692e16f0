"""A topic's own codec: its level is applied, and a batch is expanded at most once in memory."""

from __future__ import annotations

import subprocess
import sys
import tracemalloc
from pathlib import Path

import cramjam
import pytest

from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.layers import BrokerLayers, topic_values
from flowlog.broker.replication.log_config import log_config
from flowlog.broker.storage.record_reading import (
    NeedsThreadError,
    conform_in_thread,
    conform_inline,
)
from flowlog.records.batch import HEADER_BYTES, Codec, RecordBatchView
from flowlog.records.builder import build_batch
from flowlog.records.compression import compress, decompress
from flowlog.records.record import Record, iter_records
from tests.records.malformed import changed

MIB = 1 << 20
SOURCES = ("bare snappy", "snappy", "gzip", "lz4", "zstd")
TARGETS = ("uncompressed", "snappy", "gzip", "lz4", "zstd")
TEXT = [Record(b"k", b"record %d %d" % (n, n * n % 977), (), 1) for n in range(3000)]

PEAK = """
import sys
from pathlib import Path
import cramjam
from flowlog.broker.storage.log_config import LogConfig
from flowlog.broker.storage.record_reading import conform_in_thread

def mib(name):
    return int(Path("/proc/self/status").read_text().partition(name)[2].split()[0]) // 1024

batch = Path(sys.argv[1]).read_bytes()
for target in sys.argv[2:]:
    Path("/proc/self/clear_refs").write_text("5")  # Resets the peak.
    before = mib("VmRSS:")
    conform_in_thread(batch, LogConfig(compression_type=target, max_message_bytes=1 << 27), 1)
    print(mib("VmHWM:") - before)
"""


def config_of(settings, broker=None):
    layers = BrokerLayers({}, {}, BrokerConfig.from_properties(broker or {}))
    return log_config(topic_values(settings, layers))


def packed(source, records):
    plain = build_batch(records)
    body = memoryview(plain)[HEADER_BYTES:]
    if source == "bare snappy":  # One block without framing, as librdkafka sends it.
        return changed(plain, bytes(cramjam.snappy.compress_raw(body)), attributes=Codec.SNAPPY)
    codec = Codec[source.upper()]
    return changed(plain, compress(codec, body), attributes=codec)


def values(batch):
    return [r.value for r in iter_records(RecordBatchView(batch), max_decompressed_bytes=99 * MIB)]


@pytest.mark.parametrize("target", TARGETS)
@pytest.mark.parametrize("source", SOURCES)
def test_records_survive_every_change_of_codec(source: str, target: str) -> None:
    records = [*TEXT[:50], Record(b"k", bytes(range(251)) * 5000, (), 1), *TEXT[:50]]
    config = config_of({"compression.type": target, "max.message.bytes": str(2 * MIB)})
    stored = conform_in_thread(packed(source, records), config, 1)
    assert RecordBatchView(stored).codec is config.codec
    assert values(stored) == [record.value for record in records]


@pytest.mark.skipif(sys.platform != "linux", reason="reads the peak from /proc")
@pytest.mark.parametrize(
    "source", [SOURCES[0], *(pytest.param(s, marks=pytest.mark.thorough) for s in SOURCES[1:])]
)
@pytest.mark.thorough
def test_60_mb_are_in_memory_at_most_once(source: str, tmp_path: Path) -> None:
    path = tmp_path / "batch"
    path.write_bytes(packed(source, [Record(b"k", bytes(30 * MIB), (), 1)] * 2))
    command = [sys.executable, "-c", PEAK, str(path), *TARGETS]
    run = subprocess.run(command, capture_output=True, text=True, check=True)
    peaks = dict(zip(TARGETS, map(int, run.stdout.split()), strict=True))
    assert max(peaks.values()) < 80, peaks


@pytest.mark.parametrize("source", SOURCES[:3])
def test_a_whole_batch_is_decompressed_without_a_second_copy(source: str) -> None:
    batch = RecordBatchView(packed(source, [Record(b"k", bytes(4 * MIB), (), 1)]))
    tracemalloc.start()
    try:
        decompress(batch.codec, batch.records_blob, max_bytes=5 * MIB)
        assert tracemalloc.get_traced_memory()[1] < 6 * MIB
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    ("codec", "low", "high"), [("gzip", 1, 9), ("lz4", 1, 17), ("zstd", -5, 12)]
)
def test_a_higher_level_stores_fewer_bytes(codec: str, low: int, high: int) -> None:
    name = f"compression.{codec}.level"
    topic = config_of({"compression.type": codec, name: str(low)}, broker={name: str(high)})
    inherited = config_of({"compression.type": codec}, broker={name: str(high)})
    large, small = (conform_in_thread(build_batch(TEXT), one, 1) for one in (topic, inherited))
    assert len(small) < len(large)
    assert values(small) == values(large) == [record.value for record in TEXT]


@pytest.mark.thorough
def test_the_highest_zstd_level_has_a_window_that_every_consumer_reads() -> None:
    config = config_of({"compression.type": "zstd", "compression.zstd.level": "22"})
    frame = RecordBatchView(conform_in_thread(build_batch(TEXT), config, 1)).records_blob
    assert 1 << (10 + (frame[5] >> 3)) <= 8 * MIB


def test_a_slow_level_does_not_run_on_the_event_loop() -> None:
    batch = RecordBatchView(build_batch(TEXT[:1]))
    assert conform_inline(batch, config_of({"compression.type": "zstd"}), 1).codec is Codec.ZSTD
    slow = config_of({"compression.type": "zstd", "compression.zstd.level": "19"})
    with pytest.raises(NeedsThreadError):
        conform_inline(batch, slow, 1)
