"""A rebuild's decisions, on versions and commits that the test writes."""

from collections import Counter
from contextlib import nullcontext
from dataclasses import replace
from unittest.mock import Mock

import pytest

import flowlog as fl
from flowlog.client.errors import ClientError
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.errors import FlowlogError
from flowlog.streams.control.commands.rebuild import previous_version, rebuild
from flowlog.streams.control.commands.rebuild.handover import (
    ProgressPair,
    VersionProgress,
    lagging_topic,
)
from flowlog.streams.control.commands.rebuild.kept_state import KeptState
from flowlog.streams.control.commands.rebuild.new_failures import (
    earlier_failures,
    match_failures,
    prepare_failure_topic,
)
from flowlog.streams.control.commands.rebuild.rebuild import Rebuild
from flowlog.streams.control.commands.rebuild.version_diff import build_progress, diff_versions
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.control.planning.carried_letters import LetterCarrier, inputs_after_reset
from flowlog.streams.control.planning.rebuild_input import InputFacts
from flowlog.streams.control.planning.rebuild_plan import (
    RebuildFacts,
    RebuildOptions,
    check_handover,
    plan_rebuild,
    unfit_stores,
)
from flowlog.streams.control.resources.letters import READ_AGAIN, AppLetters, read_again
from flowlog.streams.errors import StateError
from flowlog.streams.stored.changelog import INPUTS_KEY
from flowlog.streams.stored.dead_letters import Letter, SinkRecord
from flowlog.streams.stored.failures import record_of
from flowlog.streams.stored.positions import Backfill, TableScan, TaskPosition
from flowlog.streams.stored.versions import HeldCut, MissedRange, PreviousVersion, Versions
from flowlog.streams.topology.graph.names import definition_topic, reset_topic
from flowlog.streams.topology.passes.input_routers import with_placement
from flowlog.streams.topology.placement import Placement
from flowlog.streams.topology.topology import DELETES_KEPT_MS
from flowlog.streams.transports.memory.log import Transaction
from tests.streams.control.apps import built
from tests.streams.control.bench import Bench, error, failing, letter
from tests.streams.spying import spy

IN = Partition("in", 0)
OLD, NEW = "app-a-changelog", "app.v2-a-changelog"


def code(version=2, window=None, **options):
    def add(app, numbers):
        @app.stream(numbers)
        def checked(number: int) -> int:
            return number

        checked.count(name="a", window=window)
        checked.count(name="b")

    return built(add, version=version, **{"on_error": fl.dlq(), **options})


def versions_of(admin, **versions):
    log = VersionLog(admin, "app")
    log.propose(log.refresh().then(**versions))
    return log


# The plan


def plan(kind="rebuild", *, version=2, has_run=False, followed=("in",), letters=(), **versions):
    admin, topology = Bench(), code(version).topology()
    live = admin.inventory(admin.run(code(versions.get("live", 1))))
    own = admin.inventory(admin.run(code(version)) if has_run else topology)
    facts = RebuildFacts(
        Versions(**versions), live, set(followed), letters, (), own, InputFacts({}, {}, {})
    )
    return plan_rebuild(topology, facts, RebuildOptions(kind=kind))


BACK = {"kind": "rollback", "version": 1, "live": 2, "has_run": True}


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"version": 1}, "version=2"),
        ({"version": 1, "live": 2}, "has taken over"),
        ({"followed": ()}, "no worker of version 1"),
        ({"kind": "promote", "has_run": True}, "is not held"),
        ({**BACK, "kind": "promote", "next": 1}, "is not held"),
        ({"kind": "promote", "next": 2}, "has no commits"),
        (BACK, "no previous version"),
        ({**BACK, "previous": PreviousVersion(1, 0, ())}, "version=3"),
        ({**BACK, "previous": PreviousVersion(3, 9, ())}, "give the code of version 3"),
        ({**BACK, "previous": PreviousVersion(1, 9, (), placement=1)}, "has been repartitioned"),
        ({**BACK, "previous": PreviousVersion(1, 9, ()), "has_run": False}, "have expired"),
    ],
)
def test_a_plan_is_refused(options, reason):
    with pytest.raises(StateError, match=reason):
        plan(**options)


