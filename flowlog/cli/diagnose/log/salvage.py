"""`flowlog log salvage`: finds and removes damaged batches in the logs of a stopped broker."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from flowlog.broker.controller.metadata_log import TOPIC_ID as METADATA_ID
from flowlog.broker.storage import directory_files as df
from flowlog.broker.storage.files.file_system import read_file
from flowlog.broker.storage.files.names import parse_directory_name
from flowlog.broker.storage.files.os_file_system import OsFiles
from flowlog.broker.storage.files.text_formats import decode_properties
from flowlog.broker.storage.format_versions import check_formats
from flowlog.broker.storage.log_directory import LogDirectory
from flowlog.broker.storage.log_salvage import find_damage, remove_damage
from flowlog.cli.common.output import Column
from flowlog.errors import ConfigError

COLUMNS: Final = (
    Column("topic"),
    Column("partition", "number"),
    Column("first_lost_offset", "number"),
    Column("last_lost_offset", "number"),
)


def salvage(path: str, *, execute: bool) -> Iterator[dict[str, Any]]:
    """A row for each damaged range of the logs at `path`; `execute` also removes the damage.

    Raises:
        ConfigError: this is not a data directory or partition, or its broker is running.
        OSError: a disk operation failed.
    """
    files = OsFiles()
    home, _, name = path.rpartition("/")
    key = parse_directory_name(name)
    if key is None:
        home = path
    properties = f"{home}/{df.META_PROPERTIES}"
    if not files.exists(properties):
        raise ConfigError(f"{path} is neither a data directory nor a partition folder in one")
    check_formats(files, home)
    node_id = int(decode_properties(read_file(files, properties)).get("node.id", "1"))
    directory = LogDirectory.open(home, files=files, node_id=node_id)
    try:
        for log in directory.all():
            if key not in (None, (log.topic_id, log.partition)):
                continue
            is_metadata = log.topic_id == METADATA_ID
            damages = remove_damage(log) if execute and not is_metadata else find_damage(log)
            if damages and is_metadata and execute:
                raise ConfigError(
                    f"{log.directory} is the metadata log: topics would be lost with its records",
                    hint="restore the data directory from a backup",
                )
            for damage in damages:
                yield {
                    "topic": log.topic,
                    "partition": log.partition,
                    "first_lost_offset": damage.start_offset,
                    "last_lost_offset": damage.end_offset - 1,
                }
    finally:
        directory.close()
