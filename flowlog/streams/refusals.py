"""Errors and hints for an app that cannot go on, as when new code does not fit its stored state.

A worker's start, its tasks and the `flowlog app` commands share them.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from flowlog.streams.errors import StateError

from .topology.graph.names import name_and_version, reset_topic
from .topology.identity.definition import MIGRATED_AWAY
from .topology.identity.enum_members import ENUM_CHANGE, KEEP_VALUES

UNDO: Final = "undo the change"
RESET: Final = "stop the workers and reset the app, which writes all results again"
"""The remedy of a reset. It loses the most, so it ends a hint."""


def rebuild_command(tables: Iterable[str] = ()) -> str:
    """The command that recomputes these tables; all if none is given."""
    return "flowlog app rebuild APP" + "".join(f" --table {name}" for name in sorted(tables))


def rebuild_hint(app: str, cheaper: str = "") -> str:
    """How to get to a rebuild, after a cheaper remedy if there is one. `app`: the live version's id."""
    return (
        f"{f'{cheaper}. Or, to' if cheaper else 'to'} recompute: start the previous code if no worker"
        f" runs, then give the new code version={name_and_version(app).version + 1} and run flowlog app rebuild"
    )


def migrate_hint(table: str, change: str, *, can_migrate: bool) -> str:
    """How to keep rows that do not fit the code. `change`: see `definition.state_change`."""
    if change.startswith(ENUM_CHANGE):
        return KEEP_VALUES
    if can_migrate and not change.startswith(("keys", "windows", "values changed from agg")):
        return f"convert the stored rows with @{table.replace('-', '_')}.migrate, or {UNDO}"
    return UNDO


def unfinished_reset(app: str, moving_to: int = 0) -> StateError:
    """The error for a worker that finds the reset topic. See `Inventory.moving_to`."""
    if moving_to > 0:
        return StateError(
            f"a repartitioning of {app} is running or was interrupted",
            code="REPARTITION_UNFINISHED",
            hint="wait for it to finish, or run it again with the app's code",
            try_command=f"flowlog app repartition APP {moving_to}",
        )
    return StateError(
        f"a reset of {app} is running or was interrupted: the topic {reset_topic(app)} exists",
        code="RESET_UNFINISHED",
        hint="wait for it to finish, or run flowlog app reset again with the same options"
        + (
            "; if you had begun flowlog app repartition, run that again instead"
            if moving_to
            else ""
        ),
    )


def move_command(app: str, topic: str, position: str = "@TIME") -> str:
    """The command that sets an app's offsets, and keeps its tables."""
    return f"flowlog groups reset {app} -t {topic} --to {position} --force --execute"


def offsets_moved(app: str, message: str, topic: str) -> StateError:
    """The error for offsets that would replay records a table has already counted."""
    return StateError(
        message,
        code="OFFSETS_MOVED",
        hint="to keep the tables, go on from the TIME at which the app stopped, or from the end;"
        f" to recompute them from the input that is left, stop the workers and run flowlog app reset {app}",
        try_command=move_command(app, topic),
    )


def replaced(app: str, topic: str, option: str) -> StateError:
    """The error for a recreated topic: the app's offsets refer to the old topic, or to both.

    `option`: see `ClientSettings`.
    """
    return StateError(
        f"topic {topic} was deleted and recreated while {app} was reading it: the offsets of {app}"
        " are no longer valid",
        code="TOPIC_REPLACED",
        hint="keep the app's tables and read the topic from the start; or, to recompute them, stop the"
        f" workers and run flowlog app reset {app}{option}",
        try_command=f"flowlog groups reset {app} -t {topic} --to start --force --execute",
    )


def cannot_backfill(table: str, reason: str, topics: Sequence[str] = ()) -> StateError:
    """The error for a table that would not get each record once.

    Without `topics` it could start afresh.
    """
    afresh = f"; or stop the app and delete {' and '.join(topics)}" if topics else ""
    return StateError(
        f"{table} cannot be backfilled: {reason}",
        code="CANNOT_BACKFILL",
        hint="start the previous code if no worker runs, then raise the new code's version= and run"
        f" flowlog app rebuild{afresh}",
        try_command=rebuild_command(),
    )


