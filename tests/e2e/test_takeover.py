"""A killed worker's tables are elsewhere already; how long it takes is measured by `takeover.py`."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.e2e.conftest import AnyBroker
from tests.e2e.takeover import PARTITIONS, fill_table, start_workers, tasks_of
from tests.waiting import wait_until

KEYS = 300


@pytest.mark.thorough
def test_a_killed_workers_tables_are_taken_over_without_reading_their_changelogs_again(
    flowlog_broker: AnyBroker, tmp_path: Path
) -> None:
    with ExitStack() as stack:
        heir, victim = workers = start_workers(stack, flowlog_broker.bootstrap, tmp_path, count=2)
        fill_table(flowlog_broker.bootstrap, workers, KEYS)
        before = heir.ask("/v1/tasks")["restored"]

        victim.kill()

        wait_until(lambda: len(tasks_of(heir)) == PARTITIONS, what="taken over")
        assert len(heir.ask("/v1/tables/seen?limit=1000")["entries"]) == KEYS
        assert heir.ask("/v1/tasks")["restored"] == before
