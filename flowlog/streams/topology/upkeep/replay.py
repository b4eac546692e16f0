"""Generates the code that retries a dead letter (a failed record) from the step at which it failed."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from functools import cache, lru_cache
from typing import Any

from flowlog.streams.serdes.serde import Serde
from flowlog.streams.topology.code.switched_off import PartialFuser
from flowlog.streams.topology.code.writer import Cursor
from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.sends import checks_for_replay, sent_topics
from flowlog.streams.topology.graph.walks import leads_to_state
from flowlog.streams.topology.operator_chain import OperatorChain
from flowlog.streams.topology.topology import SubTopology, Topology


def routes(sub_topology: SubTopology, sources: Iterable[Node]) -> Iterator[tuple[Node, bool]]:
    """The task's steps from these sources on, and whether each gets the source's values there."""
    writers = {written.node for written in sub_topology.writes}
    left = [(source, True) for source in sources]
    seen = set[tuple[Node, bool]]()
    while left:
        if (route := left.pop()) not in seen:
            seen.add(route)
            yield route
            node, is_unchanged = route
            is_unchanged &= node.keeps_values or node.decodes_stream
            children = (
                child for child in node.children if node not in writers or not leads_to_state(child)
            )
            left += [(child, is_unchanged) for child in children]


def gets_source_value(sub_topology: SubTopology, topic: str, step: Node) -> bool:
    """Whether the step gets the values of a topic as they are, by whichever way they come."""
    sources = [
        source.node
        for source in sub_topology.entries
        if topic in (source.topic.name, source.node.topic.name)
    ]
    return {same for node, same in routes(sub_topology, sources) if node is step} == {True}


def steps_done(
    topology: Topology, step: Node, counted: Collection[str], has_results: bool
) -> frozenset[Node] | None:
    """The steps that a replay from `step` must leave out; see `StepInput` for the arguments.

    None if that cannot be done: a step has both state and results and owes only one of them, or the
    ways part only after an async step or a repartition topic, where a replay looks like any record.
    """
    if not counted and not has_results:
        return frozenset()
    sources = {
        source.topic.name: source.node for sub in topology.sub_topologies for source in sub.entries
    }
    readers = {
        written.node: sources[written.destination.name]
        for sub in topology.sub_topologies
        for written in sub.writes
    }

    @cache
    def owed(node: Node) -> frozenset[bool]:
        """For each effect of this step and the later ones, whether it is still missing."""
        own = {node.name not in counted} if node.has_store else set()
        if _has_effects(node) or not (node.children or node.has_store):
            own.add(not has_results)
        # A table's outputs follow its rows, and each switch corrects them.
        return frozenset(own).union(*map(owed, () if node.folding else node.children))

    done = set[Node]()
    left = [step]
    while left:
        node = left.pop()
        if True not in owed(node):
            done.add(node)
        elif False in owed(node):
            if (
                node.buffers
                or node.is_side
                or node in readers.values()
                or (_has_effects(node) and has_results)
            ):
                return None
            reader = readers.get(node)
            left += [
                child for child in node.children if reader is None or child not in reader.children
            ]
            if reader:
                left.append(reader)
    return frozenset(done)


@lru_cache(maxsize=256)
def may_send(node: Node) -> bool:
    """Whether a step may call `ctx.send` or `ctx.execute`."""
    return any(list(sent_topics(function)) for function in node.senders)


@lru_cache(maxsize=256)
def _has_effects(node: Node) -> bool:
    """Whether a step may do something beside returning results, and leaves that out in a rebuild."""
    return may_send(node) or any(map(checks_for_replay, node.senders))


def replay_chain(
    topology: Topology,
    sub_topology: SubTopology,
    step: Node,
    serde: Serde[Any] | None,
    done: Collection[Node],
) -> OperatorChain:
    """`run(rows, stream_time)` over rows (key, encoded value, time, message, headers) for a step.

    `serde`: that of the values; None if the rows are deletes. `done`: the steps to leave out.
    """
    return _ReplayFuser(f"replay of {step.name}", topology, sub_topology, done).fuse(step, serde)


class _ReplayFuser(PartialFuser):
    """The code generator for an operator chain that begins at the step of a dead letter."""

    def fuse(self, step: Node, serde: Serde[Any] | None) -> OperatorChain:
        self._step = step
        self._fail = "fail(error, message, (key, raw, time))"
        self._open("def run(rows, stream_time):")
        self._loop("for key, raw, time, message, headers in rows:")
        self._open("try:")
        key_serde = step.given_key_serde if step.record_function else step.parents[0].key_serde
        value = "Tombstone" if serde is None else None
        names = "time", "headers", "message"
        self._child(step, Cursor(value, "raw", serde, "key", key_serde, *names, serde is None))
        self._end_of_record(self._fail)
        self._end_of_run()
        return self._finish()
