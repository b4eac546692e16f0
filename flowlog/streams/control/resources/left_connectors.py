"""Warns of connectors deleted from the code without `flowlog source remove` or `sink remove`.

They may have left resources behind, such as a replication slot that fills a disk.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from flowlog.client.errors import ClientError, is_transient
from flowlog.streams.control.logs.connector_log import ConnectorLog
from flowlog.streams.ports import Admin
from flowlog.streams.topology.graph.connectors import sink_group
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.topology.topology import Topology

from .findings import ChangeFinding


def find_left_connectors(
    admin: Admin, topology: Topology, topics: Collection[str]
) -> dict[str, str]:
    """By name, the kind of each connector that has left the code.

    A topic's name alone proves nothing: it could be that of another app, such as shop-eu.
    """
    app = name_and_version(topology.app).name
    kinds = {}
    declared = {connector.name for connector in topology.connectors}
    for topic in sorted(topic for topic in topics if topic.startswith(f"{app}-")):
        name, _, suffix = topic.removeprefix(f"{app}-").rpartition("-")
        if name in declared:
            continue
        if suffix == "positions" and name in topics:
            kinds[name] = "source"
        elif suffix == "sink" and _has_offsets(admin, sink_group(app, name)):
            kinds[name] = "sink"
    if not kinds:
        return {}
    log = ConnectorLog(admin, app).read()
    removed = {name for name in kinds if (removal := log.removal_of(name)) and removal.is_done}
    return {name: kind for name, kind in kinds.items() if name not in removed}


def _has_offsets(admin: Admin, group: str) -> bool:
    try:
        return bool(admin.commits(group))
    except ClientError as error:
        if is_transient(error):
            raise
        return False  # The ACLs no longer cover the group.


def left_connector_warnings(kinds: Mapping[str, str]) -> Iterator[ChangeFinding]:
    for name, kind in kinds.items():
        remains = (
            "may have left something behind, such as a replication slot that fills a disk"
            if kind == "source"
            else "has left its results in the cluster, and perhaps offsets in its target"
        )
        yield ChangeFinding(
            name,
            f"{kind} {name} is no longer in the code, and {remains}",
            hint=f"once no worker runs it, give the earlier code to flowlog {kind} remove FILE.py {name}",
        )
