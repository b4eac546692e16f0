"""The compiler pass that places repartition topics between a change of key and a step with state."""

from __future__ import annotations

import logging
from typing import Any, Final

from flowlog.streams.errors import TopologyError
from flowlog.streams.serdes.round_trip import with_round_trips
from flowlog.streams.topology.graph.function_checks import require_result_class
from flowlog.streams.topology.graph.names import repartition_topic
from flowlog.streams.topology.graph.nodes import (
    Node,
)
from flowlog.streams.topology.graph.topics import Topic
from flowlog.streams.topology.graph.walks import (
    leads_to_state,
)

from .compilation import Compilation

log: Final = logging.getLogger("flowlog.streams.topology")

_NO_TOPIC: Final = (
    "repartition(name=%r) makes no topic, because no table, join or step with fl.State needs its"
    " partitions. So the next step runs in the same task as the one before. Remove it; or, to give that"
    " step tasks of its own, write the records to a topic with .to(topic), and let it read the topic"
)


def add_repartitions(app: Compilation) -> None:
    """Give each step that changes the key before a store a repartition topic."""
    for step in app.steps:
        if step in app.needless_repartitions:
            continue
        if step.changes_key and any(map(leads_to_state, step.children)):
            app.repartitions[step] = repartition_of(app.topology.app, step)


def warn_of_unused_repartitions(app: Compilation) -> None:
    """Warn of each `.repartition()` that gets no topic."""
    if app.needless_repartitions:
        return  # The app has been compiled before, and has had its warnings.
    for step in app.steps:
        if step.kind == "repartition" and not any(map(leads_to_state, step.children)):
            log.warning(_NO_TOPIC, step.name)


def repartition_of(app: str, node: Node) -> Topic[Any, Any]:
    """The repartition topic that a step writes."""
    if node.key_serde is None or node.value_serde is None:
        require_result_class(node)
        raise TopologyError(
            f"the output types of {node.name} are not known",
            code="TYPE_UNKNOWN",
            hint="annotate the result of the step before, and pass key= for the key",
        )
    return Topic(
        repartition_topic(app, node.name),
        key_serde=node.key_serde,
        value_serde=with_round_trips(node.value_serde, "value", node.name),
    )
