"""The console's routes for topics, records, groups and brokers, on a real broker."""

import base64
import shlex
import subprocess
import sys
from uuid import uuid4

import pytest

from flowlog import __version__
from flowlog.cli.main import main
from flowlog.client.groups import committed_offsets
from flowlog.client.offsets import Partition
from flowlog.client.records import OutgoingRecord
from flowlog.client.settings import ClientSettings
from flowlog.client.topics import NewTopic, create_topic, delete_records, describe_topics
from flowlog.console import decoding
from flowlog.console.api import records as records_api
from flowlog.console.context import Context
from flowlog.streams.control.logs.app_logs import record_definition
from flowlog.streams.stored.positions import TaskPosition, encode_position
from flowlog.streams.topology.graph.names import definition_topic
from flowlog.streams.topology.identity.definition import Definition, Staleness
from flowlog.streams.transports.direct.transport import admin_of
from tests.console.api import events
from tests.console.world import LARGE_NUMBER, ODD_NAME, commit, write

pytestmark = pytest.mark.e2e

START_MS = 1_700_000_000_000


def numbered(count, partitions=1):
    """Record n has the value n, and is n seconds after the start."""
    return [
        OutgoingRecord(None, b"%d" % n, partition=n % partitions, timestamp_ms=START_MS + n * 1000)
        for n in range(count)
    ]


def values(page):
    return [int(record["value"]["text"]) for record in page["records"]]


def all_pages(api, **query):
    found, cursor = [], ""
    while cursor is not None:
        page = api.get("records", cursor=cursor, **query)
        found, cursor = found + values(page), page["next"]
    return found


@pytest.fixture(scope="module")
def thirty(api, cluster):
    name = f"thirty-{uuid4().hex}"
    api.post("topics/create", execute=True, name=name, partitions=3)
    write(cluster, name, *numbered(30, partitions=3))
    return name


def test_topics_are_searched_sorted_and_paged_and_then_sized(api, cluster, flowlog_topic):
    prefix = uuid4().hex
    names = [flowlog_topic(f"{prefix}-{n}", partitions=n) for n in (1, 2, 3)]
    write(cluster, names[0], *numbered(5))
    query = {"search": prefix.upper(), "sort": "partitions", "descending": True, "limit": 2}
    first = api.get_when(lambda page: page["total"] == 3, "topics", **query)
    assert [topic["name"] for topic in first["topics"]] == [names[2], names[1]]
    assert [topic["name"] for topic in api.get("topics", offset=40, **query)["topics"]] == names[:1]
    [size] = api.get("topics/sizes", name=[names[0], "deleted-meanwhile"])["topics"]
    assert size["records"] == 5
    assert size["size_bytes"] > 0


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        pytest.param({}, range(29, -1, -1), id="newest first"),
        pytest.param({"start": "start"}, range(30), id="oldest first"),
        pytest.param({"start": f"@{START_MS + 20_500}"}, range(21, 30), id="from a time"),
        pytest.param({"start": "8", "partition": 1}, [25, 28], id="from an offset"),
        pytest.param({"text": "7"}, [27, 17, 7], id="with a text"),
    ],
)
def test_the_pages_of_a_search_have_each_record_once(api, thirty, query, expected):
    assert all_pages(api, topic=thirty, limit=8, **query) == list(expected)


def test_a_list_cuts_a_long_value_and_its_own_page_has_all_of_it(api, cluster, flowlog_topic):
    topic, text = flowlog_topic(), f'{{"id": {LARGE_NUMBER}, "a": "{"é" * 5000}Needle"}}'
    write(cluster, topic, OutgoingRecord(b"\xff\x00", text.encode(), (("h", None),)))
    [listed] = api.get("records", topic=topic, text="needle")["records"]
    assert listed["is_cut"]
    assert listed["value"]["text"] == text[: decoding.PREVIEW_LENGTH]
    whole = api.get("record", topic=topic, partition=0, offset=0)
    assert (whole["is_cut"], whole["value"]["text"]) == (False, text)
    assert base64.b64decode(whole["key"]["base64"]) == b"\xff\x00"
    assert whole["headers"] == [{"name": "h", "value": None}]
    assert api.get("record", 404, topic=topic, partition=0, offset=1)["code"] == "NOT_FOUND"


