"""Finds out whether an app encodes all keys as JSON, as flowlog's oldest data format (format 1) does.

That encoding is their *spelling*; see `serdes.first_keys`.

The topic `APP.key-spelling` exists if they have that of format 1. It holds for all versions of the app,
and outlasts a reset: the app's outputs and their readers still have these keys.
"""

from __future__ import annotations

import logging
from typing import Final

from flowlog.streams.control.creating import RECHECK_AFTER_S
from flowlog.streams.control.logs.control_log import ControlLog
from flowlog.streams.control.resources.inventory import Inventory
from flowlog.streams.ports import Admin
from flowlog.streams.refusals import offsets_moved
from flowlog.streams.serdes.first_keys import TwoSpellings
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.topology import Topology, all_steps

log: Final = logging.getLogger("flowlog.streams.start")


def spelling_topic(app: str) -> str:
    """The topic that exists while the app keeps the keys of format 1."""
    return f"{name_and_version(app).name}.key-spelling"


def keep_first_spelling(admin: Admin, topology: Topology) -> None:
    """Record that the app has stored keys in format 1, if that makes a difference."""
    if not _serdes(topology):
        return
    topic = spelling_topic(topology.app)
    ControlLog(admin, topic, dict[str, str]).append({"keys": "json"})
    log.info(
        "%s keeps the spelling of its keys, such as JSON's quotes: see %s", topology.app, topic
    )


def keep_spelling_of_first_tables(admin: Admin, topology: Topology, *, has_offsets: bool) -> None:
    """Record the spelling of an app whose changelogs have format 1, and whose commits are gone.

    Raises:
        StateError: nobody has set its offsets, and these changelogs do not have them.
    """
    if not has_offsets:
        message = f"{topology.app} has tables of an earlier release, but the group has no offsets"
        raise offsets_moved(topology.app, message, topology.source_topics()[0])
    keep_first_spelling(admin, topology)


def choose_spelling(admin: Admin, topology: Topology, inventory: Inventory) -> None:
    """Switch the app's key serdes to its spelling."""
    topic = spelling_topic(topology.app)
    serdes = _serdes(topology)
    is_first = topic in inventory.partition_counts
    is_just_converted = any(
        position.format and not position.at_ms for position in inventory.positions.values()
    )
    if serdes and is_just_converted and not is_first:
        admin.clock.sleep(RECHECK_AFTER_S)  # This broker may not know the new topic yet.
        is_first = topic in admin.partition_counts()
    for serde in serdes:
        serde.choose(is_first=is_first)


def _serdes(topology: Topology) -> list[TwoSpellings]:
    nodes: list[Node] = [*all_steps(topology), *topology.global_tables]
    nodes += (node for _, node in topology.stores())
    holders = [*nodes, *(getattr(node, "topic", None) for node in nodes), *topology.external_topics]
    names = "key_serde", "state_key_serde", "input_key_serde"
    serdes = (getattr(holder, name, None) for holder in holders for name in names)
    return [serde for serde in serdes if isinstance(serde, TwoSpellings)]
