"""The long run: `python -m tests.e2e.kill --rounds 50 [--seed N] [--kafka-script PATH]`."""

from __future__ import annotations

import argparse
import random
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from tests.e2e.kill.brokers import (
    ApacheKafka,
    KillableBroker,
    KillableCluster,
    flowlog_broker,
    mixed_cluster,
)
from tests.e2e.kill.deletions import Deleter
from tests.e2e.kill.faults import FAULTS, KILLS
from tests.e2e.kill.history import History
from tests.e2e.kill.java_clients import StreamsSmokeTest, VerifiableClients
from tests.e2e.kill.load import NewWorker
from tests.e2e.kill.report import run
from tests.e2e.kill.transactions import TRANSACTORS
from tests.e2e.kill.watermarks import WatermarkReader

CLIENTS: dict[str, Sequence[NewWorker]] = {
    "transactions": TRANSACTORS,
    "watermarks": [WatermarkReader],
    "deletions": [Deleter],
    "verifiable": [VerifiableClients],
    "streams": [StreamsSmokeTest],
}


def main() -> int:
    """Print what was broken, one promise a line; exit code 1 if anything was."""
    options = _options()
    broken = run(
        partial(_broker, options),
        History(),
        rounds=options.rounds,
        seed=options.seed,
        acks=options.acks,
        is_shared=options.shared,
        is_light=options.light,
        workers=options.clients,
    )
    return 1 if broken else 0


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.e2e.kill", description=__doc__)
    parser.add_argument("--rounds", type=int, default=50, help="how often to kill it")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    parser.add_argument("--cluster", action="store_true", help="kill brokers of a cluster of three")
    parser.add_argument(
        "--faults",
        type=lambda names: tuple(names.split(",")),
        default=tuple(KILLS),
        help=f"what happens to the cluster, any of {','.join(FAULTS)}",
    )
    parser.add_argument("--shared", action="store_true", help="a share group takes part")
    parser.add_argument("--light", action="store_true", help="throttle the load")
    parser.add_argument(
        "--clients",
        type=lambda names: [one for name in names.split(",") for one in CLIENTS[name]],
        default=(),
        help=f"more clients, any of {','.join(CLIENTS)}",
    )
    parser.add_argument("--acks", default="all", help="1 loses records when a leader dies")
    parser.add_argument(
        "--mixed",
        choices=("flowlog", "kafka"),
        help="kill brokers of a cluster with Apache Kafka, under this kind of controllers; "
        "FLOWLOG_KAFKA_SCRIPT names what `path FOLDER` makes a Kafka distribution with",
    )
    parser.add_argument(
        "--brokers",
        type=lambda text: tuple(map(int, text.split("+"))),
        default=(3, 1),
        metavar="FLOWLOG+KAFKA",
        help="how many of each kind a mixed cluster has (3+1)",
    )
    parser.add_argument("--kafka-script", type=Path, help="kill an Apache Kafka instead")
    parser.add_argument("--kafka-port", type=int, default=19092)
    return parser.parse_args()


def _broker(options: argparse.Namespace, folder: Path) -> KillableBroker:
    if options.kafka_script:
        return ApacheKafka(options.kafka_script, options.kafka_port)
    if options.cluster:
        return KillableCluster(folder, options.seed, faults=options.faults)
    if options.mixed:
        return mixed_cluster(
            folder,
            options.seed,
            kafka_controls=options.mixed == "kafka",
            counts=options.brokers,
            faults=options.faults,
        )
    return flowlog_broker(folder)


if __name__ == "__main__":
    sys.exit(main())
