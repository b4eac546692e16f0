"""State opens although flowlog now reads more annotations, and imports a file within its package."""

import os
from pathlib import Path

from tests.e2e.running_worker import producing
from tests.upgrade.releases import TREE, broker, flowlog, worker

STORED = Path(__file__).with_name("stored")
PROGRAM = STORED / "linted" / "main.py"
ENV = {"PYTHONPATH": str(STORED)}
IGNORING_ANNOTATIONS = "ebe4f5be"


def rows_after(count):
    return {
        "pickled": {"a": count},
        "keys": {"ann": count},
        "untyped-keys": {"ann": count},
        "cents": {"a": 5},
        "names": {"a": "ann"},
        "sums": {"a": 5 * count},
    }


def test_the_state_of_an_app_with_imports_for_type_checkers_goes_on(tmp_path):
    with broker(TREE, tmp_path / "data") as server:
        for count, release in enumerate([IGNORING_ANNOTATIONS, TREE], 1):
            if release == TREE:
                plan = "app", "plan", PROGRAM, "--strict", "-b", server.bootstrap
                flowlog(TREE, *plan, cwd=tmp_path, env=os.environ | ENV)
            with worker(release, PROGRAM, server.bootstrap, tmp_path / "worker", ENV) as running:
                running.wait_until(lambda: isinstance(running.rows("keys"), dict))
                with producing(server.bootstrap) as producer:
                    for topic in "orders", "untyped":
                        producer.produce(topic, '{"customer": "ann", "cents": 5}', "a")
                for table, rows in rows_after(count).items():
                    running.wait_until(lambda table=table: running.rows(table), rows)
                running.stop()
