"""The MQTT session follows the source's configuration, and each message arrives once."""

import itertools
import random
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest
from paho.mqtt import publish as publishing
from paho.mqtt.client import topic_matches_sub

import flowlog as fl
from flowlog.io.mqtt_source.filters import CopyCounter, FilterSet, covering_filters
from flowlog.io.mqtt_source.link import MqttLink
from tests.servers.mosquitto import Mosquitto
from tests.waiting import Deadline

servers = pytest.mark.servers
versions = pytest.mark.parametrize("version", ["5", "3.1.1"])
SESSION = "flowlog-plant-heat"


class Plant:
    """Runs one source, with changing options, as the worker does."""

    def __init__(self, server):
        self.server, self.url, self.positions = server, server.url, {}

    def run(self):
        return fl.io.SourceRun(app="plant", name="heat", positions=self.positions, wait=time.sleep)

    @contextmanager
    def reading(self, filters, **options):
        self.source = fl.io.mqtt(self.url, filters, value=bytes, **options)
        self.topics = []
        with closing(self.source.read(self.run())) as self.chunks:
            while self.step().positions:
                pass
            yield

    def start(self, filters, **options):
        with self.reading(filters, **options):
            pass

    def step(self):
        chunk = next(self.chunks)
        self.positions = {
            k: v for k, v in (self.positions | chunk.positions).items() if v is not None
        }
        self.topics += [one.key for one in chunk.records]
        if chunk.on_commit:
            chunk.on_commit()
        return chunk

    def publish(self, *topics, qos=1, retain=False, payload="same"):
        messages = [(topic, payload, qos, retain) for topic in topics]
        publishing.multiple(
            messages, hostname="127.0.0.1", port=self.server.port, auth={"username": "device"}
        )

    def take(self):
        """The topics of all messages that were published until now."""
        end = f"s/end{time.monotonic_ns()}/heat"
        deadline = Deadline(60)
        self.publish(end)
        while end not in self.topics:
            deadline.check(self.topics)
            self.step()
        taken, self.topics = self.topics, []
        return [one for one in taken if "/end" not in one]

    def queued(self, *topics):
        """What the server sends to the session for these messages, before the source filters it."""
        found = []
        deadline = Deadline(60)
        with closing(MqttLink(self.source, SESSION)) as link:
            link.connect()
            self.publish(*topics, "s/last/heat", payload="queued")
            while "s/last/heat" not in found:
                deadline.check(found)
                found += [one.topic for one in link.receive() if one.payload == b"queued"]
        return [one for one in found if one in topics]

    def has_session(self, name=SESSION):
        with closing(MqttLink(self.source, name)) as link:
            return link.connect()


@pytest.fixture
def plant(tmp_path, request):
    setting = getattr(request, "param", "allow_duplicate_messages true")
    with Mosquitto(tmp_path, "allow_anonymous true", setting) as server:
        yield Plant(server)


@servers
@versions
@pytest.mark.parametrize("is_from_02b56778", [False, True])
def test_a_narrower_filter_replaces_the_old_one_and_keeps_its_queue(
    plant, version, is_from_02b56778
):
    plant.start("s/#", version=version)
    if is_from_02b56778:
        plant.positions = {"session": SESSION}
    plant.publish("s/1/heat", "s/1/noise")
    with plant.reading("s/+/heat", version=version):
        plant.publish("s/1/heat", "s/2/heat")
        assert plant.take() == ["s/1/heat", "s/1/heat", "s/2/heat"]
    assert plant.queued("s/3/noise", "s/3/heat") == ["s/3/heat"]


@servers
@pytest.mark.parametrize(
    ("old", "topic", "left"), [("t/+/a/#", "t/1/a/b", 0), ("s/1/+", "s/1/heat", 1)]
)
def test_an_unrecorded_filter_is_removed_once_it_brings_a_message(plant, old, topic, left):
    plant.start(old)
    plant.positions = {"session": SESSION}
    plant.start("s/+/heat")
    with plant.reading("s/+/heat"):
        plant.publish(topic)
        plant.take()
    assert plant.queued(topic) == [topic] * left


@servers
def test_a_filter_is_removed_although_its_start_was_killed(plant):
    plant.start("s/+/heat")
    with closing(fl.io.mqtt(plant.url, "t/#", value=bytes).read(plant.run())) as plant.chunks:
        plant.step()
        next(plant.chunks)  # It has subscribed, but this chunk is not committed.
    plant.start("s/+/heat")
    assert plant.queued("t/1") == []


@servers
@pytest.mark.parametrize(("other", "version"), [("s/1/#", "5"), ("s/#", "5"), ("s/#", "3.1.1")])
def test_overlapping_filters_deliver_once_and_equal_messages_stay(plant, other, version):
    plant.publish("s/1/heat", retain=True)
    topics = ["s/1/heat", "s/1/heat", "s/2/heat", "s/1/noise", "s/1/noise"]
    with plant.reading(["s/+/heat", other], version=version):
        plant.publish(*topics)
        assert plant.take() == ["s/1/heat", *topics]


