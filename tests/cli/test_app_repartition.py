"""`flowlog app repartition` as a process, with a real worker and a client that stays connected."""

import subprocess
import sys
from pathlib import Path

import pytest

from flowlog.cli.common.loading import load_app
from flowlog.errors import FlowlogError
from tests.cli.test_app import Shop

pytestmark = [pytest.mark.e2e, pytest.mark.thorough]

CODE = """
from dataclasses import dataclass
import flowlog as fl

app = fl.App("{name}", partitions=1)
orders = app.topic("{name}-orders", key=str, value=int)
counts = orders.count(name="counts")
sums = app.aggregate("sums", state=int)

@dataclass
class Add:
    number: int

@sums.command
def add(total: int, command: Add) -> Add:
    return command

@sums.event
def added(total: int, event: Add) -> int:
    return total + event.number
"""
KEYS = "abcdef"


def test_queries_histories_and_feeds_follow_the_keys(each_broker, tmp_path):
    shop = Shop(each_broker.bootstrap, tmp_path)
    own = tmp_path / f"client_{Path(shop.file).name}"  # A second app, whose queries go over HTTP.
    for path in Path(shop.file), own:
        path.write_text(CODE.format(name=shop.name))
    app, module = load_app(str(own)), sys.modules[own.stem]

    def count_to(number):
        for key in KEYS:
            client.send(module.orders, number, key=key)
            assert client.execute(module.sums, key, module.Add(number)).version == number
        client.caught_up()
        assert [client.get(module.counts, key) for key in KEYS] == [number] * len(KEYS)

    with app.connect(shop.bootstrap) as client:
        with shop.worker():
            count_to(1)
        feed = client.changes(module.counts)
        command = ["-b", shop.bootstrap, "app", "repartition", shop.file, "4", "--yes"]
        subprocess.run([sys.executable, "-m", "flowlog", *command], check=True)
        with pytest.raises(FlowlogError, match="have moved"):
            next(feed)
        with shop.worker():
            count_to(2)
            assert client.to_arrow(module.counts).num_rows == len(KEYS)
        for key in KEYS:
            assert [one.event.number for one in client.history(module.sums, key)] == [1, 2]
