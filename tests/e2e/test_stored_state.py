"""An app keeps its state when its offsets expire, a store is damaged, or commits have little room."""

import json
import struct
from base64 import b64encode
from contextlib import suppress
from uuid import uuid4
from zlib import crc32

import pytest

import flowlog as fl
from flowlog.cli.main import main
from flowlog.client.cluster import Cluster
from flowlog.client.committed import committed_entries
from flowlog.client.groups import alter_offsets, delete_group
from flowlog.client.offsets import Partition
from flowlog.client.producing import RecordWriter
from flowlog.client.records import OutgoingRecord
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic, delete_records, delete_topic
from flowlog.errors import FlowlogError
from flowlog.streams.control.commands.rebuild.rebuild import Rebuild
from flowlog.streams.control.logs.app_logs import VersionLog, read_definitions
from flowlog.streams.control.watches.app_topics import AppTopics
from flowlog.streams.formats import FORMAT
from flowlog.streams.topology.graph.names import definition_topic
from flowlog.streams.transports.direct.transport import admin_of
from flowlog.streams.transports.kafka.transport import KafkaTransport
from flowlog.testing.broker_process import BrokerProcess
from tests.e2e.running_worker import RunningWorker, producing, read_committed
from tests.e2e.streams_chaos.rounds import BROKER, WORKER

pytestmark = pytest.mark.thorough


@pytest.fixture(scope="module")
def bootstrap(tmp_path_factory):
    settings = {**BROKER, "offset.metadata.max.bytes": "1024"}
    with BrokerProcess(tmp_path_factory.mktemp("data"), settings) as broker:
        yield broker.bootstrap


class Shop:
    def __init__(self, bootstrap, folder):
        self.name, self.bootstrap, self.folder = f"app-{uuid4().hex[:8]}", bootstrap, folder
        self.cluster = Cluster(ClientSettings(bootstrap=bootstrap))
        self.deploy()
        self.input = Partition(self.name, 0)
        create_topic(self.cluster, NewTopic(self.name, 1, -1, {"retention.ms": "-1"}))

    def deploy(self):
        """Begin a new version of the code."""
        self.app = fl.App(self.name, partitions=1)
        self.source = self.app.topic(self.name, value=int)
        return self.source

    def worker(self, disk="first", **settings):
        return RunningWorker(self.app, self.bootstrap, self.folder / disk, **WORKER, **settings)

    def send(self, *seconds, key="k"):
        with producing(self.bootstrap) as producer:
            for second in seconds:
                producer.produce(self.name, "1", key, timestamp=1_780_000_000_000 + 1000 * second)

    def count_to(self, total, disk="first"):
        with self.worker(disk) as running:
            running.wait_until(lambda: running.table("seen") == {"k": total}, "counted")

    def refusal(self):
        running = self.worker()
        with suppress(FlowlogError), running:
            running.wait_until(lambda: False, "stopped")
        running.thread.join()
        return running.error

    def expire(self, before):
        delete_group(self.cluster, self.name)
        delete_records(self.cluster, {self.input: before})


@pytest.fixture
def shop(bootstrap, tmp_path):
    return Shop(bootstrap, tmp_path)


@pytest.mark.parametrize(("disk", "deleted"), [("first", 5), ("second", 5), ("second", 0)])
def test_a_table_goes_on_after_its_offsets_have_expired(shop, disk, deleted, caplog):
    shop.source.count(name="seen")
    shop.send(*range(5))
    shop.count_to(5)
    shop.expire(deleted)
    shop.send(5, 6)
    shop.count_to(7, disk)
    assert "offsets expired" in caplog.text


def test_closed_windows_stay_closed_after_the_offsets_have_expired(shop):
    out = shop.app.topic(f"{shop.name}-out", value=int)
    shop.source.count(name="seen", window=fl.tumbling("10s"), emit="close").to(out)

    def results():
        return [int(message.value()) for message in read_committed(shop.bootstrap, out.name)]

    shop.send(0, 1, 12)
    with shop.worker() as running:
        running.wait_until(lambda: results() == [2], "closed")
    shop.expire(3)
    shop.send(2, 25)
    with shop.worker("second") as running:
        running.wait_until(lambda: len(results()) > 1, "closed")
    assert results() == [2, 1]