def test_a_plan_notes_what_the_switch_gives_up():
    assert plan().notes == plan(previous=PreviousVersion(3, 0, ())).notes == ()
    assert plan(**BACK, previous=PreviousVersion(1, 9, ())).notes == ()
    found = plan(followed=["other"], previous=PreviousVersion(3, 9, ()), letters=[letter("gone")])
    assert (found.sources, found.new_sources) == ((), ("in",))
    assert [one[:23] for one in found.notes] == [
        *("only version 2 reads in", "version 3 is deleted fi", "1 open dead letter cann")
    ]


def test_only_a_version_that_goes_on_keeps_what_it_has_missed():
    missed = (MissedRange("in", 0, 0, 1),)
    assert plan(missed=missed).missed == ()
    assert plan("promote", next=2, has_run=True, missed=missed).missed == missed


@pytest.mark.parametrize(
    ("position", "unfit"),
    [
        ({}, {}),
        ({"scans": (TableScan("b"),)}, {"a": "a migration"}),
        ({"backfills": (Backfill("in", ("a", "b"), 0, 1),)}, {"a": "its backfil"}),
        ({"stores": ("b",)}, {"a": "the live ve"}),
        (None, {"a": "its number "}),
    ],
)
def test_which_stores_cannot_be_copied(position, unfit):
    admin = Bench()
    topology = admin.run(code(1), **position or {})
    admin.add_partitions("in", 2 if position is None else 1)
    found = unfit_stores(code().topology(), admin.inventory(topology), ["a"])
    assert {name: reason[:11] for name, reason in found.items()} == unfit


# The switch


class Stage:
    """`progress` says, from the version log, how far each version is. No worker runs."""

    def __init__(self, monkeypatch, window=None, **options):
        self.admin, self.reports, self.times = Bench(), [], {"app": 1, "app.v2": 1}
        self.admin.run(code(1, window))
        self.admin.busy_groups.add("app")
        self.log, self.finishes, self.steps = VersionLog(self.admin, "app"), True, []
        monkeypatch.setattr(rebuild, "progress_of", self.progress)
        self.command = Rebuild(
            self.admin, code(2, window).topology(), None, self.reports.append, **options
        )

    def progress(self, admin, group, aggregates=()):
        versions = self.log.refresh()
        if versions.live == 2:
            self.admin.busy_groups.clear()
        finished = versions.number * self.finishes if versions.step not in ("", "building") else 0
        return VersionProgress({IN: 3}, {IN: finished}, {IN: self.times[group]}, {IN: 3})

    def run(self, limit_s=200):
        def pause(duration_s):
            self.admin.clock.advance(duration_s)
            elapsed_s, step = self.admin.clock.now_s - started_s, self.log.refresh().step
            if not self.steps or self.steps[-1][0] != step:
                self.steps.append((step, elapsed_s))
            if elapsed_s > limit_s:
                raise KeyboardInterrupt

        started_s = self.admin.clock.now_s
        with self.command.apply(self.command.plan(), lambda: nullcontext(pause)):
            pass

    def durations(self, step):
        pairs = zip(self.steps, self.steps[1:], strict=False)
        return [end_s - start_s for (name, start_s), (_, end_s) in pairs if name == step]


def test_a_switch_reports_each_step_once(monkeypatch):
    stage = Stage(monkeypatch, keep_ms=5_000)
    stage.run()
    assert [one.partition(";")[0] for one in stage.reports] == [
        "version 2 reads from the start",
        "version 2 has caught up",
        "version 1 has finished",
        "version 2 of app is live",
    ]
    assert (stage.log.refresh().replaced, stage.command.has_switched()) == (0, False)
    stage.admin.clock.advance(
        (stage.log.versions.previous.until_ms - stage.admin.clock.now_ms()) / 1000
    )
    assert stage.command.has_switched()
    assert not Rebuild(stage.admin, code(3).topology(), None, print).has_switched()
    stage.command.clean_up()
    assert (stage.log.refresh().previous, OLD in stage.admin.partition_counts()) == (None, False)


