"""Sources with `history=True`."""

import random
from collections import Counter
from contextlib import closing
from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.errors import ConfigError
from flowlog.streams.errors import StateError
from flowlog.testing.workers import WorkerSimulation
from tests.streams.simulation.commands import rebuild, repartition, reset

HOUR_MS = 3_600_000
BEGIN_MS = 480_000 * HOUR_MS
OUTPUTS = "by-key", "by-rest", "days"


class Hours:
    """Yields its records a few at a time, up to `limit`."""

    info = fl.io.SourceInfo(description="hours", value=int, key=str)

    def __init__(self, hours=()):
        self.hours, self.limit = hours, 0

    def read(self, run):
        at = run.positions.get("at", 0)
        while at < len(self.hours):
            some = self.hours[at : min(at + 10, self.limit)]
            at += len(some)
            yield fl.io.Chunk(
                [fl.rec(n, key="ad"[n % 2]) for n in some], {"at": at} if some else {}
            )


def time_of(hour):
    return BEGIN_MS + hour * HOUR_MS


def shop(source, *, is_merged=False, history=True, version=1):
    app = fl.App("shop", partitions=2, version=version)
    hours = app.source("old", source, ts=time_of, history=history)
    if is_merged:
        hours = hours.merge(app.topic("live", key=str, value=int, ts=time_of))
    closed = {"window": fl.tumbling("6h"), "emit": "close"}
    counts = hours.count(name="a", **closed).to("by-key")
    hours.by(lambda hour: hour % 3, name="rest", key=int).count(name="b", **closed).to("by-rest")

    @app.stream(counts)
    def together(count: int) -> fl.Rec[str, int]:
        return fl.rec(count, key="all")

    @app.table(together, window=fl.tumbling("1d"), emit="close")
    def days(total: int, count: int) -> int:
        return total + count

    days.to("days")
    return app


def marked(seed):
    return pytest.param(seed, marks=pytest.mark.thorough if seed < 4 else pytest.mark.slow)


@pytest.mark.parametrize("seed", [marked(seed) for seed in range(30)])
def test_no_window_closes_early_through_faults_a_reset_and_a_rebuild(seed):
    source, is_merged = Hours(random.Random(seed).sample(range(96), 96)), seed % 2 == 1
    app = shop(source, is_merged=is_merged)
    with closing(WorkerSimulation(app, seed, runs_connectors=True)) as simulation:

        def send_live(hour):
            for number, key in enumerate((b"a", b"d")):
                row = key, b"%d" % hour, time_of(hour), None, None
                simulation.write("live" if is_merged else "old", row, number)

        def totals():
            simulation.start_workers(1)
            simulation.settle(3)
            return [sum(int(m.value()) for m in simulation.cluster.read(t)) for t in OUTPUTS]

        send_live(1000)
        source.limit = 50
        simulation.start_workers(2)
        simulation.disturb(3, 2)
        assert totals() == [0, 0, 0]
        if seed % 3 == 0:
            simulation.stop_workers()
            simulation.run_for(20)
            simulation.finish(simulation.command(repartition(app, 4)))
            simulation.start_workers(1)
        source.limit = 96
        simulation.disturb(3, 3)
        assert totals() == [96] * 3
        if is_reset := seed % 4 < 2:
            simulation.stop_workers()
            simulation.run_for(20)
            simulation.finish(simulation.command(reset(app)))
        else:
            new = shop(source, is_merged=is_merged, version=2)
            simulation.finish(simulation.command(rebuild(simulation, new)))
        assert totals() == [96 * (1 + is_reset)] * 3
        send_live(5)  # From now on, old records are late.
        send_live(2000)
        assert totals() == [96 * (1 + is_reset) + 2] * 3


def test_a_test_ends_the_history_and_a_later_backfill_gets_all_of_it():
    later = shop(Hours())
    old, options = later.topics["old"], {"window": fl.tumbling("1h"), "emit": "close"}
    old.count(name="c", backfill=True, **options).to("direct")
    old.repartition(name="again").count(name="d", backfill=True, **options).to("behind")
    with shop(Hours()).test() as t:
        for hour in 1000, 50, 3, 70:
            t.send("old", hour, key="a")
        t.restart(wipe_state=True)
        assert not any(map(t.read, OUTPUTS))
        t.end_history()
        assert [len(t.read(topic)) for topic in OUTPUTS] == [3, 3, 2]
        t.deploy(later)
        assert len(t.read("direct")) == len(t.read("behind")) == 3


@pytest.mark.parametrize(
    "window", [fl.session("1h"), fl.sliding("1h"), fl.hopping("2h", every="1h")]
)
def test_each_kind_of_window_gives_the_results_of_sorted_records(window):
    def results(hours):
        app = fl.App("shop")
        old = app.source("old", Hours(), ts=time_of, history=True)
        old.count(name="n", window=window, emit="close").to("out")
        with app.test() as t:
            for hour in hours:
                t.send(old, hour, key="a")
            t.end_history()
            return Counter((one.key, one.value) for one in t.read("out"))

    hours = [1000, 52, 3, 50, 51]
    assert results(hours) == results(sorted(hours)) != Counter()


def test_a_history_that_would_be_late_or_endless_is_refused():
    with shop(Hours(), history=False).test() as t:
        t.send("old", 1000, key="a")
        with pytest.raises(StateError, match="would be late"):
            t.deploy(shop(Hours()))
    with pytest.raises(ConfigError, match="never ends"):
        shop(fl.io.tail("web.log"))


@dataclass
class Sale:
    shop: str
    at: int


@pytest.mark.thorough
def test_live_records_and_then_a_file_for_each_shop(tmp_path, caplog):
    (folder := tmp_path / "in").mkdir()
    app, files = fl.App("year", partitions=2), fl.io.files(folder, value=Sale, settle="500ms")
    sales = app.source("sales", files, ts="at", history=True)
    shops = sales.by(lambda sale: sale.shop, name="shop")
    days = shops.count(name="days", window=fl.tumbling("1d", retention="400d"), emit="close")
    days.to("closed")
    with (
        fl.Broker() as broker,
        app.running(broker.bootstrap, state_dir=str(tmp_path), http=None) as client,
    ):
        for _ in range(12):
            client.send(sales, Sale("a", time_of(9000)))
        client.caught_up()
        for name in "abc":
            rows = "".join(f"{name},{time_of(n // 2)}\n" for n in range(12_000))
            (folder / f"{name}.csv").write_text(f"shop,at\n{rows}")
        with client.subscribe(app.topics["closed"], start="earliest") as feed:
            assert [next(feed).value for _ in range(750)] == [48] * 750
            client.send(sales, Sale("a", time_of(9100)))
            assert next(feed).value == 12
        client.caught_up()
    assert "retention" not in caplog.text


def test_a_history_is_not_read_again_without_its_flag():
    later = shop(Hours(), history=False)
    later.topics["old"].count(name="later", window=fl.tumbling("6h"), backfill=True)
    with shop(Hours()).test() as t:
        t.send("old", 1000, key="a")
        t.end_history()
        t.deploy(shop(Hours(), history=False))
        with pytest.raises(StateError, match="was loaded as a history"):
            t.deploy(later)
