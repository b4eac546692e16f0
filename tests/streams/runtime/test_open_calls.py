"""A task goes on past open calls, and stores them. A call takes as many seconds as its value says."""

from collections.abc import Iterator
from functools import partial

import pytest

import flowlog as fl
from flowlog.client.offsets import Partition
from flowlog.streams.control.planning.change_plan import problems
from flowlog.streams.control.resources.inventory import take_inventory
from flowlog.streams.losses import noted_losses
from flowlog.streams.progress.watermarks import BUSY, IDLE
from flowlog.streams.runtime.memory.calls import SteppedCalls
from flowlog.streams.runtime.steps import call_queue
from tests.streams.spending import Cents, Euros, amount, to_cents

from .test_async_steps import IN, OTHER, SHAPES, Bench, after_state, after_table, direct

CALLS = "app-flowlog-calls-changelog"


def with_state(bench, app, source):
    @app.stream(source, to=bench.out)
    async def chat(seconds: int, total: fl.State[int]) -> int:
        total.value = (total.value or 0) + await bench.call(seconds)
        return total.value


def independent(bench, app, source):
    app.stream(source, to=bench.out, independent=True)(bench.call)


def after_generator(bench, app, source):
    @app.stream(source)
    def passed(seconds: int) -> Iterator[int]:
        yield seconds

    app.stream(passed, to=bench.out)(bench.call)


def after_join(bench, app, source):
    @app.join(source, app.table("rates", key=str, value=int), how="left")
    def priced(seconds: int, rate: int | None) -> int:
        return seconds

    app.stream(priced, to=bench.out)(bench.call)


def after_call(bench, app, source):
    @app.stream(source)
    async def first(seconds: int) -> int:
        await bench.call(0)
        return seconds

    app.stream(first, to=bench.out)(bench.call)


def stored_rows(bench):
    latest = {message.key(): message.value() for message in bench.cluster.read(CALLS)}
    return [row for row in latest.values() if row]


def crash(bench):
    bench.lose()
    bench.assign(IN)


def rebalance(bench):
    bench.revoke(IN)
    bench.assign(IN)


@pytest.mark.parametrize("shape", [after_state, after_table])
def test_a_task_commits_past_a_slow_call_and_results_keep_their_order(monkeypatch, shape):
    bench = Bench(monkeypatch, shape)
    for seconds in 20, 1, 2:
        bench.send(seconds)
        bench.run(2)
    assert (bench.called, bench.committed[IN], bench.results()) == ([20, 1, 2], 3, [])
    assert bench.position(IN).settled == {"in": 0}
    bench.run(16)
    assert [int(value) for topic, value in bench.sent if topic == "out"] == [20, 1, 2]
    assert (bench.position(IN).settled, stored_rows(bench)) == ({}, [])


@pytest.mark.parametrize("shape", [after_generator, after_join, after_call])
def test_calls_overlap_and_their_task_commits_behind_other_steps_too(monkeypatch, shape):
    bench = Bench(monkeypatch, shape, parts=[IN, ("rates", 0)] if shape is after_join else [IN])
    for seconds in 20, 1, 2:
        bench.send(seconds)
        bench.run(2)
    assert (list(filter(None, bench.called)), bench.committed[IN]) == ([20, 1, 2], 3)
    assert bench.results() == []
    bench.run(16)
    assert bench.results() == [1, 2, 20]


@pytest.mark.parametrize("shape", [with_state, independent])
def test_results_of_other_keys_overtake_a_slow_call(monkeypatch, shape):
    bench = Bench(monkeypatch, shape)
    bench.send(20, 1, 2)
    bench.run(3)
    assert bench.results() == [1, 2]


def test_a_key_with_state_has_one_call_at_a_time(monkeypatch):
    bench = Bench(monkeypatch, with_state)
    bench.send(3, 3, 1)
    bench.run(2)
    assert bench.called == [3, 1]
    bench.run(6)
    assert bench.results() == [1, 3, 6]


