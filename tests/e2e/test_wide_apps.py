"""An app with so many partitions that its first start is slow, and its offsets exceed one batch."""

import pytest

import flowlog as fl
from flowlog.testing.pytest_plugin import BROKER_PROPERTIES
from tests.e2e.kafka_broker import single_node
from tests.e2e.running_worker import RunningWorker, producing

TABLE_COUNT, TOPIC_COUNT, PARTITIONS = 12, 32, 48


@pytest.mark.kafka
@pytest.mark.slow
def test_one_worker_starts_and_commits_with_thousands_of_partitions_on_apache_kafka(tmp_path):
    app = fl.App("wide", partitions=PARTITIONS)
    topics = [app.topic(f"sales-{number}", value=int) for number in range(TOPIC_COUNT)]
    sales = topics[0].merge(*topics[1:])
    tables = [sales.count(name=f"sales-of-region-{number}") for number in range(TABLE_COUNT)]
    with (
        single_node(tmp_path / "kafka", BROKER_PROPERTIES) as kafka,
        RunningWorker(app, kafka.bootstrap, tmp_path / "state") as worker,
    ):
        with producing(kafka.bootstrap) as producer:
            for topic in topics:
                for shop in range(200):
                    producer.produce(topic.name, "1", str(shop))
        wanted = {str(shop): TOPIC_COUNT for shop in range(200)}
        worker.wait_until(lambda: worker.table(tables[-1].name) == wanted, "counted")
    assert worker.error is None
