"""What a switch checks and records while both versions stand still, and what a rebuild leaves."""

import re
from contextlib import closing
from dataclasses import replace
from unittest.mock import Mock

import pytest

import flowlog as fl
from flowlog.client.groups import GroupDetail, GroupMember
from flowlog.client.offsets import Partition
from flowlog.streams.control.commands.rebuild import rebuild, switch
from flowlog.streams.control.commands.rebuild.connector_checks import check_connectors
from flowlog.streams.control.commands.rebuild.handover import VersionProgress, progress_of
from flowlog.streams.control.commands.rebuild.new_failures import BuildFailures, release_letters
from flowlog.streams.control.commands.rebuild.pending_results import PendingResults
from flowlog.streams.control.commands.rebuild.previous_version import delete_previous, open_resyncs
from flowlog.streams.control.commands.rebuild.rebuild import Rebuild
from flowlog.streams.control.commands.rebuild.switch import VersionSwitch
from flowlog.streams.control.logs.connector_log import ConnectorLog, ConnectorRemoved
from flowlog.streams.control.logs.control_log import ControlLog
from flowlog.streams.control.logs.resync import ResyncLog, request_resyncs
from flowlog.streams.control.planning.rebuild_plan import RebuildOptions, RebuildPlan
from flowlog.streams.errors import StateError
from flowlog.streams.serdes.serde import BYTES
from flowlog.streams.serdes.windowed import session_serde
from flowlog.streams.stored.changelog import INPUTS_KEY
from flowlog.streams.stored.positions import NOTHING_READ, Backfill, DueResults, TableScan
from flowlog.streams.stored.resyncs import Resync
from flowlog.streams.stored.versions import FailedStep, MissedRange, PreviousVersion, Versions
from flowlog.streams.topology.graph.names import cron_topic, definition_topic, failure_topic
from tests.streams.control.apps import built
from tests.streams.control.bench import Bench, failing, letter
from tests.streams.control.test_outputs import table
from tests.streams.control.test_rebuild_steps import IN, NEW, OLD, Stage, code, versions_of
from tests.streams.simulation.shop import Origin, Target
from tests.streams.spying import spy

BUILDING = Versions(next=2)
FAILED = failure_topic("app.v2")


def both(make=code, **position):
    admin = Bench()
    admin.run(make(1), **position)
    return admin, admin.run(make(2))


def switching(admin, topology, kept=(), **options):
    plan = RebuildPlan("app", 1, 2, (), (), (), (), (), tuple(kept))
    return VersionSwitch(admin, topology, plan, RebuildOptions(**options))


def pending_differences(admin, topology, kept=()):
    with closing(PendingResults(admin, topology, "app", kept)) as pending:
        return [*pending.differences()]


def put(admin, topic, *letters):
    for one in letters:
        admin.write(topic, one.key, headers=one.record.headers)


def failure(offset=0, **fields):
    fields = {"exception": "ValueError", "message": "secret", "destination": "app-dlq", **fields}
    return letter(offset=offset, app="app.v2").with_fields(**fields)


def test_the_entry_of_a_switch_keeps_the_old_version_and_copies_the_kept_tables():
    admin, topology = both()
    admin.write(OLD, b"k")
    entry = switching(admin, topology, ["a"], keep_ms=5).entry(
        Versions(next=2, kept=("a",)), VersionProgress()
    )
    assert (entry.live, entry.next, entry.replaced, admin.rows(NEW)) == (2, 0, 1, [(b"k", b"1")])
    previous = entry.previous
    assert (previous.until_ms, previous.kept, previous.topics) == (
        admin.clock.now_ms() + 5,
        ("a",),
        entry.leftover,
    )
    back = switching(admin, code(1).topology(), kind="rollback")
    assert back.entry(Versions(live=2, next=1), VersionProgress()).previous.until_ms == 0


def test_a_kept_table_that_the_live_version_has_changed_meanwhile_stops_the_switch():
    admin, topology = both(scans=(TableScan("a"),))
    with pytest.raises(StateError, match="a cannot keep its state"):
        switching(admin, topology, ["a"]).entry(Versions(next=2, kept=("a",)), VersionProgress())


