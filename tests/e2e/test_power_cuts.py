"""Power cuts of a real file system under load. With no setting, nothing acknowledged is lost."""

import csv
import json
import random
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack, closing

import pyarrow.parquet
import pytest
from confluent_kafka import Producer

from flowlog.testing.broker_process import BrokerProcess
from tests.e2e.kill.image_disk import image_disk
from tests.e2e.worker_process import WorkerProcess
from tests.negative_controls import expect_shown
from tests.process import Process
from tests.waiting import DEADLINE_S, stretched, wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.thorough]

SHOPS = [f"shop-{number}" for number in range(20)]
APP = """
from dataclasses import dataclass
from pathlib import Path

import flowlog as fl


@dataclass
class Sale:
    id: int
    shop: str
    amount: int


HERE = Path(__file__).parent
app = fl.App("sales", partitions=3)
sales = {source}
totals = app.table(sales, by="shop", name="totals", agg=fl.agg(total=fl.sum("amount")))
totals.to(fl.io.csv(HERE / "disk/totals.csv", key="shop"))
sales.to(fl.io.jsonl(HERE / "disk/sales.jsonl", key=()), name="lines")
sales.to(fl.io.parquet(HERE / "disk/archive", max_rows=200, max_age="1s"), name="archive")
"""


@pytest.fixture
def disk(tmp_path):
    with image_disk(tmp_path) as disk:
        yield disk


def sale(number):
    return {"id": number, "shop": SHOPS[number * 7 % len(SHOPS)], "amount": number % 100}


def totals_of(numbers):
    totals = Counter()
    for row in map(sale, numbers):
        totals[row["shop"]] += row["amount"]
    return dict(totals)


def results_in(folder):
    """The totals in the CSV file, and the ids in the JSON Lines and the Parquet files."""
    totals = folder / "totals.csv"
    lines = folder / "sales.jsonl"
    if not (totals.exists() and lines.exists()):
        return None
    rows = csv.DictReader(totals.read_text().splitlines())
    archived = (pyarrow.parquet.read_table(path) for path in folder.glob("archive/*.parquet"))
    return (
        {row["shop"]: int(row["total"]) for row in rows},
        sorted(json.loads(line)["id"] for line in lines.read_text().split("\n")[:-1]),
        sorted(number for table in archived for number in table["id"].to_pylist()),
    )


def results_of(numbers):
    return totals_of(numbers), sorted(numbers), sorted(numbers)


class Shop:
    """A broker and a worker whose folders and sinks are all on the disk, and a producer."""

    def __init__(self, stack, disk, properties):
        app = disk.path.parent / "sales.py"
        app.write_text(APP.format(source='app.topic("sales", value=Sale)'))
        self.disk = disk
        self.acknowledged = set()
        self._sent_count = 0
        self.broker = stack.enter_context(BrokerProcess(disk.path / "broker", properties))
        self.worker = WorkerProcess(str(app), self.broker.bootstrap, disk.path, "state", {})
        stack.enter_context(closing(self.worker))
        self.worker.start()

    def sell_until_the_cut(self, count):
        """Cut the power while records are in flight, once the sinks have written `count` more."""
        wait_until(lambda: self.worker.ask("/v1/tables/totals") is not None, "serving")
        producer = Producer({"bootstrap.servers": self.broker.bootstrap, "log_level": 0})
        goal = self._written_count() + count

        def sell():
            self.worker.running()
            while len(producer) < 20:
                self._send(producer)
            producer.poll(0.1)

        wait_until(lambda: self._written_count() >= goal, step=sell, explain=self.worker.log)
        sell()
        self.disk.cut_power()
        self.broker.kill()
        self.worker.close()
        producer.purge()
        producer.flush()
        self.disk.restore_power()
        self.broker.start()

    def _send(self, producer):
        number = self._sent_count = self._sent_count + 1

        def note(error, _):
            if error is None:
                self.acknowledged.add(number)

        producer.produce("sales", json.dumps(sale(number)), str(number), on_delivery=note)

    def _written_count(self):
        lines = self.disk.path / "sales.jsonl"
        return lines.read_bytes().count(b"\n") if lines.exists() else 0

    def stored(self):
        """The ids in the input topic."""
        command = ["export", "sales", "-b", self.broker.bootstrap]
        return [json.loads(line)["id"] for line in flowlog(*command).splitlines()]


