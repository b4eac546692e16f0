"""A sink's dead letters reach that sink once, whatever else has happened since."""

import pytest

import flowlog as fl
from flowlog.streams.control.commands.sink_resync import apply_repair, open_for_repair, plan_repair
from flowlog.streams.errors import StateError
from flowlog.streams.runtime.connectors import sinking
from flowlog.streams.runtime.connectors.sink_replays import SinkReplays
from flowlog.streams.topology.graph.names import connector_log_topic, replay_topic
from tests.streams.simulation import commands
from tests.streams.simulation.mirror import Mirror

pytestmark = pytest.mark.thorough


@pytest.fixture
def mirror():
    """Each sink has refused the row b."""
    with Mirror() as mirror:
        mirror.refuse(2)
        mirror.work(a=1, b=2, c=3)
        yield mirror


def values(mirror):
    return [sink.values for sink in mirror.sinks.values()]


def test_a_letter_goes_only_to_its_sink_and_stays_while_it_fails(mirror):
    mirror.ask_replay()
    mirror.work()
    assert [one.note for one in mirror.letters()] == 3 * [
        "it failed again: BadRowError: not this value"
    ]
    for _ in range(2):
        assert mirror.replay("archive") == ["refused", "refused", "replayed"]
        assert values(mirror) == [[1, 3], [1, 3], [1, 2, 3]]


@pytest.mark.parametrize("later", [{"b": 7}, {"b": None}])
def test_a_replay_does_not_undo_a_later_change_of_a_table(mirror, later):
    mirror.work(**later)
    assert mirror.replay() == ["dropped", "replayed", "replayed"]
    assert mirror.sinks["copy"].table == mirror.upstream.rows


def test_a_forgotten_key_stays_away_and_its_refused_delete_can_be_replayed(mirror):
    mirror.refuse(None)
    for key in "ab":
        mirror.run(commands.forget(mirror.app, key))
    mirror.work()
    assert mirror.sinks["copy"].table == {"a": 1, "c": 3}
    mirror.replay()
    assert mirror.sinks["copy"].table == {"c": 3}


def test_a_tables_letter_is_refused_once_later_changes_are_trimmed(mirror):
    mirror.work(b=7)
    admin = mirror.admin
    admin.delete_records(admin.end_offsets(admin.partitions(["mirror-copy-sink"])))
    assert mirror.replay() == ["refused", "replayed", "replayed"]
    assert mirror.sinks["copy"].table["b"] == 7


@pytest.mark.parametrize("is_replayed", [False, True])
@pytest.mark.parametrize("is_before_letter", [False, True])
def test_a_restored_target_gets_the_row_once(mirror, is_replayed, is_before_letter):
    dumps = {x: ([], {}) if is_before_letter else x.dump() for x in mirror.sinks.values()}
    mirror.refuse()
    if is_replayed:
        mirror.replay()
    mirror.stop()
    for sink, dump in dumps.items():
        sink.rows, sink.offsets = dump
    mirror.work()
    if not is_replayed:
        mirror.replay()
    assert values(mirror) == 3 * [[1, 2, 3]]


@pytest.mark.parametrize("refused", [(), (2,)])
def test_a_resync_takes_the_place_of_the_letters(mirror, refused):
    mirror.stop()
    mirror.refuse(*refused)
    for name, sink in mirror.sinks.items():
        sink.rows.clear()
        mirror.run(commands.resync_sink(mirror.app, name, is_emptied=True, accepts_gap=True))
    mirror.work()
    assert mirror.replay() == 3 * ["dropped"] + 3 * len(refused) * ["replayed"]
    assert values(mirror) == 3 * [[1, 2, 3]]


def test_letters_outlast_a_rebuild(mirror):
    mirror.run(commands.rebuild(mirror, mirror.version(2)))
    assert mirror.replay() == 3 * ["replayed"]
    assert values(mirror) == 3 * [[1, 2, 3]]


