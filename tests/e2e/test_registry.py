"""Apps, the command line and Confluent's Python serializers, on a broker that serves the registry."""

import json
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from decimal import Decimal
from itertools import islice
from types import SimpleNamespace

import httpx
import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from starlette.responses import PlainTextResponse

import flowlog as fl
from flowlog.base.ports import free_ports
from flowlog.registry.errors import RegistryError
from tests.process import Process
from tests.registry.serving import Gate, broker_with_registry, generated, serving
from tests.waiting import stretched, wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.thorough]

AT = datetime(2026, 1, 2, 3, 4, 5, 6000, UTC)


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with broker_with_registry(tmp_path_factory.mktemp("broker")) as broker:
        yield broker


@pytest.fixture
def theirs(broker):
    with SchemaRegistryClient({"url": broker.registry}) as client:
        yield client


def run(broker, *arguments, text=None, fails=False):
    command = [sys.executable, "-m", "flowlog", *arguments, "-b", broker.bootstrap]
    done = subprocess.run(
        command, input=text, capture_output=True, text=True, timeout=stretched(120)
    )
    assert bool(done.returncode) == fails, done.stderr
    return done.stderr if fails else done.stdout


def produce(broker, topic, value):
    producer = Producer({"bootstrap.servers": broker.bootstrap})
    producer.produce(topic, value)
    assert producer.flush(60) == 0


def values_in(broker, topic, count):
    with closing(Consumer({"bootstrap.servers": broker.bootstrap, "group.id": "test"})) as consumer:
        consumer.assign([TopicPartition(topic, 0, 0)])
        return [message.value() for message in consumer.consume(count, 60)]


def exchange(broker, name, form, own, their_value, serialize):
    """They write with the old schema, flowlog with the new. Returns what flowlog reads, and the bytes."""
    context = SerializationContext(name, "value")
    produce(broker, name, serialize(their_value, context))
    app = fl.App(name, registry=broker.registry)
    topic = app.topic(name, value=form)
    with app.connect(broker.bootstrap) as client:
        client.send(topic, own)
        with client.subscribe(topic, start="earliest", timeout="60s") as feed:
            read = [record.value for record in islice(feed, 2)]
    return read, values_in(broker, name, 2), context


@dataclass
class Order:
    total: Decimal
    at: datetime
    note: str = "none"


CENTS = {"type": "bytes", "logicalType": "decimal", "precision": 38, "scale": 2}
MICROS = {"type": "long", "logicalType": "timestamp-micros"}
FIELDS = [{"name": "total", "type": CENTS}, {"name": "at", "type": MICROS}]
OLD_AVRO = json.dumps({"type": "record", "name": "Order", "fields": FIELDS})


def test_confluents_avro(broker, theirs):
    old, new = {"total": Decimal("-1.25"), "at": AT}, Order(Decimal("7.5"), AT, "hi")
    serialize = AvroSerializer(theirs, OLD_AVRO)
    read, raw, context = exchange(broker, "avro", fl.avro(Order, scale=2), new, old, serialize)
    assert read == [Order(**old), new]
    assert [AvroDeserializer(theirs)(one, context) for one in raw] == [old, asdict(new)]
    assert AvroDeserializer(theirs, OLD_AVRO)(raw[1], context) == {"total": new.total, "at": AT}
    assert theirs.get_versions("avro-value") == [1, 2]
    shown = run(broker, "consume", "avro", "-e").splitlines()
    assert shown[0] == '{"total":"-1.25","at":"2026-01-02T03:04:05.006000Z"}'
    url, place = f"{broker.registry}/api/v1/record", {"topic": "avro", "partition": 0, "offset": 0}
    assert (
        json.dumps(shown[0])
        in httpx.get(url, params=place, timeout=stretched(60), trust_env=False).text
    )


@dataclass
class Visit:
    page: str
    count: int = 1


def test_confluents_json_schema(broker, theirs):
    schema = {"title": "Visit", "type": "object", "properties": {"page": {"type": "string"}}}
    text = json.dumps(schema | {"required": ["page"], "additionalProperties": False})
    serialize, new = JSONSerializer(text, theirs), Visit("/b", 2)
    read, raw, context = exchange(
        broker, "js", fl.json_schema(Visit), new, {"page": "/"}, serialize
    )
    assert read == [Visit("/"), new]
    deserialize = JSONDeserializer(None, schema_registry_client=theirs)
    assert [deserialize(one, context) for one in raw] == [{"page": "/"}, asdict(new)]
    assert theirs.get_versions("js-value") == [1, 2]