def test_a_tail_resumes_and_counts_what_it_leaves_out(api, cluster, flowlog_topic, monkeypatch):
    monkeypatch.setattr(records_api, "TAIL_PAUSE_S", 0.01)
    topic = flowlog_topic()
    write(cluster, topic, *numbered(3))
    path = f"/api/v1/records/tail?topic={topic}"
    with api.http.stream("GET", path) as response:
        last_id, first = next(events(response))
    assert first["records"] == []
    write(cluster, topic, *numbered(130))
    with api.http.stream("GET", path, headers={"last-event-id": last_id}) as response:
        news = next(data for _, data in events(response) if data["records"])
    assert (values(news), news["skipped"]) == (list(range(129, 29, -1)), 30)


def test_a_feed_says_why_it_fails(api):
    with api.http.stream("GET", "/api/v1/records/tail?topic=missing") as response:
        assert [data["code"] for _, data in events(response)] == ["TOPIC_NOT_FOUND"]


ODD_RECORD = {
    "key": {"base64": "/wA="},
    "value": {"text": f"it's\n\t$(true) `x` \\n %s \u2028 {LARGE_NUMBER}"},
    "headers": [{"name": ODD_NAME, "value": {"text": "a=b"}}, {"name": "none", "value": None}],
    "partition": 1,
}


def test_a_record_is_produced_only_when_confirmed(api, flowlog_topic):
    topic = flowlog_topic(partitions=2)
    assert "outcome" not in api.post("records/produce", topic=topic, **ODD_RECORD)
    done = api.post("records/produce", execute=True, topic=topic, **ODD_RECORD)
    assert done["outcome"] == "Wrote the record to partition 1 at offset 0."
    [record] = api.get("records", topic=topic)["records"]
    assert record["value"]["text"] == ODD_RECORD["value"]["text"]


@pytest.mark.thorough
@pytest.mark.parametrize(
    "record", [ODD_RECORD, {"value": None, "key": {"text": ""}, "partition": 0}]
)
def test_the_command_that_is_shown_writes_the_same_record_in_a_shell(api, flowlog_topic, record):
    topic = flowlog_topic("-dash", partitions=2)
    command = api.post("records/produce", execute=True, topic=topic, **record)["command"]
    script = f'flowlog() {{ {shlex.quote(sys.executable)} -m flowlog "$@"; }}; {command}'
    subprocess.run(["sh", "-c", script], check=True)
    first, second = api.get("records", topic=topic)["records"]
    for field in ("key", "value", "headers", "partition"):
        assert first[field] == second[field]


def test_a_topic_is_created_and_deleted_only_when_confirmed(api, cluster):
    name = f"new-{uuid4().hex}"
    wanted = {"name": name, "partitions": 2, "settings": ["cleanup.policy=compact,delete"]}
    assert api.post("topics/create", **wanted)["command"] == (
        f"flowlog topics create {name} -p 2 -c cleanup.policy=compact,delete"
        f" -b {cluster.settings.bootstrap}"
    )
    assert not describe_topics(cluster, [name])
    api.post("topics/create", execute=True, **wanted)
    assert api.get("topics", search=name)["total"] == 1
    assert api.get("topic/settings", name=name)["settings"][0]["is_default"] is False
    assert "up to 0 records" in api.post("topics/delete", name=name)["summary"]
    assert api.get("topic", name=name)["partition_count"] == 2
    api.post("topics/delete", execute=True, name=name)
    assert api.get("topics", search=name)["total"] == 0


def test_records_that_were_deleted_unread_are_a_problem(api, cluster):
    topic, group = f"lost-{uuid4().hex}", uuid4().hex
    create_topic(cluster, NewTopic(topic, 1))
    write(cluster, topic, *[OutgoingRecord(None, b"1")] * 10)
    commit(cluster, group, topic, 1)
    delete_records(cluster, {Partition(topic, 0): 10})
    shown = api.get_when(lambda one: one["deleted_unread"] == 9, "group", name=group)
    assert (shown["lag"], shown["partitions"][0]["deleted_unread"]) == (0, 9)
    text = f"The group {group} has missed 9 records"
    api.get_when(lambda home: text in [one["text"] for one in home["problems"]], "home")


def test_a_stale_table_is_a_problem(api, cluster, thirty):
    app, admin = f"stale-{uuid4().hex}", admin_of(cluster)
    entry = Definition(id="a.b", stale={"spent": Staleness("it has old rows")})
    create_topic(cluster, NewTopic(definition_topic(app), 1))
    record_definition(admin, app, entry, ())
    part, position = Partition(thirty, 0), TaskPosition(commit_number=1, offset=10)
    admin.set_offsets(app, {part: 10}, {part: encode_position(position)})
    text = f"The table spent of {app} is stale"
    api.get_when(lambda home: text in [one["text"] for one in home["problems"]], "home")
    admin.delete_group(app)