@pytest.mark.parametrize(
    ("kept", "to", "count"), [((), ["out"], 1), (("t",), ["out"], 0), (("t",), ["out", "new"], 1)]
)
def test_the_outputs_of_a_kept_table_need_no_correction(kept, to, count):
    admin, topology = both(lambda version: table(version, to=to[:version]))
    entry = switching(admin, topology, kept).entry(Versions(next=2, kept=kept), VersionProgress())
    assert len(entry.previous.corrections) == count


@pytest.mark.parametrize(
    ("accepts", "missed", "is_refused"),
    [(False, (), False), (True, (), True), (False, (MissedRange("in", 1, 0, 1),), True)],
)
def test_letters_are_in_doubt_only_after_a_build_with_missing_input(accepts, missed, is_refused):
    admin, topology = both()
    put(admin, "app-dlq", letter())
    admin.alter_topic("in", {"cleanup.policy": "compact"})
    one, versions = (
        switching(admin, topology, accepts_missing_input=accepts),
        Versions(next=2, missed=missed),
    )
    if is_refused:
        with pytest.raises(StateError, match="may be among the missing"):
            one.entry(versions, VersionProgress())
    else:
        one.entry(versions, VersionProgress())


def test_the_cut_of_a_held_version_has_its_recomputed_tables_and_quotes_no_record():
    admin, topology = both()
    admin.write(OLD, b"k")
    put(admin, FAILED, failure())
    cut = switching(admin, topology).cut(Versions(next=2, kept=("b",)))
    assert (cut.tables, cut.ends) == (("a",), {OLD: (1,), NEW: (0,)})
    assert cut.failures == (FailedStep("checked", 1, "ValueError"),)


@pytest.mark.parametrize(
    ("duration_s", "holds", "rounds"),
    [(4.5, False, 1), (switch.SHORT_ROUND_S, False, 2), (9, True, 0)],
)
@pytest.mark.parametrize("checks", [True, False])
def test_a_long_copy_is_followed_by_one_more_before_the_live_version_stops(
    monkeypatch, duration_s, holds, rounds, checks
):
    admin, topology = both()
    monkeypatch.setattr(
        switch.KeptState, "copy", copy := Mock(side_effect=lambda: admin.clock.advance(duration_s))
    )
    monkeypatch.setattr(switch, "check_connectors", check := Mock())
    monkeypatch.setattr(PendingResults, "read", read := Mock())
    switching(admin, topology, holds=holds, checks_connectors=checks).prepare()
    assert (copy.call_count, read.call_count, check.called) == (
        rounds,
        rounds or 1,
        checks and not holds,
    )


@pytest.mark.parametrize(("kind", "count"), [("rebuild", 0), ("promote", 1)])
def test_the_copy_of_an_earlier_run_is_fenced(kind, count):
    admin, topology = both()
    begun = spy(admin, "transaction")
    switching(admin, topology, ["a"], kind=kind)
    assert begun.call_count == count


@pytest.mark.parametrize("has_output", [True, False])
def test_a_switch_and_a_deletion_wait_for_the_resyncs_that_workers_will_do(has_output):
    admin, topology = both(lambda version: table(version, to=["out"] * has_output))
    request_resyncs(admin, "app", [Resync("t"), Resync("gone")], "id")
    assert [one.table for one in open_resyncs(admin, "app")] == ["t"] * has_output
    assert len([*switching(admin, topology).waits_for()]) == has_output
    log = versions_of(admin, previous=PreviousVersion(2, 9, ()))
    delete_previous(admin, "app", log.versions)
    assert bool(log.refresh().previous) is has_output


def test_a_version_is_not_deleted_if_the_log_has_changed_meanwhile():
    admin, _ = both()
    before = versions_of(admin, live=2, previous=PreviousVersion(1, 9, ())).versions
    versions_of(admin, next=1)
    delete_previous(admin, "app", before)
    assert OLD in admin.partition_counts()


def timing(version):
    def add(app, numbers):
        @app.stream(numbers, to="out")
        def watch(number: int, ctx: fl.Ctx, _: fl.State[int]) -> int | None:
            ctx.timer("due", after="1h")
            return None

        @watch.on_timer("due")
        def due(ctx: fl.Ctx) -> int:
            return 1

    return built(add, version=version)