@servers
def test_possible_losses_and_copies_are_logged(plant, tmp_path, caplog):
    plant.start("s/#")
    plant.server.kill()
    (tmp_path / "mosquitto.db").unlink()
    plant.server.start()
    with plant.reading(["s/+/heat", "s/1/#"], version="3.1.1"):
        plant.publish("s/2/heat", qos=0)
        while not plant.topics:
            plant.step()
    for text in f"has lost the session {SESSION}", "may arrive twice", "published with QoS 0":
        assert text in caplog.text


@servers
@versions
def test_the_present_and_the_former_session_are_removed(plant, version, caplog):
    plant.start("s/#", version=version)
    plant.start("s/#", version=version, client_id="new")
    assert f"former MQTT session {SESSION}" in caplog.text
    found = plant.source.resources(plant.run())
    assert [plant.has_session(), plant.has_session("new")] == [True, True]
    for one in found * 2:
        one.remove()
    assert [plant.has_session(), plant.has_session("new")] == [False, False]


@servers
@pytest.mark.parametrize("plant", ["max_qos 0"], indirect=True)
def test_a_refused_subscription_is_diagnosed_and_leaves_no_session(plant):
    with pytest.raises(fl.io.ConnectorError, match="refuses s/# with QoS 1"):
        plant.start("s/#")
    with pytest.raises(fl.io.ConnectorError, match="refuses s/# with QoS 1"):
        list(plant.source.diagnose(plant.run()))
    assert not plant.has_session()


@servers
def test_a_diagnosis_leaves_the_reader_connected(plant):
    with plant.reading("s/#"):
        assert [one.status for one in plant.source.diagnose(plant.run())] == ["ok", "ok"]
        plant.publish("s/1")
        assert plant.take() == ["s/1"]


@servers
@pytest.mark.parametrize("plant", ["use_username_as_clientid true"], indirect=True)
def test_a_diagnosis_keeps_a_session_that_is_named_after_its_user(plant):
    plant.url = plant.url.replace("//", "//ann@")
    plant.start("s/#")
    plant.publish("s/1")
    assert [one.status for one in plant.source.diagnose(plant.run())] == ["ok", "warning"]
    with plant.reading("s/#"):
        assert plant.take() == ["s/1"]


@pytest.mark.parametrize(
    ("answers", "error", "text"),
    [
        (["2003008900"], ConnectionError, "Server busy"),
        (["2003008c00"], fl.io.ConnectorError, "Bad authentication method"),
        (["2003000000", "900400010097"], ConnectionError, "Quota exceeded"),
        (["2003000000", "9004000100a2"], fl.io.ConnectorError, "Wildcard"),
        (["2003000000", "e0068e041f000178"], ConnectionError, "its own client_id="),
        (["2003000000", "e0069d041f000178"], fl.io.ConnectorError, "Server moved"),
    ],
)
def test_a_reason_code_decides_between_a_retry_and_a_stop(answers, error, text):
    """The answers are CONNACK, and then SUBACK or DISCONNECT."""

    def serve():
        with listener.accept()[0] as peer:
            for answer in answers:
                peer.recv(1000)
                peer.sendall(bytes.fromhex(answer))
            peer.recv(1000)

    def subscribe():
        source = fl.io.mqtt(f"mqtt://127.0.0.1:{listener.getsockname()[1]}", "#", value=bytes)
        with closing(MqttLink(source, SESSION)) as link:
            link.connect()
            link.subscribe("#")

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        listener.settimeout(60)
        pool.submit(serve)
        with pytest.raises(error, match=text):
            subscribe()


def test_random_filters_bring_each_matching_message_once():
    rng = random.Random(1)
    paths = (one for size in (1, 2, 3) for one in itertools.product(["a", "$b", ""], repeat=size))
    topics = [topic for one in paths if (topic := "/".join(one))]
    pool = sorted({one for topic in topics for one in covering_filters(topic)})
    matched = {one: {topic for topic in topics if topic_matches_sub(one, topic)} for one in pool}
    for _ in range(200):
        texts = rng.choices(pool, k=4)
        filters = FilterSet(texts)
        counter = CopyCounter(filters)
        for topic in topics:
            is_wanted = any(topic in matched[one] for one in texts)
            assert bool(filters.matches(topic)) == is_wanted, (texts, topic)
            ids = [
                filters.identifiers.get(one)
                for one in filters.subscriptions
                if topic in matched[one]
            ]
            # A server sends a copy for each subscription, or one message with all or one of the ids.
            sent = rng.choice([[[one] for one in ids], [ids], [ids[-1:]]]) * 2 if ids else []
            rng.shuffle(sent)
            kept = sum(not counter.is_copy(topic, b"", False, one) for one in sent)
            assert kept == 2 * is_wanted, (texts, topic)
