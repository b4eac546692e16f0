"""An app whose input and events are mostly in remote storage."""

import asyncio
import json
import runpy
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from types import SimpleNamespace

import pytest

import flowlog as fl
from flowlog.cli.main import main
from flowlog.errors import ConfigError
from tests.broker.tiering.operating import TIERED, tiered_broker, wait_offloaded
from tests.e2e.worker_process import WorkerProcess
from tests.upgrade.releases import TREE, flowlog
from tests.waiting import wait_until

pytestmark = pytest.mark.e2e

APP = """
from dataclasses import dataclass

import flowlog as fl


@dataclass
class Pay:
    amount: int


@dataclass
class Paid:
    amount: int


app = fl.App("till", version={version}, partitions=1)
orders = app.topic("orders", value=Pay, config={config})
accounts = app.aggregate("accounts", state=int, erasable=True, config={config})


@accounts.command
def pay(balance: int, command: Pay) -> Paid:
    return Paid(command.amount)


@accounts.event
def paid(balance: int, event: Paid) -> int:
    return balance + event.amount


@app.table(accounts.events)
def turnover(total: int, event: Paid) -> int:
    return total + event.amount * {version}


@app.table(orders)
def ordered(total: int, order: Pay) -> int:
    return total + order.amount * {version}
"""
AMOUNTS = range(1, 13)


def load(folder, version):
    path = folder / f"till_{version}.py"
    path.write_text(APP.format(version=version, config=TIERED))
    return SimpleNamespace(path=str(path), **runpy.run_path(str(path)))


@pytest.mark.slow
def test_history_sql_forget_and_a_rebuild_read_remote_records(tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)
    old, new = load(tmp_path, 1), load(tmp_path, 2)

    async def history(till, key):
        return [entry.event.amount async for entry in till.accounts.history(key)]

    async def use():
        async with old.app.running(bootstrap):
            for amount in AMOUNTS:
                for key in "ada", "bob":
                    await old.orders.send(old.Pay(amount), key=key)
                    await old.accounts.execute(key, old.Pay(amount))
            for topic in "orders", "till-accounts-events":
                await asyncio.to_thread(wait_offloaded, bootstrap, 10, topic)
            assert await history(old, "ada") == list(AMOUNTS)
            assert await old.accounts.get("ada", version=3) == 6
            await old.app.forget("bob")
        async with old.app.connect(bootstrap):  # Without a worker's index.
            assert await history(old, "ada") == list(AMOUNTS)

    async def check_rebuilt():
        async with new.app.running(bootstrap):
            await asyncio.wrap_future(rebuild)  # The command ends when it has seen this worker.
            for table in new.turnover, new.ordered:
                assert [await table.get(key) for key in ("ada", "bob")] == [2 * sum(AMOUNTS), None]
            assert [await history(new, key) for key in ("ada", "bob")] == [list(AMOUNTS), []]

    with tiered_broker(tmp_path / "data", tmp_path / "remote") as broker:
        bootstrap = broker.bootstrap
        asyncio.run(use())
        query = "select sum(amount)::int as total from orders"
        assert main(["sql", query, "-b", bootstrap, "-o", "jsonl"]) == 0
        assert json.loads(capsys.readouterr().out) == {"total": 2 * sum(AMOUNTS)}
        worker = WorkerProcess(old.path, bootstrap, tmp_path, "old", {})
        with closing(worker), ThreadPoolExecutor(1) as pool:
            worker.start()
            with old.app.connect(bootstrap) as client:
                client.execute(old.accounts, "eve", old.Pay(1), timeout="2m")
            words = "app", "rebuild", new.path, "--yes", "-b", bootstrap
            rebuild = pool.submit(flowlog, TREE, *words)
            wait_until(
                lambda: rebuild.done() or "APP_REPLACED" in worker.log(),
                what="the switch",
                deadline_s=180,
            )
            asyncio.run(check_rebuilt())


def test_an_aggregate_refuses_settings_that_would_lose_its_events():
    with pytest.raises(ConfigError, match=r"need retention\.ms=-1"):
        fl.App("till").aggregate("accounts", state=int, config={"retention.ms": "1000"})
