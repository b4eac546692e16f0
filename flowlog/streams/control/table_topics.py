"""Makes the topics that tables read and write keep their rows.

A topic that the app creates is compacted. One that exists may be somebody else's, and compaction would
destroy its history, so it only stops inheriting the brokers' retention. What the user has set stays.

The outputs of windowed tables are left alone: the table's own rows expire.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Mapping
from functools import partial
from typing import Final

from flowlog.client.errors import ClientError, is_transient
from flowlog.streams.errors import TopologyError
from flowlog.streams.ports import Admin
from flowlog.streams.topology.identity.definition import output_topics
from flowlog.streams.topology.topology import Topology, all_steps

from .creating import on_new_topic

log: Final = logging.getLogger("flowlog.streams.topics")

DOWN_MS: Final = 7 * 86_400_000
"""A reader may be down for a week before it misses a table's changes, as it would miss a stream's records."""
_POLICY: Final = "cleanup.policy"
_LAG: Final = "min.compaction.lag.ms"
_COMPACTED: Final = {_POLICY: "compact", "delete.retention.ms": str(DOWN_MS)}
_NO_LIMITS: Final = {"retention.ms": "-1", "retention.bytes": "-1"}


def new_table_settings(topology: Topology) -> dict[str, Mapping[str, str]]:
    """The settings with which the app creates the topics of its tables, before their `config=`."""
    outputs = _outputs(topology)
    settings: dict[str, Mapping[str, str]] = dict.fromkeys(_inputs(topology) | outputs, _NO_LIMITS)
    lags_ms = dict.fromkeys(topology.joined_table_topics(), 0)
    lags_ms |= {
        table.topic.name: table.history_ms for table in topology.global_tables if table.history_ms
    }
    compactable = topology.compactable_topics()
    for name in outputs - _shared_topics(topology):
        compactable.add(name)
        lags_ms.setdefault(name, 0)  # Its consumers may need each update.
    for name in compactable:
        lag = {_LAG: str(lags_ms[name] + DOWN_MS)} if name in lags_ms else {}
        settings[name] = _COMPACTED | lag
    for name in _expiring_topics(topology):
        if settings.get(name) is _NO_LIMITS:
            del settings[name]
    return settings


def keep_table_rows(admin: Admin, topology: Topology) -> None:
    """Lift the retention that the existing topics of tables inherit, and warn of one that remains.

    Raises:
        TopologyError: the rows of a global table can expire, and the app may not change that.
        ClientError: the cluster does not respond.
    """
    inputs = _inputs(topology)
    chosen = _expiring_topics(topology)
    for name in sorted(inputs | _outputs(topology)):
        current = admin.topic_settings(name)
        if "delete" not in current.get(_POLICY, ""):
            continue
        limits = [limit for limit in _NO_LIMITS if current.get(limit, "-1") != "-1"]
        inherited = (
            []
            if name in chosen
            else on_new_topic(admin, partial(_inherited, admin, name, limits, current))
        )
        if inherited:
            _lift(admin, topology, name, {limit: current[limit] for limit in inherited})
        if name in inputs and (left := [limit for limit in limits if limit not in inherited]):
            log.warning(
                "table %s would lack rows beyond %s when it reads its topic again; %s",
                name,
                _listed({limit: current[limit] for limit in left}),
                _compaction_advice(admin, name),
            )


def _inherited(
    admin: Admin, topic: str, limits: list[str], current: Mapping[str, str]
) -> list[str]:
    """The limits that nobody has chosen for this topic. To set both policies is to choose its retention."""
    if limits and "compact" in current[_POLICY] and admin.has_own_setting(topic, _POLICY):
        return []
    return [limit for limit in limits if not admin.has_own_setting(topic, limit)]


def _lift(admin: Admin, topology: Topology, topic: str, limits: Mapping[str, str]) -> None:
    options = " ".join(f"-s {limit}=-1" for limit in limits)
    command = f"flowlog topics alter {topic} {options}{admin.settings.option}"
    risk = f"{topic} has the rows of a table and inherits {_listed(limits)}"
    try:
        on_new_topic(admin, partial(admin.alter_topic, topic, dict.fromkeys(limits, "-1")))
    except ClientError as error:
        if is_transient(error):
            raise
        # Any other table has its rows in its changelog too.
        if any(table.topic.name == topic for table in topology.global_tables):
            raise TopologyError(
                f"{risk}, so the global table would lose rows, and that is not corrected: {error}",
                code="TOPIC_MISCONFIGURED",
                hint="an administrator can lift the limit. If the rows may expire, set the"
                " retention on the topic itself",
                try_command=command,
            ) from None
        text = "%s, so rows may expire, and that is not corrected: %s. An administrator can correct it: %s"
        log.warning(text, risk, error, command)
    else:
        text = "%s. This worker has altered it with %s, so it keeps all records; %s"
        log.warning(text, risk, options, _compaction_advice(admin, topic))


def _compaction_advice(admin: Admin, topic: str) -> str:
    command = f"flowlog topics alter {topic} -s {_POLICY}=compact{admin.settings.option}"
    return f"if no reader needs more than the newest record of each key: {command}"


def _listed(settings: Mapping[str, str]) -> str:
    return " and ".join(f"{name}={value}" for name, value in settings.items())


def _inputs(topology: Topology) -> set[str]:
    return topology.table_topics() | {table.topic.name for table in topology.global_tables}


def _outputs(topology: Topology) -> set[str]:
    """The topics that get the rows of tables without windows. A sink's own topic is trimmed instead."""
    tables = (node for _, node in topology.tables() if not (node.window or node.window_of_rows))
    outputs = {name for node in tables for name in output_topics(node)}
    return outputs - topology.topics_of_any_time()


def _shared_topics(topology: Topology) -> set[str]:
    """The topics in which a record may matter after the next one of its key.

    They have several writers, the app reads them again, or their `config=` gives them a retention.
    """
    written = (
        topic for step in all_steps(topology) for topic in (step.written_topic, step.late_topic)
    )
    counts = Counter(topic.name for topic in written if topic is not None)
    return {
        *(name for name, count in counts.items() if count > 1),
        *topology.source_topics(),
        *topology.dead_letter_topics,
        *(connector.topic.name for connector in topology.connectors),
        *(
            topic.name
            for topic in topology.external_topics
            if topic.config.keys() & {_POLICY, *_NO_LIMITS}
        ),
    }


def _expiring_topics(topology: Topology) -> set[str]:
    """The topics whose `config=` says that records may be deleted, or when."""
    return {
        topic.name
        for topic in topology.external_topics
        if "delete" in topic.config.get(_POLICY, "")
        or any(topic.config.get(limit, "-1") != "-1" for limit in _NO_LIMITS)
    }
