"""When a worker that is cut off says so, and when it leaves its tasks to others."""

import pytest

from flowlog.client.errors import TIMED_OUT, ClientError
from flowlog.client.settings import Address
from flowlog.streams.activity.report import WorkerReport
from flowlog.streams.ports import Broker
from flowlog.streams.runtime.reach_watch import CUT_OFF_S
from flowlog.streams.runtime.reporting.reporter import Reporter
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.transports.memory.admin import MemoryAdmin
from flowlog.streams.transports.memory.group import Member
from tests.streams.runtime.small_apps import FIRST, SECOND, counting

BROKER = Broker(2, Address("b2", 9092))
OTHER_WORKER = Member("other", {}, ())


def time_out(*_):
    raise ClientError("no response", code=TIMED_OUT)


@pytest.fixture
def answers(monkeypatch):
    """Sets what the cluster says. At first it hears from a broker that the worker does not reach."""

    def answers(**methods):
        for name, method in methods.items():
            monkeypatch.setattr(MemoryAdmin, name, method)

    answers(needed_brokers=lambda *_: {BROKER}, silent_brokers=lambda _, brokers: set(brokers))
    return answers


@pytest.fixture
def run(start, answers):
    run = start(counting(), FIRST)
    run.group._assign = lambda: None
    run.group.members["other"] = OTHER_WORKER
    run.worker.reach.start(run.worker.transport)
    return run


def pass_time(run, seconds):
    for _ in range(round(seconds)):
        run.step(after_s=1)


def test_a_worker_leaves_its_group_while_it_cannot_reach_a_running_broker(run, answers, caplog):
    pass_time(run, CUT_OFF_S - 1)
    assert (run.unready_reason(), len(run.group.members)) == (None, 2)
    pass_time(run, 4)
    reason = "it cannot reach broker 2 at b2:9092, and leaves its tasks to other workers"
    assert (run.unready_reason(), list(run.group.members)) == (reason, ["other"])
    assert reason in caplog.text
    pass_time(run, 100)
    assert list(run.group.members) == ["other"]
    answers(silent_brokers=lambda *_: set())
    pass_time(run, 3)
    assert len(run.group.members) == 2


@pytest.mark.parametrize(
    "changed",
    [
        {"silent_brokers": lambda *_: set()},
        {"needed_brokers": lambda *_: set()},
        {"running_brokers": lambda *_: set()},
        {"running_brokers": time_out},
        {"members": lambda *_: ()},
    ],
    ids=["healthy", "broker not needed", "broker is down", "no quorum", "only worker"],
)
def test_a_worker_keeps_its_tasks_unless_another_could_run_them(run, answers, changed):
    answers(**changed)
    pass_time(run, 4 * CUT_OFF_S)
    assert run.worker.session is run.session
    assert run.tasks
    assert run.unready_reason() is None


@pytest.mark.parametrize("has_coordinator", [True, False])
@pytest.mark.parametrize("other", ["is cut off", "is healthy", "does not answer", "is this worker"])
def test_a_worker_stays_if_the_others_say_that_they_are_cut_off_too(
    run, answers, other, has_coordinator
):
    def read_worker(app, address):
        assert address == "other:6066"
        member_id = run.input.member_id() if other == "is this worker" else "other"
        silent = () if other == "is healthy" else (str(BROKER),)
        report = WorkerReport(app=app, run_id="", member_id=member_id, silent_brokers=silent)
        return "no response" if other == "does not answer" else report

    run.commit_for("app", SECOND, 0, TaskPosition(owner="other:6066", member="other"))
    run.worker.reach._read_worker = read_worker
    pass_time(run, 2)
    if not has_coordinator:
        answers(members=time_out, commits=time_out)
    pass_time(run, 2 * CUT_OFF_S)
    assert run.worker.reach.is_making_way == (other != "is cut off")


def test_a_workers_report_names_a_broker_that_has_been_silent_for_some_seconds(run):
    pass_time(run, 2)
    assert Reporter().report(run.session).network_problem == ""
    pass_time(run, 6)
    problem = Reporter().report(run.session).network_problem
    assert problem == "it gets no response from broker 2 at b2:9092"


def test_a_worker_that_reaches_no_broker_is_not_ready_and_keeps_its_tasks(run, answers):
    pass_time(run, 1)
    commits = MemoryAdmin.commits
    answers(commits=time_out, needed_brokers=time_out)
    pass_time(run, CUT_OFF_S - 2)
    assert run.unready_reason() is None
    pass_time(run, 4 * CUT_OFF_S)
    assert run.unready_reason() == "it cannot reach its group's coordinator: no response"
    assert run.tasks
    answers(commits=commits)
    pass_time(run, 2)
    assert run.unready_reason() is None


def test_a_worker_comes_back_if_no_other_is_left_and_then_stays_for_longer(run):
    pass_time(run, CUT_OFF_S + 3)
    del run.group.members["other"]
    pass_time(run, 3)
    assert len(run.group.members) == 1
    run.group.members["other"] = OTHER_WORKER
    pass_time(run, CUT_OFF_S + 5)
    assert len(run.group.members) == 2
    pass_time(run, CUT_OFF_S)
    assert list(run.group.members) == ["other"]
