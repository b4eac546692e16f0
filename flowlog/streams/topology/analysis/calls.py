"""Decides what a step whose user function runs concurrently may do, given the steps downstream.

May its task read on while calls are unfinished, and must the results keep the input's order?
"""

from __future__ import annotations

from flowlog.streams.topology.graph.nodes import Node
from flowlog.streams.topology.graph.sends import checks_for_replay, sent_topics
from flowlog.streams.topology.graph.walks import (
    follows_aggregate,
    reachable,
    steps_from,
    steps_in_task,
)
from flowlog.streams.topology.topology import SubTopology, Topology


def steps_behind(sub_topology: SubTopology, step: Node) -> set[Node]:
    """The steps of the same task that get a step's results."""
    writers = {written.node for written in sub_topology.writes}
    return steps_in_task(step, writers) - {step}


def may_go_past(topology: Topology, sub_topology: SubTopology, step: Node) -> bool:
    """Whether the task may take more input while the step's calls are open.

    It may not if the results meet something that would be further along by then: a table, another
    branch, the wall clock, or the records of a loop. Nor may it behind a cron or wall-clock timers, which
    skip the periods that a slow call takes.
    """
    for stage in sub_topology.stages:
        is_clock = stage.node.time.has_wall_timers and not stage.node.concurrency
        if is_clock and step in steps_behind(sub_topology, stage.node):
            return False
    if not sub_topology.independent_from(step):
        return False
    if any(topology.is_in_loop(written.topic.name) for written in sub_topology.writes):
        return False
    for later in steps_behind(sub_topology, step):
        only_writes = later.is_merge and all(child.written_topic for child in later.children)
        if later.time.has_wall_timers or (len(later.parents) > 1 and not only_writes):
            return False
    return True


def needs_input_order(step: Node) -> bool:
    """Whether a later step, in any task, could tell if one key's results overtook another's."""
    return any(
        later.time.affects_results or later.needs_order or later.tables_read or later.history_read
        for later in steps_from(*step.children)
    )


def may_share_messages(step: Node) -> bool:
    """Whether several of its records may come from one message, as the chunks of a document do."""
    earlier = reachable(step.parents, lambda node: () if node.emits_updates else node.parents)
    return not all(node.keeps_records_whole or node.emits_updates for node in earlier)


def treats_replays_apart(topology: Topology, step: Node) -> bool:
    """Whether a step may do less for a replayed event: it may send commands, or checks `ctx.is_replaying`."""
    commands = {aggregate.commands for aggregate in topology.aggregate_topics()}
    return any(
        checks_for_replay(function) or not {None, *commands}.isdisjoint(sent_topics(function))
        for function in step.senders
    )


def acts_on_new_events(topology: Topology, sub_topology: SubTopology) -> bool:
    """Whether its input may be events that lead to calls or commands in any task, unless they are replayed."""
    steps = steps_from(*(source.node for source in sub_topology.sources))
    return any(
        follows_aggregate(step) and (step.concurrency or treats_replays_apart(topology, step))
        for step in steps
    )
