"""Names the SQL views that may show rows which were never true, for `flowlog app plan` and workers. It is pure.

Such a view is *flawed*. A stored view keeps its plan, so it may be flawed although the same view would not be
if it were new.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final, NamedTuple

from flowlog.streams.refusals import rebuild_command
from flowlog.streams.topology.graph.names import name_and_version
from flowlog.streams.topology.passes.input_routers import with_placement
from flowlog.streams.topology.topology import Topology, ViewFlaw, all_steps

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
    new = _new_flaws(topology, code)
    return [view for view in topology.view_flaws if view not in new]


def flawed_views(
    topology: Topology,
    code: NewCode,
    kept: Collection[str],
    advise: Callable[[Sequence[str]], tuple[str, str]],
    after_edit: str = "then ask for the plan again",
) -> list[FlawedView]:
    """The flaws that are left once the code is deployed.

    Args:
        topology: with the plans that are stored.
        kept: the stores that the deployment does not recompute.
        advise: returns the hint and the command that recompute these stores too.
        after_edit: ends the hint for a change of the code.
    """
    plans = topology.view_plans
    flaws = topology.view_flaws
    names = set(kept)
    stores = {view: plans[view].stores if view in plans else (view,) for view in flaws}
    staying = {view for view, plan in plans.items() if not names.isdisjoint(plan.stores)}
    flawed = [
        FlawedView(view, new.reason, f"{new.remedy}; {after_edit}")
        for view, new in _new_flaws(topology, code).items()
        if view in flaws or view not in staying
    ]
    left = [view for view in gaining_views(topology, code) if not names.isdisjoint(stores[view])]
    if left:
        advice = advise([store for view in left for store in stores[view]])
        flawed += [FlawedView(view, flaws[view].reason, *advice) for view in left]
    if not code.is_exactly_once:
        views = dict.fromkeys(step.in_view.view for step in all_steps(topology) if step.in_view)
        flawed += [FlawedView(view, _AT_LEAST_ONCE, _EXACTLY_ONCE) for view in views]
    return flawed


def unasked_flaws(topology: Topology, code: NewCode) -> list[FlawedView]:
    """The flaws of a running app's views, except those with `partitioned=True`. Each view has one at most."""
    if not any(step.in_view for step in all_steps(topology)):
        return []
    version = name_and_version(topology.app).version

    def advise(stores: Sequence[str]) -> tuple[str, str]:
        views = {node.public_name for _, node in topology.stores() if node.name in stores}
        return f"give the app version={version + 1}, and rebuild the view", rebuild_command(views)

    kept = [node.name for _, node in topology.stores()]
    flawed = flawed_views(topology, code, kept, advise, "flowlog app plan then says what is left")
    parts = (step.in_view for step in all_steps(topology) if step.in_view)
    named = {part.view for part in parts if part.is_partitioned}
    first = {flaw.name: flaw for flaw in reversed(flawed) if flaw.name not in named}
    return list(reversed(first.values()))


def _new_flaws(topology: Topology, code: NewCode) -> Mapping[str, ViewFlaw]:
    """The flaws that the views would have if they were new. The app's placement outlasts them."""
    return with_placement(code.topology, topology.placement).view_flaws
