"""The conversion of format 1, on commits and records that the test writes."""

import json
import struct
from base64 import b64encode

import pytest

import flowlog as fl
from flowlog.client.errors import ClientError
from flowlog.errors import FlowlogError
from flowlog.migrations.first_format import STAMP_HEADER, step_source, topic_source
from flowlog.streams.control.startup import migrating
from flowlog.streams.control.startup.starting import check_start
from flowlog.streams.ports import INTERRUPTED
from flowlog.streams.stored.changelog import INPUTS_KEY, decode_inputs
from tests.streams.control.bench import Bench, failing
from tests.streams.runtime.small_apps import counting, joining, rekeying

KEYED, SEEN = "app-keyed-repartition", "app-seen-changelog"
IN = topic_source("in", 0)


def upgrade(admin, topology):
    migrating.migrate(admin, topology, admin.inventory(topology))


def stamp(source, position):
    return struct.pack(">Iiqq", *source, position, 0)


def commit(admin, topic, offset, *, time_ms=5, ends=None, taken=b""):
    metadata = {"t": time_ms, "c": ends or {}, "m": b64encode(taken).decode(), "h": ""}
    admin.commit(topic, offset, metadata=json.dumps(metadata))


def test_rows_that_a_killed_worker_wrote_after_its_commit_are_undone():
    admin = Bench(**{"in": 1})
    admin.write(SEEN, b"a", b"b")
    admin.write(SEEN, b"b", b"c", value=b"2")
    commit(admin, "in", 2, ends={"seen": 2, "removed": 1})
    inventory = check_start(admin, counting().topology())
    *rows, (key, inputs) = admin.rows(SEEN)[4:]
    assert (rows, key) == ([(b"b", b"1"), (b"c", None)], INPUTS_KEY)
    assert decode_inputs(inputs) == {"in": (admin.cluster.topic_ids["in"], 2)}
    position = inventory.positions["in", 0]
    assert (position.stores, position.offset, position.stream_time_ms) == (
        ("seen", "removed"),
        2,
        5,
    )


def test_a_table_that_had_committed_no_row_loses_all():
    admin = Bench(**{"in": 1})
    admin.write(SEEN, b"a")
    commit(admin, "in", 0)
    upgrade(admin, counting().topology())
    assert admin.rows(SEEN)[1] == (b"a", None)


def test_the_table_of_a_topic_gets_a_changelog_with_the_rows_that_were_read():
    admin = Bench(**{"in": 1})
    admin.write("other", b"a", None, b"b")
    admin.cluster.settings["other"]["max.message.bytes"] = "77"
    commit(admin, "other", 2)
    commit(admin, "in", 0)
    upgrade(admin, joining().topology())
    assert [key for key, _ in admin.rows("app-other-changelog")][:2] == [b"a", INPUTS_KEY]
    assert admin.topic_settings("app-other-changelog")["max.message.bytes"] == "77"
    assert admin.positions("app")["other", 0].stores == ("other",)


def test_the_waiting_records_of_a_repartition_topic_are_written_again_each_once():
    admin = Bench(**{"in": 1})
    for key, position in (b"read", 0), (b"read", 0), (b"a", 1), (b"a", 1), (None, 2), (b"again", 3):
        admin.write(
            KEYED, key, time_ms=7, headers=[("h", b""), (STAMP_HEADER, stamp(IN, position))]
        )
    admin.write(KEYED, b"plain", time_ms=6)
    commit(admin, "in", 3, time_ms=9)
    commit(admin, KEYED, 1, taken=stamp(IN, 0))
    upgrade(admin, rekeying().topology())
    new = [(one.key(), one.headers()) for one in admin.cluster.read(KEYED)[7:]]
    assert new == [(b"a", [("h", b"")]), (b"plain", None)]
    positions = admin.positions("app")
    assert (positions[KEYED, 0].offset, positions[KEYED, 0].sent) == (7, {})
    assert positions["in", 0].sent == {KEYED: 7}


@pytest.mark.parametrize(
    ("source", "position", "is_blocked"),
    [
        (IN, 2, False),
        (IN, 3, True),
        (topic_source("gone", 0), 99, False),
        (step_source("windows", 0), 90, False),
        (step_source("windows", 0), 91, True),
    ],
)
def test_records_that_were_counted_and_will_come_again_block_it(source, position, is_blocked):
    admin, app = Bench(**{"in": 1, KEYED: 1}), fl.App("app")
    numbers = app.topic("in", value=int)
    numbers.count(name="windows", window=fl.tumbling(10, grace=0), emit="close").to("out")
    numbers.by(str, name="keyed").count(name="counts")
    commit(admin, "in", 3, time_ms=100)
    commit(admin, KEYED, 0, taken=stamp(source, position) + stamp(topic_source("x", 0), 0))
    if is_blocked:
        with pytest.raises(FlowlogError, match="would count twice"):
            upgrade(admin, app.topology())
    else:
        upgrade(admin, app.topology())


def test_a_worker_that_another_one_has_fenced_waits_a_while_for_that_one():
    admin, topology = Bench(**{"in": 1}), counting().topology()
    commit(admin, "in", 0)
    for code, waited_s in ("NOT_ALLOWED", 0), (INTERRUPTED, migrating.OTHER_WORKER_WAIT_S + 0.5):
        admin.transaction, started_s = failing(code), admin.clock.now_s
        with pytest.raises(ClientError):
            upgrade(admin, topology)
        assert admin.clock.now_s - started_s == waited_s
    admin.clock.on_sleep = lambda duration_s: admin.commit("in", 0)
    upgrade(admin, topology)