def missed_erasure(app: str, table: str, changelog: str) -> StateError:
    """The error for a table that was removed, and comes back with its rows in an app that has
    erased keys.
    """
    return StateError(
        f"the app has run without {table}, whose stored rows may include erased keys",
        code="TABLE_ADDED",
        hint=rebuild_hint(app, f"stop the app and delete {changelog}, to start the table empty"),
        try_command=rebuild_command([table]),
    )


def sink_was_removed(topic: str) -> StateError:
    """The error for a sink with `backfill=True` that comes back."""
    return StateError(
        f"{topic} lacks results: the app has run without this sink since its backfill began",
        code="CANNOT_BACKFILL",
        hint="give the sink a new name= and an empty target, or leave out backfill=True",
    )


def state_type_changed(app: str, table: str, change: str) -> StateError:
    """The error for stored state of another type. `change`: see `definition.state_change`."""
    if change == MIGRATED_AWAY:
        hint = "run the newer code; to go back, add a migration from its type to this one"
        return StateError(f"table {table}: its {change}", code="STATE_TYPE_CHANGED", hint=hint)
    return StateError(
        f"table {table}: its {change}, so its stored state does not fit",
        code="STATE_TYPE_CHANGED",
        hint=rebuild_hint(app, UNDO),
        try_command=rebuild_command([table]),
    )


def unknown_migration(table: str) -> StateError:
    """The error for a table that may or may not be migrated.

    Only a task's commit says which type its rows have.
    """
    return StateError(
        f"it is unknown whether {table} is migrated: the app's commits or its definition are lost,"
        " or the app has run without it",
        code="CANNOT_MIGRATE",
        hint="run the app once without the migration: with the old type if the migration has not"
        " begun, and with the new type if it was complete. If it was interrupted,"
        f" {RESET}",
    )


def unfinished_scan(table: str) -> StateError:
    """The error for code whose types do not fit a scan that a task has begun."""
    return StateError(
        f"a migration of {table}, or a backfill from it, is not complete",
        code="CANNOT_MIGRATE",
        hint="let the previous code finish it before you add or remove a migration; you may"
        " correct that code's functions",
    )


def unfinished_results(step: str) -> StateError:
    """The error for code that would read a table's rows while some of its closed windows are not
    emitted.
    """
    return StateError(
        f"{step} was stopped while it emitted many results that fell due together",
        code="CANNOT_MIGRATE",
        hint="let the previous code emit the rest, which takes seconds, and then start this code",
    )


def switch_blocked(reason: str, hint: str, command: str = "") -> StateError:
    """The next version cannot take over yet. What has been built of it is kept."""
    return StateError(reason, code="SWITCH_BLOCKED", hint=hint, try_command=command)


def kept_table_queried(table: str) -> StateError:
    """A step of a version that is being built asks for a table that is only copied."""
    return StateError(
        f"a step queries table {table}, which this version does not have before the switch",
        code="CANNOT_REBUILD",
        hint=f"recompute that table too: add --table {table}",
    )


def trimmed_changelog(topic: str, reason: str) -> StateError:
    """The error for a worker that would restore a table from a changelog that has lost its first
    records.
    """
    return StateError(
        reason,
        code="INPUT_MISSING",
        hint=f'restore a backup that has them; or add accept_missing_input=["{topic}"] to fl.App, to use'
        " what is left; or, to recompute the table, stop the workers and run flowlog app reset",
    )


def input_missing(topic: str, reason: str, remedy: str) -> StateError:
    """The error for a worker that would compute results from a topic that has lost records."""
    return StateError(
        reason,
        code="INPUT_MISSING",
        hint=f'{remedy}; or add accept_missing_input=["{topic}"] to fl.App, to use what is left',
    )
