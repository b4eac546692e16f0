"""The notes of `flowlog app plan` on the SQL views that may show rows which were never true. It is pure.

Such a view is *flawed*. A stored view keeps its plan, so it may be flawed although the same view would not be
if it were new.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Final, NamedTuple

from flowlog.streams.topology.topology import Topology, all_steps

_AT_LEAST_ONCE: Final = 'the app has processing="at_least_once"'
_EXACTLY_ONCE: Final = (
    "remove that option. Records that a crash has counted twice stay in a view until it is rebuilt"
)


class NewCode(NamedTuple):
    """An app as its code has it, on no cluster. All views of its `topology` have the plans of new ones."""

    topology: Topology
    is_exactly_once: bool


class FlawedView(NamedTuple):
    """One reason why a view may show a false row, with the remedy. `command` is "" if the code has to change."""

    name: str
    reason: str
    hint: str
    command: str = ""


def gaining_views(topology: Topology, code: NewCode) -> list[str]:
    """The views that are flawed only because of the plans that are stored."""
    new = code.topology.view_plans
    return [view for view, plan in topology.view_plans.items() if plan.flaw and not new[view].flaw]


def flawed_views(
    topology: Topology,
    code: NewCode,
    kept: Collection[str],
    advise: Callable[[Sequence[str]], tuple[str, str]],
) -> list[FlawedView]:
    """The flaws that are left once the code is deployed.

    Args:
        topology: with the plans that are stored.
        kept: the stores that the deployment does not recompute.
        advise: returns the hint and the command that recompute these stores too.
    """
    plans, names = topology.view_plans, set(kept)
    staying = {view for view, plan in plans.items() if not names.isdisjoint(plan.stores)}
    flawed = [
        FlawedView(view, new.flaw, f"{new.remedy}; then ask for the plan again")
        for view, new in code.topology.view_plans.items()
        if new.flaw and (plans[view].flaw or view not in staying)
    ]
    left = [view for view in gaining_views(topology, code) if view in staying]
    if left:
        advice = advise([store for view in left for store in plans[view].stores])
        flawed += [FlawedView(view, plans[view].flaw, *advice) for view in left]
    if not code.is_exactly_once:
        views = dict.fromkeys(step.in_view.view for step in all_steps(topology) if step.in_view)
        flawed += [FlawedView(view, _AT_LEAST_ONCE, _EXACTLY_ONCE) for view in views]
    return flawed
