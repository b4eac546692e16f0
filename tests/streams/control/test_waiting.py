from types import SimpleNamespace

import pytest

from flowlog.client.errors import TIMED_OUT, ClientError
from flowlog.streams.control.waiting import PATIENCE_S, Patience, wait_for_workers

AWAY = ClientError("no answer", code=TIMED_OUT)


def answers(*given):
    left = list(given)

    def work_left():
        if isinstance(answer := left.pop(0), Exception):
            raise answer
        return answer

    return work_left


def test_each_change_is_reported_once_and_an_outage_does_not_end_the_wait_for_tasks():
    reports, pauses = [], []
    wait_for_workers(answers("2", "2", AWAY, "1", ""), pauses.append, reports.append)
    assert reports == ["2", "waiting for the cluster: no answer", "1"]
    assert len(pauses) == 4


@pytest.mark.parametrize(
    ("error", "of_connector"), [(AWAY, True), (ClientError("denied", code="NOT_ALLOWED"), False)]
)
def test_other_errors_end_the_wait(error, of_connector):
    with pytest.raises(ClientError, match=str(error)):
        wait_for_workers(answers(error, ""), print, print, of_connector=of_connector)


@pytest.mark.parametrize(("kind", "limit_s"), [("source", PATIENCE_S), ("sink", PATIENCE_S + 60)])
def test_patience_ends_only_after_a_time_without_progress(kind, limit_s):
    slept = []
    clock = SimpleNamespace(monotonic_s=lambda: sum(slept), sleep=slept.append)
    connector = SimpleNamespace(kind=kind, name="a", app="shop", info=SimpleNamespace(batch_s=60))
    patience = Patience(clock, connector, "Do the workers run?")
    patience.pause(10 * limit_s)
    patience.note_progress()
    patience.pause(limit_s)
    patience.pause(1)
    with pytest.raises(ClientError, match=f"{kind} a makes no progress"):
        patience.pause(1)
