"""How an app's topics are created, checked, watched and trimmed."""

from concurrent.futures import Future
from unittest.mock import Mock

import pytest

import flowlog as fl
from flowlog.client.errors import WRONG_CLUSTER, ClientError
from flowlog.client.offsets import Partition
from flowlog.client.settings import ClientSettings
from flowlog.streams.control import creating, segment_sizes
from flowlog.streams.control.checks.topics import internal_config, prepare_topics
from flowlog.streams.control.logs.app_logs import record_definition
from flowlog.streams.control.watches import app_topics, compaction
from flowlog.streams.control.watches.app_topics import AppTopics
from flowlog.streams.errors import StateError, TopologyError
from flowlog.streams.losses import noted_losses
from flowlog.streams.ports import ClusterShape, Committed
from flowlog.streams.topology.identity.definition import Definition
from flowlog.streams.topology.passes.input_routers import with_placement
from flowlog.streams.topology.placement import Placement
from flowlog.streams.transports.memory.log import Message
from tests.streams.control.bench import Bench, error, failing
from tests.streams.runtime.small_apps import counting, joining, rekeying
from tests.streams.spying import spy

KEYED = "app-keyed-repartition"
SETTINGS = {"retention.ms": "-1", "a": "1", "b": "2", "message.timestamp.after.max.ms": "3"}


def refusing(*names, code="POLICY_VIOLATION"):
    def create_topic(topic, **options):
        if set(names) & topic.settings.keys():
            raise error(code)
        working(topic, **options)

    admin = Bench()
    working, admin.create_topic = admin.create_topic, Mock(side_effect=create_topic)
    return admin


@pytest.mark.parametrize(("refused", "is_logged"), [("a", True), (list(SETTINGS)[3], False)])
def test_a_topic_gets_the_settings_that_the_cluster_allows(refused, is_logged, caplog):
    admin = refusing(refused)
    for _ in range(2):
        creating.create(admin, "t", 1, SETTINGS)
    assert SETTINGS.keys() - admin.topic_settings("t").keys() == {refused}
    assert ("the cluster refuses" in caplog.text) is is_logged
    assert admin.create_topic.call_args.args[0].replication_factor == -1


@pytest.mark.parametrize(
    ("refused", "code", "declared", "has_hint"),
    [
        ("retention.ms", "INVALID_CONFIG", (), True),
        ("a", "INVALID_CONFIG", ["a"], True),
        ("a", "NOT_ALLOWED", (), False),
    ],
)
def test_a_topic_is_not_made_without_a_setting_that_it_needs(refused, code, declared, has_hint):
    admin = refusing(refused, code=code)
    with pytest.raises(ClientError) as caught:
        creating.create(admin, "t", 1, SETTINGS, declared=declared)
    assert ("needs this topic with retention.ms=-1" in caught.value.hint) is has_hint
    assert admin.create_topic.call_count == 1 or has_hint


@pytest.mark.parametrize(
    ("brokers", "replicas", "factor", "warns"),
    [(3, 1, None, True), (2, 1, None, False), (3, 2, None, False), (3, 1, 1, False)],
)
def test_single_replicas_in_a_cluster_are_reported(brokers, replicas, factor, warns, caplog):
    admin = Bench()
    admin.settings = ClientSettings(replication_factor=factor)
    admin.describe_cluster = lambda: ClusterShape("", brokers, {"t": replicas})
    creating.warn_of_single_replicas(admin, ["t"])
    assert ("only one of" in caplog.text) is warns


def test_a_new_topic_is_awaited_for_a_while_and_other_errors_are_not():
    admin = Bench()
    started_s = admin.clock.now_s
    with pytest.raises(ClientError):
        creating.on_new_topic(admin, failing())
    assert admin.clock.now_s == started_s
    admin.clock.on_sleep = lambda duration_s: admin.clock.advance(10)
    with pytest.raises(ClientError, match="'a'"):
        creating.wait_for_ids(admin, ["b", "a"])
    assert admin.clock.now_s == started_s + creating.APPEAR_WAIT_S + 10


@pytest.mark.parametrize(
    ("size", "batch", "wanted"),
    [(0, 0, None), (0, 1, 1), (1, 0, None), (0, None, None)],
)
def test_a_segment_grows_only_for_a_batch_that_does_not_fit(size, batch, wanted):
    admin, sizes = Bench(t=1), segment_sizes.SIZES
    admin.cluster.settings["t"] = {"segment.bytes": str(sizes[size])}
    if batch is not None:
        admin.cluster.settings["t"]["max.message.bytes"] = str(sizes[batch])
    alter = spy(admin, "alter_topic")
    segment_sizes.fit_segment_sizes(admin, ["t"])
    found = [call.args[1] for call in alter.call_args_list]
    assert found == ([{"segment.bytes": str(sizes[wanted])}] if wanted else [])