def test_a_reset_keeps_the_letter_of_a_sink_that_does_not_get_the_row_again(mirror):
    mirror.stop()
    mirror.refuse()
    mirror.run(commands.reset(mirror.app))
    mirror.work()
    assert mirror.replay() == ["dropped", "dropped", "replayed"]
    assert [one.count(2) for one in values(mirror)] == [1, 1, 1]


def test_a_sink_without_offsets_gets_each_replayed_row_alone():
    def write(batch):
        if any(row.value in sink.refused for row in batch.rows):
            raise fl.io.BadRowError("not this value")
        sink.rows += [[row.value for row in batch.rows]] * bool(batch.rows)

    with Mirror(sinks=["archive"]) as mirror:
        sink = mirror.sinks["archive"]
        sink.write, sink.stored_offsets = write, lambda: None
        mirror.refuse(1, 3)
        for value in 1, 2, 3:
            mirror.work(a=value)
        assert mirror.replay() == 2 * ["replayed"]
        mirror.stop()
        mirror.work(a=4)
        assert sink.rows == [[2], [1], [3], [4]]


def test_a_restored_target_does_not_get_the_replayed_row_of_a_forgotten_key(mirror):
    dumps = {sink: sink.dump() for sink in mirror.sinks.values()}
    mirror.replay()
    mirror.run(commands.forget(mirror.app, "b"))
    mirror.stop()
    for sink, dump in dumps.items():
        sink.rows, sink.offsets = dump
    mirror.work()
    assert values(mirror) == 3 * [[1, 3]]


def test_a_sink_that_has_lost_its_group_leaves_a_row_to_its_letter(mirror):
    mirror.stop()
    mirror.refuse()
    mirror.admin.delete_group("mirror.archive-sink")
    mirror.sinks["archive"].rows, mirror.sinks["archive"].offsets = [], {}
    mirror.work()
    mirror.replay()
    assert values(mirror) == 3 * [[1, 2, 3]]


def test_a_replay_without_an_outcome_is_not_repeated_after_an_accepted_gap(mirror, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(SinkReplays, "_send_outcomes", lambda self: None)
        mirror.replay("archive")
        mirror.stop()
    mirror.admin.delete_group("mirror.archive-sink")
    mirror.run(commands.resync_sink(mirror.app, "archive", accepts_gap=True))
    assert mirror.replay() == 3 * ["replayed"]
    assert values(mirror) == 3 * [[1, 2, 3]]


def test_a_streams_letter_is_refused_if_the_cluster_has_lost_its_replay(mirror):
    mirror.replay("archive")
    mirror.stop()
    for topic in connector_log_topic("mirror"), replay_topic("mirror"):
        mirror.admin.delete_records(mirror.admin.end_offsets(mirror.admin.partitions([topic])))
    mirror.refuse(7)
    mirror.work(b=7)
    for _ in range(2):
        mirror.replay("archive")
        assert mirror.sinks["archive"].values == [1, 2, 3, 7]
        mirror.stop()
    assert sum("may already have" in one.note for one in mirror.letters()) == 1


def test_a_letter_that_arrives_after_its_row_was_written_is_refused(monkeypatch):
    def delay(*arguments):
        late.append(arguments)
        mirror.refuse()
        raise ConnectionError("the letter is on its way")

    def send_both(sink, bad, output, *rest):
        set_aside(*late[0][:2], output, *late[0][3:])
        set_aside(sink, bad, output, *rest)

    late, set_aside = [], sinking.set_aside
    with Mirror(sinks=["archive"]) as mirror:
        for value, send in (1, delay), (2, send_both):
            monkeypatch.setattr(sinking, "set_aside", send)
            mirror.refuse(value)
            mirror.work(a=value)
        assert mirror.replay() == ["refused", "replayed"]
        assert values(mirror) == [[1, 2]]


def test_a_resync_does_not_reuse_the_generation_of_a_replay_since_its_plan(mirror):
    sink = commands.connector_named(mirror.app, "copy")
    with open_for_repair(mirror.admin, sink) as (writer, facts):
        mirror.replay()
        with pytest.raises(StateError, match="has replayed dead letters"):
            apply_repair(mirror.admin, writer, plan_repair(facts, is_emptied=True))
