"""One story through the whole product, on processes that start as a user's do."""

import json
import runpy
import subprocess
import sys
from contextlib import closing

import pytest

from flowlog.testing.broker_process import BrokerProcess
from flowlog.testing.pytest_plugin import BROKER_PROPERTIES
from tests.e2e.running_worker import producing, read_committed
from tests.e2e.worker_process import WorkerProcess
from tests.waiting import DEADLINE_S, stretched, wait_until

SHORT_SESSIONS = {
    "group.consumer.min.session.timeout.ms": "6000",
    "group.consumer.session.timeout.ms": "6000",
}
SHOP = """
from dataclasses import dataclass
import flowlog as fl

app = fl.App("shop", partitions=1)
orders = app.topic("orders", value=int)
orders.to("copies")
app.view("spent", "select _key as customer, sum(value) as total from orders group by all")

@app.table(orders)
def counts(count: int, amount: int) -> int:
    return count + 1

@dataclass
class Account:
    balance: int = 0

@dataclass
class Pay:
    amount: int

@dataclass
class Paid:
    amount: int

accounts = app.aggregate("accounts", state=Account)

@accounts.command
def pay(account: Account, command: Pay) -> Paid:
    return Paid(command.amount)

@accounts.event
def paid(account: Account, event: Paid) -> Account:
    return Account(account.balance + event.amount)
"""


def send_orders(broker, amounts):
    with producing(broker.bootstrap) as producer:
        for amount in amounts:
            producer.produce("orders", str(amount), "ada")


def wait_for_row(worker, table, row):
    def is_there():
        answer = worker.ask(f"/v1/tables/{table}")
        return answer and [entry["value"] for entry in answer["entries"]] == [row]

    wait_until(is_there, f"{row} in {table}", explain=worker.log)


def balance_after_payment(shop, broker, payment_id):
    with shop["app"].connect(broker.bootstrap) as client:
        outcome = client.execute(
            shop["accounts"],
            "ada",
            shop["Pay"](5),
            id=payment_id,
            timeout=f"{stretched(DEADLINE_S):.0f}s",
        )
    return outcome.state.balance


@pytest.mark.real_starts
def test_records_a_view_and_commands_count_once_although_the_worker_is_killed(tmp_path):
    program = tmp_path / "shop.py"
    program.write_text(SHOP)
    shop = runpy.run_path(str(program))
    with (
        BrokerProcess(tmp_path / "data", BROKER_PROPERTIES | SHORT_SESSIONS) as broker,
        closing(WorkerProcess(str(program), broker.bootstrap, tmp_path, "worker", {})) as worker,
    ):
        worker.start()
        wait_until(lambda: worker.ask("/readyz"), "ready", explain=worker.log)
        send_orders(broker, range(50))
        wait_for_row(worker, "counts", 50)
        assert balance_after_payment(shop, broker, "first") == 5

        send_orders(broker, range(50, 100))
        worker.kill()
        worker.lose_disk()
        worker.start()

        wait_for_row(worker, "counts", 100)
        wait_for_row(worker, "spent", {"customer": "ada", "total": sum(range(100))})
        assert balance_after_payment(shop, broker, "first") == 5
        assert balance_after_payment(shop, broker, "second") == 10
        query = "state", "get", "counts", "ada", "--http", worker.http
        printed = subprocess.check_output([sys.executable, "-m", "flowlog", *query])
        assert json.loads(printed)["value"] == 100
        worker.stop()
        copies = read_committed(broker.bootstrap, "copies")
        assert [int(record.value()) for record in copies] == list(range(100))
