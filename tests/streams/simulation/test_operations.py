"""What the console shows of operations that are in progress."""

import pytest

from flowlog.streams.activity.inactive_versions import read_inactive
from flowlog.streams.activity.operations import read_operations
from flowlog.streams.control.commands.rebuild.version_diff import build_progress, diff_versions
from flowlog.streams.control.logs.resync import request_resyncs
from flowlog.streams.stored.resyncs import Resync
from tests.streams.simulation import commands
from tests.streams.simulation.till import Till

pytestmark = pytest.mark.thorough


def operations(till):
    return read_operations(till.admin, "till", build_progress(till.admin, "till"))


def seen_during(till, duration_s):
    """By kind and subject, the first progress that was shown. Nothing is left at the end."""
    seen = {}

    def look(point=None):
        for one in operations(till):
            seen.setdefault((one.kind, one.subject), (one.left, one.total))

    till.simulation.dies_at = look
    for _ in range(200):
        look()
        till.simulation.run_for(duration_s / 200)
    assert operations(till) == []
    return seen


def states(till):
    return {app: one.state for app, one in read_inactive(till.admin, "till").items()}


def test_a_version_is_held_then_kept_then_replaced():
    def cancel():
        raise InterruptedError

    with Till() as till:
        till.sell(1, 2)
        till.switch(2, holds=True)
        assert states(till) == {"till.v2": "held"}
        with pytest.raises(InterruptedError):
            diff_versions(till.admin, "till", on_record=cancel)
        till.switch(2, kind="promote")
        assert (states(till), operations(till)) == ({"till": "kept"}, [])
        till.admin.clock.advance(25 * 3600)
        assert states(till) == {"till": "replaced"}


def test_a_resync_an_erasure_and_a_repartitioning_are_shown_until_they_end():
    with Till() as till:
        till.sell(1, 2, 3)
        request_resyncs(till.admin, "till", [Resync("spent")], "test")
        till.simulation.command(commands.forget(till.version(1), "c1"))
        assert seen_during(till, 10) == {
            ("resync", "spent"): (1, 1),
            ("erasure", "one key"): (2, 2),
        }
        till.simulation.stop_workers()
        till.simulation.run_for(60)
        till.simulation.command(commands.repartition(till.version(1), 2))
        assert seen_during(till, 5) == {("repartitioning", "to 2 partitions"): (2, 2)}


def test_a_migration_and_a_backfill_are_shown_until_they_end():
    def before(app, orders):
        @app.table(orders)
        def last(old: int, cents: int) -> int:
            return cents

    def after(app, orders):
        @app.table(orders)
        def last(old: str, cents: int) -> str:
            return str(cents)

        @last.migrate
        def as_text(old: int) -> str:
            return str(old)

        @app.table(orders, backfill=True)
        def added(count: int, cents: int) -> int:
            return count + 1

    steps = [before]
    with Till(more=lambda app, orders: steps[-1](app, orders)) as till:
        till.sell(1, 2, 3)
        steps.append(after)
        till.simulation.deploy(till.version(1))
        till.simulation.start_workers(1)
        assert seen_during(till, 15) == {
            ("migration", "last"): (1, 1),
            ("backfill", "added"): (3, 3),
        }
