"""What the plans of a change, a reset, a repartitioning and an erasure say, and what a reset does."""

import re
from dataclasses import replace
from itertools import pairwise
from unittest.mock import Mock

import pytest

import flowlog as fl
from flowlog.client.errors import ClientError
from flowlog.client.lag.group_offsets import OffsetMove
from flowlog.client.offsets import OffsetRange, Partition
from flowlog.client.reading.positions import Anchor, Position
from flowlog.errors import ConfigError, FlowlogError
from flowlog.streams.connectors.protocols import SinkInfo
from flowlog.streams.control.commands import group_reset, reset, reset_sinks
from flowlog.streams.control.commands.driver import run_command
from flowlog.streams.control.commands.forget.forget import prepare_forget, survey_forget
from flowlog.streams.control.commands.forget.forget_plan import plan_forget
from flowlog.streams.control.commands.forget.forget_remains import kept_until
from flowlog.streams.control.commands.repartition import repartition
from flowlog.streams.control.commands.repartition.repartition_plan import plan_repartition
from flowlog.streams.control.logs.app_logs import VersionLog
from flowlog.streams.control.logs.connector_log import ConnectorLog
from flowlog.streams.control.logs.erasure_log import ErasureLog
from flowlog.streams.control.logs.placement_log import PlacementLog
from flowlog.streams.control.logs.reset_lock import ResetLock, read_attempts
from flowlog.streams.control.planning.change_plan import plan_change, plan_return
from flowlog.streams.control.planning.change_survey import survey_change
from flowlog.streams.control.planning.planned_parts import planned_parts
from flowlog.streams.control.planning.rebuild_input import InputFacts, input_gaps
from flowlog.streams.control.planning.rebuild_plan import (
    RebuildFacts,
    RebuildOptions,
    plan_rebuild,
    unfit_stores,
)
from flowlog.streams.control.resources.app_acls import app_acls, covering_prefix, letter_acls
from flowlog.streams.control.resources.letters import AppLetters, drop_erased_letters
from flowlog.streams.errors import StateError
from flowlog.streams.queries.texts import key_from_text
from flowlog.streams.stored.dead_letters import SinkRecord
from flowlog.streams.stored.erasures import Erasure, ErasureCut, ErasureProgress
from flowlog.streams.stored.positions import NOTHING_READ, Backfill, DueResults, TableScan
from flowlog.streams.stored.versions import PreviousVersion, Versions
from flowlog.streams.topology.graph.names import definition_topic
from flowlog.streams.topology.placement import Placement
from tests.streams.control.apps import built, copying, spending
from tests.streams.control.bench import MEMBER, Bench, failing, letter
from tests.streams.runtime.small_apps import counting, joining
from tests.streams.simulation.shop import Origin, Target
from tests.streams.spending import Cents, Euros, to_cents
from tests.streams.spying import spy

IN, OTHER = Partition("in", 0), Partition("other", 0)


class Database(Target):
    info = SinkInfo(kind="sql", description="a table")


def shop(*, size=10, factor=1, extra=None, **options):
    app = fl.App("app", **options)
    numbers = app.topic("in", key=str, value=int)

    @app.stream(numbers)
    def checked(number: int) -> int:
        return number

    @app.stream(numbers, to="mails")
    async def notify(number: int) -> int:
        return number

    add = {1: lambda total, x: total + x, 2: lambda total, x: total + 2 * x}[factor]
    add.__annotations__ = {"total": int, "x": int, "return": int}
    app.table(checked, name="sums", window=fl.tumbling(size))(add).to(Target(None), name="report")
    numbers.count(name="seen").to(Target(None), name="copy")
    checked.to(Target(None), name="ledger")
    if extra is not None:
        checked.count(name="extra", **extra).to(Target(None), name="more")
    return app


def planned(old, new, **position):
    admin = Bench()
    admin.run(old, offset=1, **position)
    admin.write("in", b"k", b"k")
    return survey_change(admin, new.topology())


def actions(plan):
    return {one.name: one.action for one in plan.parts if one.action != "keep"}


def reasons(plan):
    return {one.name: one.reason for one in plan.parts}


def test_the_same_code_needs_only_a_restart():
    plan = planned(shop(), shop())
    assert (actions(plan), plan.findings, plan.costs) == ({}, [], [])
    assert (plan.can_start, plan.hint, plan.command) == (True, "", "flowlog worker APP")
    assert reasons(plan)["checked"] == "makes no call again"
    assert "a restart is enough" in planned(shop(), shop(version=2)).hint


def test_a_new_table_is_filled_and_a_removed_one_is_named():
    plan = planned(shop(), shop(extra={"backfill": True}))
    assert (actions(plan), plan.reads) == ({"extra": "fill", "more": "fill"}, {"in": 2})
    assert [reasons(plan)[name] for name in ("extra", "checked", "notify")] == [
        "it is new, and starts from the first record",
        "a backfill may call it again",
        "makes no call again",
    ]
    assert actions(planned(shop(extra={}), shop())) == {"extra": "remove"}
    assert actions(survey_change(Bench(), counting(version=3).topology())) == {"seen": "fill"}


