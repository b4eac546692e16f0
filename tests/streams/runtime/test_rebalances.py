"""Tasks that come and go."""

import pytest

from flowlog.client.errors import ClientError
from flowlog.streams.runtime import intake
from flowlog.streams.stored.positions import TaskPosition
from flowlog.streams.topology.topology import TaskId
from flowlog.streams.transports.memory.log import Transaction
from tests.streams.runtime.small_apps import FIRST, OTHER, SECOND, counting, joining
from tests.streams.runtime.stepped_worker import refusal

both_protocols = pytest.mark.parametrize("is_incremental", [True, False])


@both_protocols
def test_revoked_tasks_commit_without_an_owner(start, is_incremental):
    run = start(counting(), FIRST, SECOND, is_incremental=is_incremental)
    run.step({FIRST: 2, SECOND: 1}, after_s=0.5)
    store = run.task.stores["seen"]
    run.session.membership.on_revoked([FIRST])
    owners = [(run.position(p).producer, run.position(p).member) for p in (FIRST, SECOND)]
    assert owners == [("", ""), (run.output.transactional_id, run.input.member_id())]
    assert store.position().changelog_offset == run.cluster.log("app-seen-changelog", 0).end_offset
    assert list(run.tasks) == ([TaskId(0, 1)] if is_incremental else [])
    assert run.session.tasks.has(TaskId(0, 0)) != is_incremental


@both_protocols
def test_a_failed_commit_in_a_rebalance_discards_the_work_of_all_tasks(start, is_incremental):
    run = start(counting(), FIRST, SECOND, is_incremental=is_incremental)
    run.step({FIRST: 2, SECOND: 1})
    run.refuses = refusal()
    run.revoke(FIRST)
    run.refuses = None
    for _ in range(3):
        run.step(after_s=0.2)
    assert run.committed == {FIRST: 0, SECOND: 1}
    rows = [one for one in run.cluster.read("app-seen-changelog") if one.key() == b"k"]
    assert [(one.partition(), one.value()) for one in rows] == [(1, b"1")]


def test_a_task_that_comes_back_names_its_producer_before_it_works(start):
    """If the worker dies, the next owner ends its transaction. Readers would wait for a minute."""
    run = start(counting(), FIRST, is_incremental=False)
    task = run.task
    run.assign()
    assert (run.position(FIRST).producer, run.task) == ("", task)
    run.step({FIRST: 1})
    assert (run.position(FIRST).producer, run.committed[FIRST]) == (run.output.transactional_id, 0)


def test_lost_partitions_are_not_committed(start):
    run = start(counting(), FIRST)
    run.step({FIRST: 2})
    run.lose()
    run.step(after_s=1)
    assert (run.commit_count(), run.committed, run.tasks) == (0, {FIRST: 0}, {})


def test_a_worker_that_lost_its_partitions_ends_its_own_failed_transaction_first(start):
    run, replaced = start(counting(), FIRST), []
    run.output.replace_failed_producer = lambda: replaced.append(None)
    run.assign(SECOND)
    assert not replaced, "the running task's work would be lost"
    run.lose()
    run.assign(FIRST)
    assert replaced


@pytest.mark.parametrize("previous", ["dead", "", "this worker"])
def test_the_previous_owners_transaction_is_ended(start, previous):
    run = start(counting())
    own = run.output.transactional_id
    for name in "dead", "alive":
        run.cluster.fence(name)
        run.cluster.producers[name].transaction = Transaction(run.now_s)
    run.commit_for("app", FIRST, 0, TaskPosition(producer=previous.replace("this worker", own)))
    run.commit_for("app", SECOND, 0, TaskPosition(producer="alive"))
    run.assign(FIRST)
    fenced = [name for name, producer in run.cluster.producers.items() if producer.epoch > 1]
    assert fenced == (["dead"] if previous == "dead" else [])


def test_partitions_wait_while_the_previous_owners_transaction_cannot_be_ended(start):
    def end(_):
        raise refusal()

    run = start(counting())
    run.commit_for("app", FIRST, 0, TaskPosition(producer="dead"))
    run.output.end_transaction_of = end
    with pytest.raises(ClientError) as raised:
        run.session.membership.before_assigned([FIRST])
    assert raised.value.code == "TIMED_OUT"


@pytest.mark.parametrize("event", ["revoked", "lost", "rolled back"])
def test_a_restarted_task_is_fetched_and_can_be_paused_again(start, monkeypatch, event):
    monkeypatch.setattr(intake, "MANY_MESSAGES", 2)
    run = start(joining())
    run.hide(OTHER)
    run.assign(FIRST, OTHER)
    run.step({FIRST: 3}, after_s=0.1)
    assert run.paused == {FIRST}
    if event == "rolled back":
        run.session.committer.roll_back()
        assert not run.paused
    else:
        for _ in "running", "restoring":
            run.lose() if event == "lost" else run.revoke(FIRST, OTHER)
            assert event == "revoked" or not run.tasks
            run.assign(FIRST, OTHER)
    run.step(after_s=0.1)
    assert (run.paused, run.task.inputs.waiting("in")) == ({FIRST}, 3)


def test_after_a_rebalance_a_record_waits_until_the_other_topic_is_fetched_again(start):
    run = start(joining(), FIRST, OTHER)
    run.step({OTHER: 1})
    run.assign(SECOND, ("other", 1))
    run.input.cut_off = {OTHER}  # A client takes a while to fetch again after a rebalance.
    run.step({FIRST: 1, ("other", 1): 1})
    run.step({SECOND: 2})
    run.step(after_s=1)
    assert len(run.sent) == 2, "the new task was not paused"
    run.input.cut_off = set()
    run.step(after_s=1)
    assert len(run.sent) == 3


@pytest.mark.parametrize(
    ("members", "is_incremental", "is_ready"),
    [("a,b", True, True), ("a,a", True, False), ("a,", True, False), ("a,b", False, False)],
)
def test_a_worker_without_partitions_is_ready_if_it_is_spare(
    start, members, is_incremental, is_ready
):
    def away(_):
        raise ClientError("down", code="TIMED_OUT")

    run = start(counting(), is_incremental=is_incremental)
    run.input.is_assigned = False
    for number, member in enumerate(members.split(",")):
        run.commit_for("app", ("in", number), 0, TaskPosition(member=member))
    assert (run.unready_reason() is None) == is_ready
    run.session.context.quick_admin.positions = away
    assert run.unready_reason()


def test_a_worker_is_stuck_a_minute_after_its_last_step(start):
    run = start(counting(), FIRST)
    for _ in range(2):
        run.now_s += 59
        assert run.unready_reason() is None
        run.now_s += 2
        assert run.unready_reason() == "the task thread is stuck"
        run.step()
