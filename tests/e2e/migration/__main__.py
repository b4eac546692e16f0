"""`python -m tests.e2e.migration`: from flowlog to Apache Kafka and back, while clients run.

FLOWLOG_KAFKA_SCRIPT names a program that makes a Kafka distribution (`tests/e2e/kafka_broker.py`).
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
from pathlib import Path

from tests.e2e.kafka_broker import distribution

from .clients import Clients
from .nodes import MigratingCluster


def migrate(
    folder: Path, *, nodes: int, is_shared: bool = False, from_kafka: bool = False
) -> list[str]:
    """Move there and back; return the promises that were broken."""
    kafka = distribution(Path(os.environ["FLOWLOG_KAFKA_SCRIPT"]), folder / "kafka")
    cluster = MigratingCluster(folder, kafka, nodes)
    try:
        if from_kafka:
            cluster.start_as_kafka()
            moves = cluster.move_to_flowlog, cluster.move_to_kafka
        else:
            cluster.start_as_flowlog()
            moves = cluster.move_to_kafka, cluster.move_to_flowlog
        clients = Clients(cluster)
        with clients.running(is_shared=is_shared):
            clients.catch_up()
            for move in moves:
                with clients.open_transactions():
                    move()
                clients.catch_up()
        cluster.crash()
        return clients.broken_promises()
    finally:
        cluster.kill()


def main() -> int:
    """Print what was broken, one promise a line; exit code 1 if anything was."""
    parser = argparse.ArgumentParser(prog="python -m tests.e2e.migration", description=__doc__)
    parser.add_argument(
        "--nodes", type=int, default=3, help="of each kind; each has every partition"
    )
    parser.add_argument("--shared", action="store_true", help="a share group takes part")
    parser.add_argument("--from-kafka", action="store_true", help="begin and end as Apache Kafka")
    parser.add_argument("--keep", type=Path, help="a new folder in which the nodes' logs stay")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="flowlog-migration-") as name:
        broken = migrate(
            options.keep or Path(name),
            nodes=options.nodes,
            is_shared=options.shared,
            from_kafka=options.from_kafka,
        )
    print(*broken, f"{len(broken)} promises broken", sep="\n")
    return 1 if broken else 0


if __name__ == "__main__":
    sys.exit(main())
