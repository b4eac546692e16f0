"""The file `quorum-state`: the epoch, its leader and this node's vote, which no crash may undo.

One line of JSON in the metadata log's folder, in either of Kafka's two layouts: with the voted
candidate's directory id, or without it while `kraft.version` is 0. Source: FileQuorumStateStore in
apache/kafka.
"""

from __future__ import annotations

import json
import logging
from typing import Any, Final
from uuid import UUID

from flowlog.broker.storage.files.file_system import FileSystem, read_file, replace_file
from flowlog.broker.storage.files.text_formats import decode_topic_id, encode_topic_id
from flowlog.errors import StorageError

from .machine import NO_NODE, Key, State

NAME: Final = "quorum-state"
NO_DIRECTORY: Final = encode_topic_id(UUID(int=0))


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
        raise StorageError(f"{NAME} cannot be read: {error}") from error


logger = logging.getLogger(__name__)


class StateFile:
    """Keeps the state in a folder."""

    def __init__(self, files: FileSystem, directory: str) -> None:
        self._files = files
        self._path = f"{directory}/{NAME}"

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