@pytest.mark.parametrize("version", [1, 2])
def test_a_changed_table_is_rebuilt_with_the_steps_before_it(version):
    plan = planned(shop(), shop(factor=2, version=version))
    assert actions(plan) == {"sums": "recompute", "checked": "recompute", "report": "correct"}
    assert (plan.command, plan.can_start) == ("flowlog app rebuild APP --table sums", version == 1)
    assert reasons(plan)["report"] == "gets the rows that differ, and deletes"
    assert reasons(plan)["checked"] == "gets the earlier records again"
    assert [one[:54] for one in plan.costs] == [
        "reads up to 2 records of in",
        "windows that are past the retention of sums keep their",
    ]
    assert "their old values" in plan.costs[1]
    assert ("start the previous code" in plan.hint, len(plan.findings)) == (True, 2 - version)


def test_other_windows_need_a_rebuild_before_a_worker_starts():
    plan = planned(shop(), shop(size=20))
    assert (plan.can_start, "keep their old size" in plan.costs[1]) == (False, True)
    assert plan.hint.startswith("undo the change")
    assert "reset" not in plan.hint


@pytest.mark.parametrize("version", [1, 2])
def test_an_app_that_cannot_be_rebuilt_is_reset(version):
    def idling(size, **options):
        def add(app, numbers):
            numbers.count(name="seen", window=fl.tumbling(size), emit="close", idle_close="1s")
            numbers.filter(bool, name="some").to(Target(None), name="ledger")

        return built(add, **options)

    admin = Bench()
    live = admin.inventory(admin.run(idling(10)))
    topology = idling(20, version=version).topology()
    plan = plan_change(topology, live, InputFacts({}, {}, {}), [letter()])
    assert (plan.command, "reset the app" in plan.hint) == ("flowlog app reset app", True)
    assert (actions(plan)["seen"], actions(plan)["ledger"]) == ("recompute", "correct")
    assert plan.costs[1:] == [
        "all steps are called again, and write their results again",
        "1 open dead letter: a reset drops those whose records it reads",
    ]


@pytest.mark.parametrize("version", [1, 2])
def test_a_letter_that_would_block_the_rebuild_comes_first(version):
    admin, letters = Bench(), [letter(only=("sums",))]
    live = admin.inventory(admin.run(shop()))
    facts = InputFacts({}, {}, {})
    assert plan_change(shop().topology(), live, facts, letters).findings == []
    plan = plan_change(shop(factor=2, version=version).topology(), live, facts, letters)
    assert plan.command == "flowlog dlq list app --step checked"
    assert "a backfill has read the record" in plan.findings[-1].message


@pytest.mark.parametrize(
    ("target", "old", "migrates", "warns"),
    [
        (Database, Euros, True, True),
        (Database, Euros, False, True),
        (Target, Euros, True, False),
        (Database, Cents, False, False),
    ],
)
def test_an_sql_sink_that_gets_rows_of_another_type_has_a_warning(target, old, migrates, warns):
    def more(spent):
        spent.to(target(None), name="copy")

    plan = planned(spending(old, more=more), spending(Cents, migrates=migrates, more=more))
    assert any("SQL columns" in one.message for one in plan.findings) is warns
    assert (actions(plan).get("spent") == "migrate") is migrates


def test_a_new_sql_sink_has_no_columns_to_change():
    new = spending(Cents, migrates=True, more=lambda spent: spent.to(Database(None), name="copy"))
    plan = planned(spending(Euros), new)
    assert (plan.findings, actions(plan)) == ([], {"spent": "migrate", "copy": "fill"})


@pytest.mark.parametrize(
    ("previous", "can_return"),
    [
        (PreviousVersion(1, 9, ()), True),
        (PreviousVersion(1, 0, ()), False),
        (PreviousVersion(2, 9, ()), False),
        (PreviousVersion(1, 9, (), placement=1), False),
        (None, False),
    ],
)
def test_replaced_code_is_told_whether_a_rollback_is_possible(previous, can_return):
    plan = plan_return(counting().topology(), Versions(live=3, previous=previous))
    assert (plan.can_start, bool(plan.command)) == (False, can_return)
    assert ("version=4" in plan.hint) is not can_return


@pytest.mark.parametrize(
    ("part", "policy", "read", "gap"),
    [
        (IN, "delete", 1, "up to 2 records of in"),
        (IN, "delete", 3, ""),
        (IN, "compact", 3, "in is compacted"),
        (IN, "compact", 9, ""),
        (IN, "compact", 1, "up to 2 records of in"),
        (OTHER, "compact", 1, ""),
        (OTHER, "compact,delete", 1, "up to 2 records of other"),
    ],
)
def test_the_input_that_a_rebuild_would_lack(part, policy, read, gap):
    app = built(lambda app, x: (x.count(name="seen"), app.table("other", value=int)))
    facts = InputFacts({part: OffsetRange(3, 7)}, {part.topic: policy}, {part: read})
    assert facts.records_to_read(part.topic) == (0 if read == 9 else 4)
    found = input_gaps(app.topology(), (), facts)
    assert [one.startswith(gap) for one in found] == [True] * bool(gap)


