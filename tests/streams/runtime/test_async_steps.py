"""Async steps on the real loop. A call takes as many simulated seconds as its record's value says."""

import asyncio
from collections import deque
from collections.abc import Iterator
from unittest.mock import Mock

import pytest

import flowlog as fl
from flowlog.client.errors import NOT_ALLOWED, ClientError
from flowlog.streams.control.checks import open_calls
from flowlog.streams.errors import ProcessingError
from flowlog.streams.runtime.calls.call_pool import CallPool
from flowlog.streams.runtime.memory import worker as memory_worker
from flowlog.streams.runtime.memory.calls import SteppedCalls
from flowlog.streams.runtime.step_runner import FINISH_S
from flowlog.streams.runtime.steps import look_ahead
from tests.waiting import wait_until

from .stepped_worker import SteppedWorker, refusal

IN, OTHER = ("in", 0), ("in", 1)


class Bench(SteppedWorker):
    """`build` adds steps to the topic `in`, with the async function that it is given.

    Without `may_store`, the worker may not create the topic for open calls, so its tasks wait for them.
    """

    def __init__(self, patch, build, parts=(IN, OTHER), *, may_store=True, **options):
        if not may_store:
            patch.setattr(
                open_calls, "create", Mock(side_effect=ClientError("no", code=NOT_ALLOWED))
            )
        self.called, self._durations = [], deque()
        app = fl.App("app")
        self.out = app.topic("out", key=str, value=int)

        async def call(seconds: int) -> int:
            self.called.append(seconds)
            self._durations.append(seconds)
            await asyncio.sleep(0)
            return seconds

        self.call = call
        build(self, app, app.topic("in", key=str, value=int))
        super().__init__(app, **options)
        self.worker.machine.call_s = self._durations.popleft
        self.assign(*parts)
        self.run(0.5)

    def send(self, *values, part=IN):
        for value in values:
            self.write(part, row=(b"k%d" % value, b"%d" % value, 5, None, None))

    def run(self, seconds):
        for _ in range(round(seconds * 4)):
            self.step(after_s=0.25)

    def revoke(self, *parts):
        """The worker goes on while the tasks that leave finish their calls."""
        super().revoke(*parts)
        for _ in range(1_000):
            if set(parts).isdisjoint(self.session.tasks.running_parts()):
                return
            self.step(after_s=0.05)
        raise TimeoutError(f"{parts} are not revoked")

    def results(self, topic="out"):
        messages = [one for p in (0, 1) for one in self.cluster.log(topic, p).read()[0]]
        return sorted(int(one.value()) for one in messages)


def use_real_pool(patch):
    """Calls then take real time, and end when their functions do."""
    patch.setattr(memory_worker, "SteppedCalls", lambda machine: CallPool(machine.clock))


def direct(bench, app, source):
    app.stream(source, to=bench.out)(bench.call)


def after_state(bench, app, source):
    @app.stream(source)
    def counted(seconds: int, state: fl.State[int]) -> int:
        state.value = (state.value or 0) + 1
        return seconds

    app.stream(counted, to=bench.out)(bench.call)


def after_table(bench, app, source):
    @app.table(source)
    def latest(before: int, seconds: int) -> int:
        return seconds

    app.stream(latest, to=bench.out)(bench.call)


SHAPES = [direct, after_state, after_table]


def test_a_commit_covers_the_records_up_to_the_first_unfinished_one(monkeypatch):
    bench = Bench(monkeypatch, direct)
    bench.send(0, 1, 8, 2)
    bench.run(4)
    assert bench.called == [0, 1, 8, 2]
    assert (bench.results(), bench.committed[IN]) == ([0, 1], 2)
    bench.send(3)
    bench.run(0.5)
    assert bench.called[-1] == 3, "a new record does not wait for the slow call"
    bench.run(5)
    assert [int(value) for _, value in bench.sent] == [0, 1, 8, 2, 3]
    assert bench.committed[IN] == 5


def test_a_table_beside_the_step_never_gets_ahead_of_the_commit(monkeypatch):
    def build(bench, app, source):
        direct(bench, app, source)

        @app.table(source)
        def sums(total: int, seconds: int) -> int:
            return total + seconds

        sums.to(app.topic("counts", key=str, value=int))

    bench = Bench(monkeypatch, build)
    bench.send(1, 8, 2)
    bench.run(4)
    assert bench.results("counts") == [1]
    bench.lose()
    bench.assign(IN)
    bench.run(10)
    assert bench.results("counts") == bench.results() == [1, 2, 8]


@pytest.mark.parametrize("shape", SHAPES)
def test_other_partitions_go_on_beside_a_slow_call(monkeypatch, shape):
    bench = Bench(monkeypatch, shape, may_store=False)
    bench.send(20)
    bench.run(1)
    bench.send(1, part=OTHER)
    bench.run(3)
    assert bench.results() == [1]
    assert bench.committed.get(IN, 0) == 0
    bench.run(18)
    assert bench.results() == [1, 20]