def test_new_topics_get_the_settings_and_partitions_that_their_use_needs():
    admin, app = Bench(**{"in": 3}), joining(on_error=fl.dlq())
    app.table("alone", value=int)
    counts = prepare_topics(admin, app.topology(), partitions=2)
    assert [counts[name] for name in ("other", "alone", "out")] == [3, 2, 2]
    assert admin.partition_counts()["app-dlq"] == 2
    wanted = {"cleanup.policy", "min.compaction.lag.ms"}
    found = [wanted & admin.topic_settings(name).keys() for name in ("other", "alone", "out")]
    assert found == [wanted, {"cleanup.policy"}, set()]


@pytest.mark.parametrize(("size", "routed"), [(1000, 2024), (2**31 - 1, 2**31 - 1)])
def test_a_routed_topic_takes_the_largest_record_of_its_input(size, routed):
    admin, topology = Bench(**{"in": 1}), with_placement(counting().topology(), Placement(1, 2))
    admin.cluster.settings["in"]["max.message.bytes"] = str(size)
    sizes = {
        x.kind: internal_config(admin, x).get("max.message.bytes") for x in topology.internal_topics
    }
    assert sizes["repartition"] == str(routed)
    assert sizes["changelog"] != str(routed)


@pytest.mark.parametrize(
    ("has_state", "wanted", "command"),
    [
        (True, 5, "flowlog app repartition APP 6"),
        (False, 5, "flowlog topics partitions in 5"),
        (True, 2, ""),
        (True, None, ""),
    ],
)
def test_more_partitions_than_an_input_has_get_a_warning(has_state, wanted, command, caplog):
    app = fl.App("app")
    numbers = app.topic("in", value=int)
    numbers.count(name="seen") if has_state else numbers.to("out")
    prepare_topics(Bench(**{"in": 2}), app.topology(), partitions=wanted)
    assert caplog.text.partition("To run more tasks: ")[2].strip() == command


@pytest.mark.parametrize(
    ("settings", "warning"),
    [
        (
            {"cleanup.policy": "delete", "retention.ms": "5"},
            "would lack rows beyond retention.ms=5",
        ),
        ({"cleanup.policy": "delete", "retention.ms": "-1"}, ""),
        ({"cleanup.policy": "compact", "retention.ms": "5"}, ""),
        ({"segment.ms": "2"}, "in has segment.ms=2; config= applies only"),
        ({"segment.ms": "1"}, ""),
    ],
)
def test_the_settings_of_an_existing_input_may_get_a_warning(settings, warning, caplog):
    admin, app = Bench(**{"in": 1}), fl.App("app")
    app.table(app.topic("in", value=int, config={"segment.ms": "1"}))
    admin.cluster.settings["in"] = settings
    prepare_topics(admin, app.topology())
    assert len(caplog.records) == bool(warning)
    assert warning in caplog.text


def test_a_changelog_with_settings_that_lose_rows_is_refused(caplog):
    admin = Bench()
    topology = admin.run(counting())
    admin.cluster.settings["app-seen-changelog"] = {}
    prepare_topics(admin, topology)
    assert "does not show the settings" in caplog.text
    admin.cluster.settings["app-seen-changelog"] = {"cleanup.policy": "delete"}
    with pytest.raises(TopologyError, match=r"has cleanup\.policy=delete, so"):
        prepare_topics(admin, topology)


def watching(app):
    admin = Bench()
    return admin, AppTopics(admin, app.topology(), partitions=2)


def test_the_topics_are_looked_at_now_and_then_and_soon_again_if_one_is_missing():
    admin, topics = watching(counting())
    asked, counts = spy(admin, "describe_topics"), []
    admin.cluster.delete_topic("in")
    for after_s in (
        app_topics.WATCH_S - 1,
        1,
        0,
        creating.RECHECK_AFTER_S / 2,
        creating.RECHECK_AFTER_S / 2,
    ):
        admin.clock.advance(after_s)
        topics.maybe_check()
        counts.append(asked.call_count)
    assert counts == [0, 1, 1, 1, 2]
    with pytest.raises(StateError, match="topic in, which app uses, was deleted"):
        topics.maybe_check()