# Resets


def resetting(admin, topology=None, begin=reset.FROM_START, own_topics=None):
    survey = Mock(side_effect=lambda: reset.survey_reset(admin, "app", topology, begin))
    return reset.prepare_reset(admin, survey, own_topics)


@pytest.mark.parametrize(
    ("begin", "offsets"),
    [
        (reset.FROM_START, {}),
        (Position(Anchor.END), {IN: 2}),
        (Position(Anchor.TIME, 1), {IN: 1}),
        (Position(Anchor.TIME, -5), {IN: 0}),
    ],
)
def test_a_reset_moves_the_streams_and_reads_the_tables_whole(begin, offsets):
    admin = Bench()
    topology = admin.run(joining(), producer="worker")
    for topic in "in", "other":
        admin.write(topic, b"k", time_ms=0)
        admin.write(topic, b"k", time_ms=1)
    fence, command = spy(admin, "end_transaction_of"), resetting(admin, topology, begin)
    assert not command.plan[1].is_empty
    run_command(command)
    assert (admin.offsets(), sorted(admin.partition_counts())) == (offsets, ["in", "other", "out"])
    assert {one.metadata for one in admin.commits("app")} <= {NOTHING_READ}
    fence.assert_called_once_with("worker")
    assert resetting(Bench()).plan[1].is_empty


@pytest.mark.parametrize("change", ["", "trimmed", "compacted", "end"])
def test_the_sinks_of_tables_are_cleared_only_if_all_input_is_read_again(change, monkeypatch):
    monkeypatch.setattr(reset_sinks, "BATCH_ROWS", 2)
    admin = Bench()
    topology = admin.run(shop())
    admin.write("in", b"k")
    admin.write("app-seen-changelog", b"a", b"b", b"c")
    admin.trim("in", int(change == "trimmed"))
    admin.alter_topic("in", {"cleanup.policy": "compact" if change == "compacted" else "delete"})
    begin = Position(Anchor.END) if change == "end" else reset.FROM_START
    blind, command = resetting(admin, None, begin).plan[1], resetting(admin, topology, begin)
    notes = [one[:26] for one in reset.connector_notes(command.plan[1], admin.partition_counts())]
    assert sorted(notes) == sorted(
        ["warning: sink report keeps", "warning: sink copy keeps t", "warning: sink ledger gets "]
        if change
        else [
            "warning: windows that are ",
            "sink report follows its ta",
            "sink copy follows its tabl",
            "warning: sink ledger gets ",
        ]
    )
    assert len([*reset.connector_notes(blind, admin.partition_counts())]) == (2 if change else 3)
    assert [*reset.connector_notes(replace(blind, cleared=()), ["other-a-sink", "app-a"])] == []
    assert len([*reset.connector_notes(replace(blind, cleared=()), ["app-a-positions"])]) == 1
    run_command(command)
    assert admin.rows("app-copy-sink") == (
        [] if change else [(key, None) for key in (b"a", b"b", b"c")]
    )
    is_whole = {one.is_whole for one in ConnectorLog(admin, "app").read().entries}
    assert is_whole == {change in ("", "compacted")}


@pytest.mark.parametrize(
    ("own_topics", "begin", "offsets"),
    [
        (None, Anchor.START, None),
        (None, Anchor.END, {IN: 1}),
        ("skip", Anchor.START, {IN: 1}),
        ("reread", Anchor.START, {}),
    ],
)
def test_a_reset_asks_what_to_do_with_a_topic_that_the_app_writes_and_reads(
    own_topics, begin, offsets
):
    admin = Bench()
    admin.run(counting(), own_inputs=("in",))
    admin.write("in", b"k")
    if offsets is None:
        with pytest.raises(StateError, match="would count twice"):
            resetting(admin)
    else:
        assert resetting(admin, None, Position(begin), own_topics).plan[1].offsets == offsets


def test_a_reset_that_fails_lets_the_next_one_begin_and_deletes_changelogs_last():
    admin = Bench()
    admin.run(built(lambda app, x: x.by(str, name="z").count(name="a")))
    admin.delete_topic, started_s = Mock(), admin.clock.now_s
    with pytest.raises(ClientError, match="is still there") as caught:
        run_command(resetting(admin))
    assert caught.value.hint.startswith("run the reset again")
    assert admin.clock.now_s - started_s == pytest.approx(admin.settings.timeout_s, abs=0.1)
    assert admin.delete_topic.call_args_list[0].args == ("app-z-repartition",)
    assert (read_attempts(admin, "app")[-1].holder, len(read_attempts(admin, "app")) > 5) == (
        "",
        True,
    )


