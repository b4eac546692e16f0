"""`@table.migrate`: declares a function that converts stored state to a new type.

A step with `fl.State` has it too.
"""

from __future__ import annotations

from flowlog.errors import ConfigError
from flowlog.streams.functions.signatures import Form, Function
from flowlog.streams.records import UNSET
from flowlog.streams.serdes.resolve import serde_for
from flowlog.streams.topology.graph.function_checks import check_arguments, check_returns
from flowlog.streams.topology.graph.migrations import StateMigration
from flowlog.streams.topology.graph.nodes import Node, UserStateNode


def add_migration(node: Node, function: Function) -> None:
    """Give a step a migration of its state.

    Raises ConfigError if the step has no such state, or the function does not name both types.
    """
    if not (isinstance(node, UserStateNode) and node.can_migrate):
        raise ConfigError(
            f"{node.name} has no state of its own type to migrate",
            hint="migrate is for folds and for steps with fl.State; a derived table follows its parent",
        )
    check_arguments(function, [("the old state", UNSET)], injectable=())
    check_returns(function, wants_result=True)
    if function.form is not Form.PLAIN or UNSET in (function.first_type, function.result_type):
        raise ConfigError(
            f"a migration of {node.name} must be a plain function that names both types",
            hint="as in def _(old: SpentV1) -> Spent",
        )
    old = serde_for(function.first_type)
    new = serde_for(function.result_type)
    node.own_migrations.append(StateMigration(function.call, old, new))
