"""How many syncs in a row a lone command waits for, on a single broker with default settings."""

import time
from contextlib import closing

import pytest

import flowlog as fl
from benchmarks import serving_app
from benchmarks.serving_app import Deposit, accounts, app
from flowlog.base import durable_files
from tests.e2e.worker_process import WorkerProcess
from tests.waiting import DEADLINE_S, wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.thorough]

SYNC_S = 0.03
"""So long that the syncs which the broker starts together overlap."""


def count_in_a_row(spans):
    """The length of the longest chain of spans that do not overlap."""
    count, free_s = 0, 0.0
    for start_s, end_s in sorted(spans, key=lambda span: span[1]):
        if start_s >= free_s:
            count, free_s = count + 1, end_s
    return count


def test_a_command_waits_for_itself_for_its_results_and_for_their_commit(tmp_path, monkeypatch):
    spans = []

    def slow_sync(descriptor):
        start_s = time.monotonic()
        time.sleep(SYNC_S)
        spans.append((start_s, time.monotonic()))

    monkeypatch.setattr(durable_files, "_sync_data", slow_sync)
    counts = []
    with (
        fl.Broker(data_dir=tmp_path / "data") as broker,
        closing(WorkerProcess(serving_app.__file__, broker.bootstrap, tmp_path, "w", {})) as worker,
        app.connect(broker.bootstrap) as client,
    ):
        worker.start()

        def has_met_no_other_commit():
            start_s = time.monotonic()
            client.execute(accounts, "ada", Deposit(1), timeout=f"{DEADLINE_S:.0f}s")
            end_s = time.monotonic()
            counts.append(
                count_in_a_row(s for s in list(spans) if start_s <= s[0] <= s[1] <= end_s)
            )
            return counts[-1] <= 3

        wait_until(has_met_no_other_commit, deadline_s=60, explain=lambda: counts)
    assert counts[-1] == 3