def test_each_step_of_a_deletion_is_announced_and_a_missing_group_is_no_error():
    admin, steps = Bench(a=1), Mock()
    for name in "end_transaction_of", "delete_group", "delete_topic":
        steps.attach_mock(spy(admin, name), name)
    admin.delete_group.side_effect = failing("GROUP_NOT_FOUND")
    reset.delete_resources(admin, "app", topics=["a"], producers=["p"], before_step=steps.keep)
    assert [call[0] for call in steps.mock_calls] == [
        *("keep", "end_transaction_of", "keep", "delete_group", "keep", "delete_topic")
    ]
    admin.delete_group = failing()
    with pytest.raises(ClientError):
        reset.delete_resources(admin, "app", topics=[], producers=[])


@pytest.mark.parametrize(
    ("owner", "count", "text"),
    [
        ("a:1", 1, r"1 worker of app is running \(a:1\)"),
        ("", 2, r"2 workers of app are running \(host\)"),
    ],
)
def test_a_reset_names_the_workers_that_run(owner, count, text):
    admin = Bench()
    inventory = admin.inventory(admin.run(counting(), owner=owner))
    with pytest.raises(StateError, match=text):
        reset.refuse_running(inventory, [MEMBER] * count)


@pytest.mark.parametrize(
    ("live", "has_run", "is_refused"), [(1, True, True), (1, False, False), (3, False, True)]
)
def test_a_version_that_is_not_live_is_not_reset(live, has_run, is_refused):
    admin = Bench()
    VersionLog(admin, "app").append(Versions(1, live=live))
    if has_run:
        admin.run(counting())
    facts = reset.survey_reset(admin, "app.v2", counting(version=2).topology())
    if is_refused:
        with pytest.raises(StateError, match=f"version {live} is live"):
            reset.plan_reset(facts)
    else:
        reset.plan_reset(facts)


def test_a_reset_routes_an_input_that_has_grown_and_counts_forgotten_keys():
    admin = Bench()
    admin.run(built(lambda app, x: (x.count(name="seen"), app.topic("other", value=int).to("out"))))
    facts, plan = resetting(admin).plan
    assert (plan.placement, facts.erased_count) == (None, 0)
    placed = replace(facts, placement=Placement(2, 4, ("other",), ("in",)))
    assert reset.plan_reset(placed).placement == Placement(3, 4, ("other",))
    admin.add_partitions("in", 3)
    ErasureLog(admin, "app").append(Erasure(b"k"), Erasure(b"k"))
    facts, _ = (command := resetting(admin)).plan
    assert facts.erased_count == 1
    run_command(command)
    assert PlacementLog(admin, "app").read().placement == Placement(1, 3, ("other",))


def test_a_move_of_offsets_counts_what_it_skips_and_repeats(monkeypatch):
    parts = [Partition("in", n) for n in range(4)]
    monkeypatch.setattr(
        group_reset, "start_offsets", lambda *_: dict(zip(parts, [0, 4, 0, 0], strict=True))
    )
    moves = [OffsetMove(*one) for one in zip(parts, [None, 1, 9, 3], [1, 6, 2, 2], strict=True)]
    assert group_reset.effect_of(None, moves) == "skips up to 3 records and repeats up to 8"


def test_only_partitions_that_an_app_has_not_read_may_be_moved_freely():
    admin, parts = Bench(**{"in": 4}), [Partition("in", n) for n in range(4)]
    admin.commit("in", 1, partition=3, metadata="")
    group_reset.refuse_app(admin, "app")
    assert group_reset.unread_partitions(admin, "app", parts) == set()
    admin.commit("in", 1, topic_id=admin.cluster.topic_ids["in"], commit_number=1)
    admin.commit("in", 1, partition=1, topic_id="an earlier topic")
    assert group_reset.unread_partitions(admin, "app", parts) == set(parts[1:3])
    with pytest.raises(FlowlogError, match="is an app"):
        group_reset.refuse_app(admin, "app")


# Repartitionings


def repartitioning(admin, topology, count=4):
    return plan_repartition(repartition.survey_repartition(admin, topology), count)


@pytest.mark.parametrize(
    ("position", "versions", "count", "reason"),
    [
        ({}, {}, 3, "choose 4"),
        ({}, {"next": 2}, 4, "finish it"),
        ({}, {"replaced": 2}, 4, "last command again"),
        ({"stores": ("seen", "b", "a")}, {}, 4, "they differ in a"),
        ({"backfills": (Backfill("in", ("seen",), 0, 1),)}, {}, 4, "is not complete"),
        ({"due": (DueResults("seen", 0, 0, 0),)}, {}, 4, "is not complete"),
        ({"scans": (TableScan("seen", "m"),)}, {}, 4, "seen"),
        ({}, {"live": 2}, 4, "has taken over"),
    ],
)
def test_a_repartitioning_is_refused(position, versions, count, reason):
    admin = Bench()
    topology = admin.run(counting(), partitions=2, **position)
    VersionLog(admin, "app").append(Versions(1, **versions))
    with pytest.raises(StateError, match=reason):
        repartitioning(admin, topology, count)