@pytest.mark.parametrize(("seconds", "leaves_records"), [(7, True), (1, False)])
def test_a_leaving_task_starts_only_calls_that_can_end_in_time(
    monkeypatch, seconds, leaves_records
):
    bench = Bench(monkeypatch, with_state)
    bench.send(*[seconds] * 4)
    bench.run(seconds / 2)
    bench.revoke(IN)
    assert bool(stored_rows(bench)) == leaves_records
    bench.assign(IN)
    bench.run(4 * seconds)
    assert bench.called == [seconds] * 4
    assert bench.results() == [seconds * count for count in (1, 2, 3, 4)]


def test_calls_with_state_keep_to_their_rate(monkeypatch):
    pauses_s = []

    async def sleep(pool, duration_s):
        pauses_s.append(duration_s)

    def build(bench, app, source):
        @app.stream(source, to=bench.out, rate="1/s")
        async def chat(number: int, state: fl.State[int]) -> int:
            state.value = number + await bench.call(0)
            return state.value

    monkeypatch.setattr(SteppedCalls, "sleep", sleep)
    bench = Bench(monkeypatch, build)
    bench.send(1, 2, 3)
    bench.run(1)
    assert (pauses_s, bench.results()) == (pytest.approx([1, 2]), [1, 2, 3])


@pytest.mark.parametrize("is_incremental", [True, False])
@pytest.mark.parametrize("restart", [crash, rebalance])
@pytest.mark.parametrize("shape", [*SHAPES, with_state])
def test_only_the_unfinished_call_is_made_again(monkeypatch, shape, restart, is_incremental):
    bench = Bench(monkeypatch, shape, is_incremental=is_incremental)
    bench.send(30, 1, 2)
    bench.run(4)
    restart(bench)
    bench.run(33)
    assert (bench.called, bench.results()) == ([30, 1, 2, 30], [1, 2, 30])
    assert stored_rows(bench) == []


@pytest.mark.parametrize("shape", [*SHAPES, with_state])
def test_a_quick_call_stores_nothing(monkeypatch, shape):
    bench = Bench(monkeypatch, shape)
    bench.send(0)
    bench.run(1)
    assert (bench.results(), bench.cluster.read(CALLS)) == ([0], [])


def test_the_id_of_a_tables_update_outlasts_a_crash(monkeypatch):
    ids = []

    def build(bench, app, source):
        @app.stream(source.count(name="counts"), to=bench.out)
        async def report(count: int, ctx: fl.Ctx) -> int:
            ids.append(ctx.id)
            return await bench.call(5)

    bench = Bench(monkeypatch, build)
    bench.send(1)
    bench.run(2)
    crash(bench)
    bench.run(8)
    assert (len(ids), len(set(ids)), bench.results()) == (2, 1, [5])


@pytest.mark.parametrize("shape", [direct, after_state])
def test_partitions_that_stay_go_on_while_another_finishes_its_calls(monkeypatch, shape):
    bench = Bench(monkeypatch, shape)
    bench.send(8)
    bench.run(1)
    super(Bench, bench).revoke(IN)
    bench.send(1, part=OTHER)
    bench.run(2)
    assert bench.results() == [1]
    bench.run(6)
    assert (bench.results(), list(bench.session.tasks.running_parts())) == ([1, 8], [OTHER])


@pytest.mark.parametrize(("limit", "size"), [("RECORDS_MAX", 2), ("BYTES_MAX", 6)])
def test_a_full_queue_pauses_the_input(monkeypatch, limit, size):
    monkeypatch.setattr(call_queue, limit, size)
    bench = Bench(monkeypatch, after_state)
    for seconds in 9, 8, 1:
        bench.send(seconds)
        bench.run(1)
    assert bench.called == [9, 8]
    bench.run(10)
    assert bench.results() == [1, 8, 9]


def test_a_task_waits_for_a_record_that_cannot_be_stored(monkeypatch, caplog):
    def build(bench, app, source):
        @app.stream(source)
        def prepared(seconds):
            yield partial(bench.call, seconds)

        @app.stream(prepared, to=bench.out)
        async def call(request) -> int:
            return await request()

    bench = Bench(monkeypatch, build)
    bench.send(3)
    bench.run(2)
    assert bench.committed.get(IN, 0) == 0
    assert "cannot be stored" in caplog.text
    bench.run(3)
    assert (bench.results(), bench.committed[IN]) == ([3], 1)


