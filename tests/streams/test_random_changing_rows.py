"""Random apps with steps over changing rows give the batch results."""

from functools import partial

import pytest

from flowlog.streams.operators.changing_rows.row_join import RowJoin
from flowlog.streams.runtime.jobs import due_results
from tests.streams.accepted_apps import accepted_app
from tests.streams.random_changing_rows import ChangingRowsApp
from tests.streams.simulation import runs
from tests.streams.test_random_apps import backlog, differences, live, rebalances
from tests.wire.samples import examples

pytestmark = pytest.mark.thorough

accepted = partial(accepted_app, kind=ChangingRowsApp)
DRIVES = runs.repartition, runs.rebuild, runs.live_with_faults, runs.backlog


@pytest.mark.parametrize("seed", range(examples(3)))
def test_a_random_app_gives_the_batch_results(seed: int) -> None:
    app = accepted(seed)
    assert not differences(app, (backlog, rebalances, live)[seed % 3]), f"in this app:\n{app}"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(examples(8)))
def test_it_does_so_on_workers_with_faults_while_joins_wait_in_their_stores(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(RowJoin, "step_rows", -1_000)
    monkeypatch.setattr(due_results, "CHUNK_ROWS", 2)
    outcome = runs.run(seed, DRIVES[seed % len(DRIVES)], make_app=accepted)
    assert not outcome.differences, str(outcome)
