"""The topic that holds an app's definitions; see `topology.definition`."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from typing import Final

import msgspec

from flowlog.client.cluster import Cluster
from flowlog.streams.topology.definition import Definition
from flowlog.streams.topology.names import definition_topic

from .control_log import append_to_log, read_log

log: Final = logging.getLogger("flowlog.streams.start")


def read_definitions(cluster: Cluster, app: str) -> tuple[Definition, ...]:
    """Oldest first; none if the topic does not exist.

    Raises:
        ClientError: the cluster does not respond, or refuses.
        NewerFormatError: a later release has written one.
    """
    topic, found = definition_topic(app), []
    for record in read_log(cluster, topic) if topic in cluster.topic_names() else ():
        try:
            definition = msgspec.json.decode(record.value or b"", type=Definition)
        except msgspec.DecodeError:
            definition = Definition()
        if definition.id:
            found.append(definition)
        else:
            log.warning("the record at offset %d of %s is not a definition", record.offset, topic)
    return tuple(found)


def record_definition(
    cluster: Cluster, app: str, definition: Definition, known: Sequence[Definition]
) -> None:
    """Make it the log's last entry. Call it before a commit names it.

    `known`: the log as it was just read. Workers that start together may each append the same entry.

    Raises:
        ClientError: the cluster does not respond, or refuses.
    """
    if definition.id and not (known and known[-1].id == definition.id):
        append_to_log(cluster, definition_topic(app), msgspec.json.encode(definition))