def test_a_wall_clock_timer_waits_only_for_the_call_of_its_key(monkeypatch):
    def build(bench, app, source):
        @app.stream(source, to=bench.out)
        async def chat(seconds: int, state: fl.State[int], ctx: fl.Ctx) -> int | None:
            state.value = await bench.call(seconds)
            ctx.timer("idle", after="3s")
            return None

        @chat.on_timer("idle", wall_clock=True)
        async def idle(state: fl.State[int]) -> int:
            return await bench.call(0) - state.value

    bench = Bench(monkeypatch, build)
    bench.send(20, 1)
    bench.run(6)
    assert bench.results() == [-1]
    bench.run(17)
    assert bench.results() == [-20, -1]


def test_code_without_the_step_is_refused_until_its_records_are_done(monkeypatch):
    bench = Bench(monkeypatch, independent)
    other = fl.App("app")
    other.topic("in", key=str, value=int).to("out")
    admin, topology = bench.session.context.admin, other.topology()
    bench.send(5)
    bench.run(1)
    [refusal] = problems(topology, take_inventory(admin, "app", topology))
    assert "records wait for the calls of call" in str(refusal)
    bench.run(6)
    assert problems(topology, take_inventory(admin, "app", topology)) == []


def test_a_migration_is_refused_while_its_tables_updates_wait(monkeypatch):
    def spending(kind, bench, app, source):
        @app.table(source)
        def spent(state: kind, euros: int) -> kind:
            return kind(euros)

        @app.stream(spent)
        async def report(state: kind) -> None:
            await bench.call(amount(state))

        return spent

    bench = Bench(monkeypatch, partial(spending, Euros))
    later = fl.App("app")
    spending(Cents, bench, later, later.topic("in", key=str, value=int)).migrate(to_cents)
    admin, topology = bench.session.context.admin, later.topology()
    bench.send(5)
    bench.run(1)
    [refusal] = problems(topology, take_inventory(admin, "app", topology))
    assert "a migration would not reach them" in str(refusal)
    bench.run(6)
    assert problems(topology, take_inventory(admin, "app", topology)) == []


def test_records_that_were_deleted_from_the_topic_count_as_a_loss(monkeypatch, caplog):
    bench = Bench(monkeypatch, independent)
    bench.send(5)
    bench.run(1)
    admin, before = bench.session.context.admin, noted_losses()["input"]
    bench.cluster.trims = True
    admin.delete_records(admin.end_offsets([Partition(CALLS, 0)]))
    crash(bench)
    bench.send(1)
    bench.run(4)
    assert "lacks 1 records that waited in call" in caplog.text
    assert (noted_losses()["input"] - before, bench.results()) == (1, [1])


@pytest.mark.parametrize(("is_independent", "sizes"), [(False, [2, 2]), (True, [4])])
def test_an_independent_batch_takes_records_of_all_partitions(monkeypatch, is_independent, sizes):
    def build(bench, app, source):
        @app.stream(source, batch=4, within="1s", independent=is_independent)
        async def score(values: fl.Batch[int]) -> None:
            await bench.call(len(values))

    bench = Bench(monkeypatch, build)
    bench.send(1, 2)
    bench.send(3, 4, part=OTHER)
    bench.run(2)
    assert bench.called == sizes


def test_a_task_is_not_idle_for_its_readers_while_a_record_waits(monkeypatch):
    def build(bench, app, source):
        results = app.stream(source, independent=True)(bench.call)
        results.by(str, name="texts", key=str).count(name="counts", window=fl.tumbling("1s"))

    bench = Bench(monkeypatch, build, parts=(IN,))
    bench.send(20)
    bench.run(19)
    assert bench.watermarks()[-1] == BUSY
    bench.run(3)
    assert bench.watermarks()[-1] == IDLE