def test_a_group_has_its_lag_and_a_history_of_it(api, cluster, thirty):
    group = f"{ODD_NAME}{uuid4().hex}"
    commit(cluster, group, thirty, 4)
    shown = api.get_when(lambda one: one["history"]["lag"][-2:] == [26, 26], "group", name=group)
    assert [(one["committed_offset"], one["lag"]) for one in shown["partitions"]] == [
        (4, 6),
        (None, 10),
        (None, 10),
    ]
    assert 0 < shown["lag_seconds"] < 3600, "it counts from the append, not from the timestamps"
    assert [one["name"] for one in api.get("groups", search=group)["groups"]] == [group]
    assert group in [one["name"] for one in api.get("topic", name=thirty)["groups"]]
    assert api.get("app", 404, name=group)["code"] == "APP_NOT_FOUND"


def test_a_reset_commits_the_plan_that_was_shown_and_only_once(api, cluster, flowlog_topic):
    topic, group = flowlog_topic(), f"-{ODD_NAME}{uuid4().hex}"
    write(cluster, topic, *numbered(5))
    commit(cluster, group, topic, 1)
    asked = api.post("group/reset", name=group, to="end")
    assert "skips up to 4 records" in asked["summary"]
    assert committed_offsets(cluster, group) == {Partition(topic, 0): 1}

    write(cluster, topic, *numbered(2))
    confirmed = {"execute": True, "name": group, "to": "end", "plan": asked["plan"]}
    api.post("group/reset", **confirmed)
    assert committed_offsets(cluster, group) == {Partition(topic, 0): 5}
    assert api.post("group/reset", 400, **confirmed)["code"] == "PLAN_OUTDATED"

    assert main(shlex.split(api.post("group/reset", name=group, to="-2")["command"])[1:]) == 0
    assert committed_offsets(cluster, group) == {Partition(topic, 0): 3}


def test_brokers_replicas_and_the_quorum(api, cluster, thirty):
    shown = api.get("brokers")
    [broker] = shown["brokers"]
    assert broker["version"] == f"flowlog {__version__}"
    assert (broker["address"], broker["is_controller"]) == (cluster.settings.bootstrap, True)
    assert [member["role"] for member in shown["quorum"]["members"]] == ["leader"]
    assert api.get("broker", id=broker["id"])["directories"][0]["free_bytes"] > 0
    assert api.get("replicas", search=thirty, broker=broker["id"])["total"] == 3
    assert api.get("replicas", search=thirty, broker=broker["id"] + 1)["total"] == 0


@pytest.mark.parametrize(
    ("path", "query", "status", "says"),
    [
        ("topics", {"limit": 0}, 400, "limit"),
        ("topics", {"serach": "a"}, 400, "serach"),
        ("topic", {}, 400, "name"),
        ("topic", {"name": "missing"}, 404, "no topic 'missing'"),
        ("topic", {"name": "a\0b"}, 400, "name"),
        ("group", {"name": "missing"}, 404, "no group 'missing'"),
        ("broker", {"id": 99}, 404, "no broker 99"),
        ("records", {"partition": 7}, 404, "no partition 7"),
        ("records", {"start": "soon"}, 400, "not a position"),
        ("records", {"cursor": "0:a"}, 400, "not a cursor"),
        ("table/rows", {"app": "missing", "table": "t"}, 404, "no app 'missing'"),
    ],
)
def test_a_wrong_request_gets_a_clear_error(api, thirty, path, query, status, says):
    query = {"topic": thirty, **query} if path == "records" else query
    assert says in api.get(path, status, **query)["error"]


def test_the_brokers_own_topics_cannot_be_deleted(api, cluster, thirty):
    commit(cluster, uuid4().hex, thirty, 0)
    refused = api.post("topics/delete", 400, execute=True, name="__consumer_offsets")
    assert refused["code"] == "INTERNAL_TOPIC"


def test_a_command_has_no_client_property():
    settings = ClientSettings("127.0.0.1:1", {"sasl.password": "secret"})
    command = Context(settings, "auto", (), None).command("topics delete", "a b")
    assert command == "flowlog topics delete 'a b' -b 127.0.0.1:1"
