"""Orders and applies the `@table.migrate` functions, which convert stored state to a newer type.

A type is recognized by its fields, because the old class is renamed in the same change.
See docs/decisions/0010-changing-a-running-app.md.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, is_typeddict

from flowlog.streams.errors import TopologyError
from flowlog.streams.records import Tombstone
from flowlog.streams.serdes.round_trip import with_round_trips
from flowlog.streams.serdes.serde import Serde
from flowlog.streams.serdes.typed_json import field_types, strict_form, type_name

from .type_forms import TypeForm


@dataclass(frozen=True)
class StateMigration:
    """A function from one type of a state to the next."""

    function: Callable[[Any], Any]
    old: Serde[Any]
    new: Serde[Any]

    @cached_property
    def id(self) -> str:
        """The id of the type that it takes."""
        return TypeForm.of(self.old).id


def chained(
    table: str, migrations: Sequence[StateMigration], state: Serde[Any]
) -> list[StateMigration]:
    """Put the migrations in order.

    Oldest first. Raises TopologyError unless they lead to the state's type, one after the other.
    """
    left = list(migrations)
    wanted = state.type
    seen = {TypeForm.of(state).id: state.type}
    chain: list[StateMigration] = []
    while left:
        migration = next((candidate for candidate in left if candidate.new.type == wanted), None)
        if migration is None:
            raise TopologyError(
                f"a migration of {table} returns {type_name(left[-1].new.type)}, but"
                f" {type_name(wanted)} is needed",
                code="TYPE_MISMATCH",
                hint="each migration returns what the next one takes, and the last one the state",
            )
        if migration.id in seen:
            raise TopologyError(
                f"{type_name(migration.old.type)} and {type_name(seen[migration.id])} have the same fields,"
                f" so it would be unknown whether {table} is migrated",
                code="CANNOT_MIGRATE",
                hint="give a field whose meaning changes a new name",
            )
        left.remove(migration)
        chain.insert(0, migration)
        wanted = seen[migration.id] = migration.old.type
    return chain


def migrating_decoder(
    table: str, chain: Sequence[StateMigration]
) -> Callable[[Sequence[bytes]], list[Any]]:
    """Reads values of the first migration's type, and gives the last one's results. It may raise anything."""
    decode = with_round_trips(chain[0].old, "state", table, keeps_shapes=True).decode
    decode_quickly = strict_form(chain[0].old.decode)
    steps = [
        (migration.function, _class_of(migration.new.type), migration.new.type)
        for migration in chain
    ]

    def migrate(values: Sequence[bytes]) -> list[Any]:
        try:
            states = list(map(decode_quickly, values))
        except Exception:  # A value has a NaN or a shape, or is of another type.
            states = list(map(decode, values))
        for function, cls, declared in steps:
            states = list(map(function, states))
            for state in states:
                if state is None or state is Tombstone or not isinstance(state, cls):
                    raise TypeError(f"it returned {state!r:.80}, and not {type_name(declared)}")
        return states

    return migrate


def _class_of(declared: Any) -> Any:
    return declared if field_types(declared) and not is_typeddict(declared) else object
