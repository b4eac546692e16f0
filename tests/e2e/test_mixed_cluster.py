"""An Apache Kafka and flowlog's brokers as one cluster, while any of them dies.

Skipped unless FLOWLOG_KAFKA_SCRIPT names a program that makes a Kafka distribution (`kafka_broker.py`).
The long runs: `python -m tests.e2e.kill --mixed flowlog --rounds 50`, or `--mixed kafka` for its controllers;
`python -m tests.e2e.exactly_once` takes the same.
"""

from __future__ import annotations

import os
import random
from pathlib import Path

import pytest

from tests.e2e.kill.brokers import mixed_cluster
from tests.e2e.kill.rounds import kill_again_and_again
from tests.e2e.migration.__main__ import migrate

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.skipif("FLOWLOG_KAFKA_SCRIPT" not in os.environ, reason="no FLOWLOG_KAFKA_SCRIPT"),
]


@pytest.mark.parametrize("kafka_controls", [False, True])
def test_nothing_acknowledged_is_lost_between_both_kinds(
    tmp_path: Path, kafka_controls: bool
) -> None:
    seed = random.randrange(10**6)
    print(f"seed {seed}")
    cluster = mixed_cluster(tmp_path, seed, kafka_controls=kafka_controls)
    cluster.start()
    try:
        assert kill_again_and_again(cluster, rounds=3, seed=seed) == []
    finally:
        cluster.stop()


def test_a_cluster_moves_to_apache_kafka_and_back_while_clients_run(tmp_path: Path) -> None:
    assert migrate(tmp_path, nodes=1) == []
