"""Which records a broker's files hold, whether it runs or not. A record's timestamp is its number."""

from __future__ import annotations

from functools import lru_cache
from uuid import UUID

from flowlog.broker.storage.aside.folder import find_aside, read_batches, segment_files
from flowlog.broker.storage.files.file_system import read_file
from flowlog.broker.storage.files.names import parse_directory_name, parse_stray_name
from flowlog.records.batch import HEADER_BYTES, CorruptBatchError, RecordBatchView
from tests.fakes.files import MemoryFiles
from tests.fakes.simulated_cluster import DATA


def in_replicas(files: MemoryFiles, topic_id: UUID) -> set[int]:
    """The records in the logs that the broker serves, or would serve."""
    found: set[int] = set()
    for name in _folders(files):
        if (key := parse_directory_name(name)) and key[0] == topic_id:
            found.update(by_offset(files, f"{DATA}/{name}").values())
    return found


def behind_holes(files: MemoryFiles, topic_id: UUID) -> set[int]:
    """Those of them that a replica gives up when it is repaired from the others."""
    found: set[int] = set()
    for name in _folders(files):
        if (key := parse_directory_name(name)) and key[0] == topic_id:
            for base_offset, path in segment_files(files, f"{DATA}/{name}"):
                records = enumerate(_in_segment(read_file(files, path)).items(), base_offset)
                found.update(number for expected, (offset, number) in records if offset != expected)
    return found


def anywhere(files: MemoryFiles, topic_id: UUID) -> set[int]:
    """Those, and the records that were set aside."""
    found = in_replicas(files, topic_id)
    for name in _folders(files):
        if (key := parse_stray_name(name)) and key[0] == topic_id:
            found.update(by_offset(files, f"{DATA}/{name}").values())
    for aside in find_aside(files, DATA) if files.exists(DATA) else ():
        found.update(batch.base_timestamp_ms for batch in read_batches(files, aside))
    return found


def _folders(files: MemoryFiles) -> list[str]:
    entries = files.list_dir(DATA) if files.exists(DATA) else ()
    return [entry.name for entry in entries if entry.is_directory]


def by_offset(files: MemoryFiles, folder: str) -> dict[int, int]:
    """The intact records of one log."""
    found: dict[int, int] = {}
    for _, path in segment_files(files, folder) if files.exists(folder) else ():
        found |= _in_segment(read_file(files, path))
    return found


@lru_cache(maxsize=256)
def _in_segment(content: bytes) -> dict[int, int]:
    """A power cut leaves holes, and intact batches behind them."""
    found, position = {}, 0
    while position + HEADER_BYTES <= len(content):
        batch = RecordBatchView(content, position)
        try:
            batch.check_whole()
            batch.check_crc()
        except CorruptBatchError:
            position += 1
        else:
            found[batch.base_offset] = batch.base_timestamp_ms
            position += batch.size_bytes
    return found
