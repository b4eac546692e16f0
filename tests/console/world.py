"""What the console's tests look at: records, groups, a hanging transaction, and a running app."""

import json
import threading
import time
from contextlib import closing, contextmanager
from pathlib import Path

from kio.schema.errors import ErrorCode

from flowlog.broker.embedded import Broker
from flowlog.broker.storage.log_manager import LogManager
from flowlog.client.cluster import Cluster
from flowlog.client.groups import alter_offsets, committed_offsets
from flowlog.client.offsets import Partition
from flowlog.client.producing import RecordWriter
from flowlog.client.records import OutgoingRecord
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic
from flowlog.registry.schemas import Reference, Schema
from flowlog.registry.server.decisions import register
from flowlog.registry.server.store import Store
from flowlog.testing.broker_process import BrokerProcess
from flowlog.testing.pytest_plugin import BROKER_PROPERTIES
from tests.e2e.worker_process import WorkerProcess
from tests.e2e.zombies.raw_producer import RawProducer
from tests.waiting import wait_until

MARKUP = "<img src=x onerror=alert(1)>"
ODD_NAME = f"../a/b.c%2F?#' \"{MARKUP}"
LARGE_NUMBER = 2**63 - 1
ENDLESS = "select sum(hash(range)) from range(1000000000000000)"
SHOP = f"{Path(__file__).with_name('shop.py')}:app"
PROPERTIES = {
    **BROKER_PROPERTIES,
    "transaction.partition.verification.enable": "false",  # So that a transaction can hang.
    "transaction.state.log.num.partitions": "2",
}


def write(cluster, topic, *records):
    with RecordWriter(cluster, topic) as writer:
        for record in records:
            writer.write(record)
    assert writer.failed_count == 0, writer.first_error


def commit(cluster, group, topic, offset):
    cluster.retry(lambda: alter_offsets(cluster, group, {Partition(topic, 0): offset}))


def register_schemas(cluster):
    """Two versions of the subject `ODD_NAME`, and `parcels-value`, which refers to the first."""

    def add(subject, name, fields, *references):
        text = json.dumps({"type": "record", "name": name, "fields": fields})
        schema = Schema(text, "AVRO", references)
        store.change(lambda state: register(state, subject, schema, schema_id=None, version=None))

    city = {"name": "city", "type": "string"}
    with closing(Store(cluster)) as store:
        add(ODD_NAME, "Address", [city])
        add(ODD_NAME, "Address", [city, {"name": "street", "type": "string", "default": MARKUP}])
        add(
            "parcels-value",
            "Parcel",
            [{"name": "to", "type": "Address"}],
            Reference("Address", ODD_NAME, 1),
        )


def leave_hanging(cluster, topic):
    """Open a transaction in partition 0 that no coordinator knows of."""
    with closing(RawProducer(cluster.settings.bootstrap, f"gone-{topic}", 1)) as stranger:
        stranger.producer_id, stranger.epoch = 987_654, 3
        assert stranger.write(topic, 0, b"for ever") is ErrorCode.none


@contextmanager
def broker_with_set_aside_records(folder):
    """A broker that has set aside the one record of clicks-0. Yields its address."""
    with Broker(data_dir=folder) as broker:
        cluster = Cluster(ClientSettings(broker.bootstrap))
        create_topic(cluster, NewTopic("clicks", 1))
        write(cluster, "clicks", OutgoingRecord(None, b"lost"))
    logs = LogManager.open([folder])
    [log] = (one for one in logs.all() if one.topic == "clicks")
    log.truncate_to(0, logs.keeper(log, is_reported=True))
    logs.close()
    with Broker(data_dir=folder) as broker:
        yield broker.bootstrap


def order(customer, cents, note=""):
    value = json.dumps({"customer": customer, "cents": cents, "note": note})
    return OutgoingRecord(customer.encode(), value.encode(), ((MARKUP, MARKUP.encode()),))


@contextmanager
def running_shop(folder):
    """A broker and a worker of `shop` that gets 10 orders a second. Yields the cluster and worker."""
    with BrokerProcess(folder / "broker", PROPERTIES) as broker:
        cluster = Cluster(ClientSettings(broker.bootstrap))
        create_topic(cluster, NewTopic("orders", 2))
        write(
            cluster,
            "orders",
            order(ODD_NAME, LARGE_NUMBER, MARKUP),
            *(order(MARKUP, -1, MARKUP) for _ in range(6)),
        )
        commit(cluster, ODD_NAME, "orders", 0)
        worker = WorkerProcess(SHOP, broker.bootstrap, folder, "worker", {})
        stop = threading.Event()
        customers = threading.Thread(target=_keep_ordering, args=(cluster, stop))
        worker.start()
        customers.start()
        try:
            wait_until(lambda: _has_committed(cluster, worker), what="committed", deadline_s=90)
            yield cluster, worker
        finally:
            stop.set()
            customers.join()
            worker.stop()


def _has_committed(cluster, worker):
    worker.running()
    return len(committed_offsets(cluster, "shop")) == 2


def _keep_ordering(cluster, stop):
    with RecordWriter(cluster, "orders") as writer:
        while not stop.wait(0.1):
            number = time.monotonic_ns() // 1000
            writer.write(order(f"customer-{number % 7}", number % 9000))