@pytest.mark.parametrize(("lost", "repeated"), [(0, 0), (2, 0), (0, 1)])
def test_timers_that_only_one_version_has_are_counted(lost, repeated):
    admin, topology = both(timing)
    [name] = filter(None, (node.time.pending_store for _, node in topology.stores()))
    admin.write(f"app-{name}-changelog", b"both", INPUTS_KEY, *[b"a", b"b"][:lost])
    admin.write(f"app.v2-{name}-changelog", b"both", *[b"c"][:repeated], value=b"2")
    found = pending_differences(admin, topology)
    text = f"the timers of watch differ: {lost} would never give their results, and {repeated} may"
    assert [one.startswith(text) for one in found] == [True] * bool(lost or repeated)
    assert pending_differences(admin, topology, ["watch", name]) == []


def test_new_failures_are_counted_by_step_with_those_that_are_no_longer_known():
    admin, topology = both()
    put(admin, FAILED, *(failure(n, message=f"a\n{n}") for n in range(3)), failure(3, switch="old"))
    assert BuildFailures(admin, topology, BUILDING).new == [
        FailedStep("checked", 3, "ValueError: a 0")
    ]
    admin.trim(FAILED, 1)
    found = BuildFailures(admin, topology, BUILDING)
    assert [(one.step, one.count) for one in found.new] == [("checked", 2), ("unknown steps", 1)]
    with pytest.raises(StateError, match="that did not fail in app: 2 in checked"):
        found.refuse_new()
    assert BuildFailures(admin, topology, Versions(next=2, kept=("a", "b"))).new == found.new[1:]


def test_a_rollback_counts_only_the_failures_since_the_switch():
    admin, _ = both()
    put(admin, failure_topic("app"), failure(0), failure(1), failure(2, switch="s"), failure(3))
    admin.trim(failure_topic("app"), 1)
    versions = Versions(live=2, next=1, previous=PreviousVersion(1, 9, (), (), "s", 2))
    assert [one.count for one in BuildFailures(admin, code(1).topology(), versions).new] == [2]


@pytest.mark.parametrize(("read", "late_ms", "count"), [(6, 0, 0), (5, 0, 3), (6, 1, 3), (0, 0, 3)])
def test_a_few_failures_from_before_the_upgrade_may_have_been_skipped(read, late_ms, count, caplog):
    admin = Bench(**{failure_topic("app"): 1})
    ControlLog(admin, definition_topic("app"), dict).append(
        {"unnoted_until_ms": admin.clock.now_ms()}
    )
    admin.run(code(1), offset=read)
    admin.commit("app-by-repartition", 99)
    topology, time_ms = admin.run(code(2)), str(admin.clock.now_ms() + late_ms)
    put(admin, FAILED, *(failure(n, timestamp=time_ms) for n in range(3)))
    found = BuildFailures(admin, topology, BUILDING)
    assert [one.count for one in found.new] == [count] * bool(count)
    if count:
        with pytest.raises(StateError, match="did not fail" if late_ms else "are not known"):
            found.refuse_new()
    found.prepare_switch("s")
    assert (release_letters(admin, "app.v2", "s"), "before its notes began" in caplog.text) == (
        3,
        not count,
    )


def test_accepted_failures_become_letters_once_and_open_letters_are_noted_for_a_rollback():
    admin, topology = both()
    put(admin, "app-dlq", letter(offset=1), letter(offset=5, obstacle="large"))
    put(admin, FAILED, failure(0), failure(1), failure(2, destination=""))
    put(admin, failure_topic("app"), failure(9))
    assert BuildFailures(admin, topology, BUILDING).prepare_switch("s") == 1
    assert [release_letters(admin, "app.v2", name) for name in ("other", "s", "s")] == [0, 1, 1]
    assert (len(admin.rows("app-dlq")), len(admin.rows(failure_topic("app")))) == (3, 2)


