"""Workers of a release run beside the tree's, and take over from them again."""

from contextlib import ExitStack
from itertools import count
from pathlib import Path

import pytest
from confluent_kafka import Consumer, TopicPartition

from tests.e2e.running_worker import producing
from tests.upgrade.releases import FOURTH, TREE, broker, since, worker

PROGRAM = Path(__file__).parent / "stored" / "pages.py"
START_MS = 1_780_000_020_000
PAGES = "abcdefgh"


@pytest.mark.parametrize("release", since(FOURTH))
def test_windows_close_whole_through_a_rolling_upgrade_and_the_way_back(release, tmp_path):
    """The tree shares watermarks and RocksDBs. 2c315a43 knows neither."""
    rounds, closed = count(1), []

    def click(running):
        """Each page once in each partition, two minutes later. That closes the last windows."""
        number = next(rounds)
        with producing(server.bootstrap) as producer:
            for partition in range(4):
                for page in PAGES:
                    time_ms = START_MS + number * 130_000
                    producer.produce("clicks", page, "user", partition, timestamp=time_ms)
        running.wait_until(lambda: running.rows("totals"), dict.fromkeys(PAGES, 4 * number))
        running.wait_until(read_closed, [4] * len(PAGES) * (number - 1))

    def read_closed():
        closed.extend(int(one.value()) for one in consumer.consume(100, 0.05) if not one.error())
        return closed

    def start(release, name):
        running = stack.enter_context(
            worker(release, PROGRAM, server.bootstrap, tmp_path / name, {})
        )
        running.wait_until(lambda: isinstance(running.rows("totals"), dict))
        running.wait_until(lambda: bool(running.get("tasks")["tasks"]))
        return running

    with broker(TREE, tmp_path / "data") as server, ExitStack() as stack:
        first = start(release, "one")
        consumer = Consumer({"bootstrap.servers": server.bootstrap, "group.id": "reader"})
        stack.callback(consumer.close)
        consumer.assign([TopicPartition("out", number, 0) for number in range(4)])
        click(first)
        first.stop()
        new = start(TREE, "one")
        click(new)
        assert len(list(tmp_path.glob("one/state/pages/*/*/db"))) == 4
        old = start(release, "two")
        click(old)
        old.stop()
        click(new)
        new.stop()
        click(start(release, "one"))
