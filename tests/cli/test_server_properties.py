"""`flowlog broker --config` with the files of Apache Kafka."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.cli.run.broker import broker_properties, read_file, refuse_open_listener
from flowlog.cli.run.java_properties import parse_properties
from flowlog.errors import ConfigError, FlowlogError
from tests.process import Process

# The settings of Kafka 4's config/server.properties.
SERVER = """
process.roles=broker,controller
node.id=1
controller.quorum.bootstrap.servers=localhost:9093
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
inter.broker.listener.name=PLAINTEXT
advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,\\
    SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL
num.network.threads=3
num.io.threads=8
socket.send.buffer.bytes=102400
socket.receive.buffer.bytes=102400
socket.request.max.bytes=104857600
log.dirs=/tmp/kraft-combined-logs
num.partitions=1
num.recovery.threads.per.data.dir=2
offsets.topic.replication.factor=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
log.retention.hours=168
log.segment.bytes=1073741824
log.retention.check.interval.ms=300000
"""
BROKER = """process.roles=broker
node.id=2
listeners=PLAINTEXT://localhost:9092
advertised.listeners=PLAINTEXT://localhost:9092
"""
CONTROLLER = """process.roles=controller
listeners=CONTROLLER://:9093
advertised.listeners=CONTROLLER://localhost:9093
"""
JOIN, VOTERS = "controller.quorum.bootstrap.servers", "controller.quorum.voters"


@pytest.fixture
def load(tmp_path: Path):
    """Reads the settings without starting a broker."""

    def load(text: str, *given: tuple[str, str], name: str = "server.properties") -> BrokerConfig:
        (tmp_path / name).write_text(text)
        settings = broker_properties(given, file=tmp_path / name, environ={})
        refuse_open_listener(settings)
        return BrokerConfig.from_properties(settings)

    return load


def test_the_shipped_file_means_one_broker_on_loopback(load, caplog) -> None:
    config = load(SERVER)
    assert (config.client_listeners[0].bound.host, config.client_listeners[0].bound.port) == (
        "127.0.0.1",
        9092,
    )
    assert (
        config.client_listeners[0].advertised.host,
        config.client_listeners[0].advertised.port,
    ) == ("localhost", 9092)
    assert not config.voters
    assert not config.strings(JOIN)
    for said in "127.0.0.1 only", ":9093 is not opened", "only this node", "num.io.threads is ign":
        assert caplog.text.count(said) == 1, said


@pytest.mark.parametrize(
    "more",
    [
        f"{JOIN}=\n{VOTERS}=1@kafka:9093",
        "listeners=internal://:9092,CONTROLLER://:9093\nadvertised.listeners=INTERNAL://a:1\n"
        "listener.security.protocol.map=INTERNAL:PLAINTEXT\ninter.broker.listener.name=INTERNAL",
        "ssl.client.auth=\nsasl.enabled.mechanisms=\nsasl.mechanism.controller.protocol=\n"
        "listener.name.a.sasl.jaas.config=\nsecurity.inter.broker.protocol=plaintext",
        "authorizer.class.name=\nsecurity.inter.broker.protocol=PLAINTEXT",
    ],
)
def test_common_changes_to_the_shipped_file_are_accepted(load, more: str) -> None:
    config = load(SERVER + more)
    assert (config.client_listeners[0].bound.port, config.voters) == (9092, {})


@pytest.mark.parametrize(
    ("more", "message"),
    [
        (f"{BROKER}{JOIN}=", "needs a cluster"),
        (CONTROLLER, "also serves clients"),
        (f"{VOTERS}=1@a:9092,2@b:9092,3@c:9092", "has no controller listener there"),
        ("advertised.listeners=PLAINTEXT://a:9092,PLAINTEXT://b:9094", "PLAINTEXT twice"),
        ("advertised.listeners=PLAINTEXT://a:9092,SSL://b:9094", "SSL, which is not in listeners"),
        ("listeners=CONTROLLER://:9093", "no listener for clients"),
        ("listeners=PLAINTEXT://0.0.0.0:9092", "accepts remote connections"),
        ("listeners=OUT://:9092", "no known protocol"),
        ("listener.security.protocol.map=PLAINTEXT:SSL", "CONTROLLER has no known protocol"),
        ("inter.broker.listener.name=SSL", "SSL is not among"),
        ("security.inter.broker.protocol=SSL", "contradict"),
        ("listener.name.sssl.ssl.client.auth=required", "names no listener"),
        ("num.io.thread=8", "unknown setting"),
        ("log.dirs=C:\\users", "line 27"),
    ],
)
def test_what_cannot_be_done_is_refused(load, more: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        load(SERVER + more)


def test_a_key_whose_lines_are_not_continued_is_not_quoted(load) -> None:
    lines = ["ssl.keystore.key=-----BEGIN PRIVATE KEY-----", "hunter2", "-----END PRIVATE KEY-----"]
    with pytest.raises(ConfigError, match=r"ssl\.keystore\.key is cut off") as refused:
        load("\n".join(lines))
    assert "hunter2" not in f"{refused.value} {refused.value.hint}"
    assert "hunter2" in load(" \\\n".join(lines)).string("ssl.keystore.key")


def test_flags_replace_the_quorum_of_kafkas_file(load) -> None:
    assert load(SERVER + BROKER, (JOIN, "a:9092")).strings(JOIN) == ("a:9092",)
    config = load(SERVER, (VOTERS, "1@a:9092,2@b:9092"))
    assert (list(config.voters), config.strings(JOIN)) == ([1, 2], ())


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("kafka.conf", "num.partitions=3"),
        ("server.properties.txt", "num.partitions: 3 \nlog.dirs=data"),
        ("flowlog.conf", "[broker]\nnum.partitions=3"),
        ("flowlog.conf", "broker.num.partitions=3"),
    ],
)
def test_the_content_decides_the_format_of_other_names(load, name: str, text: str) -> None:
    assert load(text, name=name).integer("num.partitions") == 3


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be"])
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("a.properties", "# é\nbroker.rack=Zü\\\n rich\n"),
        ("a.toml", "[broker]\nbroker.rack='Zürich'\n"),
    ],
)
def test_a_file_is_read_as_any_editor_saves_it(
    tmp_path: Path, name: str, text: str, encoding: str, end: str
) -> None:
    (tmp_path / name).write_bytes(text.replace("\n", end).encode(encoding))
    assert read_file(tmp_path / name, {}) == {"broker.rack": "Zürich"}


def test_properties_may_be_latin_1_as_in_java(tmp_path: Path) -> None:
    (tmp_path / "a.properties").write_bytes(b"broker.rack=Z\xfcrich")
    assert read_file(tmp_path / "a.properties", {}) == {"broker.rack": "Zürich"}


@pytest.mark.parametrize(
    ("text", "message"),
    [("#" * 5_000_000, "limit"), ("a=" + "[" * 100_000, "nested")],
    ids=["large", "deep"],
)
def test_a_file_past_the_limits_is_refused(load, text: str, message: str) -> None:
    with pytest.raises(FlowlogError, match=message):
        load(text, name="a.toml")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (
            "a=1\n b : 2\nc 3\nd\t=\t4\ne\nf==5",
            {"a": "1", "b": "2", "c": "3", "d": "4", "e": "", "f": "=5"},
        ),
        ("#a=1\\\nb=2 # text\n  !c=3", {"b": "2 # text"}),
        ("a=1,\\\n   2,\\\n#3\nb=\\\\\nc=x\\", {"a": "1,2,#3", "b": "\\", "c": "x"}),
        ("a=1\\\n\nb=2\nb=3", {"a": "1", "b": "3"}),
        ("\\\n#a=1", {}),
        (r"a\:b\ c\==\ \t\q\u00e9\\u00e9\ud83d\ude00", {"a:b c=": " \tqé\\u00e9😀"}),
    ],
)
def test_properties_are_parsed_as_java_does(text: str, expected: dict[str, str]) -> None:
    assert parse_properties(text) == expected


def test_a_tilde_is_the_home_directory(load, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)
    config = load('[broker]\n"log.dirs" = "~/data, ~/more,a~"', name="a.toml")
    assert config.data_dirs == (tmp_path / "home/data", tmp_path / "home/more", tmp_path / "a~")
    assert load("log.dir=~/data").data_dirs == (tmp_path / "home/data",)


def test_data_in_a_folder_named_tilde_stays_in_use(load, tmp_path, monkeypatch, caplog) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "~/data").mkdir(parents=True)
    (tmp_path / "~/data/meta.properties").touch()
    assert load("log.dirs=~/data").data_dirs == (tmp_path / "~/data",)
    assert caplog.text.count("move the folder") == 1


def test_a_broker_starts_from_the_shipped_file(tmp_path: Path) -> None:
    file = tmp_path / "server.properties"
    file.write_text(SERVER.replace(":9092", ":0").replace(":9093", ":0"))
    command = [sys.executable, "-m", "flowlog", "broker", "--config", str(file)]
    command += ["--data-dir", str(tmp_path / "data"), "-X", "super.users=User:admin"]
    with Process(command, stderr=subprocess.PIPE, text=True) as process:
        log = ""
        try:
            for line in process.stderr:
                log += line
                if line.startswith("ready"):
                    break
        finally:
            process.send_signal(signal.SIGTERM)
            process.communicate()
    assert "ready: broker 1 on 127.0.0.1:" in log
    assert log.count("is not opened") == log.count("super.users has no effect") == 1
    assert process.returncode == 0