def flowlog(*arguments, cwd=None):
    command = [sys.executable, "-m", "flowlog", *map(str, arguments)]
    done = subprocess.run(
        command, cwd=cwd, capture_output=True, text=True, timeout=stretched(DEADLINE_S), check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize("seed", range(3))
def test_a_broker_a_worker_and_its_sinks_lose_nothing_in_a_crash_of_the_machine(disk, seed):
    chance = random.Random(seed)
    with ExitStack() as stack:
        shop = Shop(stack, disk, {})
        for _ in range(2):
            shop.sell_until_the_cut(chance.randrange(200, 2000))
            shop.worker.start()
        stored = shop.stored()
        assert shop.acknowledged <= set(stored)
        wait_until(
            lambda: shop.worker.running() and results_in(disk.path) == results_of(stored),
            "exact",
            explain=shop.worker.log,
        )
        rows = shop.worker.ask("/v1/tables/totals")["entries"]
        assert {row["key"]: row["value"]["total"] for row in rows} == totals_of(stored)


def test_without_syncs_a_cut_loses_acknowledged_records(disk):
    with ExitStack() as stack:
        shop = Shop(stack, disk, {"durability": "replicated"})
        shop.sell_until_the_cut(200)
        expect_shown(shop.acknowledged - set(shop.stored()), "all records are there")


class Run:
    """`flowlog run --data`, with its folder and sinks on the disk, and its input elsewhere."""

    def __init__(self, disk):
        self.disk = disk
        self.folder = disk.path.parent
        source = 'app.source("sales", fl.io.files(HERE / "sales-*.csv", value=Sale, settle="0s"))'
        # The app reads a file of its own, as it would a price list.
        source += ".filter(lambda sale: sale.id not in SKIPPED)"
        skipped = 'SKIPPED = set(map(int, (HERE / "skipped.txt").read_text().split()))\napp = '
        (self.folder / "sales.py").write_text(APP.format(source=source).replace("app = ", skipped))
        (self.folder / "skipped.txt").write_text("")
        self.arguments = "run", "sales.py", "--data", disk.path / "data", "--yes"

    def write(self, name, numbers):
        lines = (",".join(map(str, sale(number).values())) for number in numbers)
        (self.folder / f"sales-{name}.csv").write_text("\n".join(["id,shop,amount", *lines, ""]))

    def finish_and_cut(self):
        flowlog(*self.arguments, cwd=self.folder)
        self.disk.cut_power()
        self.disk.restore_power()

    def cut_after(self, size_bytes):
        """Cut the power of a run once it has written so much to its logs."""

        def logged_bytes():
            return sum(path.stat().st_size for path in self.disk.path.glob("data/broker/*/*.log"))

        goal = logged_bytes() + size_bytes
        command = [sys.executable, "-m", "flowlog", *self.arguments]
        with Process(command, self.folder / "run.log", cwd=self.folder) as run:
            wait_until(lambda: run.poll() is not None or logged_bytes() >= goal, "writing")
            self.disk.cut_power()
        self.disk.restore_power()


def test_a_finished_run_survives_a_crash_of_the_machine_with_its_notes(disk):
    run = Run(disk)
    run.write("a", range(500))
    run.finish_and_cut()
    assert results_in(disk.path) == results_of(range(500))
    assert len(flowlog("state", "scan", "totals", "--data", disk.path / "data").splitlines()) >= 20
    (run.folder / "skipped.txt").write_text("0 1 2")
    run.finish_and_cut()
    assert results_in(disk.path) == results_of(range(3, 500))


@pytest.mark.parametrize("seed", range(3))
def test_a_run_goes_on_after_a_cut(disk, seed):
    run = Run(disk)
    run.write("a", range(500))
    run.finish_and_cut()
    run.write("b", range(500, 20_000))
    run.cut_after(random.Random(seed).randrange(2_000_000))
    run.finish_and_cut()
    assert results_in(disk.path) == results_of(range(20_000))