@pytest.mark.parametrize("is_lost", [True, False])
def test_a_repartitioning_needs_the_apps_own_offsets(is_lost):
    admin = Bench()
    topology = admin.run(counting(), partitions=2)
    admin.write("app-seen-changelog", b"k")
    admin.delete_group("app") if is_lost else admin.commit("in", 0, metadata="")
    with pytest.raises(StateError, match="are gone, or another program"):
        repartitioning(admin, topology)


@pytest.mark.parametrize("meanwhile", ["commit", "worker", "reset", "repartitioning"])
def test_a_repartitioning_changes_nothing_if_its_plan_is_out_of_date(meanwhile):
    admin = Bench()
    topology = admin.run(counting(), partitions=2)
    plan = repartitioning(admin, topology)
    if meanwhile == "commit":
        admin.run(counting(), offset=1)
    elif meanwhile == "worker":
        admin.busy_groups.add("app")
    elif meanwhile == "reset":
        ResetLock(admin, "app", topics=(), rewritten=()).take()
    else:
        repartition.apply_repartition(admin, plan)
    before = admin.partition_counts()
    with pytest.raises(StateError, match="since the plan was made"):
        repartition.apply_repartition(admin, plan)
    assert admin.partition_counts() == before


def test_a_repartitioning_fences_workers_reports_its_records_and_may_be_repeated():
    admin, counts = Bench(), []
    topology = admin.run(counting(), producer="worker", member="m", offset=3)
    admin.write("app-seen-changelog", *(b"%d" % n for n in range(9)))
    plan, fence = repartitioning(admin, topology, 2), spy(admin, "end_transaction_of")
    assert plan.facts.record_counts == {"app-seen-changelog": 9}
    working, admin.add_partitions = admin.add_partitions, failing()
    with pytest.raises(ClientError):
        repartition.apply_repartition(admin, plan)
    fenced = admin.positions("app")["in", 0]
    assert (fenced.placement, fenced.producer, read_attempts(admin, "app")[-1].holder) == (
        1,
        "",
        "",
    )
    with pytest.raises(StateError, match="repartition"):
        repartitioning(admin, topology, 4)
    admin.add_partitions = working
    repartition.apply_repartition(admin, repartitioning(admin, topology, 2), counts.append)
    fence.assert_called_once_with("worker")
    before = admin.cluster.change_count
    repartition.apply_repartition(admin, repartitioning(admin, topology, 2))
    assert (sum(counts), admin.cluster.change_count) == (9, before)


# Erasures


@pytest.mark.parametrize(
    ("settings", "has_delete", "text"),
    [
        ({}, False, "as long as"),
        ({"retention.ms": "0"}, False, "until 0"),
        ({"retention.ms": "-1"}, False, "without a time limit"),
        ({"cleanup.policy": "delete"}, True, "without a time limit"),
        ({"cleanup.policy": "compact", "retention.ms": "5"}, False, "until you write a delete"),
        ({"cleanup.policy": "compact"}, True, "until compaction (no max"),
        (
            {
                "cleanup.policy": "compact",
                "min.compaction.lag.ms": "86400000",
                "max.compaction.lag.ms": "1",
            },
            True,
            "until compaction (due within 1d; min.compaction.lag.ms delays it for 1d)",
        ),
        (
            {"cleanup.policy": "compact", "max.compaction.lag.ms": "1000"},
            True,
            "until compaction (due",
        ),
    ],
)
def test_how_long_a_topic_keeps_the_bytes_of_an_erased_key(settings, has_delete, text):
    assert kept_until(settings, has_delete=has_delete).startswith(text)


def forgetting(**options):
    app = fl.App("app", **options)
    rows = app.source("rows", Origin(None, []))
    seen = rows.count(name="seen")
    seen.to(Target(None), name="copy")
    seen.group_by(str, name="by").count(name="groups")
    rows.count(name="windows", window=fl.tumbling(10)).to("out")
    rows.filter(bool, name="some").to(Target(None), name="ledger")
    app.topic("numbered", key=int, value=int).count(name="others").to(Target(None), name="kept")
    return app


def forget_plan(topology, key="ada", tables=()):
    return plan_forget(topology, key, lambda x: key_from_text(x.state_key_serde, key), tables)


@pytest.mark.parametrize("tables", [(), ("seen",)])
def test_the_plan_of_an_erasure_says_what_becomes_of_each_table(tables):
    steps = {one.name: one for one in forget_plan(forgetting().topology(), tables=tables).steps}
    assert {name: one.action for name, one in steps.items()} == {
        "seen": "erase",
        "groups": "follow",
        "others": "keep",
        "ledger": "skip",
        "windows": "keep" if tables else "erase",
    }
    assert steps["seen"].detail == "keys of rows"
    assert steps["others"].detail.endswith("not chosen" if tables else "they are int")
    assert steps["ledger"].detail.endswith("not read yet")


