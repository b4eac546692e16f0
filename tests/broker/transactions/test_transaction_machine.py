"""A transactional id under every order of requests, markers, time, failures and crashes.

That the machines would notice is shown by planting bugs: each of `PLANTED_BUGS` must be found.
"""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import initialize, run_state_machine_as_test

from flowlog.broker.replication.partition import Partition
from tests.negative_controls import shown_by

from .log_machine import TransactionsInRealLogs
from .machine import PARTITIONS, TransactionsUnderEverything
from .planted import PLANTED_BUGS, the_next_producer_id_is_not_stored, used_up_epochs_begin_again

QUICK = settings(
    max_examples=100,
    stateful_step_count=40,
    deadline=None,
    suppress_health_check=list(HealthCheck),
)
HUNT = settings(QUICK, max_examples=3_000, database=None, phases=[Phase.generate], derandomize=True)


@pytest.mark.thorough
def test_every_transaction_has_one_outcome() -> None:
    run_state_machine_as_test(TransactionsUnderEverything, settings=QUICK)


def test_readers_of_real_logs_see_committed_transactions_as_they_end() -> None:
    some = settings(QUICK, max_examples=25)
    run_state_machine_as_test(TransactionsInRealLogs, settings=some)


class TransactionsInTheLastEpoch(TransactionsUnderEverything):
    """Few random runs get as far as a new producer id."""

    @initialize(data=st.data())
    def start(self, data: st.DataObject) -> None:
        super().start(server_version=2, epochs_left=1)
        self.a_producer_starts(version=2)
        self.clients_hear()
        self.a_batch_arrives(data, PARTITIONS[0])
        self.an_admitted_batch_is_appended(data)


@pytest.mark.slow
@pytest.mark.parametrize(
    "machine", [TransactionsUnderEverything, TransactionsInTheLastEpoch, TransactionsInRealLogs]
)
@pytest.mark.parametrize("example_count", [1_000, 10_000])
def test_every_transaction_has_one_outcome_in_a_long_run(machine: Any, example_count: int) -> None:
    long_run = settings(QUICK, max_examples=example_count, stateful_step_count=60)
    run_state_machine_as_test(machine, settings=long_run)


@pytest.mark.slow
@pytest.mark.parametrize("plant", PLANTED_BUGS, ids=lambda plant: plant.__name__)
def test_a_planted_bug_is_found(plant: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch)
    is_rare = plant in (the_next_producer_id_is_not_stored, used_up_epochs_begin_again)
    machine = TransactionsInTheLastEpoch if is_rare else TransactionsUnderEverything
    with shown_by(AssertionError):
        run_state_machine_as_test(machine, settings=HUNT)


@pytest.mark.slow
def test_a_last_stable_offset_that_passes_what_is_open_is_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Partition, "last_stable_offset", property(lambda self: self.high_watermark))
    with shown_by(AssertionError):
        run_state_machine_as_test(TransactionsInRealLogs, settings=HUNT)
