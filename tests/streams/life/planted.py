"""Bugs that random lives must find: python -m tests.streams.life --bugs --seeds 1000."""

from tests.streams.life.runs import pair_of, run
from tests.streams.simulation.planted import Bug

BUGS = {
    "a migration leaves the old rows in the changelog": (
        "migrate",
        Bug("runtime.jobs.migration:ScanHold._migrate", "flushed.changelog +=", "_ ="),
    ),
    "an index is kept although its function has changed": (
        "backfill_derived_table",
        Bug(
            "topology.upkeep.index_digest:IndexDigest._function_text",
            "code_text(function.__code__)",
            "''",
        ),
    ),
    "a derived table's backfill skips a row": (
        "backfill_derived_table",
        Bug("runtime.jobs.migration:ScanHold._fill", "for row in due]", "for row in due][1:]"),
    ),
    "a switch does not delete the rows that are gone from a sink": (
        "rebuild",
        Bug("runtime.jobs.resync:TaskResync._is_gone", "return True", "return False"),
    ),
    "a kept table lacks the rows that were written during the build": (
        "rebuild_table",
        Bug("control.commands.rebuild.switch:VersionSwitch.entry", "self._kept.copy()", "pass"),
    ),
    "a letter forgets which tables got its record in a switch": (
        "rollback",
        Bug(
            "control.planning.carried_letters:LetterCarrier.carried", "tuple(sorted(counted))", "()"
        ),
    ),
    "a replay repeats what a backfill has read": (
        "backfill_window",
        Bug("runtime.jobs.replayer:Replayer._replay", "filled=filled", "filled=()"),
    ),
    "windows close before a history has ended": (
        "load_history",
        Bug("runtime.jobs.history:HistoryHold.__init__", "name, False", "name, True"),
    ),
    "a sink ignores that its target has records which the broker has lost": (
        "restore_broker",
        Bug("control.resources.sink_starts:start_of", "if fork is not None:", "if False:"),
    ),
    "a repartitioning forgets how far each task has read the input": (
        "repartition",
        Bug(
            "control.commands.repartition.task_split:TaskSplit._commits_of",
            "self._taken(source, number)",
            "{}",
        ),
    ),
    "a standby keeps the commits that the broker has lost": (
        "lose_commits",
        Bug("runtime.restoring.follower:Follower.start", "bool(position.logged_number)", "False"),
    ),
    "reading the input again brings a forgotten key back": (
        "forget",
        Bug("stored.erased_keys:ErasedKeys.is_old", "return True", "return False"),
    ),
}
"""Each with an operation that it needs. To save time, a search skips the seeds of other pairs."""


def search(name, seeds):
    """The first life that fails with the bug, and passes without it; None if there is none."""
    operation, bug = BUGS[name]
    for seed in (seed for seed in seeds if operation in pair_of(seed)):
        with bug.planted():
            biography = run(seed)
        if biography.kind and not run(seed).kind:
            return biography
    return None