@pytest.mark.parametrize(
    ("key", "tables", "kind", "reason"),
    [
        ("", (), ConfigError, "empty"),
        ("k", ("b", "a"), ConfigError, "no table 'a'"),
        ("k", ("groups",), StateError, "rows of seen"),
    ],
)
def test_an_erasure_is_refused(key, tables, kind, reason):
    with pytest.raises(kind, match=reason):
        forget_plan(forgetting().topology(), key, tables)


def test_the_plan_of_an_erasure_lists_where_bytes_remain():
    admin = Bench(**{"app-left-changelog": 1})
    topology = admin.run(forgetting())
    steps = survey_forget(admin, topology, forget_plan(topology)).steps
    remains = {(one.kind, one.name): one.detail for one in steps if one.action == "remains"}
    assert sorted(remains) == sorted(
        [
            *(("changelog", f"app-{name}-changelog") for name in ("seen", "groups", "windows")),
            *(("sink topic", f"app-{name}-sink") for name in ("copy", "kept", "ledger")),
            *(("sink target", name) for name in ("copy", "kept", "ledger")),
            *(("input", "rows"), ("input", "numbered"), ("topic", "out"), ("source", "rows")),
            *(("expired windows", "out"), ("repartition", "app-by-repartition")),
            *(("files", "state folders"), ("files", "backups and logs")),
            ("erasure log", ErasureLog(admin, "app").part.topic),
            ("removed step", "app-left-changelog"),
        ]
    )
    assert [remains["sink target", x][:4] for x in ("copy", "kept", "ledger")] == [
        "only",
        "unti",
        "unti",
    ]
    assert remains["changelog", "app-seen-changelog"].startswith("until compaction")
    assert "a copied file" in remains["source", "rows"]


@pytest.mark.parametrize(
    ("versions", "reason"),
    [({"next": 2}, "being built"), ({"live": 2}, "taken over"), ({}, "which this code lacks")],
)
def test_an_erasure_needs_the_code_that_is_live(versions, reason):
    admin, topology = Bench(), copying().topology()
    admin.run(counting())
    VersionLog(admin, "app").append(Versions(1, **versions))
    with pytest.raises(StateError, match=reason):
        survey_forget(admin, topology, forget_plan(topology))


def test_an_erasure_reports_what_it_waits_for():
    def pause(duration_s):
        number = log.read().requests[-1].number
        if len(reports) == 1:
            admin.busy_groups.add("app")
        elif len(reports) == 2:
            admin.commit("in", 0, erasure=ErasureProgress(number))
        else:
            log.append(ErasureCut(number, 0, {}))

    admin, reports = Bench(), []
    topology, log = admin.run(counting(), partitions=2), ErasureLog(admin, "app")
    assert (
        run_command(prepare_forget(admin, topology, forget_plan(topology), pause, reports.append))
        == 0
    )
    assert [one[-7:] for one in reports] == [" stored", "left: 2", "left: 1"]


@pytest.mark.parametrize(
    ("regex", "prefix"),
    [
        (r"^a\.b-.*$", "a.b-"),
        ("a.+", "a"),
        (".*", None),
        ("ab", None),
        ("ab?.*", None),
        ("(?i)a.*", None),
        (re.compile("a.*", re.I), None),
    ],
)
def test_only_a_plain_pattern_has_a_prefix(regex, prefix):
    assert covering_prefix(re.compile(regex)) == prefix


@pytest.mark.parametrize("is_reset", [True, False])
def test_the_lock_is_kept_right_before_each_step_that_cannot_be_undone(monkeypatch, is_reset):
    admin, steps = Bench(), Mock()
    topology = admin.run(shop(on_error=fl.dlq()), producer="worker")
    admin.write("app-seen-changelog", b"k")
    if is_reset:
        command = resetting(admin, topology, Position(Anchor.TIME, 0))
    else:
        command = repartition.prepare_repartition(admin, topology, 2)
    commit, kept = type(admin.transaction("app").__enter__()).commit, ResetLock.keep
    monkeypatch.setattr(ResetLock, "keep", lambda lock: (steps.keep(), kept(lock)))
    monkeypatch.setattr(
        type(admin.transaction("app").__enter__()),
        "commit",
        lambda own, offsets: (
            steps.commit() if offsets or is_reset else None,
            commit(own, offsets),
        ),
    )
    for name in "carry", "ask":
        monkeypatch.setattr(AppLetters, name, getattr(steps, name))
    names = ["end_transaction_of", "delete_group", "delete_topic", "add_partitions"]
    for name in names + ["set_offsets"] * is_reset:
        steps.attach_mock(spy(admin, name), name)
    run_command(command)
    found = [call[0] for call in steps.mock_calls]
    assert {before for before, name in pairwise(["start", *found]) if name != "keep"} == {"keep"}
    assert {"commit", "end_transaction_of", "carry" if is_reset else "add_partitions"} <= set(found)


