"""Log inspection: leniently reads what a data directory's own files say of its partitions."""

from __future__ import annotations

import binascii
import uuid
from contextlib import suppress
from dataclasses import dataclass, field

from flowlog.broker.storage import directory_files as df
from flowlog.broker.storage.files.file_system import ReadableFiles, read_file
from flowlog.broker.storage.files.text_formats import (
    CorruptCheckpointError,
    decode_checkpoint,
    decode_topic_id,
    encode_checkpoint,
    encode_topic_id,
)
from flowlog.broker.storage.inspect.findings import Finding
from flowlog.broker.storage.inspect.small_files import check_canonical
from flowlog.broker.storage.lost_segments import decode_closed

Offsets = dict[df.LogKey, int]
CHECKPOINTS = df.CHECKPOINTS


@dataclass(slots=True)
class DirectoryFacts:
    """What a data directory's checkpoints and clean shutdown marker say about its logs.

    A checkpoint that cannot be read is left out, and reported in `findings`.
    """

    is_at_rest: bool
    """Stopped cleanly and not started since: all files are in step."""
    offsets: dict[str, Offsets] = field(default_factory=dict)
    """By checkpoint file."""
    findings: list[Finding] = field(default_factory=list)
    first_offsets: Offsets = field(default_factory=dict)
    """Where each log's first file began at the clean stop."""

    def offset(self, name: str, key: df.LogKey) -> int | None:
        """A partition's checkpointed offset; None if unreadable or absent."""
        return self.offsets.get(name, {}).get(key)

    def log_start_offset(self, key: df.LogKey) -> int | None:
        """Known only after a clean stop; defaults to the first segment's base offset."""
        if not self.is_at_rest or df.LOG_STARTS not in self.offsets:
            return None
        return self.offsets[df.LOG_STARTS].get(key, self.first_offsets.get(key, 0))


def is_data_directory(files: ReadableFiles, path: str) -> bool:
    return files.exists(f"{path}/{df.META_PROPERTIES}")


def read_facts(files: ReadableFiles, directory: str) -> DirectoryFacts:
    """Read the clean marker and checkpoints; the marker first, as a starting broker removes it."""
    facts = DirectoryFacts(files.exists(f"{directory}/{df.CLEAN_MARKER}"))
    if facts.is_at_rest:
        facts.first_offsets = _first_offsets(files, directory)
    for name in CHECKPOINTS:
        path = f"{directory}/{name}"
        try:
            data = read_file(files, path)
            facts.offsets[name] = _decode(data)
        except FileNotFoundError:
            if facts.is_at_rest:
                facts.findings.append(Finding(path, None, "is missing"))
        except OSError as error:
            what = f"cannot be read: {error.strerror or error}"
            facts.findings.append(Finding(path, None, what))
        except CorruptCheckpointError as error:
            facts.findings.append(Finding(path, None, str(error)))
        else:
            rows = decode_checkpoint(data, fields=3)
            expected = encode_checkpoint(
                (topic, int(index), int(value)) for topic, index, value in rows
            )
            facts.findings += check_canonical(path, data, expected)
    return facts


def _first_offsets(files: ReadableFiles, directory: str) -> Offsets:
    """Each log's first base offset from the clean marker; empty if the marker is damaged."""
    offsets: Offsets = {}
    with suppress(OSError, CorruptCheckpointError, ValueError):
        rows = decode_checkpoint(read_file(files, f"{directory}/{df.CLEAN_MARKER}"), fields=3)
        for text, partition, closed in rows:
            if segments := decode_closed(closed.removeprefix(df.NOT_CLOSED)):
                offsets[_topic_id(text), int(partition)] = segments[0].base_offset
    return offsets


def _decode(data: bytes) -> Offsets:
    """Raises CorruptCheckpointError, also for what cannot be a topic id, partition or offset."""
    offsets: Offsets = {}
    for text, partition, offset in decode_checkpoint(data, fields=3):
        try:
            key = _topic_id(text), int(partition)
            value = int(offset)
        except ValueError:
            row = f"{text} {partition} {offset}"
            raise CorruptCheckpointError(f"not a topic id, partition and offset: {row!r}") from None
        if key in offsets or key[1] < 0 or value < 0:
            raise CorruptCheckpointError(f"partition {partition} of {text} twice, or negative")
        offsets[key] = value
    return offsets


def _topic_id(text: str) -> uuid.UUID:
    """Raises ValueError, also for a non-canonical encoding."""
    try:
        topic_id = decode_topic_id(text)
    except binascii.Error as error:
        raise ValueError(str(error)) from None
    if encode_topic_id(topic_id) != text:
        raise ValueError(f"{text!r} is not a topic id")
    return topic_id
