"""The control logs: which entries count, and what a reader does when their topic changes."""

from concurrent.futures import Future
from dataclasses import dataclass
from unittest.mock import Mock

import pytest

import flowlog as fl
from flowlog.client.errors import ClientError
from flowlog.client.offsets import Partition
from flowlog.errors import FlowlogError
from flowlog.streams.control.creating import RECHECK_AFTER_S
from flowlog.streams.control.logs import reset_lock, type_log
from flowlog.streams.control.logs.app_logs import (
    DefinitionLog,
    VersionLog,
    read_definitions,
    record_definition,
    unnoted_until_ms,
)
from flowlog.streams.control.logs.connector_log import (
    ConnectorLog,
    ConnectorRemoved,
    ResultsRepeated,
    SinkMoved,
    SinkReplay,
    SourceResync,
    note_history_end,
    note_repeated_results,
)
from flowlog.streams.control.logs.control_log import LOOK_S, ControlLog
from flowlog.streams.control.logs.erased_results import ErasedResults
from flowlog.streams.control.logs.erasure_log import ErasureLog, input_ends
from flowlog.streams.control.logs.event_secrets import EventSecrets, destroy_secrets
from flowlog.streams.control.logs.live_versions import live_names
from flowlog.streams.control.logs.reset_lock import ResetLock, read_attempts
from flowlog.streams.control.logs.resync import (
    ResyncLog,
    request_resyncs,
    unfinished_partitions,
    wait_for_resyncs,
)
from flowlog.streams.control.logs.type_log import TypeEntry, TypeLog, publish_types
from flowlog.streams.errors import StateError
from flowlog.streams.operators.event_sourcing.sealed_events import secret_name
from flowlog.streams.ports import ClusterShape
from flowlog.streams.stored.erasures import Erasure, ErasureCut
from flowlog.streams.stored.positions import ResyncProgress, ResyncStep
from flowlog.streams.stored.resyncs import EarlierTable, Resync
from flowlog.streams.stored.versions import Versions
from flowlog.streams.topology.graph.names import definition_topic, types_topic
from flowlog.streams.topology.identity.definition import Definition
from flowlog.streams.transports.memory.log import Message, Transaction
from tests.streams.control.bench import Bench, error, failing
from tests.streams.simulation.shop import Origin, Target
from tests.streams.spying import spy


def numbers(admin, *entries, **options):
    log = ControlLog(admin, "log", int, **options)
    if entries:
        log.append(*entries)
    return log


def test_a_poll_looks_for_a_missing_topic_now_and_then():
    admin = Bench()
    log = numbers(admin)
    log.poll()
    numbers(admin, 1)
    for after_s, entries in (LOOK_S - 0.5, []), (0.5, [1]):
        admin.clock.advance(after_s)
        log.poll()
        assert log.entries == entries


def test_a_poll_waits_for_no_answer_and_outlasts_a_failed_one():
    admin, answer = Bench(), Future()
    log = numbers(admin, 1)
    admin.in_background = Mock(return_value=answer)
    for _ in range(2):
        log.poll()
        admin.clock.advance(LOOK_S)
    assert admin.in_background.call_count == 1
    answer.set_exception(error())
    log.poll()
    assert log.entries == []


def test_reads_and_polls_take_each_entry_once():
    admin = Bench()
    log, opened = numbers(admin, 1), spy(admin, "open_reader")
    log.poll()
    log.poll()
    assert opened.call_count == 1
    log.append(2)
    admin.write("log", None, value=b"no number")
    log.read()
    log.append(3)
    log.poll()
    assert (log.entries, log.next_offset) == ([1, 2, 3], 4)


@pytest.mark.parametrize("has_ids", [True, False])
def test_a_log_that_was_replaced_is_read_from_its_start(has_ids):
    admin = Bench(log=1)
    admin.cluster.topic_ids["log"] *= has_ids
    log = numbers(admin, 1, 2)
    log.poll()
    admin.cluster.create_topic("log", 1)
    admin.cluster.topic_ids["log"] *= has_ids
    log.append(3)
    assert log.read().entries == [3]
    log.append(4)
    log.poll()
    assert log.entries == [3, 4]


def test_an_entry_of_a_later_release_is_refused_by_each_poll():
    log = numbers(Bench(), 1)
    log.append(2, data_format=99)
    for _ in range(2):
        with pytest.raises(FlowlogError, match="log"):
            log.poll()
    assert (log.entries, log.next_offset) == ([1], 1)


