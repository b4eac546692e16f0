"""Runs a command that changes an app: takes its plan, asks the user, and only then applies it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class PlannedCommand[P, R]:
    """A command that has surveyed the cluster and made its plan. Nothing has changed yet.

    P is the type of the plan, and R that of the result of applying it.
    apply: makes the changes, and waits for the workers if they have a part in them.
    plan_again: for a plan that may be out of date once the user has answered.
    """

    plan: P
    apply: Callable[[P], R]
    plan_again: Callable[[], P] | None = None


def run_command[P, R](
    command: PlannedCommand[P, R], confirm: Callable[[], None] | None = None
) -> R:
    """Apply a command's plan. `confirm` asks the user, and raises unless they agree."""
    plan = command.plan
    if confirm is not None:
        confirm()
        plan = command.plan_again() if command.plan_again else plan
    return command.apply(plan)
