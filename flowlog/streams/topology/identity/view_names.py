"""Maps generated steps and stores to their SQL view, so that listings show only the view's name."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from flowlog.streams.topology.graph.names import INBOX
from flowlog.streams.topology.graph.wiring import view_in
from flowlog.streams.topology.topology import Topology, all_steps

from .definition import StoreDefinition


class ViewNames:
    """A look-up of the view that each step or store belongs to.

    `earlier`: the stores of earlier code, whose views may have had other parts.
    """

    def __init__(
        self, topology: Topology, earlier: Mapping[str, StoreDefinition] | None = None
    ) -> None:
        facts = ((name, fact) for name, store in (earlier or {}).items() for fact in store.wiring)
        old = {name: fact for name, fact in facts if view_in(fact)}
        self._views = {name: view_in(fact) for name, fact in old.items()}
        self.edited: set[str] = set()
        """The views whose plan is not the earlier one."""
        was = {view_in(fact): fact for fact in old.values()}
        steps = list(all_steps(topology))
        for step in steps:
            if (part := step.in_view) is not None:
                self._views |= {node.name: part.view for node in (step, *step.side_stores)}
                if was.get(part.view) not in (None, part.fact.text):
                    self.edited.add(part.view)
        self._known = {step.name for step in steps}

    def view_of(self, name: str) -> str:
        """The view of a step or a store; "" if it has none.

        A part that the code no longer has is known by its name.
        """
        if name in self._views or name in self._known:
            return self._views.get(name, "")
        parts = r"(-[a-z]+)+-\d+(-.+)?|-(key|copies|identities|groups|flowlog-held)|(-copies)?-unreported(-rows)?"
        views = sorted({*self._views.values()}, key=len, reverse=True)
        return next(
            (view for view in views if re.fullmatch(f"{re.escape(view)}({parts})", name)), ""
        )

    def shown(self, names: Iterable[str]) -> list[str]:
        """The names, with the parts of each view replaced by the view's name.

        The store that all gathered views share is left out.
        """
        return list(dict.fromkeys(self.view_of(name) or name for name in names if name != INBOX))
