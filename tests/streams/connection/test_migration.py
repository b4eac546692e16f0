"""A migration and backfills from its table, on a broker and RocksDB."""

import asyncio
import sqlite3
from contextlib import closing

import pytest

import flowlog as fl
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.runtime.jobs import scans
from flowlog.streams.stored.versions import Versions
from tests.streams.simulation.test_switches import refused
from tests.streams.spending import Cents, Euros, amount, spending, to_cents


@pytest.mark.thorough
def test_caught_up_waits_for_a_migration_and_the_backfills(flowlog_broker, tmp_path, monkeypatch):
    monkeypatch.setattr(scans, "BATCH_ROWS", 10)
    old, (new, spent) = spending(Euros, prefix="mig-")[0], spending(Cents, to_cents, prefix="mig-")
    spent.to(fl.io.sql(f"sqlite:///{tmp_path}/db", table="spent"), backfill=True)
    sizes = spent.group_by(amount, name="by-size").count(name="sizes", backfill=True)

    async def program():
        async with old.running(flowlog_broker.bootstrap, state_dir=str(tmp_path)):
            await asyncio.gather(
                *(old.topics["mig-orders"].send(2, key=str(n)) for n in range(100))
            )
            await old.caught_up()
        async with new.running(flowlog_broker.bootstrap, state_dir=str(tmp_path)):
            await new.caught_up(sinks=True)
            with closing(sqlite3.connect(tmp_path / "db")) as db:
                assert db.execute("select sum(cents) from spent").fetchone() == (20_000,)
            assert (await spent.get("7"), await sizes.get(200)) == (Cents(200), 100)

    asyncio.run(asyncio.wait_for(program(), 90))


@pytest.mark.thorough
def test_a_feed_ends_rather_than_misread_rows_or_miss_a_switch(flowlog_broker, tmp_path):
    def program(*types):
        return spending(*types, prefix="feed-")

    def work(*types):
        app = program(*types)[0]
        with app.running(flowlog_broker.bootstrap, state_dir=str(tmp_path), http=None) as client:
            client.send(app.topics["feed-orders"], 2, key="a")
            client.caught_up()

    (old, euros), (new, cents) = program(Euros), program(Cents, to_cents)
    work(Euros)
    with old.connect(flowlog_broker.bootstrap) as one, new.connect(flowlog_broker.bootstrap) as two:
        feed = one.changes(euros, snapshot=True, timeout="60s")
        assert next(feed) == ("a", Euros(2))
        with refused("STATE_TYPE_CHANGED", "have not finished"):
            two.changes(cents, snapshot=True)
        work(Cents, to_cents)
        with refused("STATE_TYPE_CHANGED", "was migrated"):
            next(feed)
        with refused("STATE_TYPE_CHANGED", "was migrated"):
            one.changes(euros)
        with refused("STATE_TYPE_CHANGED", "was migrated"):
            next(one.changes(euros.top(1, by="euros"), timeout="60s"))
        feed = two.changes(cents, snapshot=True, timeout="60s")
        assert next(feed) == ("a", Cents(400))
        VersionLog(two._connection.admin, new.name).append(Versions(number=1, live=2))
        with refused("APP_REPLACED"):
            next(feed)