def test_a_reset_drops_the_open_letters_whose_records_it_reads_again():
    admin = Bench()
    topology = admin.run(counting(on_error=fl.dlq()))
    admin.write("in", b"a", b"b", b"c")
    admin.trim("in", 1)
    for offset in range(3):
        admin.write("app-dlq", b"k", headers=letter(offset=offset).record.headers)
    store = AppLetters(admin, "app", None)
    store.ask(store.read()[2:], "dropped")
    assert run_command(resetting(admin, topology)) == 1
    assert [one.state for one in store.read()] == ["open", "dropped", "dropped"]


@pytest.mark.parametrize(
    ("given", "value", "is_dropped"),
    [
        ({}, b"1", True),
        ({}, None, True),
        ({"key": b"other"}, b"1", True),
        ({"sink": SinkRecord("", 0, 0)}, b"1", True),
        ({"sink": SinkRecord("", 0, 0)}, None, False),
    ],
)
def test_an_erasure_drops_the_letters_of_its_key_except_the_deletes_of_sinks(
    given, value, is_dropped
):
    admin = Bench()
    topology = admin.run(counting(on_error=fl.dlq()))
    for key in b"k", b"kept":
        headers = letter("seen", len(key), **given).record.headers
        admin.write("app-dlq", key, value=value, headers=headers)
    request = Erasure(b"k", is_everywhere=True, number=1)
    counts = [drop_erased_letters(admin, topology, request, waits=False) for _ in range(2)]
    assert counts == [is_dropped, 0]


def test_a_version_that_is_held_is_promoted_and_replaced_code_is_sent_back():
    admin = Bench()
    admin.run(counting())
    VersionLog(admin, "app").append(Versions(1, next=2))
    hints = [survey_change(admin, counting(version=n).topology()).hint for n in (2, 3)]
    assert ["promote" in one for one in hints] == [True, False]
    VersionLog(admin, "app").append(Versions(2, live=2))
    assert survey_change(admin, counting().topology()).findings[0].code == "APP_REPLACED"


@pytest.mark.parametrize(
    ("value", "backfill", "number", "is_refused"),
    [
        (b"1", True, 0, True),
        (b"1", False, 5, True),
        (b"1", False, 0, False),
        (None, True, 5, False),
    ],
)
def test_the_plan_foresees_that_a_task_refuses_the_old_rows_of_a_table(
    value, backfill, number, is_refused
):
    admin = Bench()
    admin.run(copying(), erasure=ErasureProgress(number))
    admin.commit("gone", 0)
    admin.write("app-seen-changelog", b"k", value=value)
    plan = survey_change(
        admin, built(lambda app, x: x.count(name="seen", backfill=backfill)).topology()
    )
    assert plan.can_start is not is_refused


def test_the_rights_of_an_app_cover_only_what_it_needs():
    def granted(acls):
        return {
            (x.resource_name, x.operation.name)
            for x in acls
            if not x.resource_name.startswith("app")
        }

    found = app_acls(
        "app",
        principal="u",
        host="*",
        topics=["old", "new", "app-x"],
        read_prefixes=["p"],
        existing_topics=["old"],
    )
    reading = {(name, one) for name in ("old", "new", "p") for one in ("READ", "DESCRIBE_CONFIGS")}
    assert granted(found) == reading | {("old", "WRITE"), ("new", "WRITE"), ("new", "CREATE")}
    assert "app-x" not in repr(found)
    plain, replaying = (
        letter_acls("app", ["dlq"], principal="u", inputs=["in", "app-x"], may_replay=x)
        for x in (False, True)
    )
    assert (granted(plain), len(replaying) - len(plain)) == (
        {("dlq", "READ"), ("in", "DESCRIBE")},
        2,
    )


def test_a_rebuild_that_keeps_a_migrated_table_needs_a_restart_first():
    def make(kind, step):
        def add(app, numbers):
            @app.table(numbers)
            def spent(state: kind, euros: int) -> kind:
                return state

            if kind is Cents:
                spent.migrate(to_cents)
            numbers.filter(step, name="some").count(name="seen")

        return built(add)

    plan = planned(make(Euros, lambda x: x > 0), make(Cents, lambda x: x > 1))
    assert (plan.command, plan.can_start) == ("flowlog app rebuild APP --table seen", True)
    assert "First run this code with the live version=" in plan.hint