def test_a_live_version_that_does_not_finish_resumes_and_is_asked_again_later(monkeypatch):
    stage = Stage(monkeypatch)
    stage.finishes = False
    with pytest.raises(KeyboardInterrupt):
        stage.run(limit_s=100)
    assert stage.durations("stopping")[:2] == pytest.approx([rebuild.GIVE_UP_S] * 2, abs=0.7)
    pauses_s = [rebuild.PAUSE_S.pause(count) for count in (1, 2, 3)]
    assert stage.durations("building")[1:4] == pytest.approx(pauses_s, abs=0.7)
    assert sum("the switch timed out" in one for one in stage.reports) == 3
    assert 2 <= sum("has 0 records to read" in one for one in stage.reports) <= 5
    assert (stage.reports[-1][:15], stage.log.refresh().next) == ("rebuild aborted", 0)


def test_versions_whose_times_never_agree_end_the_rebuild(monkeypatch):
    stage = Stage(monkeypatch, fl.tumbling(10))
    stage.times["app.v2"] = 2
    with pytest.raises(StateError, match="downstream of topic in"):
        stage.run()
    assert stage.durations("handover") == pytest.approx([rebuild.AGREE_S] * 2, abs=0.7)


def test_a_switch_that_a_sink_blocks_leaves_the_version_held(monkeypatch):
    stage = Stage(monkeypatch)
    stage.admin.write("app-old-sink", b"k")
    stage.admin.commit("app-old-sink", 0, group="app.old-sink")
    stage.admin.busy_groups.add("app.old-sink")
    with pytest.raises(StateError, match="sink old has results left"):
        stage.run()
    assert stage.durations("handover") == pytest.approx([rebuild.GIVE_UP_S] * 2, abs=0.7)
    assert sum(one.startswith("sink old") for one in stage.reports) == 2
    versions = stage.log.refresh()
    assert (versions.next, versions.step, "is held" in stage.reports[-1]) == (2, "building", True)


def test_a_live_version_with_wall_clock_timers_ends_the_rebuild(monkeypatch):
    stage = Stage(monkeypatch)
    stage.finishes = -1
    with pytest.raises(StateError, match="has idle_close"):
        stage.run()


@pytest.mark.parametrize("event", ["TIMED_OUT", "NOT_ALLOWED", "overtaken", "expired"])
def test_what_happens_during_a_build(monkeypatch, event):
    def progress(*arguments):
        if stage.log.refresh().next and not events:
            events.append(event)
            if event == "overtaken":
                versions_of(stage.admin, rebuild="another run")
            elif event == "expired":
                stage.admin.write("in", b"k")
                stage.admin.trim("in", 1)
            else:
                raise error(event)
        return stage.progress(*arguments)

    stage, events = Stage(monkeypatch), []
    monkeypatch.setattr(rebuild, "progress_of", progress)
    reason = {"NOT_ALLOWED": "not_allowed", "overtaken": "another process", "expired": "lack input"}
    with pytest.raises(FlowlogError, match=reason[event]) if event in reason else nullcontext():
        stage.run()
    assert ("waiting for the cluster: timed_out" in stage.reports) is (event == "TIMED_OUT")
    assert stage.log.refresh().next == (2 if event == "overtaken" else 0)


@pytest.mark.parametrize(("answer", "has_others"), [([1], False), ([1, 2], True), (error(), False)])
def test_a_command_knows_whether_other_workers_run(answer, has_others):
    admin = Bench()
    command = Rebuild(admin, code().topology(), None, print)
    admin.members = Mock(side_effect=[answer, error("NOT_ALLOWED")])
    assert command.has_other_workers() is has_others
    with pytest.raises(ClientError):
        command.has_other_workers()


@pytest.mark.parametrize(
    ("versions", "is_deleted"),
    [
        ({}, True),
        ({"live": 2}, False),
        ({"previous": PreviousVersion(2, 9, ())}, False),
        ({"live": 3, "next": 2}, False),
    ],
)
def test_an_abort_deletes_only_a_version_that_has_never_been_live(versions, is_deleted):
    admin = Bench()
    topology, log = admin.run(code()), versions_of(admin, **versions)
    Rebuild(admin, topology, None, print).abort()
    assert (NEW not in admin.partition_counts(), log.refresh().next) == (is_deleted, 0)


