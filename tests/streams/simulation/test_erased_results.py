"""The sinks of streams do not write the old results of a forgotten key again."""

from contextlib import closing

import pytest

import flowlog as fl
from tests.io import test_repair
from tests.io.test_repair import Database, OwnSink, Paid, Pay, Site
from tests.streams.simulation import commands

thorough = pytest.mark.thorough


def forget(site, key="a"):
    site.finish(site.command(commands.forget(site.app, key)))


def numbers_app(sink, kind):
    """Odd numbers reach the sink with the key "a"."""
    app = fl.App("shop", partitions=2)
    stream = app.topic("numbers", value=int)
    stream.count(name="counts")
    if kind == "rekeyed":

        @app.stream(stream.by(lambda number: "all", name="together", key=str))
        def counted(number: int, count: fl.State[int]) -> int:
            return number

        stream = counted.by(lambda number: "ba"[number % 2], name="apart", key=str)
    elif kind != "topic":
        stream = stream.filter(lambda number: number >= 0, name="valid")
    if kind != "none":
        stream.to(sink, name="out", backfill=kind == "backfill")
    return app


@pytest.fixture(autouse=True)
def own_app(monkeypatch):
    monkeypatch.setattr(test_repair, "shop", numbers_app)


@thorough
@pytest.mark.parametrize("kind", ["topic", "stream", "rekeyed"])
def test_a_restored_target_a_resync_and_a_reset_get_only_new_results(tmp_path, kind):
    with closing(Site(target := Database(tmp_path), kind)) as site:
        site.work([2], key="b")
        dump = target.dump()
        site.work([1, 3])
        forget(site)
        site.resync()  # The last records of the partition are skipped.
        assert target.values() == [2]
        site.work([5])
        site.stop()
        target.restore(dump)
        site.work()
        assert target.values() == [2, 5]
        site.reset()
        site.work()
        site.resync()
        assert target.values() == [2, 5]


def test_a_backfill_keeps_old_results_out_of_the_sinks_topic():
    with closing(Site(target := OwnSink(), "none")) as site:
        site.send([2], key="b")
        site.work([1])
        forget(site)
        site.work([3])
        site.stop()
        site.deploy(numbers_app(target, "backfill"))
        site.work()
        assert target.values() == [2, 3]
        assert len(site.cluster.read("shop-out-sink")) == 2


def test_the_plan_names_sinks_plain_events_and_sources(tmp_path):
    app = fl.App("shop")
    accounts = app.aggregate("accounts", state=int, erasable=True)

    @accounts.command
    def pay(total: int, command: Pay) -> Paid:
        return Paid(command.cents)

    @accounts.event
    def paid(total: int, event: Paid) -> int:
        return total + event.cents

    accounts.events.to(OwnSink(), name="journal")
    app.source("files", fl.io.files(f"{tmp_path}/*.csv", value=Pay)).to(OwnSink(), name="copy")
    with app.test() as t:
        t.execute(accounts, "a", Pay(1))
        steps = {(one.kind, one.name): one for one in t.forget("a", tables=["accounts"])}
        t.execute(accounts, "a", Pay(2))
        assert t.read("shop-journal-sink")[-1].value == Paid(2)
    assert [steps["sink", name].action for name in ("journal", "copy")] == ["skip", "keep"]
    assert "events of accounts is not encrypted" in steps["sink topic", "shop-journal-sink"].detail
    assert "brings the key back" in steps["source", "files"].detail