@pytest.mark.parametrize("shape", SHAPES)
def test_a_timer_fires_beside_a_slow_call(monkeypatch, shape):
    def build(bench, app, source):
        shape(bench, app, source)

        @app.stream(app.topic("alarms", key=str, value=int), to=bench.out)
        def alarm(value: int, state: fl.State[int], ctx: fl.Ctx) -> int | None:
            ctx.timer("ring", after="2s")
            return None

        @alarm.on_timer("ring", wall_clock=True)
        def ring(state: fl.State[int]) -> int:
            return -1

    bench = Bench(monkeypatch, build, parts=(IN, ("alarms", 0)))
    bench.send(1, part=("alarms", 0))
    bench.send(30)
    bench.run(3.5)
    assert bench.results() == [-1]


@pytest.mark.parametrize("shape", SHAPES)
def test_a_busy_task_still_commits(monkeypatch, shape):
    bench = Bench(monkeypatch, shape)
    for _ in range(40):
        bench.send(1)
        bench.run(0.25)
    assert bench.committed[IN] >= 25


@pytest.mark.parametrize("is_incremental", [True, False])
@pytest.mark.parametrize("shape", SHAPES)
def test_a_task_that_leaves_waits_for_its_calls(monkeypatch, shape, is_incremental):
    bench = Bench(monkeypatch, shape, is_incremental=is_incremental)
    bench.send(4)
    bench.run(1)
    bench.revoke(IN)
    assert (bench.results(), bench.committed[IN]) == ([4], 1)


@pytest.mark.parametrize("is_incremental", [True, False])
@pytest.mark.parametrize("shape", SHAPES)
@pytest.mark.parametrize("may_store", [True, False])
def test_calls_that_take_too_long_are_left_to_the_next_owner(
    monkeypatch, shape, is_incremental, may_store
):
    bench = Bench(monkeypatch, shape, may_store=may_store, is_incremental=is_incremental)
    bench.send(1)
    bench.run(2)
    bench.send(25)
    bench.run(1)
    before_s = bench.now_s
    bench.revoke(IN)
    assert bench.now_s - before_s == pytest.approx(FINISH_S, abs=0.1)
    is_stored = may_store and shape is not direct
    assert (bench.results(), bench.committed[IN]) == ([1], 2 if is_stored else 1)
    bench.run(0.5)
    bench.assign(IN)
    bench.run(28)
    assert (bench.results(), bench.called) == ([1, 25], [1, 25, 25])


@pytest.mark.parametrize("shape", SHAPES)
def test_results_appear_once_after_a_refused_commit(monkeypatch, shape):
    bench = Bench(monkeypatch, shape)
    bench.send(5)
    bench.run(1)
    bench.send(0, part=OTHER)
    bench.refuses = refusal()
    bench.run(0.5)
    bench.refuses = None
    bench.run(8)
    assert bench.results() == [0, 5]


def test_a_waiting_task_has_no_rows_in_the_commits_of_the_others(monkeypatch):
    def build(bench, app, source):
        after_state(bench, app, source)

        @app.stream(source, to=app.topic("copies", key=str, value=int))
        def copies(seconds: int) -> Iterator[int]:
            yield from [seconds] * 2_000

    bench = Bench(monkeypatch, build, may_store=False)
    bench.send(20)
    bench.send(0, part=OTHER)
    bench.run(2)
    assert set(bench.results("copies")) == {0}


def test_plain_steps_before_it_are_called_once_and_do_not_stop_the_pool(monkeypatch):
    seen = []

    def build(bench, app, source):
        @app.stream(source.filter(lambda n: seen.append(n) or n != 7), on_error="skip")
        def halved(n: int) -> int | None:
            seen.append(-n)
            return None if n == 5 else 12 // (12 // n)

        app.stream(halved, to=bench.out)(bench.call)

    bench = Bench(monkeypatch, build)
    bench.send(1, 7, 5, 99, 12, 2)
    bench.run(3)
    assert (bench.called, bench.committed[IN]) == ([1, 12, 2], 4)
    bench.run(10)
    assert bench.results() == [1, 2, 12]
    assert seen == [1, -1, 7, 5, -5, 99, -99, 12, -12, 2, -2]


def test_a_failure_before_the_step_names_its_own_step(monkeypatch):
    def build(bench, app, source):
        @app.stream(source)
        def inverse(n: int) -> int:
            return 1 // n

        app.stream(inverse, to=bench.out)(bench.call)

    bench = Bench(monkeypatch, build)
    bench.send(0)
    with pytest.raises(ProcessingError, match="inverse") as failure:
        bench.run(1)
    assert isinstance(failure.value.__cause__, ZeroDivisionError)