def test_a_table_behind_a_new_key_goes_on_by_the_command_that_the_error_names(shop):
    shop.source.repartition(name="again").count(name="seen")
    shop.send(*range(5))
    shop.count_to(5)
    shop.expire(5)
    shop.send(5, 6)
    assert shop.refusal().code == "OFFSETS_MOVED"
    command = shop.refusal().try_command.replace("TIME", "1780000005000").split()[1:]
    assert not main([*command, "-b", shop.bootstrap])
    shop.count_to(7)


def test_an_app_without_tables_says_that_it_writes_its_results_again(shop, caplog):
    out = shop.app.topic(f"{shop.name}-out", value=int)
    shop.source.to(out)
    shop.send(0)
    for _ in range(2):
        with shop.worker() as running:
            running.wait_until(lambda: read_committed(shop.bootstrap, out.name), "written")
    assert "writes them again" not in caplog.text
    shop.expire(0)
    with shop.worker():
        assert "writes them again" in caplog.text


@pytest.mark.parametrize("processing", ["exactly_once", "at_least_once"])
@pytest.mark.parametrize("name_length", [10, 100])
def test_commits_fit_a_small_metadata_limit_or_the_worker_says_why_not(
    shop, processing, name_length
):
    shop.app.processing = processing
    shop.source.count(name="seen")
    for number in range(15):
        shop.source.count(name=str(number).rjust(name_length, "t"))
    shop.send(0, 1)
    if name_length == 10:
        shop.count_to(2)
    else:
        assert shop.refusal().code == "METADATA_TOO_LARGE"


def test_an_app_too_large_for_its_commits_keeps_its_checks(shop):
    def deploy(last_window):
        shop.deploy().count(name="seen")
        for number in range(30):
            window = last_window if number == 29 else "1m"
            shop.source.count(name=f"table-{number}", window=fl.tumbling(window))

    deploy("1m")
    shop.send(0, 1)
    shop.count_to(2)
    deploy("5m")
    assert "table-29: its windows changed from tumbling(1m) to tumbling(5m)" in str(shop.refusal())


def test_an_app_with_compressed_commits_goes_on_after_its_offsets_have_expired(shop):
    shop.source.count(name="seen")
    for number in range(42):
        shop.source.count(name=str(number).rjust(100, "t"))
    shop.send(0, 1)
    shop.count_to(2)
    shop.expire(0)
    shop.send(2)
    shop.count_to(3)


def test_a_changed_app_is_refused_after_its_offsets_have_expired(shop):
    shop.source.count(name="seen")
    shop.send(0, 1)
    shop.count_to(2)
    shop.expire(0)
    shop.deploy().count(name="seen", window=fl.tumbling("1m"))
    assert shop.refusal().code == "STATE_TYPE_CHANGED"


def test_a_deleted_definition_log_is_written_again_by_the_previous_code(shop):
    def deploy(*names):
        source = shop.deploy()
        for name in names:
            source.count(name=name)

    deploy("seen")
    shop.send(0, 1)
    shop.count_to(2)
    delete_topic(shop.cluster, definition_topic(shop.name))
    deploy("seen", "more")
    assert shop.refusal().code == "DEFINITION_LOST"
    for names in ["seen"], ["seen"], ["seen", "more"]:
        deploy(*names)
        shop.count_to(2)
    logged = read_definitions(admin_of(shop.cluster), shop.name)
    assert [list(one.stores) for one in logged] == [["seen"], ["seen", "more"]]


def test_a_rebuild_compares_with_the_live_definition_and_needs_it(shop):
    shop.source.count(name="seen")
    shop.source.count(name="closed", window=fl.tumbling("1m"), emit="close")
    shop.send(0, 1)
    shop.count_to(2)
    new = fl.App(shop.name, version=2)
    new.topic(shop.name, value=int).count(name="closed", window=fl.tumbling("5m"), emit="close")
    rebuild = Rebuild(admin_of(shop.cluster), new.topology(), shop.folder, print)
    with pytest.raises(FlowlogError, match="twice or never"):
        rebuild.plan()
    delete_topic(shop.cluster, definition_topic(shop.name))
    with pytest.raises(FlowlogError, match="lacks the live version's definition"):
        rebuild.plan()


