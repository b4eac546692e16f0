"""A view retracts the rows that 0.4.0 has rounded as they were added. A new view rounds as DuckDB does."""

import json
from pathlib import Path

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from tests.e2e.running_worker import producing
from tests.upgrade.releases import SIXTH, TREE, WAIT_S, broker, worker

PROGRAM = Path(__file__).parent / "stored" / "sale.py"
ADDED = {"SALE_ADDS_VIEW": "1"}
PARTITIONED = {"SALE_PARTITIONED": "1"}
"""The release would refuse a gathered view whatever its rounding."""


def set_prices(bootstrap, **prices):
    with producing(bootstrap) as producer:
        for item, price in prices.items():
            producer.produce("prices", json.dumps({"price": price}), item)


def wait_for_rows(running, view, expected):
    def rows():
        found = running.rows(view)
        if isinstance(found, str):
            return found
        return sorted(tuple(row.values()) for row in found.values())

    running.wait_until(rows, expected)


def test_stored_views_keep_their_rounding(tmp_path):
    with broker(TREE, tmp_path / "data") as server:
        bootstrap, folder = server.bootstrap, tmp_path / "worker"
        prices = NewTopic("prices", 1, -1, {"cleanup.policy": "compact"})
        create_topic(Cluster(ClientSettings(bootstrap=bootstrap)), prices)
        set_prices(bootstrap, tea=58.83, jam=58.83)
        with worker(SIXTH, PROGRAM, bootstrap, folder, {}) as old:
            wait_for_rows(old, "halves", [(29.42, 2)])
            wait_for_rows(old, "total", [(58.84, 29.42)])
            old.stop()
        with worker(TREE, PROGRAM, bootstrap, folder, ADDED | PARTITIONED) as new:
            wait_for_rows(new, "added", [(29.41, 2)])
            set_prices(bootstrap, tea=2, jam=2)
            wait_for_rows(new, "halves", [(1, 2)])
            wait_for_rows(new, "added", [(1, 2)])
            wait_for_rows(new, "total", [(2, 1)])
            new.stop()
        assert "round() of floats in halves, total works as in the earlier release" in new.log
        assert "--table halves --table total" in new.log
        # The release would retract the rows of the new view wrongly.
        with worker(SIXTH, PROGRAM, bootstrap, folder, ADDED) as old:
            assert old.process.wait(WAIT_S) != 0
            assert "STEP_CHANGED" in old.log