def test_what_a_call_sends_commits_with_its_record(monkeypatch):
    def build(bench, app, source):
        @app.stream(source)
        async def sends(seconds: int, ctx: fl.Ctx) -> None:
            ctx.send(bench.out, await bench.call(seconds))

    bench = Bench(monkeypatch, build)
    bench.send(1, 8, 2)
    bench.run(4)
    assert bench.results() == [1]
    bench.run(5)
    assert bench.results() == [1, 2, 8]


@pytest.mark.parametrize(("name", "limit", "count"), [("MESSAGES_MAX", 9, 9), ("BYTES_MAX", 6, 5)])
def test_finished_results_wait_in_bounded_memory(monkeypatch, name, limit, count):
    monkeypatch.setattr(look_ahead, name, limit)
    bench = Bench(monkeypatch, direct)
    bench.send(10, *[0] * 50)
    bench.run(5)
    assert len(bench.called) == count
    bench.run(12)
    assert len(bench.results()) == 51


@pytest.mark.parametrize(("ordered", "most"), [("none", 6), ("key", 3), ("partition", 1)])
def test_ordered_decides_which_calls_overlap(ordered, most):
    app, running, counts = fl.App("app"), set(), []

    @app.stream(app.topic("in", key=str, value=int), ordered=ordered)
    async def step(n: int) -> None:
        running.add(n)
        await asyncio.sleep(0)
        counts.append(len(running))
        running.remove(n)

    with app.test() as test, test.backlog():
        for n in range(6):
            test.send("in", n, key=f"k{n % 3}")
    assert max(counts) == most


def batched(bench, app, source):
    @app.stream(source, to=bench.out, batch=3, within="2s")
    async def store(rows: fl.Batch[int]) -> list[int]:
        await bench.call(sum(rows))
        return rows


def test_a_batch_waits_until_it_is_full_or_due_and_commits_after_its_call(monkeypatch):
    bench = Bench(monkeypatch, batched)
    bench.send(0, 1, 2, 4)
    bench.run(2.5)
    assert (bench.called, bench.results(), bench.committed[IN]) == ([3], [], 0)
    bench.send(5)  # The batch that is due cannot start yet, so it grows.
    bench.run(2)
    assert (bench.called, bench.results(), bench.committed[IN]) == ([3, 9], [0, 1, 2], 3)
    bench.send(7, part=OTHER)
    bench.run(1.5)
    assert bench.called == [3, 9]
    bench.run(1)
    assert bench.called == [3, 9, 7]


def test_a_worker_has_the_share_of_the_rate_that_it_has_of_the_partitions(monkeypatch):
    pauses = []

    async def sleep(pool, duration_s):
        pauses.append(duration_s)

    def build(bench, app, source):
        @app.stream(source, rate="4/s", retry=fl.retry(3, backoff=0), on_error="skip")
        async def fails(seconds: int) -> None:
            bench._durations.append(0)
            raise OSError

    monkeypatch.setattr(SteppedCalls, "sleep", sleep)
    bench = Bench(monkeypatch, build, parts=(IN,))
    bench.send(1)
    bench.run(0.5)
    partition_count = len(bench.cluster.topics["in"])
    assert partition_count > 1
    assert [one for one in pauses if one] == pytest.approx(
        [partition_count / 4, partition_count / 2]
    )


def test_readers_keep_waiting_for_a_writer_whose_call_takes_long(monkeypatch):
    def build(bench, app, source):
        moved = app.stream(source)(bench.call).by(lambda n: "all", name="moved", key=str)

        @app.stream(moved, to=bench.out)
        def in_order(seconds: int, state: fl.State[int]) -> int:
            return seconds

    moved = [("app-moved-repartition", partition) for partition in (0, 1)]
    bench = Bench(monkeypatch, build, parts=(IN, OTHER, *moved))
    bench.write(IN, row=(b"a", b"45", 5, None, None))
    bench.write(OTHER, row=(b"b", b"0", 6, None, None))
    bench.run(50)
    assert [value for topic, value in bench.sent if topic == "out"] == [b"45", b"0"]


def test_a_cancelled_call_is_not_retried_although_its_cleanup_fails(monkeypatch):
    attempts = []

    def build(bench, app, source):
        @app.stream(source, retry=fl.retry(3, backoff=0))
        async def hang(number: int) -> None:
            attempts.append(number)
            try:
                await asyncio.Event().wait()
            finally:
                raise ConnectionError

    use_real_pool(monkeypatch)
    bench = Bench(monkeypatch, build, [IN])
    bench.send(1)
    wait_until(lambda: bench.run(0.25) or attempts)
    [queue] = bench.task.calls.queues
    bench.lose()
    wait_until(lambda: queue.caller.ended_count or len(attempts) > 1)
    assert attempts == [1]
    bench.worker.close()
