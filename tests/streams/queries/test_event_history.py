"""A key's history by the index of events: the same answers as from the log, for less reading."""

import json
import random
import threading
from contextlib import contextmanager
from types import SimpleNamespace
from uuid import uuid4

import pytest

from flowlog.cli.main import main
from flowlog.client.offsets import Partition
from flowlog.client.reading import picking
from flowlog.client.resolving import resolve_settings
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.queries import event_history, event_index
from flowlog.streams.runtime.restoring.event_indexer import EventIndexer
from flowlog.streams.runtime.serving.http_server import HttpServer
from tests.streams.runtime.serving.test_http_routes import request
from tests.streams.test_erasable_aggregates import Say, diary, texts
from tests.waiting import wait_until

PART = Partition("diary-notes-events", 0)
KEYS = "a", "b", "c"


@pytest.fixture(autouse=True)
def read(monkeypatch):
    """The offsets that histories read. Pages and gaps are small."""
    offsets, read_range = [], picking.RecordPicker.read

    def counting(*arguments):
        for message in read_range(*arguments):
            offsets.append(message.offset())
            yield message

    monkeypatch.setattr(picking.RecordPicker, "read", counting)
    monkeypatch.setattr(picking, "GAP_RECORDS", 3)
    monkeypatch.setattr(event_index, "PAGE_EVENTS", 3)
    return offsets


@contextmanager
def written(keys):
    """The text of each event is its number among all."""
    one = diary()
    with one.app.test() as t:
        for number, key in enumerate(keys):
            t.execute(one.notes, key, Say(str(number)), id=f"id-{number}", metadata={"user": "é"})
            t.advance("1s")
        yield one, t


@pytest.mark.parametrize("seed", range(3))
def test_pages_are_right_however_far_the_index_is(seed):
    chance, said = random.Random(seed), {key: [] for key in KEYS}
    with written("") as (one, t):
        tables, indexes = t._worker.tables, [None]
        updated = tables.event_index_of
        tables.event_index_of = lambda _: chance.choice([*indexes, *indexes[-1:] * 30])
        for number in range(50):
            key = chance.choice(KEYS)
            if number == 25:
                t.forget(key)
                said[key].clear()
            t.execute(one.notes, key, Say(str(number)))
            said[key].append(str(number))
            indexes.append(updated(PART).snapshot())
            after, limit = chance.choice([0, 0, 2, 7, 10**30]), chance.choice([None, None, 0, 5])
            found = t.history(one.notes, key, after=after, limit=limit)
            expected = list(enumerate(said[key], 1))[after:][:limit]
            assert [(entry.version, entry.event.text) for entry in found] == expected


def test_only_the_events_of_the_key_and_the_last_indexed_one_are_read(read):
    with written("a" + "b" * 20 + "a" + "b" * 20) as (one, t):
        assert (texts(t, one, "a"), len(read)) == (["0", "21"], 3)
        assert (t.state(one.notes, "a", version=1), len(read)) == ("0", 5)
        assert (len(t.history(one.notes, "b", after=30, limit=1)), len(read)) == (1, 8)


def test_the_index_has_neither_keys_nor_events():
    with written(["private"]) as (one, t):
        t.execute(one.notes, "private", Say("private"))
        rows = list(t._worker.tables.event_index_of(PART).scan(b"", None))
    assert [b"private" in b"".join(row) for row in rows] == [False] * 3


@pytest.mark.parametrize("keys", ["bbb", "b" * 9])
def test_the_index_of_another_log_is_not_used_and_is_built_again(keys):
    with written(keys) as (_, t):
        index = t._worker.tables.event_index_of(PART)
    with written("aaab") as (one, t):
        t._worker.tables.event_index_of = lambda _: index
        assert texts(t, one, "a") == ["0", "1", "2"]
        tasks = [task for task in t._worker.running().values() if task.partition == 0]
        EventIndexer(t._worker.admin, lambda *_: index, lambda: tasks).updated_index_of(PART)
    assert [len(event_index.find_events(index, key, b"").entries) for key in (b"a", b"b")] == [3, 1]


