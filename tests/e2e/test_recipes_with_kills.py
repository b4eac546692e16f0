"""Two recipes of the cookbook give the rows of their queries on real workers that are killed."""

import sqlite3
import time
from contextlib import ExitStack, closing, suppress

import msgspec
import pytest

from flowlog.client.cluster import Cluster
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.testing.broker_process import BrokerProcess
from tests.docs import recipes as cookbook
from tests.e2e.kafka_broker import single_node
from tests.e2e.running_worker import producing, read_committed
from tests.e2e.streams_chaos.rounds import BROKER, WORKER
from tests.e2e.worker_process import WorkerProcess
from tests.streams.arrivals import arranged
from tests.waiting import wait_until

PARTITIONS = 4
SEED = 1


@pytest.fixture(
    scope="module",
    params=["flowlog", pytest.param("kafka", marks=[pytest.mark.kafka, pytest.mark.slow])],
)
def bootstrap(request, tmp_path_factory):
    kind = single_node if request.param == "kafka" else BrokerProcess
    with kind(tmp_path_factory.mktemp("broker"), BROKER) as broker:
        yield broker.bootstrap


@pytest.mark.slow
@pytest.mark.parametrize("title", ["Previous value", "Top N into a sink"])
def test_a_recipe_through_kills(title, bootstrap, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    recipe, start_ms = cookbook.RECIPES[title], (int(time.time()) - 3_600) * 1_000
    source = cookbook.program([recipe])
    page = cookbook.load(source, monkeypatch)
    (tmp_path / "app.py").write_text(source)
    records = cookbook.some_records(page, SEED, start_ms)
    records = arranged(records, "shuffled", SEED, cookbook.GRACE_MS)
    [(output, wanted)] = cookbook.batch_answers([recipe], records).items()
    cluster = Cluster(ClientSettings(bootstrap=bootstrap))
    for topic in page.app.topology().external_topics:
        create_topic(cluster, NewTopic(topic.name, PARTITIONS))

    def send(some):
        with producing(bootstrap) as producer:
            for topic, key, value, time_ms in some:
                encoded = value and msgspec.json.encode(value)
                producer.produce(topic, encoded, key, timestamp=time_ms)

    def rows():
        if recipe.has_sink:
            with suppress(sqlite3.OperationalError):  # The sink has not made its table yet.
                return cookbook.counted(cookbook.rows_in_sink(tmp_path, output))
            return cookbook.counted([])
        found = read_committed(bootstrap, output)
        return cookbook.counted((x.key().decode(), msgspec.json.decode(x.value())) for x in found)

    with ExitStack() as stack:
        workers = [WorkerProcess("app.py:app", bootstrap, tmp_path, name, WORKER) for name in "ab"]
        for worker in workers:
            stack.enter_context(closing(worker)).start()
        wait_until(lambda: recipe.has_sink or output in cluster.topic_names(), what="the output")
        third = len(records) // 3
        for number, worker in enumerate(workers):
            before, part = rows(), records[number * third : (number + 1) * third]
            send(part[:-5])
            wait_until(lambda before=before: rows() != before, what="more results", deadline_s=90)
            send(part[-5:])
            worker.kill()
            if number:
                worker.lose_disk()
            worker.start()
        send(records[2 * third :] + cookbook.last_records(page, start_ms))
        with suppress(TimeoutError):  # The comparison below says more.
            wait_until(lambda: rows() == wanted, what="the batch answer", deadline_s=90)
        for worker in workers:
            wait_until(lambda worker=worker: worker.ask("/v1/tasks") is not None, what="started")
            worker.stop()
    assert wanted
    assert rows() == wanted
