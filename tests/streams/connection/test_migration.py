"""A migration and backfills from its table, on a broker and RocksDB."""

import asyncio
import sqlite3
from contextlib import closing

import pytest

import flowlog as fl
from flowlog.streams.runtime.tasks import stored_rows
from tests.streams.spending import Cents, Euros, amount, spending, to_cents


@pytest.mark.thorough
def test_caught_up_waits_for_a_migration_and_the_backfills(flowlog_broker, tmp_path, monkeypatch):
    monkeypatch.setattr(stored_rows, "BATCH_ROWS", 10)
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
