"""Finds the steps that a rebuild or a reset would have call other systems again, and words the warning. Pure."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from flowlog.base.text_values import listed
from flowlog.streams.topology.graph.walks import skips_old_events
from flowlog.streams.topology.topology import Topology, all_steps
from flowlog.streams.topology.upkeep.build_scope import steps_off


def calls_in_rebuild(topology: Topology, kept: Collection[str]) -> tuple[str, ...]:
    """The calling steps that a rebuild runs again, if it copies these stores."""
    return calling_steps(topology, steps_off(topology, kept))


def calls_after_reset(topology: Topology, off: Collection[object] = ()) -> tuple[str, ...]:
    """The calling steps that get old input after a reset, except those in `off`."""
    return calling_steps(topology, {*off, *filter(skips_old_events, all_steps(topology))})


def calling_steps(topology: Topology, off: Collection[object]) -> tuple[str, ...]:
    """The steps that are async or use a resource, except those in `off`.

    A plain function may call other systems too, but nothing shows that.
    """
    return tuple(
        node.name
        for node in all_steps(topology)
        if node not in off
        and (node.concurrency or any(function.resources for function in node.functions))
    )


def calls_warning(steps: Sequence[str], way: str) -> str:
    """The first line of a plan that repeats the calls of these steps; "" if there are none."""
    if not steps:
        return ""
    return (
        f"the {way} repeats the calls of {listed(steps)} for old records. A service that has"
        " forgotten their ctx.id acts on them again, unless the step checks ctx.is_replaying"
        + " (true only for an aggregate's events)"
        * (way == "reset")
    )
