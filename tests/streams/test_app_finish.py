"""`t.finish()` and `t.backlog()`. The contract suite checks the end of the input for each operator."""

from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.records.native import codec
from flowlog.streams.errors import ProcessingError
from flowlog.streams.progress.merged_input import MergedInput
from flowlog.streams.runtime.steps.stages import OperatorStage
from flowlog.streams.testing import START_MS

MINUTE, HOUR, DAY = 60_000, 3_600_000, 86_400_000


@dataclass
class Sale:
    shop: str
    amount: int


def new_app():
    app = fl.App("shop")
    return app, app.topic("sales", key=str, value=Sale)


def values(t, topic):
    return [record.value for record in t.read(topic)]


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("through_topic", [False, True])
def test_a_chain_of_windows_closes_in_its_order_and_keeps_its_times(partitions, through_topic):
    app, sales = new_app()
    minutes = sales.by(lambda sale: sale.shop, name="shops").count(
        name="minutes", window=fl.tumbling("1m"), emit="close"
    )
    if through_topic:
        minutes.to(topic := app.topic("closed", key=fl.Windowed[str], value=int))
        minutes = topic

    @app.table(minutes, by=lambda _: "all", window=fl.tumbling("1h", grace="1m"), emit="close")
    def hours(total: int, count: int) -> int:
        return total + count

    hours.to("out")
    with app.test(partitions=partitions) as t:
        for number, shop in enumerate("abcabc"):
            t.send(sales, Sale(shop, 1), key=shop, timestamp=START_MS + number * 20_000)
        assert t.read("out") == []
        t.finish()
        assert [(one.value, one.timestamp) for one in t.read("out")] == [(6, START_MS + 100_000)]


def test_tables_keep_their_rows_and_nothing_is_emitted_twice_after_a_restart():
    app, sales = new_app()
    window = fl.tumbling("1m", retention="1m")
    minutes = sales.count(name="minutes", window=window, emit="close")
    minutes.to("out")
    sales.count(name="years", window=fl.tumbling("365d"), emit="close")

    @app.table(sales, ttl="1h")
    def recent(count: int, sale: Sale) -> int:
        return count + 1

    with app.test() as t:
        t.send(sales, Sale("a", 1), key="a")
        t.finish()
        assert values(t, "out") == [1]
        for wipe_state in False, True:
            assert t.table(recent)["a"] == 1
            assert [(one.value, one.closed) for one in t.windows(minutes, "a")] == [(1, True)]
            t.restart(wipe_state=wipe_state)
            t.finish()
        assert values(t, "out") == []


def test_event_time_timers_fire_and_those_of_the_wall_clock_do_not():
    app, sales = new_app()

    @app.stream(sales, to="out")
    def step(sale: Sale, ctx: fl.Ctx, state: fl.State[int]) -> str | None:
        ctx.timer("remind", after="300d")
        ctx.timer("wall", after="1s")
        return None

    @step.on_timer("remind")
    def remind(ctx: fl.Ctx) -> str:
        ctx.timer("cancel", after="1d")
        return "remind"

    @step.on_timer("cancel")
    def cancel() -> str:
        return "cancel"

    @step.on_timer("wall", wall_clock=True)
    def wall() -> str:
        return "wall"

    by_text = step.by(lambda text: text, name="texts", key=str)
    by_text.count(name="counts", window=fl.tumbling("1d"), emit="close").to("counted")
    with app.test(partitions=2) as t:
        t.send(sales, Sale("a", 1), key="a")
        t.finish()
        found = [(one.value, (one.timestamp - START_MS) / DAY) for one in t.read("out")]
        assert found == [("remind", 300), ("cancel", 301)]
        assert sorted(one.key.key for one in t.read("counted")) == ["cancel", "remind"]
        assert t.now_ms == START_MS


def test_a_timer_that_sets_itself_again_does_not_keep_the_input_from_ending():
    app, sales = new_app()

    @app.stream(sales, to="out")
    def step(sale: Sale, ctx: fl.Ctx, state: fl.State[int]) -> str | None:
        ctx.timer("beat", after="1m")
        return None

    @step.on_timer("beat")
    def beat(ctx: fl.Ctx) -> str:
        ctx.timer("beat", after="1m")
        return "beat"

    with app.test() as t:
        t.send(sales, Sale("a", 1), key="a")
        t.finish()
        assert values(t, "out") == ["beat"]


def test_it_ends_a_history_too():
    app = fl.App("shop")
    sales = app.source("sales", fl.io.files("*.csv", value=Sale), history=True)
    sales.count(name="hours", window=fl.tumbling("1h"), emit="close").to("out")
    with app.test() as t:
        for hour in 5, 1, 1:
            t.send(sales, Sale("a", 1), key="a", timestamp=START_MS + hour * HOUR)
        t.finish()
        assert values(t, "out") == [2, 1]


def test_nothing_is_sent_after_the_end_and_it_comes_neither_in_a_block_nor_after_a_crash():
    app, sales = new_app()
    sales.count(name="counts")
    with app.test() as t:
        with t.backlog(), pytest.raises(ConfigError, match="inside a block"):
            t.finish()
        t.crash()
        with pytest.raises(ConfigError, match="has crashed"):
            t.finish()
        t.restart()
        t.finish()
        with pytest.raises(ConfigError, match="the input has ended"):
            t.send(sales, Sale("a", 1))


def sizes_of(monkeypatch, owner, name, size_of):
    sizes, method = [], getattr(owner, name)

    def noting(self, *arguments, **options):
        result = method(self, *arguments, **options)
        sizes.append(size_of(arguments, result))
        return result

    monkeypatch.setattr(owner, name, noting)
    return sizes


@pytest.mark.skipif(codec is None, reason="columns need the native codec")
def test_a_backlog_reaches_a_table_as_columns(monkeypatch):
    sizes = sizes_of(monkeypatch, OperatorStage, "prepare_groups", lambda given, _: len(given[0]))
    app, sales = new_app()
    totals = app.table(sales, name="totals", agg=fl.agg(total=fl.sum("amount")))
    with app.test() as t:
        with t.backlog():
            for amount in range(200):
                t.send(sales, Sale("a", amount), key="a")
        assert sizes == [200]
        t.send(sales, Sale("a", 100), key="a")
        assert (sizes, t.table(totals)["a"]) == ([200], {"total": 20_000})


def test_a_backlog_behind_by_is_sorted_by_time_in_batches(monkeypatch):
    sizes = sizes_of(monkeypatch, MergedInput, "take", lambda _, taken: len(taken))
    app, sales = new_app()

    @app.table(sales, by=lambda sale: sale.shop)
    def amounts(seen: list[int], sale: Sale) -> list[int]:
        return [*seen, sale.amount]

    with app.test(partitions=2) as t:
        with t.backlog():
            for n in range(200):
                t.send(sales, Sale("a", n), timestamp=START_MS + n, partition=n % 2)
        assert t.table(amounts)["a"] == list(range(200))
        assert max(sizes) > 1


def test_a_failure_in_a_backlog_loses_no_other_record_of_its_batch():
    app, sales = new_app()

    @app.stream(sales, to="out")
    def ones(sale: Sale) -> int:
        return sale.amount // sale.amount

    def send_all(t):
        with t.backlog():
            for amount in range(-50, 50):
                t.send(sales, Sale("a", amount), key="a")

    with app.test() as t:
        with pytest.raises(ProcessingError):
            send_all(t)
        t.commit()
        assert values(t, "out") == [1] * 99