def test_a_check_asks_twice_before_it_reports_a_deleted_topic():
    admin, topics = watching(counting())
    started_s = admin.clock.now_s
    topics.check()
    admin.cluster.delete_topic("app-seen-changelog")
    with pytest.raises(StateError, match="was deleted"):
        topics.check()
    assert admin.clock.now_s == started_s + creating.RECHECK_AFTER_S


def test_only_another_cluster_ends_the_watch():
    admin, topics = watching(counting())
    admin.describe_topics = failing()
    topics.check()
    topics.check_before_commit()
    admin.describe_topics = failing(WRONG_CLUSTER)
    with pytest.raises(ClientError):
        topics.check()


def test_a_slow_broker_is_asked_once_and_holds_up_nothing(monkeypatch):
    monkeypatch.setattr(app_topics, "COUNTS_WAIT_S", 0)
    admin, topics = watching(counting())
    admin.in_background = Mock(side_effect=lambda call: Future())
    admin.clock.advance(app_topics.WATCH_S)
    for _ in range(2):
        topics.check_before_commit()
        topics.maybe_check()
    assert admin.in_background.call_count == 2


@pytest.mark.parametrize("has_readers", [True, False])
def test_an_input_without_state_may_grow(has_readers):
    app = fl.App("app")
    app.topic("in", value=int).to("out")
    admin, topics = watching(rekeying() if has_readers else app)
    topics.check()
    assert (topics.take_growth(), topics.has_new_writers) == (False, False)
    admin.add_partitions("in", 3)
    topics.check_before_commit()
    assert topics.counts["in"] == 2
    if not has_readers:
        topics.check()
        assert (topics.take_growth(), topics.take_growth(), topics.counts["in"]) == (True, False, 3)
        assert not topics.has_new_writers


def test_a_repartition_topic_is_trimmed_now_and_then():
    admin, topics = watching(rekeying())
    trim, counts = spy(admin, "delete_records"), []
    others = [Committed("in", 0, 4, ""), Committed(KEYED, 1, 0, "")]
    for offset, after_s in enumerate([app_topics.TRIM_S - 1, 1, app_topics.TRIM_S - 1, 1]):
        admin.clock.advance(after_s)
        topics.maybe_trim([*others, Committed(KEYED, 0, offset, "")])
        counts.append(trim.call_count)
    assert (counts, trim.call_args.args) == ([0, 1, 1, 2], ({Partition(KEYED, 0): 3},))


@pytest.mark.parametrize(("code", "count"), [("NOT_ALLOWED", 1), ("TIMED_OUT", 0)])
def test_a_refused_trim_is_reported_once(code, count, caplog):
    admin, topics = watching(rekeying())
    admin.delete_records = failing(code)
    for _ in range(2):
        admin.clock.advance(app_topics.TRIM_S)
        topics.maybe_trim([Committed(KEYED, 0, 1, "")])
    assert caplog.text.count("grows without a limit") == count


def test_the_definition_of_another_worker_is_looked_up_once():
    admin, topics = watching(counting())
    record_definition(admin, "app", other := Definition(id="other"), ())
    asked = spy(admin, "describe_topics")
    found = [topics.find_definition(x) for x in (topics.definition_id, "other", "lost", "lost")]
    assert (found, asked.call_count) == ([topics.definition, other, None, None], 2)


@pytest.mark.parametrize(
    ("answer", "pause_s", "losses"),
    [
        (False, compaction.CHECK_S, 0),
        (True, compaction.RETRY_S, 2),
        (error(), compaction.RETRY_S, 0),
    ],
)
def test_a_gap_in_a_joined_table_is_looked_into_now_and_then(answer, pause_s, losses):
    admin, before, counts = Bench(), noted_losses(), []
    admin.is_compacted = Mock(side_effect=[answer] * 2)
    watch = compaction.CompactionWatch(admin, joining().topology())

    def check(topic, offset, age_ms):
        row = b"k", b"1", admin.clock.now_ms() - age_ms, None, None
        watch.check(topic, 0, 0, [Message(topic, 0, offset, row)], behind_s=0)
        counts.append(admin.is_compacted.call_count)

    check("in", 1, compaction.FRESH_MS)
    check("other", 0, compaction.FRESH_MS)
    check("other", 1, compaction.FRESH_MS - 1)
    for after_s in 0, pause_s - 0.5, 0.5:
        admin.clock.advance(after_s)
        check("other", 1, compaction.FRESH_MS)
    assert (counts, (noted_losses() - before)["joined_rows"]) == ([0, 0, 0, 1, 1, 2], losses)