@pytest.mark.parametrize("index", ["older", "newer", "none"])
@pytest.mark.parametrize("keys", ["abb", "aab"])
def test_deleted_events_are_an_error(monkeypatch, index, keys):
    monkeypatch.setattr(event_history, "COMMIT_WAIT_S", 0)
    with written("") as (one, t):
        for key in keys:
            t.send(one.notes.commands, Say("!"), key=key)
        if index == "older":
            t.history(one.notes, "a")
        elif index == "none":
            t.crash()
        t._worker.cluster.trims = True
        t._worker.admin.delete_records({PART: 1})
        with pytest.raises(FlowlogError) as raised:
            t.history(one.notes, "a")
    assert raised.value.code == "EVENTS_BROKEN"


@pytest.mark.parametrize("options", [{"after": -1}, {"after": "1"}, {"limit": -1}, {"limit": 1.5}])
def test_a_page_is_named_by_whole_numbers(options):
    with written("") as (one, t), pytest.raises(ConfigError):
        t.history(one.notes, "a", **options)


def test_http_and_the_command_line_give_the_same_history(capsys):
    def run(*arguments):
        assert main(["state", *arguments, "--http", address]) == 0
        return capsys.readouterr()

    with written(["a/é", "b", "a/é", "a/é"]) as (one, t):
        box, times = t._worker, [entry.timestamp for entry in t.history(one.notes, "a/é")]
        worker = SimpleNamespace(
            **{
                name: getattr(box, name)
                for name in ("topology", "admin", "now_ms", "partition_count")
            },
            connectors=SimpleNamespace(endpoints=()),
            query_refusal_reason=lambda: None,
        )
        worker.has_all_rows = threading.Event()
        worker.has_all_rows.set()
        server = HttpServer(worker, box.tables, "127.0.0.1:0", resolve_settings())
        try:
            address = server.start()
            out, err = run("history", "notes", "a/é", "--after", "1", "--limit", "1")
            event = {"type": "Said", "text": "2"}
            [second] = t.history(one.notes, "a/é", after=1, limit=1)
            assert json.loads(out) == {
                "version": 2,
                "timestamp": times[1],
                "id": "id-2",
                "metadata": {"user": "é"},
                "event_id": second.event_id,
                "causation_id": None,
                "correlation_id": second.event_id,
                "value": event,
            }
            assert "--after 2" in err
            header, *lines = run("history", "notes", "a/é", "-o", "csv").out.splitlines()
            assert ({"version", "id", "text"} <= set(header.split(",")), len(lines)) == (True, 3)
            assert header.endswith(",_metadata,_event_id,_causation_id,_correlation_id")
            assert lines[1].endswith(f'é""}}",{second.event_id},,{second.event_id}')
            for output in "table", "wide":
                out = run("history", "notes", "a/é", "-o", output).out
                assert ('"user"' in out, second.event_id in out) == (True, output == "wide")
            for option in ("--version", "2"), ("--at", str(times[2] - 1)):
                out, err = run("get", "notes", "a/é", *option)
                assert (json.loads(out)["value"], err) == ({"version": 2, "state": "02"}, "")
            statuses = {
                "notes/events/nobody": 200,
                "notes/events/b?after=-1": 400,
                "notes/state/b?version=2": 400,
                "notes/state/b?version=1&at=-1h": 400,
                "counts/events/b": 400,
                "nothing/events/b": 404,
            }
            assert {x: request(address, f"/v1/aggregates/{x}")[0] for x in statuses} == statuses
        finally:
            server.stop()


@pytest.mark.thorough
def test_a_client_uses_the_index_of_a_worker_also_on_a_new_disk(each_broker, tmp_path, read):
    name = f"diary-{uuid4().hex[:8]}"
    served, one, expected = diary(name), diary(name), ["0", "40", "80"]

    def records_read():
        read.clear()
        assert [entry.event.text for entry in client.history(one.notes, "a")] == expected
        return len(read)

    with one.app.connect(each_broker.bootstrap) as client:
        for number in range(100):
            client.send(one.notes.commands, Say(str(number)), key="b" if number % 40 else "a")
        for disk in tmp_path / "first", tmp_path / "second":
            with served.app.running(each_broker.bootstrap, state_dir=str(disk), http="127.0.0.1:0"):
                client.execute(one.notes, "b", Say("!"), timeout="2m")
                wait_until(lambda: records_read() == 4, what="the index")
            assert records_read() > 100