@pytest.mark.parametrize(
    ("state", "position", "is_known"),
    [
        ("stable", {"backfills": (Backfill("in", (), 0, 1),)}, True),
        ("stable", {"backfills": (Backfill("in", (), 0, 1), Backfill("in", (), 0, 1, 0))}, False),
        ("stable", {"due": (DueResults("a", 0, 0, 0),)}, False),
        ("reconciling", {}, False),
    ],
)
def test_the_progress_of_a_version_is_that_of_its_assigned_partitions(state, position, is_known):
    admin, parts = Bench(**{"in": 3}), tuple(Partition("in", n) for n in range(3))
    admin.describe_group = lambda group: GroupDetail(
        group, state, "", "", "", (GroupMember("", "", "", "", parts),)
    )
    admin.commit("in", 4, finished=2, stream_time_ms=7, sent={"own": 0}, **position)
    admin.commit("in", 4, partition=1, metadata="")
    admin.commit("gone", 4)
    known = VersionProgress(
        dict(zip(parts, (4, 0, 0), strict=True)),
        {IN: 2},
        {IN: 7},
        dict.fromkeys(parts, 0),
        frozenset({"own"}),
    )
    assert progress_of(admin, "app") == (known if is_known else VersionProgress())
    assert (
        known.behind(dict(zip(parts, (1, 2, 3), strict=True))),
        VersionProgress().has_read({}),
    ) == (5, False)


@pytest.mark.parametrize("problem", ["", "sink", "source", "removed"])
def test_a_connector_that_cannot_start_blocks_the_switch(problem):
    admin, app, origin, target = Bench(), fl.App("app"), Origin(None, []), Target(None)
    origin.check_start = Mock(side_effect=ValueError() if problem == "source" else None)
    if problem == "sink":
        target.open = Mock(side_effect=ValueError())
    if problem == "removed":
        ConnectorLog(admin, "app").append(ConnectorRemoved("", "", {}, "copy", True))
    app.source("rows", origin).to(target, name="copy")
    if problem:
        with pytest.raises(
            StateError,
            match="take it out" if problem == "removed" else f"{problem} .* cannot start",
        ):
            check_connectors(admin, app.topology())
    else:
        check_connectors(admin, app.topology())


# The command


def test_an_abort_deletes_the_topic_of_a_cron_that_has_no_commit():
    def add(app, numbers):
        @app.cron("* * * * *", to="ticks")
        def tick() -> int:
            return 1

    admin = Bench()
    topology = admin.run(built(add, version=2))
    admin.delete_group("app.v2")
    [name] = (cron_topic("app.v2", node.name) for _, node in topology.stores())
    assert name in admin.partition_counts()
    Rebuild(admin, topology, None, print).abort()
    assert name not in admin.partition_counts()


@pytest.mark.parametrize(
    "versions", [{"live": 3}, {"previous": PreviousVersion(3, 9, ()), "next": 3}, None]
)
def test_a_plan_that_another_command_has_overtaken_changes_nothing(monkeypatch, versions):
    stage = Stage(monkeypatch, kind="promote")
    plan = RebuildPlan("app", 1, 2, (), (), (), (), ())
    versions_of(stage.admin, **versions or {"next": 2})
    if versions is None:
        stage.command._log.propose = lambda entry: False
    with pytest.raises(StateError, match="another process"), stage.command.apply(plan, Mock()):
        pass
    assert stage.reports == []


def test_a_rebuild_that_cannot_begin_reports_no_abort(monkeypatch):
    stage = Stage(monkeypatch)
    plan = stage.command.plan()
    versions_of(stage.admin, live=3)
    with pytest.raises(StateError, match="another process"), stage.command.apply(plan, Mock()):
        pass
    assert stage.reports == []


def test_a_rebuild_starts_from_nothing_and_skips_the_input_that_it_does_not_need(monkeypatch):
    stage = Stage(monkeypatch)
    admin = stage.admin
    for version in 2, 3, 4:
        admin.run(code(version))
    admin.run(code(1), offset=3)
    versions_of(admin, next=3, step="building", previous=PreviousVersion(4, 9, ()))
    plan = replace(stage.command.plan(), reads={}, kept=("a",))
    stage.command._begin(plan)
    assert [name for name in admin.partition_counts() if name.endswith("-a-changelog")] == [OLD]
    assert [(x.offset, x.metadata) for x in admin.commits("app.v2")] == [(3, NOTHING_READ)]
    assert (stage.log.refresh().next, stage.log.versions.kept) == (2, ("a",))


def test_a_held_version_is_not_switched_to(monkeypatch):
    stage = Stage(monkeypatch, holds=True)
    stage.run()
    assert (stage.log.refresh().is_held, stage.log.versions.live) == (True, 1)
    assert not any("is live" in one for one in stage.reports)


