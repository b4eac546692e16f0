"""The long run: `python -m tests.e2e.streams_chaos [--workers 20] [--brokers 5] [--pauses 5]
[--moves 10]`.

`--processing at_least_once` is the negative control: it has to find sales that are there twice.
"""

from __future__ import annotations

import argparse
import os
import random
import sys
import tempfile
from pathlib import Path

from flowlog.testing.broker_process import BrokerProcess
from tests.e2e.kafka_broker import KafkaCluster
from tests.e2e.kill.brokers import ApacheKafka, KillableBroker, KillableCluster
from tests.e2e.streams_chaos.rounds import BROKER, kill_under_load


def main() -> int:
    """Print what is wrong, a difference a line; exit code 1 if anything is."""
    parser = argparse.ArgumentParser(prog="python -m tests.e2e.streams_chaos", description=__doc__)
    parser.add_argument("--workers", type=int, default=20, help="how often to kill one of them")
    parser.add_argument("--brokers", type=int, default=5, help="how often to kill the broker")
    parser.add_argument("--pauses", type=int, default=5, help="how often to stop and continue one")
    parser.add_argument("--moves", type=int, default=10, help="how often one joins or leaves")
    parser.add_argument("--standbys", action=argparse.BooleanOptionalAction, default=True)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    parser.add_argument("--processing", default="exactly_once")
    parser.add_argument("--cluster", choices=("flowlog", "kafka"), help="on three brokers instead")
    parser.add_argument("--kafka-script", type=Path, help="on an Apache Kafka instead")
    parser.add_argument("--kafka-port", type=int, default=19092)
    options = parser.parse_args()
    os.environ["CHAOS_PROCESSING"] = options.processing
    print(f"seed {options.seed}", flush=True)
    with tempfile.TemporaryDirectory(prefix="flowlog-chaos-") as folder:
        broker: KillableBroker = BrokerProcess(Path(folder) / "broker", BROKER)
        if options.kafka_script:
            broker = ApacheKafka(options.kafka_script, options.kafka_port)
        elif options.cluster:
            nodes = KafkaCluster(Path(folder), BROKER) if options.cluster == "kafka" else None
            broker = KillableCluster(Path(folder), options.seed, BROKER, cluster=nodes)
        try:
            broker.start()
            wrong = kill_under_load(
                broker,
                Path(folder),
                worker_kills=options.workers,
                broker_kills=options.brokers,
                pauses=options.pauses,
                moves=options.moves,
                standbys=options.standbys,
                seed=options.seed,
                say=lambda text: print(text, flush=True),
            )
        finally:
            broker.stop()
    for line in wrong:
        print(line)
    print(f"{len(wrong)} differences from the batch answer")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
