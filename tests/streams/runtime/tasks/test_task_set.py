"""Tasks through rebalances, without a cluster."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import flowlog as fl
from flowlog.base.clock import SystemClock
from flowlog.streams.errors import StateError
from flowlog.streams.ports import Committed
from flowlog.streams.progress.timing import TIMING
from flowlog.streams.progress.writer_commits import WriterCommits
from flowlog.streams.runtime.results.counters import Counters
from flowlog.streams.runtime.steps.heartbeat import StepHeartbeat
from flowlog.streams.runtime.steps.task_context import TaskContext
from flowlog.streams.runtime.tasks.state_check import StateCheck
from flowlog.streams.runtime.tasks.task_set import TaskSet
from flowlog.streams.state.budget import StateMemory
from flowlog.streams.state.entry import pack_value
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition
from flowlog.streams.stored.changelog import start_over
from flowlog.streams.stored.erased_keys import ErasedKeys
from flowlog.streams.stored.positions import TaskPosition, encode_position
from flowlog.streams.topology.identity.definition import Definition, StoreDefinition, define
from flowlog.streams.topology.topology import TaskId
from flowlog.streams.transports.memory.log import Message


class EndingRestorer:
    """Ends each job at once; a job that it never got cannot be cancelled."""

    def __init__(self) -> None:
        self.cancelled_count = 0
        self._jobs: list[Any] = []

    def finished_jobs(self) -> Any:
        jobs, self._jobs = self._jobs, []
        return jobs

    def submit(self, jobs: Any) -> None:
        self._jobs += jobs
        for job in jobs:
            job.finished.set()

    def cancel(self, job: Any) -> None:
        assert job.finished.is_set(), "this would wait for ever"
        self.cancelled_count += 1


class CountedStore(MemoryStore):
    """Knows how many are open."""

    open_count = 0

    def __init__(self) -> None:
        super().__init__()
        CountedStore.open_count += 1

    def close(self) -> None:
        CountedStore.open_count -= 1


def tasks_of(
    app: fl.App,
    restorer: Any,
    store: MemoryStore | None = None,
    memory: StateMemory | None = None,
    cluster_id: str = "",
) -> TaskSet:
    nothing: Any = None
    counts = dict.fromkeys(app.topology().source_topics(), 2)
    ids = {"lines": "new", "app-seen-changelog": "new"}
    shared = SystemClock().now_ms, memory or StateMemory(), StepHeartbeat(), Counters()
    erased = ErasedKeys(app.topology(), ids)
    commits = defaultdict(lambda: WriterCommits(()))
    task_context = TaskContext(
        app.topology(), counts, ids, nothing, nothing, *shared, erased, nothing, TIMING, commits
    )
    definitions = {"text": Definition({"seen": StoreDefinition("str json none")})}
    check = StateCheck(
        task_context, definitions.get, cluster_id, "", define(task_context.topology, {})
    )
    return TaskSet(
        task_context,
        lambda name, partition: store or CountedStore(),
        restorer,
        check,
        lambda task, last: (),
    )


@pytest.mark.parametrize(
    ("key", "is_kept"),
    [(b"42", True), (b"-1", True), (b"ada", False), (b"007", False), (b"\xff", False)],
)
def test_text_keys_become_numbers_if_each_of_them_is_one(key: bytes, is_kept: bool) -> None:
    """007 would be read as 7, which is another key."""
    app = fl.App("app")
    app.topic("lines", key=int, value=str).count(name="seen")
    store = MemoryStore()
    store.write([(b"1", pack_value(0, b"1")), (key, pack_value(0, b"1"))], StorePosition())
    restorer: Any = EndingRestorer()
    tasks = tasks_of(app, restorer, store)
    committed = encode_position(TaskPosition(stores=("seen",), definition="text"))
    tasks.assign([Committed("lines", 0, 5, committed)])
    if is_kept:
        assert len(tasks.take_restored()) == 1
    else:
        with pytest.raises(StateError, match="and its keys are int now"):
            tasks.take_restored()


@pytest.mark.parametrize("changelog_id", ["new", "old"])
def test_a_state_of_another_changelog_is_not_used(changelog_id: str) -> None:
    """As after `flowlog app reset`, or where the worker is pointed at another cluster."""
    app = fl.App("app")
    app.topic("lines", value=str).count(name="seen")
    store = MemoryStore()
    store.write([(b"ada", pack_value(0, b"1"))], StorePosition(5, changelog_id=changelog_id))
    tasks = tasks_of(app, EndingRestorer(), store)
    tasks.assign([Committed("lines", 0, 5, None)])
    is_kept = changelog_id == "new"
    assert (store.get(b"ada") is not None) == is_kept
    assert store.position() == StorePosition(5 if is_kept else 0, changelog_id="new")


@pytest.mark.parametrize(
    ("before", "now", "is_kept"),
    [("a", "restored", False), ("a", "a", True), ("", "a", True), ("a", "", True)],
)
def test_a_state_from_before_the_restore_of_a_backup_is_not_used(
    before: str, now: str, is_kept: bool
) -> None:
    """The topic ids are the same, and a standby has no commit number that would give it away."""
    app = fl.App("app")
    app.topic("lines", value=str).count(name="seen")
    store = MemoryStore()
    position = StorePosition(5, changelog_id="new", cluster_id=before)
    store.write([(b"ada", pack_value(0, b"1"))], position)
    tasks = tasks_of(app, EndingRestorer(), store, cluster_id=now)
    tasks.assign([Committed("lines", 0, 5, None)])
    assert (store.get(b"ada") is not None) == is_kept
    start_over(store, 0)
    assert store.position() == StorePosition(changelog_id="new", cluster_id=now or before)


def test_tasks_can_be_dropped_when_one_of_them_did_not_start() -> None:
    app = fl.App("app")
    app.topic("lines", value=str).count(name="lines-seen")
    restorer: Any = EndingRestorer()
    tasks = tasks_of(app, restorer)
    of_the_old_topic = encode_position(TaskPosition(topic_id="old"))

    with pytest.raises(StateError, match="recreated"):
        tasks.assign([Committed("lines", 0, -1, None), Committed("lines", 1, 5, of_the_old_topic)])

    tasks.drop()
    assert restorer.cancelled_count == 1


def test_a_task_runs_while_all_of_its_partitions_are_here() -> None:
    app = fl.App("app")
    names = app.table("names", value=str)

    @app.join(app.topic("orders", value=int), names, to="named")
    def name(order: int, name: str) -> str:
        return f"{name}: {order}"

    restorer: Any = EndingRestorer()
    tasks = tasks_of(app, restorer)
    both = [("names", 1), ("orders", 1)]

    assert tasks.whole([("orders", 1)]) == []
    assert sorted(tasks.whole([("names", 1)])) == both
    tasks.assign([Committed(topic, number, 0, None) for topic, number in both])
    assert sorted(tasks.partitions()) == both
    assert not tasks.has_incomplete

    assert tasks.close([("orders", 1)]) == [("names", 1)]
    assert tasks.partitions() == []
    assert sorted(tasks.whole([("orders", 1)])) == both


def test_tasks_that_come_back_go_on_and_only_the_others_are_given_up() -> None:
    app = fl.App("app")
    app.topic("lines", value=str).map(str.upper).to("out")
    tasks = tasks_of(app, None)
    tasks.assign([Committed("lines", 0, 0, None), Committed("lines", 1, 0, None)])
    before = dict(tasks.running)
    for task in before.values():
        task.written(task.position())
    tasks.suspend()
    tasks.assign([Committed("lines", 0, 0, None)])
    assert tasks.running == {TaskId(0, 0): before[TaskId(0, 0)]}
    assert not tasks.has(TaskId(0, 1))


def app_of_three() -> fl.App:
    """A task that reads two topics, one that counts behind it, and one without tables."""
    app = fl.App("app")
    names = app.table("names", value=str)

    @app.join(app.topic("orders", value=int), names)
    def name(order: int, name: str) -> str:
        return name

    name.by(len, name="by-length").count(name="lengths")
    app.topic("lines", value=str).map(str.upper).to("out")
    return app


TOPICS = {"names": 0, "orders": 0, "lines": 1, "app-by-length-repartition": 2}
"""The number of the sub-topology that reads each."""
PARTS = [(topic, number) for topic in TOPICS for number in range(2)]
chosen_parts = st.sets(st.sampled_from(PARTS), min_size=1)


@pytest.mark.thorough
@given(
    st.lists(
        st.tuples(st.just("come"), chosen_parts, st.booleans())
        | st.tuples(st.just("go"), chosen_parts, st.booleans())
        | st.tuples(st.just("lost"), st.just(set[tuple[str, int]]()), st.just(True)),
        max_size=12,
    )
)
def test_whatever_partitions_come_and_go_those_tasks_are_here_that_have_all_of_theirs(
    steps: list[tuple[str, set[tuple[str, int]], bool]],
) -> None:
    """As with the new protocol of groups, where only what moves comes and goes."""
    restorer: Any = EndingRestorer()
    memory = StateMemory()
    CountedStore.open_count = 0
    tasks = tasks_of(app_of_three(), restorer, memory=memory)
    here: set[tuple[str, int]] = set()
    for step, parts, is_restored in steps:
        before = parts_of_whole_tasks(here)
        if step == "come":
            ready = tasks.whole(parts - here)
            here |= parts
            assert set(ready) == parts_of_whole_tasks(here) - before
            tasks.assign([Committed(topic, number, 0, None) for topic, number in ready])
        elif step == "go":
            waiting = tasks.close(parts & here)
            here -= parts
            assert set(waiting) == (before & here) - parts_of_whole_tasks(here)
        else:
            tasks.drop()
            here.clear()
        if is_restored:
            tasks.take_restored()
            assert tasks.restoring_jobs() == []
        whole = parts_of_whole_tasks(here)
        ids = {TaskId(TOPICS[topic], number) for topic, number in whole}
        assert set(tasks.partitions()) == whole
        assert tasks.has_incomplete == (whole != here)
        assert {one for one in all_ids() if tasks.has(one)} == ids
        assert tasks.running.keys() | {job.task_id for job in tasks.restoring_jobs()} == ids
        stores = sum((1, 0, 1)[one.sub_topology] for one in ids)
        assert CountedStore.open_count == stores
        assert memory.store_count == max(1, stores) or step == "lost"


def parts_of_whole_tasks(here: set[tuple[str, int]]) -> set[tuple[str, int]]:
    of_joins = {number for number in range(2) if {("names", number), ("orders", number)} <= here}
    return {part for part in here if TOPICS[part[0]] or part[1] in of_joins}


def all_ids() -> list[TaskId]:
    return [TaskId(TOPICS[topic], number) for topic, number in PARTS]


def counting_lines() -> fl.App:
    app = fl.App("app")
    app.topic("lines", value=str).count(name="seen")
    return app


def store_at(read: tuple[str, int], state: bytes = b"1") -> MemoryStore:
    """A store of `seen` that has read the topic with this id up to this offset."""
    store = MemoryStore()
    position = StorePosition(5, 70, changelog_id="new", inputs={"lines": read})
    store.write([(b"ada", pack_value(0, state))], position)
    return store


@pytest.mark.parametrize(
    ("read", "offset", "runs"),
    [
        (("new", 5), 5, True),
        (("new", 5), 4, False),
        (("new", 5), -1, False),
        (("new", 0), -1, True),
        (("old", 5), 0, True),
    ],
)
def test_offsets_set_by_others_must_not_count_records_twice(
    read: tuple[str, int], offset: int, runs: bool
) -> None:
    tasks = tasks_of(counting_lines(), EndingRestorer(), store_at(read))
    tasks.assign([Committed("lines", 0, offset, None)])
    if runs:
        [task] = tasks.take_restored()
        assert (task.next_offsets, task.stream_time_ms) == ({"lines": max(0, offset)}, 70)
    else:
        with pytest.raises(StateError) as raised:
            tasks.take_restored()
        assert ("offset 4" in str(raised.value)) == (offset == 4)


@pytest.mark.parametrize(
    ("tables", "has_state", "warnings"), [(("seen",), True, 0), ((), True, 1), ((), False, 0)]
)
def test_a_table_that_missed_records_is_reported(
    caplog: pytest.LogCaptureFixture, tables: tuple[str, ...], has_state: bool, warnings: int
) -> None:
    tasks = tasks_of(
        counting_lines(), EndingRestorer(), store_at(("new", 5)) if has_state else None
    )
    tasks.assign([Committed("lines", 0, 4, encode_position(TaskPosition(90, stores=tables)))])
    [job] = tasks.restoring_jobs()
    job.restored_count = 3
    [task] = tasks.take_restored()
    assert (job.stream_time_ms, task.stream_time_ms, tasks.restored_count) == (90, 90, 3)
    assert len(caplog.records) == warnings


@pytest.mark.parametrize(("state", "error"), [(b'"text"', None), (b"1", StateError("failed"))])
def test_a_task_does_not_run_on_unusable_state(state: bytes, error: Exception | None) -> None:
    tasks = tasks_of(counting_lines(), EndingRestorer(), store_at(("new", 5), state))
    tasks.assign([Committed("lines", 0, 5, None)])
    tasks.restoring_jobs()[0].error = error
    with pytest.raises(StateError):
        tasks.take_restored()
    assert not tasks.running


@pytest.mark.parametrize(
    ("topic_id", "code"), [("new", "OFFSETS_MOVED"), ("old", "TOPIC_REPLACED")]
)
def test_a_topic_is_not_read_again_into_the_rows_of_its_table(topic_id: str, code: str) -> None:
    app, store = fl.App("app"), MemoryStore()
    app.table("lines", value=str).to("out")
    store.write([(b"ada", pack_value(0, b"1"))], StorePosition(1, inputs={"lines": (topic_id, 1)}))
    tasks = tasks_of(app, EndingRestorer(), store)
    tasks.assign([Committed("lines", 0, -1, None)])
    with pytest.raises(StateError) as raised:
        tasks.take_restored()
    assert raised.value.code == code


def test_a_worker_that_was_paused_does_not_take_newer_state_for_lost_offsets() -> None:
    store = MemoryStore()
    tasks = tasks_of(counting_lines(), EndingRestorer(), store)
    tasks.assign([Committed("lines", 0, -1, None)])
    store.write([], StorePosition(9, inputs={"lines": ("new", 150)}))  # another worker's
    tasks.is_taken_over = lambda task_id, topics: (task_id, topics) == (TaskId(0, 0), {"lines"})
    assert (tasks.take_restored(), tasks.running) == ([], {})
    tasks.drop()


@pytest.mark.parametrize(("partition", "offset"), [(0, 5), (0, 6), (1, 5)])
def test_a_suspended_task_resumes_only_if_nobody_has_committed_since(
    partition: int, offset: int
) -> None:
    CountedStore.open_count = 0
    tasks = tasks_of(counting_lines(), EndingRestorer())
    tasks.assign([Committed("lines", 0, 5, None)])
    [task] = tasks.take_restored()
    task.written(task.position())
    task.add("lines", [Message("lines", 0, 5, (b"k", b"", 0, None, None))])
    tasks.assign([Committed("lines", 1, 5, None)])
    tasks.suspend()
    assert (tasks.partitions(), task.inputs.waiting("lines")) == ([], 0)
    for _ in range(2):
        tasks.assign([Committed("lines", partition, offset, None)])
    assert (task in tasks.running.values()) == ((partition, offset) == (0, 5))
    assert CountedStore.open_count == 1


@pytest.mark.parametrize(
    ("number", "is_kept"), [(0, True), (10, True), (11, False), (50, True), (60, True), (61, False)]
)
def test_a_state_with_commits_that_the_cluster_has_lost_is_not_used(
    number: int, is_kept: bool
) -> None:
    app = fl.App("app")
    app.topic("lines", value=str).count(name="seen")
    store = MemoryStore()
    position = StorePosition(5, changelog_id="new", commit_number=number)
    store.write([(b"ada", pack_value(0, b"1"))], position)
    committed = encode_position(TaskPosition(commit_number=60, jumps=((10, 50),)))
    tasks_of(app, EndingRestorer(), store).assign([Committed("lines", 0, 5, committed)])
    assert (store.get(b"ada") is not None) == is_kept
