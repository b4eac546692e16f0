"""A digest of each part of an app, by which `flowlog dev` and `flowlog run` tell an edit from a comment.

Unlike the plan, they count the values of constants, because a changed file of rates is an edit too.

A *recompute* deletes an app's state after its code or files have changed, and processes the input again.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable
from dataclasses import fields
from functools import partial
from typing import Any, Final

from flowlog.streams.connectors.corrections import CorrectedSource
from flowlog.streams.topology.graph.connectors import DeclaredConnector
from flowlog.streams.topology.graph.names import OUTBOX_SUFFIX, serves_gathering
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.topics import Topic
from flowlog.streams.topology.topology import Topology, all_steps

from .used_code.own_code import OwnCode
from .used_code.value_digest import ValueDigest

WHOLE_APP: Final = "app settings"
PATTERN: Final = "'s pattern"
_NOT_RESULTS: Final = "children", "indexes", "backfill", "backfilled_outputs", "declared_at"
"""The fields of a step that do not change what it computes from the whole input."""
_VIEW_FIELDS: Final = "in_view", "parents", "on_error", "late_topic", "idle_close_ms"
"""All else in a step of a view is generated from these."""
_TOPIC_FIELDS: Final = "key_serde", "value_serde", "timestamp_of", "partitions", "partitioner"


def part_of(connector: DeclaredConnector) -> str:
    """A connector's name among the digests."""
    return f"{connector.kind} {connector.name}"


def parts_of(connector: DeclaredConnector) -> list[str]:
    """A connector's names among the digests.

    The pattern of a source of files has a digest of its own.
    """
    has_pattern = connector.kind == "source" and isinstance(connector.source, CorrectedSource)
    return [part_of(connector), *[part_of(connector) + PATTERN] * has_pattern]


class StepDigests:
    """The digests of an app's parts. Make them before the app's code has run.

    parts: by names such as "step revenue" or "source sales".
    """

    def __init__(self, topology: Topology) -> None:
        stores = [node for _, node in topology.stores()]
        steps = [step for step in all_steps(topology) if not step.name.endswith(OUTBOX_SUFFIX)]
        nodes = dict.fromkeys([*steps, *stores, *topology.global_tables])
        digest_of = partial(ValueDigest, OwnCode(nodes))
        self._steps = {node: digest_of(_description(node)) for node in nodes}
        by_part: dict[str, list[ValueDigest]] = defaultdict(list)
        by_part[WHOLE_APP] = [
            digest_of(setting) for setting in (topology.app, topology.on_error, topology.time_rules)
        ]
        for node, digest in self._steps.items():
            if not serves_gathering(node.name):  # These follow from the views.
                by_part[f"step {node.name}"].append(digest)
        for connector in topology.connectors:
            outside = (
                (connector.source, connector.is_history)
                if connector.kind == "source"
                else connector.sink
            )
            pattern = None
            for name in parts_of(connector)[1:]:
                by_part[name].append(digest_of(pattern := connector.info.description))
            declared = outside, connector.on_error, _declaration(connector.topic)
            by_part[part_of(connector)].append(digest_of(declared, left_out=pattern))
        for resource in topology.resources:
            by_part[f"resource {resource.name}"].append(digest_of(resource.function))
        self.parts = {name: _joined(digests) for name, digests in by_part.items()}

    def undo_run(self, before: StepDigests, after: StepDigests) -> None:
        """Take back what a run in this process has changed, such as a list that a step appends to."""
        for name in (part for part in self.parts if self.parts[part] == after.parts.get(part)):
            self.parts[name] = before.parts[name]
        for node, step_digest in after._steps.items():
            if node in self._steps and self._steps[node].digest == step_digest.digest:
                self._steps[node] = before._steps[node]

    def of_steps(self, steps: Iterable[Node]) -> str:
        """The digest of these steps.

        Unlike `parts`, it tells apart steps of the same name, such as filters.
        """
        return _joined(self._steps[step] for step in steps if step in self._steps)

    def named_by(self, step: Node) -> Collection[Node]:
        """The steps that its options and its functions refer to, such as a table that it queries."""
        return self._steps[step].named if step in self._steps else ()


def _joined(digests: Iterable[ValueDigest]) -> str:
    return "".join(sorted(step_digest.digest.hex()[:16] for step_digest in digests))


def _description(node: Node) -> object:
    own = {
        field.name: getattr(node, field.name)
        for field in fields(node)
        if field.name not in _NOT_RESULTS
    }
    own["parents"] = [parent.parents[0] if parent.is_outbox else parent for parent in node.parents]
    if node.in_view is not None:
        own = {name: own[name] for name in _VIEW_FIELDS}
    return (
        type(node),
        own,
        [_declaration(value) for value in own.values() if isinstance(value, Topic)],
    )


def _declaration(topic: Topic[Any, Any]) -> list[object]:
    return [topic.name, *(getattr(topic, name) for name in _TOPIC_FIELDS)]
