"""Chooses the cluster id with which a cluster member opens its data folders at startup.

A new folder gets a *provisional* id, which may change until the voters have agreed on one; see
`raft.founding`.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Final

from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.controller.metadata_log import TOPIC_ID, read_cluster_id
from flowlog.broker.raft.derived_id import id_of_voters
from flowlog.broker.raft.founding import draw_id
from flowlog.broker.storage.directory_files import VOTERS, read_identity
from flowlog.broker.storage.files.file_system import FileSystem
from flowlog.broker.storage.files.names import QUORUM_STATE, directory_name
from flowlog.errors import ConfigError

METADATA_FOLDER: Final = directory_name(TOPIC_ID, 0)


def ids_to_open_with(config: BrokerConfig, files: FileSystem) -> tuple[str | None, str]:
    """The id that the folders must have, if any, and the id for folders without `meta.properties`.

    Errors of the folders are ignored here, because opening them reports those.
    """
    paths = [os.path.abspath(path) for path in config.data_dirs]
    if given := config.string("cluster.id"):
        with suppress(OSError, ConfigError):
            if _have_provisional_id(files, paths):
                return None, given
        return given, given
    voters = config.text(VOTERS) or ""
    for folder in (f"{path}/{METADATA_FOLDER}" for path in paths):
        with suppress(OSError):
            if stored := read_cluster_id(files, folder):
                return None, stored
            if files.exists(f"{folder}/{QUORUM_STATE}"):  # It has voted; see `derived_id`.
                return None, id_of_voters(voters)
    return None, draw_id(voters)


def _have_provisional_id(files: FileSystem, paths: list[str]) -> bool:
    """Whether a member has used these folders, but has never stored an epoch or a record."""
    folders = [
        f"{path}/{entry.name}"
        for path in paths
        for entry in files.list_dir(path)
        if entry.is_directory and entry.name != "lost+found"
    ]
    if list(map(os.path.basename, folders)) != [METADATA_FOLDER]:
        return False
    [folder] = folders
    is_member = VOTERS in (read_identity(files, os.path.dirname(folder)) or {})
    return is_member and not any(
        entry.size_bytes and entry.name.endswith((QUORUM_STATE, ".log", ".checkpoint"))
        for entry in files.list_dir(folder)
    )
