"""Tells whether the sources of an app's tables have committed their snapshots.

At its first start, a task reads all that a table's topic has before it joins any record. So the rows
must be there by then.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from typing import Final

from flowlog.client.cluster import Cluster
from flowlog.client.consuming import RecordReader
from flowlog.client.errors import TIMED_OUT, ClientError
from flowlog.client.offsets import Partition
from flowlog.streams.connectors.protocols import SNAPSHOT_POSITION
from flowlog.streams.topology.connectors import DeclaredSource
from flowlog.streams.topology.topology import Topology

from .positions import prepare_positions

log: Final = logging.getLogger("flowlog.streams.connectors")

_POLL_S: Final = 0.05


def missing_snapshots(cluster: Cluster, topology: Topology) -> list[DeclaredSource]:
    """The sources that the app's tables have to wait for."""
    sources = _sources_of_tables(topology)
    return [one for one in sources if not _find_snapshot(cluster, one, None)]


def wait_for_snapshot(
    cluster: Cluster, source: DeclaredSource, goes_on: Callable[[], bool]
) -> None:
    """Block until it is committed, or `goes_on` returns false. That is called many times a second."""
    log.info("%s: the steps wait for the snapshot of %s", source.app, source.name)
    _find_snapshot(cluster, source, goes_on)


def _sources_of_tables(topology: Topology) -> list[DeclaredSource]:
    topics = {table.topic.name for table in topology.global_tables}
    for part in topology.sub_topologies:
        topics |= {
            one.topic.name for one in part.sources if one.is_looked_up or one.node.mirrors_topic
        }
    sources = (one for one in topology.connectors if isinstance(one, DeclaredSource))
    return [one for one in sources if one.info.has_snapshot and one.name in topics]


def _find_snapshot(
    cluster: Cluster, source: DeclaredSource, goes_on: Callable[[], bool] | None
) -> bool:
    """Read the positions: to their end, or for as long as `goes_on` says."""
    prepare_positions(cluster, source)
    give_up_s = time.monotonic() + cluster.timeout_s
    with RecordReader(cluster, group=None, committed_only=True) as reader:
        reader.assign({Partition(source.positions_topic, 0): 0})
        while goes_on() if goes_on else not reader.reached_ends:
            for item in reader.poll(_POLL_S):
                if not isinstance(item, Partition) and item.key == SNAPSHOT_POSITION.encode():
                    return True
                give_up_s = time.monotonic() + cluster.timeout_s
            if goes_on is None and time.monotonic() > give_up_s:
                raise ClientError(f"cannot read {source.positions_topic}", code=TIMED_OUT)
    return False
