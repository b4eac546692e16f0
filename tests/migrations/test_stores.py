"""The steps for local stores change those that they are for, and no others."""

import flowlog as fl
from flowlog.migrations.stores import migrate_store
from flowlog.streams.state.entry import pack_value
from flowlog.streams.state.memory import MemoryStore
from flowlog.streams.state.store import StorePosition
from flowlog.streams.windows.keys import span_store_key_of_changelog
from tests.streams.runtime.small_apps import counting, joining
from tests.streams.windows.test_session_log import Logged


def migrated(app, rows, position):
    store = MemoryStore()
    store.write(rows, position)
    [(_, node)] = app.topology().stores()
    migrate_store(node, store, "id", 99)
    return list(store.scan(b"", None)), store.position()


def test_the_first_table_of_a_topic_keeps_its_rows_and_gets_its_changelog_from_the_start():
    rows, first = [(b"k", b"v")], StorePosition(40, 7)
    assert migrated(joining(), rows, first) == (
        rows,
        StorePosition(changelog_id="id", current_ms=99),
    )
    assert migrated(counting(), rows, first) == (rows, first)
    for later in StorePosition(40, 7, "id"), StorePosition(40, 7, current_ms=1):
        assert migrated(joining(), rows, later) == (rows, later)


def test_sessions_that_a_standby_has_stored_as_their_records_are_dropped():
    app, logged, position = fl.App("app"), Logged(), StorePosition(40, 7, "id")
    app.topic("in", value=int).count(name="visits", window=fl.session("5s"))
    logged.commit((b"k", 1, 7))
    [(key, value, time_ms)] = logged.log
    misread = [(span_store_key_of_changelog(key), pack_value(time_ms, value))]
    assert migrated(app, misread, position) == ([], StorePosition())
    right = list(logged.store.scan(b"", None))
    assert migrated(app, right, position) == (right, position)