def test_a_hidden_log_counts_as_missing_unless_it_was_seen_or_is_needed():
    admin = Bench()
    seen, hidden = numbers(admin, 1).read(), numbers(admin)
    assert not hidden.is_hidden
    working, admin.describe_topics = admin.describe_topics, failing("NOT_ALLOWED")
    assert (hidden.read().entries, hidden.is_hidden) == ([], True)
    for log in seen, numbers(admin, refuses_hidden=True):
        with pytest.raises(ClientError):
            log.read()
    admin.describe_topics = failing()
    with pytest.raises(ClientError):
        hidden.read()
    admin.describe_topics = working
    assert (hidden.read().entries, hidden.is_hidden) == ([1], False)


@pytest.mark.parametrize(
    ("brokers", "codes", "replicas"),
    [
        (2, [None], [-1]),
        (3, ["TOPIC_ALREADY_EXISTS"], [3]),
        (3, ["POLICY_VIOLATION", None], [3, -1]),
        (3, ["POLICY_VIOLATION", "POLICY_VIOLATION"], None),
        (3, ["NOT_ALLOWED"], None),
    ],
)
def test_a_log_has_three_replicas_where_the_cluster_allows_it(brokers, codes, replicas):
    admin = Bench()
    admin.describe_cluster = lambda: ClusterShape("", brokers, {})
    admin.create_topic, admin.append = Mock(side_effect=[x and error(x) for x in codes]), Mock()
    if replicas is None:
        with pytest.raises(ClientError):
            numbers(admin, 1)
    else:
        numbers(admin, 1)
        made = [call.args[0] for call in admin.create_topic.call_args_list]
        assert [(x.partition_count, x.replication_factor) for x in made] == [
            (1, n) for n in replicas
        ]


def test_a_definition_is_logged_unless_it_is_the_last_one():
    admin, (a, b) = Bench(), (Definition(id=name) for name in "ab")
    for one in a, a, b, Definition(), b, a:
        record_definition(admin, "app", one, read_definitions(admin, "app"))
    DefinitionLog(admin, "app").mark()
    assert read_definitions(admin, "app") == (a, b, a)


def test_a_plain_name_stands_for_the_live_version():
    admin, running = Bench(), ["a", "a.v2", "b", "c.v2"]
    VersionLog(admin, "a").append(Versions(1, live=2))
    assert live_names(admin, running) == {"a.v2": "a", "b": "b"}
    admin.describe_topics = failing()
    assert live_names(admin, ["b"]) == {"b": "b"}
    with pytest.raises(ClientError):
        live_names(admin, running)


def test_a_resync_undoes_a_removal_and_a_replay_does_not():
    log, removed = ConnectorLog(Bench(), "app"), ConnectorRemoved("t", "", {}, "copy", True)
    move = "t", "", {}, "copy", 1, {}, {}
    log.append(
        removed, ConnectorRemoved("t", "", {}, "other", True), SourceResync("s", "", {}, "1")
    )
    log.append(SinkReplay(*move, partition=0, letters=()))
    assert (log.read().removal_of("copy"), log.last_snapshot_request("t")) == (removed, "")
    log.append(SinkMoved(*move))
    assert (log.read().removal_of("copy"), log.moves_of("other", "t", "")) == (None, [])


def test_a_reset_notes_the_ends_of_its_own_sinks_and_a_history_ends_once():
    admin = Bench(**{"app-a-sink": 1, "app-b": 1, "other-a-sink": 1})
    admin.write("app-a-sink", b"k")
    note_repeated_results(admin, "app.v2", is_whole=True)
    log, topic_id = ConnectorLog(admin, "app"), admin.cluster.topic_ids["app-a-sink"]
    assert log.read().entries == [ResultsRepeated("app-a-sink", topic_id, {0: 1}, True)]
    assert log.find(ResultsRepeated, "app-a-sink", "another id") == []
    for _ in range(2):
        note_history_end(admin, "app", "app-b")
    assert len(log.read().entries) == 2


def test_erasures_get_rising_numbers_and_only_the_first_cut_of_each_counts():
    log = ErasureLog(Bench(), "app")
    first, second = ErasureCut(1, 10, {"in": ("id", (4, 5))}), ErasureCut(2, 30, {})
    log.append(Erasure(b"a"), Erasure(b"b"), second, first, ErasureCut(1, 20, {}), second, second)
    assert ([one.number for one in log.read().requests], log.cuts) == ([1, 2], [first, second])
    assert [*log.cuts_in("in", "id")] == [(log.requests[0], {0: 4, 1: 5})]
    assert [*log.cuts_in("in", "other")] == []