@pytest.mark.parametrize(
    ("live", "placement", "topic"),
    [
        ((9, 9), 1, "in"),
        ((5, 9), 1, ""),
        ((9, 10), 1, ""),
        ((4, 9), 1, ""),
        ((9, 9), 0, ""),
        ((5, 9, 1), 1, ""),
    ],
)
def test_a_task_takes_the_live_time_only_where_a_split_explains_it(live, placement, topic):
    def progress(times):
        by_part = {Partition("in", n): ms for n, ms in enumerate(times)}
        return VersionProgress(by_part, times=by_part)

    topology = with_placement(code().topology(), Placement(placement, 2 * placement))
    assert (
        lagging_topic(topology, ProgressPair(progress(live), progress((5, 9))), {"in": "in"})
        == topic
    )


@pytest.mark.parametrize("changed_ts", [(), ("in",)])
def test_a_task_that_also_reads_a_repartition_topic_takes_the_live_time_unless_ts_differs(
    changed_ts,
):
    """The live task has gone on without an idle writer, which the new one waits for."""
    app = fl.App("app")
    numbers = app.topic("in", key=str, value=int)
    numbers.merge(numbers.by(str, name="by")).count(name="seen", window=fl.tumbling(10))
    topology = app.topology()

    def progress(time_ms):
        times = {Partition(topic, 0): time_ms for topic in topology.sub_topology_of("in").topics}
        return VersionProgress(times, times=times)

    timed = {topic: topic for topic in topology.sub_topology_of("in").topics}
    assert len(timed) == 2
    found = lagging_topic(topology, ProgressPair(progress(9), progress(5)), timed, changed_ts)
    assert (found in timed) is not bool(changed_ts)