def test_a_join_behind_a_call_sees_its_table_as_of_the_record(monkeypatch):
    def build(bench, app, source):
        rates = app.table("rates", key=str, value=int)

        @app.join(app.stream(source, independent=True)(bench.call), rates, to=bench.out)
        def priced(seconds: int, rate: int) -> int:
            return rate

    bench = Bench(monkeypatch, build, parts=(IN, ("rates", 0)))
    bench.write(("rates", 0), row=(b"k5", b"100", 1, None, None))
    bench.send(5)
    bench.run(2)
    bench.write(("rates", 0), row=(b"k5", b"200", 9, None, None))
    bench.run(6)
    assert bench.results() == [100]


def test_a_tables_update_that_has_not_been_called_gives_way_to_the_next(monkeypatch):
    def build(bench, app, source):
        @app.stream(source.count(name="counts"), batch=100, within="5s")
        async def report(counts: fl.Batch[int]) -> None:
            batches.append(list(counts))
            await bench.call(0)

    batches = []
    bench = Bench(monkeypatch, build)
    for _ in range(4):
        bench.send(1)
        bench.run(1)
    bench.run(3)
    assert batches == [[4]]


def test_a_slow_cron_skips_the_ticks_that_its_call_takes(monkeypatch):
    def build(bench, app, source):
        @app.cron("* * * * *")
        async def report() -> None:
            await bench.call(300)

    bench = Bench(monkeypatch, build, parts=(("app-report-cron", 0),))
    for _ in range(200):
        bench.step(after_s=2)
    assert bench.called == [300, 300]


def test_each_step_keeps_its_own_settled_offset_across_a_crash(monkeypatch):
    def two_calls(bench, app, source):
        for name, seconds in ("early", 50), ("late", 40):
            own = source.filter(
                lambda value, seconds=seconds: value == seconds, name=f"only-{name}"
            )
            app.stream(own, name=name, to=bench.out, independent=True)(bench.call)

    bench = Bench(monkeypatch, two_calls)
    for seconds in 50, 0, 40, 0:
        bench.send(seconds)
        bench.run(1)

    def offsets():
        position, committed = bench.position(IN), bench.committed[IN]
        besides = (), ["late"], ["early"], ["early", "late"]
        return [position.settled_offset("in", committed, beside) for beside in besides]

    assert offsets() == [0, 0, 2, 4]
    crash(bench)
    bench.send(0)
    bench.run(2)
    assert offsets() == [0, 0, 2, 5]


@pytest.mark.parametrize("slow", ["early", "late"])
def test_the_older_of_two_calls_holds_the_time_of_a_topic_that_both_lead_to(monkeypatch, slow):
    def two_calls_before_views(bench, app, source):
        for name in "early", "late":
            seconds = 50 if name == slow else 40
            own = source.filter(lambda value, n=seconds: value == n, name=f"only-{name}")
            app.stream(own, name=f"call-{name}", independent=True)(bench.call).to_table(name=name)
            app.view(f"{name}_counts", f"select value, count(*) as n from {name} group by value")

    bench = Bench(monkeypatch, two_calls_before_views)
    for seconds, time_ms in (50, 1_000), (40, 9_000):
        bench.write(IN, row=(b"k", b"%d" % seconds, time_ms, None, None))
        bench.run(1)
    holds = [task.calls.watermark_holds() for task in bench.session.tasks.running.values()]
    assert [hold.timestamp_ms for by_topic in holds for hold in by_topic.values()] == [1_000]


def test_a_window_stays_open_for_a_call_that_a_later_record_overtakes(monkeypatch):
    def before_window(bench, app, source):
        called = app.stream(source, independent=True)(bench.call)

        @app.table(called, window=fl.tumbling("5s", grace=0), emit="close")
        def totals(total: int, seconds: int) -> int:
            return total + seconds

        totals.to(app.topic("totals", key=fl.Windowed[str], value=int))

    bench = Bench(monkeypatch, before_window)
    for key, seconds, time_ms in (b"a", 1, 500), (b"a", 20, 1_000), (b"b", 2, 9_000):
        bench.write(IN, row=(key, b"%d" % seconds, time_ms, None, None))
    bench.run(5)
    assert (bench.committed[IN], bench.results("totals")) == (3, [])
    bench.run(20)
    assert bench.results("totals") == [21]