@pytest.mark.parametrize(
    ("behind_s", "answer", "pause_s", "losses"),
    [
        (40, False, 60, 0),
        (99.5, True, compaction.CHECK_S, 0),
        (100, False, compaction.CHECK_S, 0),
        (100, True, compaction.RETRY_S, 2),
        (100, error(), compaction.RETRY_S, 0),
    ],
)
def test_a_lag_is_compared_with_the_time_for_deletes_again_when_it_could_be_too_long(
    behind_s, answer, pause_s, losses
):
    admin, app, before, counts = Bench(), fl.App("app"), noted_losses(), []
    app.table("in", value=int)
    watch = compaction.CompactionWatch(admin, admin.run(app))
    admin.alter_topic("in", {"delete.retention.ms": "100000"})
    admin.is_compacted, asked = Mock(side_effect=[answer] * 2), spy(admin, "topic_settings")
    for after_s in 0, pause_s - 0.5, 0.5:
        admin.clock.advance(after_s)
        watch.check(
            "in", 0, 1, [Message("in", 0, 2, (b"k", b"1", 1, None, None))], behind_s=behind_s
        )
        counts.append(asked.call_count)
    assert (counts, (noted_losses() - before)["deletes"]) == ([1, 1, 2], losses)


@pytest.mark.parametrize(
    ("settings", "is_changed"),
    [
        ({}, True),
        ({"cleanup.policy": "compact", "delete.retention.ms": "86400000"}, True),
        ({"cleanup.policy": "compact", "delete.retention.ms": "86399999"}, False),
        ({"cleanup.policy": "compact"}, False),
        ({"segment.bytes": ""}, False),
    ],
)
def test_a_topic_that_drops_deletes_early_keeps_its_large_segments(settings, is_changed):
    admin = Bench(t=1)
    admin.cluster.settings["t"] = {"segment.bytes": str(segment_sizes.BROKERS_DEFAULT), **settings}
    admin.has_own_setting = lambda *_: False
    segment_sizes.fit_segment_sizes(admin, ["t"])
    assert (admin.topic_settings("t")["segment.bytes"] == str(segment_sizes.SIZES[0])) is is_changed


def test_a_start_fits_the_segments_and_counts_the_replicas_of_internal_topics(caplog):
    admin, changelog = Bench(), "app-seen-changelog"
    topology = admin.run(counting())
    admin.alter_topic(changelog, {"segment.bytes": str(segment_sizes.BROKERS_DEFAULT)})
    admin.has_own_setting = lambda *_: False
    admin.describe_cluster = lambda: ClusterShape("", 3, {changelog: 1})
    prepare_topics(admin, topology)
    assert admin.topic_settings(changelog)["segment.bytes"] == str(segment_sizes.SIZES[0])
    assert "only one of the 3 brokers" in caplog.text


def test_topics_without_a_count_get_the_brokers_default():
    admin = Bench()
    made = spy(admin, "create_topic")
    prepare_topics(admin, counting(on_error=fl.dlq()).topology())
    counts = {call.args[0].name: call.args[0].partition_count for call in made.call_args_list}
    assert counts == {"in": -1, "app-dlq": -1, "app-seen-changelog": 1}


def test_a_trim_covers_all_commits_since_the_last_one_and_is_repeated_only_after_a_failure():
    admin, topics = watching(rekeying())
    admin.delete_records = Mock(side_effect=[error(), None])
    topics.maybe_trim([Committed(KEYED, 0, 5, "")])
    topics.maybe_trim([Committed(KEYED, 1, 6, "")])
    for _ in range(3):
        admin.clock.advance(app_topics.TRIM_S)
        topics.maybe_trim([Committed("in", 0, 4, "")])
    assert admin.delete_records.call_count == 2
    admin.delete_records.assert_called_with({Partition(KEYED, 0): 5, Partition(KEYED, 1): 6})


def test_a_worker_that_was_frozen_during_a_reset_does_not_trim_the_new_topic():
    admin, topics = watching(rekeying())
    trim = spy(admin, "delete_records")
    topics.maybe_trim([Committed(KEYED, 0, 5, "")])
    admin.cluster.create_topic(KEYED, 2)
    admin.clock.advance(app_topics.TRIM_S)
    topics.maybe_trim([])
    trim.assert_not_called()