def test_a_copy_takes_only_new_rows_unless_compaction_may_have_removed_deletes():
    admin = Bench(**{NEW: 1})
    admin.write(OLD, b"a", b"b")
    admin.write(NEW, b"a", b"gone")
    copy = KeptState(admin, "app", "app.v2", ["a"])
    copy.copy()
    assert admin.rows(NEW)[2:] == [(b"b", b"1"), (b"gone", None)]
    for after_ms, count in (DELETES_KEPT_MS // 2 - 1, 5), (DELETES_KEPT_MS // 2, 5):
        admin.write(OLD, b"a")
        admin.clock.advance(after_ms / 1000)
        copy.copy()
        assert len(admin.rows(NEW)) == count
    begun = spy(admin, "transaction")
    KeptState(admin, "app", "app.v2", []).fence()
    copy.fence()
    begun.assert_called_once_with("app.v2.copy")


def test_a_diff_counts_all_rows_and_shows_a_few():
    admin = Bench()
    with pytest.raises(StateError, match="is held"):
        diff_versions(admin, "app")
    assert (
        build_progress(admin, "app").records_left,
        build_progress(admin, "app").has_workers,
    ) == (0, False)
    admin.write(OLD, b"same", b"changed", b"x", b"y", b"z", INPUTS_KEY)
    admin.write(NEW, b"same", time_ms=6)
    admin.write(NEW, b"changed", b"added", INPUTS_KEY, b"later", value=b"2")
    versions_of(
        admin,
        next=2,
        step="building",
        followed=("in",),
        cut=HeldCut(0, ("a",), {OLD: (6,), NEW: (4,)}, (), ()),
    )
    [table] = diff_versions(admin, "app", samples=2).tables
    assert (table.added, table.changed, table.removed, table.not_compared) == (1, 1, 3, 0)
    found = [(one.key, one.old, one.new) for one in table.samples]
    assert found == [
        ("added", None, "2"),
        ("changed", "1", "2"),
        ("x", "1", None),
        ("y", "1", None),
    ]
    for partition, (live, new) in enumerate([(9, 2), (1, 5), (4, None)]):
        admin.commit("in", live, partition=partition)
        if new:
            admin.commit("in", new, partition=partition, group="app.v2")
    admin.commit("other", 50)
    assert (build_progress(admin, "app").step, build_progress(admin, "app").records_left) == (
        "held",
        11,
    )


# After the switch


def test_the_state_of_a_version_is_deleted_only_when_its_workers_have_left(tmp_path):
    admin = Bench()
    admin.busy_groups.add("app")
    admin.clock.on_sleep, started_s = lambda duration_s: admin.clock.advance(30), admin.clock.now_s
    with pytest.raises(StateError, match="still running"):
        previous_version.delete_local_state(admin, "app", tmp_path)
    assert admin.clock.now_s == started_s + previous_version.LEAVE_S + 30


@pytest.mark.parametrize(
    ("versions", "after_ms", "is_deleted"),
    [
        ({}, 0, True),
        ({}, 10**6, False),
        ({"next": 3}, 0, False),
        ({"replaced": 1}, 0, False),
        ({"live": 0}, 0, False),
    ],
)
def test_a_worker_deletes_the_previous_version_a_while_after_its_time(
    versions, after_ms, is_deleted
):
    admin, found = Bench(), []
    admin.run(code(1))
    previous = PreviousVersion(1, admin.clock.now_ms() + after_ms, ())
    log = versions_of(admin, **{"live": 2, "previous": previous, **versions})
    expiry = previous_version.VersionExpiry(admin, "app")
    for after_s in 0, previous_version.RETRY_S - 1, 1:
        admin.clock.advance(after_s)
        expiry.maybe_delete(log.refresh())
        found.append(OLD not in admin.partition_counts())
    assert (found, log.refresh().previous is None) == ([False, False, is_deleted], is_deleted)


def test_a_worker_releases_the_letters_of_a_switch_once_if_the_command_does_not(monkeypatch):
    admin, counts = Bench(), []
    monkeypatch.setattr(
        previous_version, "release_letters", write := Mock(side_effect=[error(), 0])
    )
    release, previous = previous_version.LetterRelease(admin, "app.v2"), PreviousVersion(1, 0, ())
    for versions in Versions(previous=previous), Versions(replaced=1):
        release.maybe_release(versions)
    for after_s in 99, previous_version.RELEASE_S - 1, 1, previous_version.RETRY_S - 1, 1, 999:
        admin.clock.advance(after_s)
        release.maybe_release(Versions(replaced=1, previous=previous))
        counts.append(write.call_count)
    assert counts == [0, 0, 1, 1, 2, 2]


# Failures and letters


@pytest.mark.parametrize(
    ("on_error", "is_live", "is_needed"),
    [
        ("skip", True, True),
        (fl.dlq(), True, False),
        (fl.dlq(), False, True),
        ("stop", False, False),
    ],
)
def test_only_some_versions_need_a_failure_topic(on_error, is_live, is_needed):
    admin, topology = Bench(), code(on_error=on_error).topology()
    assert prepare_failure_topic(admin, topology, is_live=is_live) is is_needed
    assert list(admin.partition_counts().values()) == [1] * is_needed


def test_only_a_live_version_does_without_a_failure_topic_that_is_refused():
    admin, topology = Bench(), code(on_error="skip").topology()
    admin.create_topic = failing("NOT_ALLOWED")
    assert prepare_failure_topic(admin, topology, is_live=True) is False
    for is_live, name in (False, "NOT_ALLOWED"), (True, "TIMED_OUT"):
        admin.create_topic = failing(name)
        with pytest.raises(ClientError):
            prepare_failure_topic(admin, topology, is_live=is_live)


def test_a_failure_is_earlier_if_it_was_skipped_or_its_letter_was_dropped():
    noted = [letter(offset=0), letter(offset=1), letter(offset=2).with_fields(switch="x")]
    letters = [letter(offset=1), letter(offset=3, state="dropped")]
    letters.append(replace(letter(offset=4, state="dropped"), note=READ_AGAIN))
    wanted = Counter(("checked", record_of(letter(offset=n))) for n in (0, 3))
    assert earlier_failures(noted, letters) == wanted


def test_each_letter_and_each_earlier_failure_accounts_for_one_failure():
    letters = [letter(value=b"1"), letter(value=b"2"), letter("a", 1), letter("gone", 2)]
    failures = [letter(value=b"2"), letter(value=b"3"), letter(), letter("b", 1), letter("a", 2)]
    failures += [letter("a", 3)] * 2
    earlier = Counter({("checked", record_of(letter(offset=3))): 1})
    found = [one for _, one in match_failures(code().topology(), failures, letters, earlier)]
    assert found == [letters[1], letters[0], None, None, letters[3], None]


def carrier(kept=(), missed=(), backfilled=(), **options):
    positions = [TaskPosition(backfilled=tuple(backfilled))]
    return LetterCarrier(code(**options).topology(), "app", kept, missed, positions)


@pytest.mark.parametrize(
    ("options", "given", "failure", "counted"),
    [
        ({}, {}, None, ("a", "b")),
        ({}, {}, letter(), ()),
        ({}, {}, letter("a"), ("b",)),
        ({}, {}, letter(counted=("a",)), ("a",)),
        ({"kept": ["a"]}, {}, None, ("b",)),
        ({"kept": ["a"]}, {"counted": ("a", "b")}, letter(), ("a",)),
        ({"missed": [MissedRange("in", 0, 5, 6)]}, {}, None, ()),
        (
            {"missed": [MissedRange("in", 0, 0, 5), MissedRange("in", 1, 0, 9)]},
            {},
            None,
            ("a", "b"),
        ),
    ],
)
def test_which_tables_have_a_letters_record_after_the_switch(options, given, failure, counted):
    found = carrier(**options).carried(letter(offset=5, **given), failure, {})
    assert (found.app, found.counted, found.obstacle) == ("app.v2", counted, "")


@pytest.mark.parametrize(
    ("old", "failure", "value", "obstacle"),
    [
        (letter(), letter(time_ms=7), 7, ""),
        (letter(), letter("a", time_ms=7), -1, ""),
        (letter(), letter(time_ms=7, role="by"), -1, ""),
        (letter(), letter(time_ms=7, obstacle="large"), -1, ""),
        (letter(obstacle="large"), letter(time_ms=7), -1, "large"),
        (letter(offset=None), letter(offset=None, time_ms=7), 7, ""),
        (letter(offset=None), None, -1, "app.v2 has computed this result itself"),
    ],
)
def test_a_letter_takes_the_input_of_the_same_failure_in_the_next_version(
    old, failure, value, obstacle
):
    found = carrier().carried(old, failure, {})
    assert (found.time_ms, found.obstacle) == (value, obstacle)


def test_letters_are_stranded_without_their_step_or_without_replays():
    letters = [letter(), letter("gone"), letter("gone", obstacle="large"), letter(role="by")]
    assert carrier().stranded(letters) == [letters[1], letters[3]]
    assert carrier(on_error="stop").stranded(letters[:1]) == letters[:1]
    assert [carrier(["a"]).is_off(letter(x)) for x in ("a", "b", "gone")] == [True, False, False]
    accepted = carrier(["a"]).accepted(letter())
    assert (accepted.counted, accepted.has_results) == (("a",), True)


@pytest.mark.parametrize(
    ("found", "kept", "start", "policy", "is_unknown"),
    [
        (letter(offset=2), (), 3, "delete", True),
        (letter(offset=3), (), 3, "delete", False),
        (letter(offset=3), (), 0, "compact", True),
        (letter("a", 2), ("a",), 3, "delete", False),
        (letter(offset=2, obstacle="large"), (), 3, "delete", False),
        (letter(offset=None), (), 3, "delete", False),
        (letter(topic="app-by-repartition"), (), 3, "delete", True),
        (letter(topic="app-by-repartition"), (), 0, "compact", True),
        (letter(topic="app-by-repartition"), (), 0, "delete", False),
    ],
)
def test_whether_a_build_with_incomplete_input_has_read_a_letters_record(
    found, kept, start, policy, is_unknown
):
    facts = InputFacts({IN: OffsetRange(start, 9)}, {"in": policy}, {})
    assert carrier(kept).may_be_missed(found, facts) is is_unknown
    assert not carrier(kept, [MissedRange(found.input.topic, 0, 0, 9)]).may_be_missed(found, facts)


def test_a_reset_notes_in_a_letter_which_backfills_have_had_its_record():
    ranges = (Backfill("in", ("table", "sink"), 0, 2, 0),)
    letters = [
        letter(offset=0, filled=("old",)),
        letter(offset=2),
        letter(offset=None),
        letter(offset=3),
    ]
    letters.append(letter("a", 9, only=("a",)).with_fields(offset="3"))
    found = inputs_after_reset(
        "app", letters, [TaskPosition(backfilled=ranges, sinks={"sink": True})]
    )
    assert {name: one.filled for name, one in found.items()} == {
        letters[0].identity: ("old", "sink"),
        letters[3].identity: ("a",),
    }


def test_a_reset_reads_the_records_of_letters_from_its_offsets_on():
    letters = [letter(offset=1), letter(offset=2), letter(offset=None), letter(topic="other")]
    assert read_again([*letters, letter(offset=2, outlives_reset=True)], {IN: 2}) == letters[1:]


def stored(*letters):
    admin = Bench()
    for one in letters:
        admin.write("app-dlq", one.key, headers=one.record.headers)
    return admin, AppLetters(admin, "app", None)


def test_letters_are_read_by_version_and_up_to_a_limit():
    of_sink = letter("copy", 2, sink=SinkRecord("", 0, 0))
    admin, store = stored(letter(), letter(offset=1, app="app.v2"), of_sink)
    assert [len(store.of_version(app)) for app in ("app", "app.v2", "app.v3")] == [1, 1, 0]
    admin.trim("app-dlq", 1)
    assert [len(store.read(offsets_max=count)) for count in (1, 9)] == [1, 2]
    admin.busy_groups = {"app.copy-sink", "app.checked-sink"}
    assert [store.has_workers("app", [one]) for one in (letter(), of_sink)] == [False, True]
    with pytest.raises(ClientError, match="'a'"):
        AppLetters(admin, "app", None, ["b", "a", "app-dlq"])


def test_a_replay_waits_while_there_is_news_and_asks_for_no_letter_twice():
    def work(duration_s):
        admin.clock.advance(4)
        if admin.clock.now_s == started_s + 4:
            AppLetters(admin, "app", None).ask(letters[:1], "dropped")

    admin, store = stored(letter(), letter(offset=1), letter(offset=2, obstacle="large"))
    letters, started_s, admin.clock.on_sleep = store.read(), admin.clock.now_s, work
    outcomes = store.replay(letters, 8)
    assert [one.state for one in outcomes] == ["dropped", "waiting", "open"]
    assert admin.clock.now_s == started_s + 12
    before = admin.cluster.change_count
    store.replay(outcomes[1:], 0)
    store.outcomes(letters[:1], 8)
    assert (admin.cluster.change_count, admin.clock.now_s) == (before, started_s + 12)


def test_a_request_behind_an_open_transaction_counts_as_made():
    admin, store = stored(letter(), letter(offset=1))
    letters = store.read()
    store.ask(letters[:1], "dropped")
    admin.cluster.write(store._log.part.topic, (None, b"", 0, None, None), 0, Transaction(0))
    store.ask(letters, "waiting")
    assert [one.state for one in store.outcomes(letters)] == ["dropped", "waiting"]


@pytest.mark.parametrize(
    ("step", "kept", "targets", "is_refused"),
    [
        ("checked", (), ("a", "b"), False),
        ("checked", ("a",), ("a",), True),
        ("checked", ("a", "b"), ("a",), False),
        ("b", ("a",), ("a",), False),
        ("b", ("a",), ("a", "b"), True),
        ("gone", ("a",), ("a",), True),
    ],
)
def test_a_letter_blocks_a_rebuild_that_keeps_a_table_which_was_backfilled_with_it(
    step, kept, targets, is_refused
):
    found = carrier(kept, backfilled=[Backfill("in", targets, 0, 1, 0)])
    found.refuse_backfilled([letter(step, 1), letter(step, obstacle="large")])
    with pytest.raises(StateError, match="a backfill") if is_refused else nullcontext():
        found.refuse_backfilled([letter(step)])
    if len(kept) == 2:
        assert found.carried(letter(), None, {}).filled == targets


@pytest.mark.parametrize("count", [1, 2])
def test_only_so_many_records_are_left_to_replays(monkeypatch, count):
    def make(version):
        def add(app, numbers):
            @app.stream(numbers, to="out")
            def checked(number: int, state: fl.State[int]) -> int:
                return number

        return built(add, version=version, on_error=fl.dlq())

    monkeypatch.setattr("flowlog.streams.control.planning.rebuild_plan.DEFERRED_MAX", 1)
    admin, letters = Bench(), [letter(offset=n) for n in range(count)]
    letters += [letter(offset=8, has_results=True), letter(offset=9, obstacle="large")]
    live = admin.inventory(admin.run(make(1)))
    facts = RebuildFacts(Versions(), live, {"in"}, letters, (), live, InputFacts({}, {}, {}))
    with pytest.raises(StateError, match="limit is 1") if count == 2 else nullcontext():
        found = plan_rebuild(make(2).topology(), facts, RebuildOptions())
        assert found.notes == ("the tables lack the records of 1 open dead letter until a replay",)


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (lambda admin: admin.cluster.create_topic(reset_topic("app"), 1), "reset|repartition"),
        (lambda admin: admin.delete_topic(definition_topic("app")), "lacks the live version's"),
    ],
)
def test_a_live_version_in_an_unknown_state_cannot_hand_over(change, reason):
    admin = Bench()
    topology = admin.run(code(1))
    change(admin)
    with pytest.raises(StateError, match=reason):
        check_handover(code().topology(), admin.inventory(topology), ())


