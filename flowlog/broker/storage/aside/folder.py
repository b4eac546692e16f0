"""A folder of records that were set aside: its name, its note, and its batches.

    <topic id>-<partition>.<n>-held     the leader has not said yet whether it has these records
    <topic id>-<partition>.<n>-aside    it lacks them; they stay until an operator discards them

Both contain `.log` files, `partition.metadata` and the note `aside.properties`. The state is in the
name, because a rename works on a full disk. Without a note, the batches say what is there.

Records are *set aside*, and not deleted, if the leader's log lacks them and they may be the last copy.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Final
from uuid import UUID

from flowlog.broker.storage.epoch_cache import LeaderEpochCache
from flowlog.broker.storage.files import names
from flowlog.broker.storage.files.file_system import ReadableFiles, read_file
from flowlog.broker.storage.files.text_formats import (
    CorruptCheckpointError,
    decode_partition_metadata,
    decode_properties,
    encode_properties,
)
from flowlog.broker.storage.lenient_scan import ScannedBatch, scan, whole_batch
from flowlog.broker.storage.segment.index import RELATIVE_OFFSET_MAX
from flowlog.broker.storage.segment.next_batch import NextBatch
from flowlog.records.batch import RecordBatchView

NOTE: Final = "aside.properties"


@dataclass(frozen=True, slots=True)
class Aside:
    """Records that were set aside in the folder `path`.

    They are the offsets `[start_offset, end_offset)` of a partition.
    """

    path: str
    topic: str
    topic_id: UUID
    partition: int
    start_offset: int
    end_offset: int
    high_watermark: int
    """Records below it are known to be committed. Later ones may be."""
    epochs: Sequence[tuple[int, int]]
    """Leader epochs and their start offsets."""

    @property
    def name(self) -> str:
        return f"{self.topic}-{self.partition}"

    @property
    def is_reported(self) -> bool:
        """Whether the leader lacks these records. Otherwise they are only held."""
        return self.path.endswith(names.ASIDE_SUFFIX)

    @property
    def offset_count(self) -> int:
        """The number of records, or more: markers and compacted records have offsets too."""
        return self.end_offset - self.start_offset

    def epoch_of(self, offset: int) -> int:
        return LeaderEpochCache(self.epochs).epoch_for_offset(offset)

    def encode_note(self) -> bytes:
        return encode_properties(
            {
                "topic": self.topic,
                "start.offset": str(self.start_offset),
                "end.offset": str(self.end_offset),
                "high.watermark": str(self.high_watermark),
                "epochs": ",".join(f"{epoch}@{offset}" for epoch, offset in self.epochs),
            }
        )


def find_aside(files: ReadableFiles, directory: str) -> list[Aside]:
    """What is set aside in a data directory; its broker may be running. Raises OSError."""
    found = []
    for entry in sorted(files.list_dir(directory), key=lambda entry: entry.name):
        if entry.is_directory and names.parse_aside_name(entry.name):
            with suppress(FileNotFoundError):  # It was deleted or renamed meanwhile.
                found.append(read_aside(files, f"{directory}/{entry.name}"))
    return found


def read_aside(files: ReadableFiles, path: str) -> Aside:
    """Describe a folder whose name `parse_aside_name` accepts. Raises OSError."""
    key = names.parse_aside_name(path.rpartition("/")[2])
    assert key is not None, path
    try:
        data = read_file(files, f"{path}/{NOTE}")
        note = decode_properties(data)
        if encode_properties(note) != data:
            raise CorruptCheckpointError("the note is torn")
        pairs = (pair.split("@") for pair in note["epochs"].split(",") if pair)
        return Aside(
            path,
            note["topic"],
            *key,
            start_offset=int(note["start.offset"]),
            end_offset=int(note["end.offset"]),
            high_watermark=int(note["high.watermark"]),
            epochs=[(int(epoch), int(offset)) for epoch, offset in pairs],
        )
    except FileNotFoundError, CorruptCheckpointError, KeyError, ValueError:
        return survey(files, path, key)


def survey(files: ReadableFiles, path: str, key: tuple[UUID, int]) -> Aside:
    """Describe a folder by reading all its batches. Raises OSError."""
    try:
        topic = decode_partition_metadata(
            read_file(files, f"{path}/{names.PARTITION_METADATA}")
        ).topic
    except FileNotFoundError, CorruptCheckpointError:
        topic = str(key[0])
    epochs = LeaderEpochCache()
    end_offset = 0
    start_offset = None
    for batch in _intact_batches(files, path):
        epochs.assign(batch.leader_epoch, batch.base_offset)
        start_offset = batch.base_offset if start_offset is None else start_offset
        end_offset = max(end_offset, batch.next_offset)
    return Aside(path, topic, *key, start_offset or 0, end_offset, 0, epochs.entries)


def read_batches(files: ReadableFiles, aside: Aside) -> Iterator[RecordBatchView]:
    """The intact batches that have offsets in its range, in order. Raises OSError."""
    for batch in _intact_batches(files, aside.path):
        if batch.next_offset > aside.start_offset and batch.base_offset < aside.end_offset:
            yield batch


def segment_files(files: ReadableFiles, path: str) -> list[tuple[int, str]]:
    """The base offset and path of each `.log` file, in order. Raises OSError."""
    parsed = ((names.parse(entry.name), entry.name) for entry in files.list_dir(path))
    return sorted(
        (parts.offset, f"{path}/{name}")
        for parts, name in parsed
        if parts and parts.suffix == names.LOG
    )


def _intact_batches(files: ReadableFiles, path: str) -> Iterator[RecordBatchView]:
    """Damage is skipped, as recovery does it."""
    for base_offset, segment in segment_files(files, path):
        with closing(files.open(segment)) as file:
            size_bytes = file.size_bytes()
            next_offset = base_offset
            position: int | None = 0
            while position is not None:
                for item in scan(file, size_bytes, start=position):
                    if not (isinstance(item, ScannedBatch) and item.crc_ok):
                        break
                    next_offset = item.header.next_offset
                    yield whole_batch(file, item)
                else:
                    break
                position = (
                    NextBatch(
                        file,
                        size_bytes,
                        next_offset=next_offset,
                        bound_offset=base_offset + RELATIVE_OFFSET_MAX + 1,
                    )
                    .find(item.position)
                    .position
                )