def test_confluents_protobuf(broker, theirs, tmp_path):
    item, cart = generated(
        tmp_path,
        e2e_item='syntax = "proto3"; package e2e; message Item { string item_name = 1; }',
        e2e_cart='syntax = "proto3"; package e2e; import "e2e_item.proto"; message First {}'
        " message Shop { message Cart { Item item = 1; int32 size = 2; } }",
    )
    pool, file = descriptor_pool.DescriptorPool(), descriptor_pb2.FileDescriptorProto()
    pool.AddSerializedFile(item.DESCRIPTOR.serialized_pb)
    cart.DESCRIPTOR.CopyToProto(file)
    del file.message_type[1].nested_type[0].field[1]
    pool.Add(file)
    old_class = message_factory.GetMessageClass(pool.FindMessageTypeByName("e2e.Shop.Cart"))
    old, new = old_class(item={"item_name": "pen"}), cart.Shop.Cart(size=3)

    serialize = ProtobufSerializer(old_class, theirs)
    read, raw, context = exchange(broker, "proto", fl.protobuf(cart.Shop.Cart), new, old, serialize)
    assert read == [cart.Shop.Cart(item={"item_name": "pen"}), new]
    assert [ProtobufDeserializer(cart.Shop.Cart, {}, theirs)(one, context) for one in raw] == read
    assert ProtobufSerializer(cart.Shop.Cart, theirs)(new, context) == raw[1]
    assert theirs.get_versions("proto-value") == [1, 2]
    assert theirs.get_versions("e2e_item.proto") == [1]

    encoding = "--value-format", "registry", "--value-message", "Shop.Cart"
    run(broker, "produce", "proto", *encoding, "--registry", broker.registry, text='{"size": 3}')
    assert values_in(broker, "proto", 3)[2] == raw[1]
    shown = run(broker, "consume", "proto", "-e", "--registry", broker.registry).splitlines()
    assert shown == ['{"item":{"item_name":"pen"}}', '{"size":3}', '{"size":3}']


def test_produce_registers_a_schema_and_consume_keeps_bytes_for_a_copy(broker, tmp_path):
    (schema := tmp_path / "order.avsc").write_text(OLD_AVRO)
    run(broker, "topics", "create", "cli")
    options = "-K", "=", "--key-format", "msgpack", "--value-schema", str(schema)
    options += "--registry", broker.registry
    lines = '7={"total": 0.10, "at": "2026-01-02T04:00:00+01:00"}\n8={"total": 1, "when": 5}'
    error = run(broker, "produce", "cli", *options, text=lines, fails=True)
    assert "line 2: the value cannot be encoded: value has no field 'when'" in error
    shown = run(
        broker, "consume", "cli", "-e", "--key-format", "msgpack", "--key", "7", "-f", "%k %v"
    )
    assert shown == '7 {"total":"0.10","at":"2026-01-02T03:00:00Z"}\n'
    assert "value_base64" in run(broker, "consume", "cli", "-e", "-o", "jsonl")


@contextmanager
def running(app, broker, tmp_path):
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        worker = pool.submit(
            app.run, broker.bootstrap, state_dir=str(tmp_path), http="127.0.0.1:0", stop=stop
        )
        try:
            yield worker
        finally:
            stop.set()
        worker.exception(60)


def test_a_worker_that_skips_bad_records_loses_none_while_the_registry_is_away(broker, tmp_path):
    def shop(url):
        app = fl.App("shop", on_error="skip", registry=url, partitions=2)
        visits = app.topic("visits", key=fl.avro(int), value=fl.avro(Visit))
        return app, visits, app.table(visits)

    writer, visits, table = shop(broker.registry)
    run(broker, "topics", "create", "visits", "-p", "2")
    produce(broker, "visits", b"garbage")
    with (
        writer.connect(broker.bootstrap) as client,
        serving(broker.bootstrap, wrap=(gate := Gate())) as http,
    ):
        for number in range(20):
            client.send(visits, Visit("/", number), key=number)

        gate.response = PlainTextResponse("no", 401)
        with running(shop(http.url)[0], broker, tmp_path) as worker:
            assert isinstance(worker.exception(60), RegistryError)

        gate.response, gate.refused_count = PlainTextResponse("away", 503), 0
        with running(shop(fl.Registry(http.url, timeout_s=0.2))[0], broker, tmp_path) as worker:
            wait_until(lambda: gate.refused_count > 5, what="retried beyond the client's timeout")
        assert worker.exception() is None

        gate.refused_count = 0
        with running(shop(http.url)[0], broker, tmp_path):
            wait_until(lambda: gate.refused_count > 1, what="retried")
            gate.response = None
            client.caught_up()
            assert [client.get(table, n).count for n in range(20)] == list(range(20))


DEV_APP = """
import flowlog as fl

app = fl.App("words")
app.topic("words", value=str).to(app.topic("framed", value=fl.avro(str)))
"""


def test_dev_names_its_registry_to_the_app(tmp_path):
    (tmp_path / "words.py").write_text(DEV_APP)
    broker = SimpleNamespace(bootstrap=f"127.0.0.1:{free_ports(1)[0]}")
    options = "--port", broker.bootstrap.partition(":")[2], "--http", "127.0.0.1:0", "--no-reload"
    with Process(
        [sys.executable, "-m", "flowlog", "dev", "words.py", *options], cwd=tmp_path
    ) as dev:
        try:
            produce(broker, "words", b"hi")
            wait_until(
                lambda: "framed" in run(broker, "topics", "list"), what="created", deadline_s=90
            )
            assert run(broker, "consume", "framed", "--from", "start", "-n", "1") == '"hi"\n'
        finally:
            dev.terminate()


@pytest.mark.slow
def test_worker_processes_serve_a_table_that_keeps_the_writers_bytes(broker, tmp_path):
    app = fl.App("pages", registry=broker.registry, partitions=2)
    topic = app.topic("pages", value=fl.avro(Visit))
    table = app.table(topic)
    with (
        app.start(broker.bootstrap, processes=2, http="127.0.0.1:0", state_dir=str(tmp_path)),
        app.connect(broker.bootstrap) as client,
    ):
        for number in range(4):
            client.send(topic, Visit("/", number), key=str(number))
        client.caught_up()
        assert [client.get(table, str(number)).count for number in range(4)] == [0, 1, 2, 3]