def test_a_replay_waits_its_whole_time_without_news():
    admin, store = stored(letter())
    letters, started_s = store.read(), admin.clock.now_s
    store.replay(letters, 0)
    admin.clock.on_sleep = lambda duration_s: admin.clock.advance(1)
    store.outcomes(letters, 3)
    assert admin.clock.now_s == started_s + 3


def test_a_letter_of_an_early_release_is_stranded_and_not_deferred():
    early = Letter("0-0", replace(letter().record, headers=())).with_fields(step="checked")
    assert (carrier().deferred([early]), carrier().stranded([early])) == ((), [early])
    assert not carrier().may_be_missed(early, InputFacts({}, {}, {}))
    carrier().refuse_backfilled([early])
    early = early.with_fields(topic="in", partition="0", offset="0")
    positions = [
        TaskPosition(backfilled=(Backfill("in", ("sink",), 0, 1, 0),), sinks={"sink": True})
    ]
    [found] = inputs_after_reset("app", [early], positions).values()
    assert (found.topic, found.partition, found.filled, bool(found.obstacle)) == (
        "in",
        0,
        ("sink",),
        True,
    )


def test_a_letter_cannot_follow_its_topic_to_other_partitions():
    topology = built(lambda app, x: x.by(str, name="by").count(name="a"), version=2).topology()
    old, new = "app-by-repartition", "app.v2-by-repartition"
    found = LetterCarrier(topology, "app", (), (), []).carried(
        letter("a", topic=old), None, {old: 1, new: 2}
    )
    assert (found.topic, "other partitions" in found.obstacle) == (new, True)


def test_a_build_compares_with_the_ends_of_a_few_seconds_ago_and_checks_its_input_as_often(
    monkeypatch,
):
    def progress(admin, group, aggregates=()):
        return replace(stage.progress(admin, group), ends={IN: 4})

    stage = Stage(monkeypatch)
    monkeypatch.setattr(rebuild, "progress_of", progress)
    monkeypatch.setattr(rebuild, "refuse_gaps", check := Mock())
    with pytest.raises(KeyboardInterrupt):
        stage.run(limit_s=25)
    assert check.call_count == pytest.approx(25 / rebuild.BACKLOG_S, abs=1)
    assert sum("which has 1," in one for one in stage.reports) == 2
