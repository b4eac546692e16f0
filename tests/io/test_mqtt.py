"""`fl.io.mqtt`, with a real Mosquitto."""

import gc
import json
import os
import resource
import subprocess
import time
from contextlib import ExitStack, closing

import pytest
from paho.mqtt import publish as publishing

import flowlog as fl
from flowlog.base.ports import free_ports
from flowlog.errors import ConfigError
from flowlog.io.mqtt_source.link import MqttLink
from flowlog.security.authority import Authority
from flowlog.streams.losses import noted_losses
from flowlog.streams.serdes.resolve import serde_for
from flowlog.testing import Numbered
from tests.servers.firewall import own_network, shorten_keepalives
from tests.servers.mosquitto import Mosquitto
from tests.waiting import Deadline


@pytest.fixture
def server(tmp_path):
    with Mosquitto(tmp_path) as server:
        yield server


def publish(server, *messages, retain=False):
    messages = [(topic, payload, 1, retain) for topic, payload in messages]
    publishing.multiple(messages, hostname="127.0.0.1", port=server.port)


def reading(source, **positions):
    run = fl.io.SourceRun(
        app="check", name="numbers", positions=positions, wait=time.sleep, serde=serde_for(Numbered)
    )
    return closing(source.read(run))


def take(chunks, count, *, commits=True):
    found = []
    deadline = Deadline(60)
    while len(found) < count:
        deadline.check(found)
        chunk = next(chunks)
        found += [(one.key, one.value) for one in chunk.records]
        found += [(bad.place, bad.raw) for bad in chunk.bad_rows]
        if commits and chunk.on_commit:
            chunk.on_commit()
    return found


@pytest.mark.servers
@pytest.mark.parametrize("version", ["5", "3.1.1"])
def test_the_session_keeps_what_is_not_committed(server, version):
    source = fl.io.mqtt(server.url, "a/+", value=Numbered, version=version)
    with reading(source) as chunks:
        next(chunks)
        publish(server, ("a/1", '{"number": 1}'))
        assert take(chunks, 1) == [("a/1", Numbered(1))]
        publish(server, ("a/2", '{"number": 2}'))
        take(chunks, 1, commits=False)
    publish(server, ("b/1", "1"), ("a/1", ""), ("a/3", "x"))
    with reading(source) as chunks:
        assert take(chunks, 3) == [("a/2", Numbered(2)), ("a/1", None), ("MQTT topic a/3", b"x")]


@pytest.mark.servers
def test_a_retained_message_comes_once_and_an_old_filter_brings_nothing(server):
    publish(server, ("a", '{"number": 1}'), retain=True)
    with reading(fl.io.mqtt(server.url, ["a", "old"], value=Numbered)) as chunks:
        assert take(chunks, 1) == [("a", Numbered(1))]
    with reading(fl.io.mqtt(server.url, "a", value=Numbered)) as chunks:
        next(chunks)
        publish(server, ("old", '{"number": 2}'), ("a", '{"number": 3}'))
        assert take(chunks, 1) == [("a", Numbered(3))]


@pytest.mark.servers
def test_a_worker_with_over_1024_descriptors_connects_again(server):
    source = fl.io.mqtt(server.url, "a", value=Numbered)
    with reading(source) as chunks:
        next(chunks)
    publish(server, ("a", '{"number": 1}'))
    with ExitStack() as stack:
        soft, hard = limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 2048), hard))
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        for _ in range(1024):
            stack.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        with reading(source) as chunks:
            assert take(chunks, 1) == [("a", Numbered(1))]


@pytest.mark.servers
def test_a_silent_server_is_named_and_the_next_connection_gets_the_session(tmp_path, monkeypatch):
    shorten_keepalives(monkeypatch)
    monkeypatch.setattr("flowlog.io.mqtt_source.link.KEEP_ALIVE_S", 3600)
    with own_network() as firewall, Mosquitto(tmp_path) as server:
        source = fl.io.mqtt(server.url, "a", value=Numbered)
        with reading(source) as vanished, reading(source) as successor:
            next(vanished)
            firewall.forget(server.port)
            publish(server, ("a", '{"number": 1}'))
            assert take(successor, 1) == [("a", Numbered(1))]
            with pytest.raises(ConnectionError, match=f"MQTT server 127.0.0.1:{server.port}"):
                take(vanished, 1)