def test_a_rebuild_names_the_calls_that_it_repeats_and_the_letters_that_stay():
    def make(step):
        def add(app, numbers):
            @app.stream(numbers)
            async def notify(number: int) -> int:
                return number

            notify.filter(step, name="some").count(name="seen")

        return built(add)

    admin = Bench()
    live = admin.inventory(admin.run(make(lambda x: x > 0)))
    plan = plan_change(make(lambda x: x > 1).topology(), live, InputFacts({}, {}, {}), [letter()])
    assert reasons(plan)["notify"] == "makes its calls again"
    assert plan.repeated_calls.startswith("the rebuild repeats the calls of notify for old records")
    assert plan.costs[1:] == [
        "notify makes its calls again",
        "1 open dead letter: a replay needs their steps' names unchanged",
    ]


def test_a_new_sink_of_a_stream_is_filled_only_by_a_backfill():
    def make(**options):
        return built(
            lambda app, x: x.filter(bool, name="some").to(Target(None), name="copy", **options)
        )

    assert actions(planned(copying(), make())) == {}
    assert actions(planned(copying(), make(backfill=True))) == {"copy": "fill"}
    sinks = {"app-copy-sink": True}
    assert actions(planned(make(backfill=True), make(backfill=True), sinks=sinks)) == {}


def test_a_reset_says_that_sources_keep_their_positions():
    admin = Bench()
    plan = resetting(admin, admin.run(forgetting())).plan[1]
    assert "source rows keeps its position" in " ".join(reset.connector_notes(plan, ()))


def test_a_key_must_fit_some_table():
    topology = built(lambda app, x: x.by(int, name="by").count(name="seen")).topology()
    with pytest.raises(ConfigError, match="no table has keys of this type"):
        forget_plan(topology)
    assert forget_plan(topology, "7").request.is_everywhere


@pytest.mark.parametrize("version", [1, 2])
def test_an_obstacle_that_will_pass_leads_to_no_reset(version):
    admin = Bench()
    admin.run(shop())
    admin.delete_topic(definition_topic("app"))
    plan = survey_change(admin, shop(extra={}, version=version).topology())
    assert "reset" not in plan.command
    assert actions(plan).get("ledger") is None


def test_after_a_reset_only_the_sinks_of_steps_get_their_results_again():
    app = fl.App("app")
    numbers = app.topic("in", key=str, value=int)
    numbers.to(Target(None), name="direct")
    numbers.filter(bool, name="some").to(Target(None), name="ledger")
    numbers.count(name="seen").to(Target(None), name="copy")
    admin = Bench()
    topology = app.topology()
    for live, action in (
        (admin.inventory(topology), "fill"),
        (admin.inventory(admin.run(app)), "correct"),
    ):
        parts = planned_parts(topology, live, [], (), "reset")
        found = {one.name: one.action for one in parts if one.kind == "sink"}
        assert found == {"direct": "keep", "ledger": "correct", "copy": action}
        assert parts[0].reason == ("it is new" if action == "fill" else "it is part of the reset")


def test_a_refusal_of_the_cluster_comes_before_a_rebuild_and_a_rebuild_before_a_warning():
    admin, refusal = Bench(), StateError("no", code="NO", hint="mend it", try_command="mend")
    live, facts = admin.inventory(admin.run(shop())), InputFacts({}, {}, {})
    for version in 1, 2:
        plan = plan_change(shop(size=20, version=version).topology(), live, facts, [], [refusal])
        assert (plan.hint, plan.command, plan.can_start) == ("mend it", "mend", False)


def test_a_rebuild_notes_the_changes_of_the_tables_that_it_keeps():
    admin = Bench()
    live = admin.inventory(admin.run(shop()))
    facts = RebuildFacts(Versions(), live, {"in"}, (), (), live, InputFacts({}, {}, {}))
    topology = shop(factor=2, version=2).topology()
    notes = [
        plan_rebuild(topology, facts, RebuildOptions(tables=[x])).notes for x in ("seen", "sums")
    ]
    assert [[one[:26] for one in each] for each in notes] == [
        ["sums has changed, and keep"],
        ["windows that are past the "],
    ]
    with pytest.raises(ConfigError, match="no table 'a'"):
        plan_rebuild(topology, facts, RebuildOptions(tables=["b", "a"]))


def test_a_second_attempt_of_a_repartitioning_goes_on_whatever_the_commits_are():
    admin = Bench()
    topology = admin.run(counting())
    working, admin.add_partitions = admin.add_partitions, failing()
    with pytest.raises(ClientError):
        repartition.apply_repartition(admin, repartitioning(admin, topology, 2))
    admin.add_partitions, plan = working, repartitioning(admin, topology, 2)
    admin.commit("in", 1, stores=("seen",))
    repartition.apply_repartition(admin, plan)
    assert PlacementLog(admin, "app").read().placement.partitions == 2


def test_a_table_may_be_kept_while_a_new_input_has_no_topic_yet():
    def add(app, numbers):
        numbers.count(name="seen")
        app.topic("new", value=int).count(name="other")

    admin = Bench()
    live = admin.inventory(admin.run(counting()))
    assert unfit_stores(built(add, version=2).topology(), live, ["seen"]) == {}
