"""The file `quorum-state`: the epoch, its leader and this node's vote, which no crash may undo.

One line of JSON in the metadata log's folder, in either of Kafka's two layouts: with the voted
candidate's directory id, or without it while `kraft.version` is 0. Source: FileQuorumStateStore in
apache/kafka.

Beside it, `committed-offset` says how far the log is known to be committed. It is flowlog's own, and
is never synced: an older value, or none, only makes a check weaker.
"""

from __future__ import annotations

import json
import logging
import zlib
from contextlib import closing, suppress
from typing import Any, Final
from uuid import UUID

from flowlog.broker.storage.files.file_system import FileSystem, read_file, replace_file
from flowlog.broker.storage.files.names import COMMITTED_OFFSET, QUORUM_STATE
from flowlog.broker.storage.files.text_formats import decode_topic_id, encode_topic_id
from flowlog.errors import StorageError

from .machine import NO_NODE, Key, State

NO_DIRECTORY: Final = encode_topic_id(UUID(int=0))

logger = logging.getLogger(__name__)


def encode_state(state: State, kraft_version: int) -> bytes:
    """The file's content."""
    voted = state.voted
    document: dict[str, Any] = {"leaderId": state.leader_id, "leaderEpoch": state.epoch}
    document["votedId"] = NO_NODE if voted is None else voted.node_id
    if kraft_version:
        directory = (voted and voted.directory_id) or UUID(int=0)
        document["votedDirectoryId"] = encode_topic_id(directory)
        document["data_version"] = 1
    else:
        document |= {"clusterId": "", "appliedOffset": 0, "currentVoters": [], "data_version": 0}
    if state.is_new:
        document["isNew"] = True  # Kafka ignores this unknown field.
    return json.dumps(document, separators=(",", ":")).encode()


def decode_state(content: bytes) -> State:
    """Decode a file written by `encode_state` or by Kafka.

    Raises:
        StorageError: it is neither.
    """
    try:
        document = json.loads(content)
        voted_id = int(document["votedId"])
        directory = document.get("votedDirectoryId") or NO_DIRECTORY
        directory_id = None if directory == NO_DIRECTORY else decode_topic_id(directory)
        voted = Key(voted_id, directory_id) if voted_id != NO_NODE else None
        is_new = bool(document.get("isNew", False))
        return State(int(document["leaderEpoch"]), int(document["leaderId"]), voted, is_new)
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise StorageError(f"{QUORUM_STATE} cannot be read: {error}") from error


def _committed_line(offset: int) -> bytes:
    """Always of the same length, so that it can be overwritten in place."""
    digits = b"%020d" % offset
    return b"%s %08x\n" % (digits, zlib.crc32(digits))


class StateFile:
    """The reader and writer of the files `quorum-state` and `committed-offset` in a folder."""

    def __init__(self, files: FileSystem, directory: str) -> None:
        self._files = files
        self._path = f"{directory}/{QUORUM_STATE}"
        self._committed_path = f"{directory}/{COMMITTED_OFFSET}"

    def read(self) -> State:
        """The stored state, or that of a new node if the file is missing or damaged."""
        try:
            return decode_state(read_file(self._files, self._path))
        except FileNotFoundError:
            return State(is_new=True)
        except StorageError as error:
            logger.error("%s; this node votes again once all others have responded", error)
            return State(is_new=True)

    def write(self, state: State, kraft_version: int) -> None:
        """Write the state durably. Raises OSError."""
        replace_file(self._files, self._path, encode_state(state, kraft_version))

    def read_committed(self) -> int:
        """The offset of an earlier `note_committed`; 0 if the file is missing or damaged."""
        try:
            line = read_file(self._files, self._committed_path)
            offset = int(line.partition(b" ")[0])
        except OSError, ValueError:
            return 0
        return offset if line == _committed_line(offset) else 0

    def note_committed(self, offset: int) -> None:
        """The log is on disk and committed up to this offset."""
        with (
            suppress(OSError),
            closing(self._files.open(self._committed_path, create=True)) as file,
        ):
            file.pwrite(_committed_line(offset), 0)