def test_a_server_that_cannot_be_reached_is_named():
    [port] = free_ports(1)
    with (
        reading(fl.io.mqtt(f"mqtt://127.0.0.1:{port}", "a", value=Numbered)) as chunks,
        pytest.raises(ConnectionError, match=f"connect to the MQTT server 127.0.0.1:{port}"),
    ):
        next(chunks)


@pytest.mark.servers
def test_a_lost_session_is_reported(server, caplog):
    source = fl.io.mqtt(server.url, "a", value=Numbered, client_id="mine")
    before = noted_losses()
    with reading(source, session="mine") as chunks:
        next(chunks)
    assert noted_losses() - before == {"source": 1}
    assert "has lost the session mine" in caplog.text


@pytest.mark.servers
def test_a_session_that_is_shared_with_another_deployment_is_reported(server, caplog):
    source = fl.io.mqtt(server.url, "a", value=Numbered, client_id="shared")
    before = noted_losses()
    for _ in range(3):
        assert noted_losses() == before
        with reading(source) as chunks, closing(MqttLink(source, "shared")) as other:
            while next(chunks).positions:
                pass
            other.connect()
            with pytest.raises(ConnectionError, match="its own client_id="):
                take(chunks, 1)
    assert noted_losses() - before == {"source": 1}
    assert "keeps taking over the MQTT session shared" in caplog.text


@pytest.mark.servers
@pytest.mark.filterwarnings("ignore::ResourceWarning")  # paho leaves a failed handshake open.
def test_tls_and_a_password(tmp_path):
    authority, ca, key = Authority.create(), tmp_path / "ca.pem", tmp_path / "key.pem"
    ca.write_text(authority.pem)
    key.write_text(authority.issue("server", ["127.0.0.1"]))
    subprocess.run(["mosquitto_passwd", "-c", "-b", tmp_path / "users", "ann", "p@ss"], check=True)
    settings = f"certfile {key}", f"keyfile {key}", f"password_file {tmp_path}/users"

    def begin(password, **options):
        url = f"mqtts://ann:{password}@127.0.0.1:{server.port}"
        with reading(fl.io.mqtt(url, "a", value=Numbered, **options)) as chunks:
            return next(chunks).positions["session"]

    with Mosquitto(tmp_path, *settings) as server:
        assert begin("p%40ss", ca=str(ca)) == "flowlog-check-numbers"
        with pytest.raises(fl.io.ConnectorError, match="Not authorized"):
            begin("wrong", ca=str(ca))
        with pytest.raises(fl.io.ConnectorError, match="certificate verify failed"):
            begin("p%40ss")
        gc.collect()


@pytest.mark.parametrize(
    "options",
    [
        *({"url": url} for url in ("http://a:secret@h", "mqtt://a:secret@h:x", "mqtt://h/topic")),
        *({"topics": topics} for topics in ("", [], "a/#/b", "a+")),
        {"version": "4"},
        {"ca": "ca.pem"},
    ],
)
def test_wrong_options_are_refused_at_once(options):
    with pytest.raises(ConfigError) as raised:
        fl.io.mqtt(**{"url": "mqtt://127.0.0.1", "topics": "a", "value": int, **options})
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize(
    ("records", "kills"),
    [
        pytest.param(1000, 5, marks=pytest.mark.servers),
        pytest.param(100_000, 20, marks=pytest.mark.slow),
    ],
)
def test_kills_lose_nothing(server, records, kills):
    source = fl.io.mqtt(server.url, "a/#", value=Numbered)
    with reading(source) as chunks:  # The server keeps messages from the first subscription on.
        next(chunks)

    def feed(numbers):
        publish(server, *((f"a/{one % 9}", json.dumps({"number": one})) for one in numbers))

    fl.testing.check_source(source, feed=feed, target=server, records=records, kills=kills)


@pytest.mark.servers
@pytest.mark.parametrize("version", ["5", "3.1.1"])
def test_the_source_keeps_the_rules_of_the_kit(server, version):
    source = fl.io.mqtt(server.url, "a", value=Numbered, version=version)

    def had_session():
        """Asking creates a session, which the clean connection removes."""
        found = []
        for is_clean in False, True:
            with closing(MqttLink(source, "flowlog-check-numbers", is_clean=is_clean)) as link:
                found.append(link.connect())
        return found[0]

    fl.testing.check_source_rules(
        source,
        footprint=had_session,
        feed=lambda numbers: publish(server, *(("a", json.dumps({"number": n})) for n in numbers)),
        feed_bad=lambda: publish(server, ("a", "bad")),
        target=server,
        timeout="2m",
    )