def test_the_cut_of_an_erasure_has_all_earlier_records_and_its_secrets_are_destroyed():
    admin = Bench(secrets=1, three=3)
    log, ends = ErasureLog(admin, "app"), {"in": ("id", (5, 1)), "new": ("old id", (9,))}
    log.append(*(Erasure(key, {"t": key}, number=n) for n, key in ((1, b"k"), (2, b"other"))))
    log.append(Erasure(b"k", {"t": b"k"}, secrets={"t": "secrets"}, ends=ends, number=3))
    log.append(ErasureCut(1, 0, {}), ErasureCut(2, 0, {}))
    log.finish(log.read().unfinished[0], {"in": ("id", (2, 3, 0)), "new": ("id", (1,))})
    assert log.read().cuts[2].ends == {"in": ("id", (5, 3, 0)), "new": ("id", (1,))}
    assert admin.rows("secrets") == [
        (secret_name(b"k", erasure_epoch), b"") for erasure_epoch in (0, 1)
    ]
    assert VersionLog(admin, "app").read().last_erasure == 3
    assert input_ends(admin, {Partition("three", 1): 4})["three"][1] == (0, 4, 0)


@pytest.mark.parametrize(
    ("ends", "is_own", "message", "is_old"),
    [
        ((3,), True, (0, 2, b"k", b"1", 99), True),
        ((3,), True, (0, 3, b"k", b"1", 1), False),
        ((3,), True, (1, 0, b"k", b"1", 1), False),
        ((3,), True, (0, 2, b"k", None, 1), False),
        ((3,), True, (0, 2, b"other", b"1", 1), False),
        ((3,), True, (0, 2, None, b"1", 1), False),
        ((), True, (0, 2, b"k", b"1", 1), False),
        ((), False, (0, 2, b"k", b"1", 50), True),
        ((), False, (0, 2, b"k", b"1", 51), False),
    ],
)
def test_a_sink_skips_the_old_results_of_an_erased_key(ends, is_own, message, is_old):
    admin, app = Bench(), fl.App("app")
    numbers = app.topic("in", key=str, value=int)
    (numbers.filter(bool, name="some") if is_own else numbers).to(Target(None), name="copy")
    [sink] = app.topology().connectors
    cut = ErasureCut(1, 50, {sink.topic.name: ("id", ends)})
    ErasureLog(admin, "app").append(Erasure(b"k", is_everywhere=True), cut)
    results = ErasedResults(admin, sink, "id")
    results.refresh()
    found = [Message(sink.topic.name, *message[:2], (*message[2:], None, None))]
    assert results.without_old(found) == ([] if is_old else found)


def test_a_secret_is_looked_up_once_and_a_missing_one_is_an_error():
    admin = Bench()
    admin.write("secrets", secret_name(b"k", 0), value=b"secret")
    secrets, asked = EventSecrets(admin, "secrets"), spy(admin, "end_offsets")
    assert ([secrets.find(b"k", 0) for _ in range(2)], asked.call_count) == ([b"secret"] * 2, 1)
    assert not secrets.is_destroyed(b"k", 0)
    destroy_secrets(admin, "secrets", b"k", [0])
    with pytest.raises(StateError, match="lacks the secret"):
        secrets.find(b"k", 1)
    assert secrets.is_destroyed(b"k", 0)


def lock_of(admin):
    return ResetLock(admin, "app", topics=(), rewritten=())


def test_a_lock_is_renewed_now_and_then_and_taken_over_after_its_lease():
    admin = Bench()
    first, second, started_s = lock_of(admin), lock_of(admin), admin.clock.now_s
    first.wait_until_free()
    first.take()
    for count in 1, 2, 2, 3:
        admin.clock.advance(reset_lock.RENEW_S / 2)
        first.keep()
        assert len(read_attempts(admin, "app")) == count
    second.wait_until_free()
    assert admin.clock.now_s == started_s + 2 * reset_lock.RENEW_S + reset_lock.LEASE_S
    second.take()
    with pytest.raises(StateError, match="another reset"):
        first.keep()
    first.release()
    assert len(read_attempts(admin, "app")) == 4
    second.release()
    started_s = admin.clock.now_s
    lock_of(admin).wait_until_free()
    assert admin.clock.now_s == started_s


def test_a_lock_whose_holder_is_alive_is_not_taken():
    admin = Bench()
    (first := lock_of(admin)).take()
    admin.clock.on_sleep = lambda duration_s: (admin.clock.advance(duration_s), first.keep())
    with pytest.raises(StateError, match="another reset"):
        lock_of(admin).wait_until_free()


def test_of_two_resets_that_write_at_once_the_first_has_the_lock():
    def append(topic, rows):
        admin.append = working
        lock_of(admin).take()
        working(topic, rows)

    admin = Bench()
    working, admin.append = admin.append, append
    with pytest.raises(StateError, match="another reset"):
        lock_of(admin).take()


@pytest.mark.parametrize("answers", [[False, False], [True, False]])
def test_a_lock_asks_again_when_a_broker_does_not_know_its_topic(answers):
    admin = Bench()
    lock, working, started_s = lock_of(admin), admin.describe_topics, admin.clock.now_s
    if answers[0]:
        lock.take()
    knows = iter([False] if answers[0] else answers)
    admin.describe_topics = lambda names: working(names) if next(knows, True) else {}
    lock.take()
    assert admin.clock.now_s == started_s + RECHECK_AFTER_S