def test_a_running_worker_finds_the_definition_of_one_that_started_later(shop):
    transport = KafkaTransport(shop.cluster.settings)
    shop.source.count(name="seen")
    first = AppTopics(transport.open_admin(), shop.app.topology(), partitions=1)
    shop.deploy().count(name="seen")
    shop.source.count(name="more")
    later = AppTopics(transport.open_admin(), shop.app.topology(), partitions=1)
    assert list(first.find_definition(later.definition_id).stores) == ["seen", "more"]
    assert first.find_definition("lost.id") is None


def test_a_definition_of_a_later_release_is_refused_and_other_records_are_skipped(shop, caplog):
    shop.source.count(name="seen")
    create_topic(shop.cluster, NewTopic(definition_topic(shop.name), 1, -1, {}))
    with RecordWriter(shop.cluster, definition_topic(shop.name)) as writer:
        writer.write(OutgoingRecord(None, b"?"))
    assert read_definitions(admin_of(shop.cluster), shop.name) == ()
    assert "ignored offset 0 of" in caplog.text
    with RecordWriter(shop.cluster, definition_topic(shop.name)) as writer:
        writer.write(OutgoingRecord(None, b"?", (("flowlog.format", b"%d" % (FORMAT + 1)),)))
    assert shop.refusal().code == "NEWER_FORMAT"
    assert f"{shop.name}-seen-changelog" not in shop.cluster.topic_names()


def test_a_store_that_a_query_finds_damaged_is_restored(shop, caplog):
    seen = shop.source.count(name="seen")
    keys = [uuid4().hex for _ in range(3000)]
    with producing(shop.bootstrap) as producer:
        for key in keys:
            producer.produce(shop.name, "1", key)
    with shop.worker() as running:
        running.wait_until(lambda: len(running.table("seen")) == len(keys), "counted")
    table = max(shop.folder.glob("first/**/*.sst"), key=lambda path: path.stat().st_size)
    data = bytearray(table.read_bytes())
    data[len(data) // 2 : len(data) // 2 + 100] = bytes(100)
    table.write_bytes(data)
    errors = set()

    def is_whole():
        try:
            return len(list(seen.local.scan())) == len(keys)
        except FlowlogError as error:
            errors.add(error.code)
            return False

    with shop.worker() as running:
        running.wait_until(is_whole, "restored")
    assert "STATE_DAMAGED" in errors
    assert "restoring it from its changelog" in caplog.text


def test_commits_of_a_later_release_are_refused_and_kept(shop):
    shop.source.count(name="seen")
    newer = json.dumps({"flowlog": FORMAT + 1, "t": "changed"})
    alter_offsets(shop.cluster, shop.name, {shop.input: 0}, {shop.input: newer})
    assert shop.refusal().code == "NEWER_FORMAT"
    assert [entry.metadata for entry in committed_entries(shop.cluster, shop.name)] == [newer]
    assert f"{shop.name}-seen-changelog" not in shop.cluster.topic_names()


def test_a_version_log_of_a_later_release_is_refused(shop):
    versions = VersionLog(admin_of(shop.cluster), shop.name)
    assert versions.propose(versions.versions.then())
    with RecordWriter(shop.cluster, versions.part.topic) as writer:
        writer.write(OutgoingRecord(None, b"?", (("flowlog.format", b"%d" % (FORMAT + 1)),)))
    with pytest.raises(FlowlogError, match=f"has format {FORMAT + 1}"):
        versions.refresh()


def test_an_upgrade_is_refused_untouched_if_records_would_count_twice(shop):
    """A table has taken the record at offset 0, whose task has not committed it."""
    shop.source.repartition(name="again").count(name="seen")
    again = Partition(f"{shop.name}-again-repartition", 0)
    create_topic(shop.cluster, NewTopic(again.topic, 1, -1, {}))
    stamp = b64encode(struct.pack(">Iiqq", crc32(shop.name.encode()), 0, 0, 0)).decode()
    commits = {
        shop.input: '{"t":-1,"c":{},"m":"","h":""}',
        again: f'{{"t":5,"c":{{}},"m":"{stamp}","h":""}}',
    }
    alter_offsets(shop.cluster, shop.name, dict.fromkeys(commits, 0), commits)
    assert shop.refusal().code == "UPGRADE_BLOCKED"
    kept = {entry.metadata for entry in committed_entries(shop.cluster, shop.name)}
    assert kept == set(commits.values())