def test_a_cleanup_that_fails_leaves_the_new_version_live(monkeypatch):
    stage = Stage(monkeypatch)
    monkeypatch.setattr(rebuild, "release_letters", failing())
    stage.run()
    assert (stage.reports[-1][:30], stage.command.has_switched()) == (
        "the old version is not cleaned",
        True,
    )
    monkeypatch.setattr(rebuild, "release_letters", lambda *_: 2)
    correction = Resync("a", ("out",))
    versions_of(stage.admin, previous=PreviousVersion(1, 2**62, (), corrections=(correction,)))
    stage.command.clean_up()
    assert stage.reports[-1] == "wrote 2 dead letters for the new failures"
    assert [one.table for one in ResyncLog(stage.admin, "app.v2").read().entries] == ["a"]


@pytest.mark.parametrize(("busy_s", "waited_s"), [(3, 3), (99, rebuild.GIVE_UP_S)])
def test_the_command_gives_the_new_workers_a_while_to_start_again(monkeypatch, busy_s, waited_s):
    def progress(*arguments):
        if stage.log.refresh().live == 1:
            return stage.progress(*arguments)
        stage.admin.busy_groups.clear()
        times.append(stage.admin.clock.now_s)
        if len(times) == 1:
            return VersionProgress()
        return VersionProgress({IN: 3}, {IN: times[-1] - times[0] < busy_s, Partition("in", 1): 0})

    stage, times = Stage(monkeypatch), []
    monkeypatch.setattr(rebuild, "progress_of", progress)
    stage.run()
    assert times[-1] - times[0] == pytest.approx(waited_s, abs=0.4)


def test_a_plan_waits_a_while_for_a_group_that_rebalances(monkeypatch):
    stage = Stage(monkeypatch)
    started_s = stage.admin.clock.now_s
    monkeypatch.setattr(rebuild, "progress_of", lambda *_: VersionProgress())
    stage.admin.clock.on_sleep = lambda duration_s: stage.admin.clock.advance(10)
    for _ in range(2):
        with pytest.raises(StateError, match="no worker"):
            stage.command.plan()
        assert stage.admin.clock.now_s == started_s + rebuild.LEAVE_S
        stage.admin.busy_groups.clear()


def test_a_letter_whose_record_a_backfill_has_read_stops_the_switch():
    admin, topology = both()
    put(admin, "app-dlq", letter(only=("a",)))
    with pytest.raises(StateError, match="a backfill has read the record"):
        switching(admin, topology).entry(BUILDING, VersionProgress())


def test_a_letter_that_owes_commands_stops_a_switch_that_strands_it():
    admin, topology = both()
    put(admin, "app-dlq", letter("gone", may_owe_commands=True))
    with pytest.raises(StateError, match="may lead to commands"):
        switching(admin, topology).entry(BUILDING, VersionProgress())


@pytest.mark.parametrize(
    ("time_ms", "old", "new", "counts"),
    [
        (30, [(1, 20)], [], (1, 0)),
        (31, [(1, 20)], [], None),
        (30, [(1, 20)], [(1, 25)], None),
        (30, [(1, 20)], [(2, 20), (3, 20)], (1, 2)),
    ],
)
def test_open_sessions_that_only_one_version_has_are_counted(time_ms, old, new, counts):
    admin, options = Bench(), {"window": fl.session(10, grace=0), "emit": "close"}
    admin.run(table(**options))
    topology = admin.run(table(2, **options), stream_time_ms=time_ms)
    for app, sessions in ("app", old), ("app.v2", new):
        keys = (session_serde(BYTES).encode(fl.Windowed(b"k", *one)) for one in sessions)
        admin.write(f"{app}-t-changelog", *keys)
    found = pending_differences(admin, topology)
    assert [tuple(map(int, re.findall(r"\d+", one))) for one in found] == [counts] * bool(counts)


def test_a_group_that_does_not_exist_has_no_progress():
    assert progress_of(Mock(describe_group=lambda group: None), "app") == VersionProgress()


def test_a_switch_without_failures_warns_of_none_and_creates_no_topic(caplog):
    admin, topology = both()
    before = admin.partition_counts()
    assert BuildFailures(admin, topology, BUILDING).prepare_switch("s") == 0
    assert (caplog.text, admin.partition_counts()) == ("", before)