def test_a_resync_is_stored_once_for_each_id_with_a_rising_number():
    admin, wanted = Bench(), [Resync("a"), Resync("a", ("out",))]
    found = [request_resyncs(admin, "app", wanted, name) for name in "xxy"]
    now_ms = admin.clock.now_ms()
    assert [[one.number - now_ms for one in each] for each in found] == [[0, 1], [0, 1], [2, 3]]
    log = ResyncLog(admin, "app")
    log.append(found[0][0])
    assert (len(log.read().entries), log.next_offset) == (4, 5)


def test_a_resync_waits_for_each_task_that_has_rows():
    admin, request = Bench(**{"app-a-changelog": 4}), Resync("a", number=5)
    for number, step in enumerate([ResyncStep.DONE, ResyncStep.WRITING]):
        admin.commit("in", 0, partition=number, stores=("a",), resync=ResyncProgress(5, step))
    admin.write("app-a-changelog", b"k", partition=3)
    assert unfinished_partitions(admin, "app", request) == [1, 3]
    assert unfinished_partitions(admin, "app", request, ResyncStep.WRITING) == [3]
    correction = Resync("a", earlier=EarlierTable("old", "keyed"), number=5)
    assert unfinished_partitions(admin, "app", correction) == [1, 2, 3]
    reports = []
    with pytest.raises(ClientError):
        wait_for_resyncs(admin, "app", [Resync("b"), request], failing(), reports.append)
    assert reports == ["writing the rows of a; partitions left: 2"]


def test_types_are_published_once_and_withdrawn_with_their_topics():
    def publish(*topics):
        app = fl.App("app")
        app.source("rows", Origin(None, [])).count(name="counts")
        for name in topics:
            app.topic(name, value=int).count(name=f"{name}-counts")
        publish_types(admin, admin.run(app))
        return set(log.read().current), log.next_offset

    admin = Bench()
    log = TypeLog(admin, types_topic("app"))
    log.append(TypeEntry("rows", True, value=1), TypeEntry("gone", True, value=1))
    kept = {("rows", True), ("rows", False)}
    assert publish("a") == publish("a") == ({*kept, ("a", False)}, 6)
    assert "a-counts" in log.steps
    assert publish() == (kept, 8)
    assert log.steps == ("counts", "rows")


def test_a_source_is_asked_for_its_type_until_it_states_one():
    @dataclass
    class Row:
        number: int

    class Described(Origin):
        def data_type(self):
            asked.append(admin.clock.now_s - started_s)
            return stated

    admin, app, asked = Bench(rows=1), fl.App("app"), []
    app.source("rows", Described(None, [])).count(name="counts")
    [source], started_s = app.topology().connectors, admin.clock.now_s
    stated = type_log.PartType.of(source.topic.value_serde).type
    publisher, log = type_log.SourceTypePublisher(admin, source), TypeLog(admin, types_topic("app"))
    for after_s, has_records in (0, False), (0, False), (0, True), (59, True), (1, True):
        admin.clock.advance(after_s)
        publisher.maybe_publish(has_records=has_records)
    assert (asked, log.read().current) == ([0, 0, 60], {})
    stated = type_log.PartType.of(app.topic("other", value=Row).value_serde).type
    for _ in range(2):
        admin.clock.advance(60)
        publisher.maybe_publish(has_records=True)
    assert (asked[3:], set(log.read().current)) == ([120], {("rows", True)})


def test_a_record_without_a_value_is_no_definition():
    admin = Bench()
    admin.write(definition_topic("app"), None, value=None)
    assert (unnoted_until_ms(admin, "app"), read_definitions(admin, "app")) == (None, ())


def test_a_log_goes_on_after_entries_that_were_deleted():
    admin = Bench()
    log = numbers(admin, 1, 2)
    admin.trim("log", 1)
    assert log.read().entries == [2]


def test_a_read_discards_the_answer_that_a_poll_waits_for():
    admin, answer = Bench(), Future()
    log = numbers(admin, 1)
    admin.in_background = lambda call: answer
    log.poll()
    log.read()
    answer.set_result({})
    log.poll()
    assert log.entries == [1]


def test_a_poll_passes_the_marker_of_a_transaction_and_is_closed_once():
    admin, transaction = Bench(log=1), Transaction(0)
    admin.cluster.write("log", (None, b"1", 0, None, None), 0, transaction)
    admin.cluster.end_transaction(transaction, is_aborted=False)
    admin.open_reader = Mock(return_value=Mock(wraps=admin.open_reader()))
    log = numbers(admin)
    log.poll()
    log.close()
    log.close()
    assert (log.next_offset, admin.open_reader.return_value.close.call_count) == (2, 1)
