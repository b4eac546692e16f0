"""Compiler passes that check each step's name, options and resources, and link it to its extra stores."""

from __future__ import annotations

from collections.abc import Iterable

from flowlog.streams.errors import RUN_CELLS_AGAIN, TopologyError
from flowlog.streams.topology.graph.nodes import (
    Node,
)
from flowlog.streams.topology.graph.resources import find_resource
from flowlog.streams.topology.graph.walks import (
    with_side_stores,
)

from .compilation import Compilation


def attach_side_stores(app: Compilation) -> None:
    """Tell each side store whose it is."""
    for step in app.steps:
        for side_store in step.side_stores:
            side_store.step = step


def check_names(app: Compilation) -> None:
    """Steps that a topic or a store is named after need names of their own."""
    check_unique(with_side_stores(app.steps))


def check_unique(steps: Iterable[Node]) -> None:
    """Raises TopologyError if two steps have one name, unless one is the other's `by=`."""
    seen: dict[str, Node] = {}
    for step in steps:
        if not step.has_own_name:
            continue
        other = seen.setdefault(step.name, step)
        if other is not step and not (other.keying and step in other.children):
            raise TopologyError(
                f"two steps are named {step.name}",
                code="NAME_TAKEN",
                hint=f"topics and stores are named after steps: rename one with name=. {RUN_CELLS_AGAIN}",
            )


def check_steps(app: Compilation) -> None:
    """Each step checks that it is complete."""
    for step in with_side_stores(app.steps):
        step.check()
        step.check_key_times(step.parents)  # It may have got timers since it was declared.


def check_resources(app: Compilation) -> None:
    """Each parameter `fl.Resource[T]` needs one resource that fits."""
    for function in (function for step in app.steps for function in step.functions):
        for parameter in function.resources:
            find_resource(app.topology.resources, parameter, function.name)
