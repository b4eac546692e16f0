"""The checks that compare an app's code with its offsets, changelogs and inputs on the cluster."""

from dataclasses import replace
from unittest.mock import Mock
from uuid import UUID

import pytest

import flowlog as fl
from flowlog.client.errors import ClientError
from flowlog.client.offsets import Partition
from flowlog.client.settings import ClientSettings
from flowlog.streams.control.checks import input_growth, offset_checks
from flowlog.streams.control.checks.history_checks import (
    history_problems,
    late_histories,
    retention_risks,
    unpassed_histories,
)
from flowlog.streams.control.checks.input_checks import input_problems, undeclared_histories
from flowlog.streams.control.checks.lost_offsets import (
    may_resume,
    read_changelog_ends,
    recover_offsets,
)
from flowlog.streams.control.checks.state_changes import is_migrating, unfinished_scans
from flowlog.streams.control.creating import RECHECK_AFTER_S
from flowlog.streams.control.logs.connector_log import note_history_end
from flowlog.streams.control.logs.reset_lock import ResetLock, StateMove
from flowlog.streams.control.planning.change_plan import advised_findings
from flowlog.streams.control.resources.inventory import state_folders, take_inventory
from flowlog.streams.control.resources.regrouped_rows import _is_same
from flowlog.streams.control.startup.key_spelling import choose_spelling, keep_first_spelling
from flowlog.streams.control.startup.starting import check_start
from flowlog.streams.control.watches.app_topics import AppTopics
from flowlog.streams.errors import StateError
from flowlog.streams.losses import noted_losses
from flowlog.streams.partitioner import partition_of
from flowlog.streams.stored.changelog import INPUTS_KEY, encode_inputs
from flowlog.streams.stored.erasures import ErasureProgress
from flowlog.streams.stored.positions import NOTHING_READ, TableScan, TaskPosition, encode_position
from flowlog.streams.topology.graph.names import (
    CRON_SUFFIX,
    cron_topic,
    definition_topic,
    reset_topic,
)
from flowlog.streams.topology.passes.input_routers import with_placement
from flowlog.streams.topology.placement import Placement
from flowlog.streams.topology.upkeep.row_paths import migrations_id
from tests.streams.control.apps import built, copying, spending
from tests.streams.control.bench import Bench, error, failing
from tests.streams.runtime.small_apps import counting, joining, rekeying
from tests.streams.simulation.shop import Origin, Target
from tests.streams.spending import Cents, Euros
from tests.streams.spying import spy

SEEN, KEYED = "app-seen-changelog", "app-keyed-repartition"
LATEST = ClientSettings(properties={"auto.offset.reset": "latest"})


def codes(errors):
    return [one.code for one in errors]


def note_inputs(admin, changelog, **offsets):
    inputs = {name: (admin.cluster.topic_ids.get(name, "x"), at) for name, at in offsets.items()}
    admin.write(changelog, INPUTS_KEY, value=encode_inputs(inputs))


# Offsets


def test_lost_offsets_are_taken_from_the_changelog_that_has_read_furthest(caplog):
    admin = Bench()
    topology = admin.run(built(lambda app, x: (x.count(name="a"), x.count(name="b"))))
    admin.write("in", *[b"k"] * 9)
    for name, offset, time_ms in ("a", 4, 70), ("b", 6, 50):
        admin.write(f"app-{name}-changelog", b"k", time_ms=time_ms)
        admin.write(f"app-{name}-changelog", b"older", time_ms=1)
        note_inputs(admin, f"app-{name}-changelog", **{"in": offset})
    admin.delete_group("app")
    assert codes(offset_checks.moved_offsets(admin, topology, admin.inventory(topology))) == []
    working, admin.set_offsets = admin.set_offsets, failing("NOT_ALLOWED")
    with pytest.raises(ClientError):
        check_start(admin, topology)
    admin.set_offsets = failing("GROUP_NOT_EMPTY")
    assert (check_start(admin, topology).positions, "expired" in caplog.text) == ({}, False)
    admin.set_offsets = working
    found = check_start(admin, topology).positions["in", 0]
    assert (found.offset, found.stream_time_ms, found.stores) == (6, 70, ("a", "b"))
    assert (bool(found.definition), "its offsets expired" in caplog.text) == (True, True)


@pytest.mark.parametrize(
    ("add", "resumes"),
    [
        (lambda app, x: x.to("out"), False),
        (lambda app, x: x.count(name="a"), True),
        (lambda app, x: x.count(name="a").group_by(str, name="b").count(name="c"), True),
        (lambda app, x: (x.count(name="a"), x.by(str, name="b").count(name="c")), False),
    ],
)
def test_a_task_resumes_from_its_changelog_only_if_all_that_it_sends_has_passed_a_table(
    add, resumes
):
    assert may_resume(built(add).topology().sub_topology_of("in")) is resumes


def test_the_table_of_a_topic_says_how_far_a_task_has_read_only_without_other_inputs():
    app = fl.App("app")
    app.table("in", value=int)
    assert may_resume(app.topology().sub_topology_of("in"))
    assert not may_resume(joining().topology().sub_topology_of("in"))


def test_rows_of_the_first_release_without_offsets_are_refused():
    admin = Bench(**{"in": 1})
    admin.write(SEEN, b"k")
    with pytest.raises(StateError, match="tables of an earlier release"):
        check_start(admin, counting().topology())


@pytest.mark.parametrize(
    "change", ["", "no input", "no output", "a worker runs", "latest", "offsets", "a rebuild"]
)
def test_an_app_without_offsets_warns_if_it_may_write_its_results_again(change, caplog):
    admin = Bench(**{"in": 1, "out": 1})
    admin.write("in", *[b"k"] * (change != "no input"))
    admin.write("out", *[b"k"] * (change != "no output"))
    admin.busy_groups = {"app"} if change == "a worker runs" else set()
    admin.settings = LATEST if change == "latest" else admin.settings
    if change == "offsets":
        admin.commit("in", 0, metadata=NOTHING_READ)
    app = built(lambda app, x: x.to("out"), version=2 if change == "a rebuild" else 1)
    check_start(admin, app.topology())
    assert ("but out has records already" in caplog.text) is (not change)


@pytest.mark.parametrize("has_rows", [True, False])
def test_a_table_with_rows_does_not_follow_offsets_that_a_tool_has_set(has_rows):
    admin = Bench()
    topology = admin.run(counting())
    admin.write(SEEN, *[b"k"] * has_rows)
    assert codes(offset_checks.moved_offsets(admin, topology, admin.inventory(topology))) == []
    admin.commit("in", 0, metadata="")
    found = offset_checks.moved_offsets(admin, topology, admin.inventory(topology))
    assert [str(one)[:20] for one in found] == ["table seen has state"] * has_rows


@pytest.mark.parametrize("change", ["", "a worker runs", "latest", "fresh", "new topic"])
def test_deleted_offsets_do_not_send_records_to_a_table_again(change):
    admin = Bench()
    topology = admin.run(rekeying())
    admin.write("app-latest-changelog", b"k")
    del admin.cluster.group("app").offsets["in", 0]
    admin.busy_groups = {"app"} if change == "a worker runs" else set()
    admin.settings = LATEST if change == "latest" else admin.settings
    if change == "fresh":
        admin.commit("in", 0, metadata=NOTHING_READ)
    if change == "new topic":
        admin.cluster.create_topic("in", 1)
    admin.write("in", b"k")
    found = list(offset_checks.foreign_offsets(admin, topology, admin.inventory(topology)))
    assert ["from offset 0 on" in str(one) for one in found] == [True] * (not change)


@pytest.mark.parametrize(
    ("table", "keys", "is_refused"),
    [("latest", [b"k"] * 2, True), ("latest", [b"k", None], False), ("other", [b"k"] * 2, False)],
)
def test_a_renamed_step_must_leave_no_records_for_a_table_that_stays(table, keys, is_refused):
    admin = Bench()
    admin.run(rekeying(), offset=1)
    admin.write(KEYED, *keys)
    topology = built(lambda app, x: x.by(str, name="renamed").to_table(name=table)).topology()
    found = offset_checks.stranded_records(admin, topology, admin.inventory(topology))
    assert codes(found) == ["STEP_RENAMED"] * is_refused


def test_the_input_that_recomputed_tables_would_lack_is_named():
    admin = Bench(other=1)
    admin.write("in", b"k")
    topology, sources = joining().topology(), ["in", "other"]
    assert [*offset_checks.missing_input(admin, sources, topology)] == []
    admin.trim("in", 1)
    for name in sources:
        admin.alter_topic(name, {"cleanup.policy": "compact"})
    found = [one[:23] for one in offset_checks.missing_input(admin, sources, topology)]
    assert found == ["in is compacted: the ne", "the first records of in"]


@pytest.mark.parametrize(
    ("down_ms", "count", "is_running", "warns"),
    [
        (50, 4, False, True),
        (49, 4, False, False),
        (50, 3, False, False),
        (50, 4, True, False),
        (None, 4, False, False),
    ],
)
def test_a_table_that_may_have_missed_deletes_is_reported(
    down_ms, count, is_running, warns, caplog
):
    admin, before = Bench(), noted_losses()
    topology = admin.run(
        joining(), offset=2, at_ms=admin.clock.now_ms() - down_ms if down_ms else 0
    )
    admin.commit("in", 2, at_ms=bool(down_ms) * 1, stores=("other",))
    admin.alter_topic("other", {"delete.retention.ms": "50"})
    admin.write("other", *[b"k"] * count)
    admin.busy_groups = {"app"} if is_running else set()
    offset_checks.report_expired_deletes(admin, topology, admin.inventory(topology))
    assert ("was down for longer" in caplog.text, (noted_losses() - before)["deletes"]) == (
        warns,
        warns,
    )


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_held_table_is_reported_only_if_unread_records_were_compacted(is_compacted, caplog):
    admin = Bench()
    topology = admin.run(joining(), offset=2, at_ms=1)
    admin.set_held_topics("app", ["other"])
    admin.write("other", *[b"k"] * 4)
    admin.cluster.log("other", 0).compact(end_offset=4 if is_compacted else 2)
    offset_checks.report_expired_deletes(admin, topology, admin.inventory(topology))
    assert ("was down for longer" in caplog.text) == is_compacted


def test_a_start_looks_twice_at_a_reset_that_may_just_have_ended():
    admin = Bench()
    topology, started_s = admin.run(counting()), admin.clock.now_s
    check_start(admin, topology)
    ResetLock(admin, "app", topics=(), rewritten=()).take()
    with pytest.raises(StateError, match="reset"):
        check_start(admin, topology)
    assert admin.clock.now_s == started_s + RECHECK_AFTER_S
    admin.clock.on_sleep = lambda duration_s: admin.delete_topic(reset_topic("app"))
    assert not check_start(admin, topology).is_resetting


def test_a_start_names_the_topics_that_no_step_uses(caplog):
    admin = Bench()
    admin.run(counting())
    check_start(admin, copying().topology())
    assert f"flowlog topics delete {SEEN}" in caplog.text


# Inputs


def place(admin, keys, count, time_ms=5):
    for key in (b"key %d" % n for n in keys):
        admin.write("in", key, partition=partition_of(key, count), time_ms=time_ms)


@pytest.mark.parametrize(("age_ms", "may_lack_deletes"), [(49, False), (50, True)])
def test_a_grown_topic_may_lack_deletes_once_its_oldest_record_is_old(age_ms, may_lack_deletes):
    admin = Bench(**{"in": 4})
    admin.alter_topic("in", {"cleanup.policy": "compact", "delete.retention.ms": "50"})
    place(admin, range(40), 2, admin.clock.now_ms() - age_ms)
    place(admin, range(40, 44), 4, admin.clock.now_ms())
    assert input_growth.find_growth(admin, "in") == input_growth.InputGrowth(may_lack_deletes)


def test_a_key_in_two_partitions_is_found_only_by_a_search():
    admin = Bench(**{"in": 2})
    assert input_growth.find_growth(admin, "in") is None
    admin.write("in", b"a", b"a", None)
    admin.write("in", b"b", None, partition=1)
    assert input_growth.find_growth(admin, "in") is None
    admin.write("in", b"a", partition=1)
    assert input_growth.find_growth(admin, "in", may_search=False) is None
    assert input_growth.find_growth(admin, "in")


@pytest.mark.parametrize("lacking", [0, 1])
def test_enough_keys_in_their_places_spare_the_search(lacking):
    keys = [key for n in range(99) if partition_of(key := b"%d" % n, 2) == 0]
    admin = Bench(**{"in": 2})
    admin.write("in", *keys[: input_growth.TELLING_KEYS - lacking])
    admin.write("in", *[None] * input_growth.SAMPLE_RECORDS, keys[0], partition=1)
    assert bool(input_growth.find_growth(admin, "in")) is bool(lacking)


def test_the_sample_of_a_topic_is_small_and_reaches_over_gaps():
    admin = Bench(**{"in": 2})
    admin.write("in", *[b"k"] * 500)
    admin.cluster.log("in", 1)._entries += [None] * 100
    admin.write("in", *[b"k"] * 500, partition=1)
    numbers = [number for _, number, _ in input_growth.first_records(admin, "in")]
    assert numbers == [0] * input_growth.SAMPLE_RECORDS + [1] * input_growth.SAMPLE_RECORDS


@pytest.mark.parametrize("change", ["", "latest", "fresh", "accepted", "has run"])
def test_only_new_state_that_reads_a_grown_input_from_its_start_is_refused(change):
    admin = Bench(**{"in": 4})
    place(admin, range(40), 2)
    app = counting(accept_grown_input=["in"] * (change == "accepted"))
    admin.settings = LATEST if change == "latest" else admin.settings
    if change == "fresh":
        admin.commit("in", 0, metadata=NOTHING_READ)
    topology = admin.run(app) if change == "has run" else app.topology()
    found = input_problems(admin, topology, admin.inventory(topology))
    assert [one.try_command for one in found] == ["flowlog app repartition APP 4"] * (not change)


@pytest.mark.parametrize(
    ("offset", "start", "is_refused"), [(1, 1, True), (0, 1, False), (1, 0, False)]
)
def test_a_backfill_needs_the_first_records_of_an_input_that_was_read(offset, start, is_refused):
    admin = Bench()
    admin.run(copying(), offset=offset, partitions=2)
    admin.write("in", b"k")
    admin.trim("in", start)
    topology = built(lambda app, x: x.count(name="new", backfill=True)).topology()
    found = input_problems(admin, topology, admin.inventory(topology))
    assert codes(found) == ["INPUT_MISSING"] * is_refused


# Histories


def historic(*, history=True, **options):
    app = fl.App("app", **options)
    past = app.source("past", Origin(None, []), history=history)
    past.count(name="windows", window=fl.tumbling(10))
    past.count(name="written", window=fl.tumbling(10)).to("out")
    past.count(name="totals")
    return app


@pytest.mark.parametrize(
    ("position", "is_late", "has_passed"),
    [
        ({"stream_time_ms": 0}, True, False),
        ({"stream_time_ms": -1}, False, False),
        ({"stream_time_ms": 0, "histories": {"past": True}}, False, True),
        ({"stream_time_ms": 0, "histories": {"other": False}}, False, False),
    ],
)
def test_a_history_must_come_before_the_time_of_its_steps_moves(position, is_late, has_passed):
    admin = Bench()
    topology = admin.run(historic(), **position)
    inventory = admin.inventory(topology)
    found = ["time of windows" in str(one) for one in late_histories(topology, inventory)]
    assert found == [True] * is_late
    positions = {**inventory.positions, ("other", 0): TaskPosition()}
    assert unpassed_histories(topology, positions) == (set() if has_passed else {"past"})
    assert unpassed_histories(topology, {}) == {"past"}


def test_a_rebuild_waits_for_the_end_of_a_history_and_must_declare_it():
    admin, topology = Bench(past=1), historic().topology()
    assert codes(history_problems(admin, topology, is_live=True)) == []
    assert codes(history_problems(admin, topology, is_live=False)) == ["HISTORY_REFUSED"]
    plain = historic(history=False).topology()
    assert codes(undeclared_histories(admin, plain, admin.inventory(plain))) == []
    note_history_end(admin, "app", "past")
    assert codes(history_problems(admin, topology, is_live=False)) == []
    accepting = historic(history=False, accept_missing_input=["past"]).topology()
    found = [
        codes(undeclared_histories(admin, x, admin.inventory(x)))
        for x in (topology, plain, accepting)
    ]
    assert found == [[], ["INPUT_MISSING"], []]
    admin.commit("past", 1)
    assert codes(undeclared_histories(admin, plain, admin.inventory(plain))) == []


def test_the_places_that_would_drop_the_results_of_a_history_are_named():
    admin, topology = Bench(out=1), historic().topology()
    assert [one.split()[0] for one in retention_risks(admin, topology, ["past"])] == ["windows"]
    admin.alter_topic("out", {"cleanup.policy": "delete", "retention.ms": "1000"})
    assert [one.split()[0] for one in retention_risks(admin, topology, ["past"])] == ["windows"]
    admin.cluster.keeps_unread_records = False
    assert [one.split()[0] for one in retention_risks(admin, topology, ["past"])] == [
        "out",
        "windows",
    ]
    assert [*retention_risks(admin, topology, [])] == []


def sinking(**options):
    return built(
        lambda app, x: x.filter(bool, name="some").to(Target(None), name="copy", **options)
    )


@pytest.mark.parametrize(
    ("has_results", "commit", "is_live", "problem"),
    [
        (True, {}, True, "has had results already"),
        (True, {"sinks": {"app-copy-sink": True}}, False, ""),
        (True, None, True, ""),
        (True, {"sinks": {"app-copy-sink": False}}, True, "app-copy-sink"),
        (False, {}, True, ""),
        (False, {}, False, "together with a rebuild"),
        (False, {"metadata": ""}, True, "together with a rebuild"),
    ],
)
def test_a_sink_is_backfilled_only_where_it_gets_each_result_once(
    has_results, commit, is_live, problem
):
    admin = Bench(**{"in": 1})
    if has_results:
        admin.write("app-copy-sink", b"k")
    if commit is not None:
        admin.commit("in", 1, **commit)
    found = history_problems(admin, sinking(backfill=True).topology(), is_live=is_live)
    assert [problem in str(one) for one in found] == [True] * bool(problem)
    assert [*history_problems(admin, sinking().topology(), is_live=is_live)] == []


# Code


def findings(admin, app):
    topology = app.topology()
    return advised_findings(topology, admin.inventory(topology))


def test_a_migration_is_unfinished_until_each_task_has_scanned_its_rows():
    admin, new = Bench(), spending(Cents, migrates=True).topology()
    old = admin.run(spending(Euros))
    inventory = admin.inventory(new)
    [scan] = unfinished_scans(new, inventory.positions, inventory.definitions)
    assert (scan.table, [*unfinished_scans(new, inventory.positions, [])]) == ("spent", [])
    done, scanning = (TaskPosition(migrations=migrations_id(new), scans=x) for x in ((), (scan,)))
    assert [*unfinished_scans(new, {("in", 0): scanning, ("gone", 0): scanning}, [])] == [scan]
    for first, second, is_due in (
        (done, done, False),
        (done, scanning, True),
        (done, TaskPosition(), True),
    ):
        positions = {("in", 0): first, ("in", 1): second, ("gone", 0): TaskPosition(scans=(scan,))}
        assert (is_migrating(new, positions), is_migrating(old, positions)) == (is_due, False)


@pytest.mark.parametrize(
    ("more", "reason"),
    [
        (lambda spent: spent.to("out"), ""),
        (
            lambda spent: spent.group_by(bool, name="by").count(name="n"),
            "n was computed from the old rows",
        ),
    ],
)
def test_a_migration_is_refused_while_another_step_holds_old_rows(more, reason):
    admin = Bench()
    admin.run(spending(Euros, more=more))
    found = findings(admin, spending(Cents, migrates=True, more=more))
    assert [reason in one.message for one in found if one.code] == [True] * bool(reason)


def test_code_that_cannot_finish_a_scan_is_refused():
    admin = Bench()
    admin.run(spending(Euros), scans=(TableScan("spent", "unknown"),))
    assert [one.subject for one in findings(admin, spending(Euros)) if one.code] == ["spent"]


def test_a_table_that_has_missed_an_erasure_is_refused():
    def two(app, numbers):
        numbers.count(name="seen")
        app.topic("other", key=str, value=int).count(name="back")

    admin = Bench()
    admin.run(built(two))
    admin.run(counting(), erasure=ErasureProgress(5))
    assert [one.subject for one in findings(admin, built(two)) if one.code] == ["back"]
    admin.run(built(two), erasure=ErasureProgress(5))
    assert findings(admin, built(two)) == []


@pytest.mark.parametrize("offset", [0, 1])
def test_a_backfill_needs_offsets_that_the_app_has_committed(offset):
    admin, app = Bench(**{"in": 1}), built(lambda app, x: x.count(name="seen", backfill=True))
    admin.commit("in", offset, metadata="")
    assert [one.code for one in findings(admin, app)] == ["CANNOT_BACKFILL"] * offset + [""] * (
        1 + offset
    )
    admin.cluster.create_topic(SEEN, 1)
    assert [one.code for one in findings(admin, app)] == [""] * (1 + offset)


@pytest.mark.parametrize("is_table", [True, False])
@pytest.mark.parametrize("backfill", [True, False])
def test_a_new_sink_lacks_the_earlier_results_unless_it_is_backfilled(is_table, backfill):
    def add(app, numbers, has_sink=True):
        seen = numbers.count(name="seen")
        if has_sink:
            step = seen if is_table else numbers.filter(bool, name="some")
            step.to(Target(None), name="copy", backfill=backfill)

    admin = Bench()
    assert findings(admin, built(add)) == []
    admin.run(built(lambda app, x: add(app, x, False)))
    found = [(one.subject, bool(one.command)) for one in findings(admin, built(add))]
    assert found == [("copy", is_table)] * (not backfill)
    admin.run(built(add))
    assert findings(admin, built(add)) == []


def test_a_new_output_of_a_table_lacks_its_rows():
    admin = Bench()
    admin.run(built(lambda app, x: x.count(name="seen").to("old")))

    def add(app, numbers):
        seen = numbers.count(name="seen")
        seen.to("old")
        seen.to("new")
        seen.to("filled", backfill=True)

    [found] = findings(admin, built(add))
    assert found.message.endswith("until they change: new")


def test_the_advised_partition_count_is_the_next_multiple():
    admin = Bench()
    admin.run(counting(), partitions=2)
    admin.add_partitions("in", 5)
    assert [one.command for one in findings(admin, counting())] == ["flowlog app repartition APP 6"]


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        ({"a": 0.1 + 0.2, "b": 1}, {"a": 0.3, "b": 1.0}, True),
        ({"a": 1, "b": 1}, {"a": 1, "b": 2}, False),
        ({"a": 1}, 1, False),
        (1, {"a": 1}, False),
        ([1, 2], [2, 1], True),
        ((1, 2), (2, 1), False),
        ((1, 2), (1, 3), False),
        ([1], [1, 1], False),
        ([1], 1, False),
        (1, [1], False),
        ([0.1 + 0.2], [0.3], True),
        (float("nan"), float("nan"), True),
    ],
)
def test_states_may_differ_by_rounding_and_by_the_order_of_a_list(one, other, is_same):
    assert _is_same(one, other) is is_same


# The inventory


def test_topics_of_another_app_with_a_longer_name_are_not_the_apps():
    admin = Bench(**{"app-eu-seen-changelog": 1, "app-left-changelog": 1, "app-notes": 1})
    topology = admin.run(counting())
    admin.commit("in", 0, group="app-eu", stores=("seen",))
    assert admin.inventory(topology).unused_topics == ("app-left-changelog",)
    own = (definition_topic("app"), "app-left-changelog", SEEN)
    assert take_inventory(admin, "app").internal_topics == own
    clash = built(lambda app, x: (x.count(name="seen"), x.count(name="eu-seen")))
    assert [one.code for one in findings(admin, clash)][:1] == ["NAME_TAKEN"]


@pytest.mark.parametrize("code", ["NOT_ALLOWED", "TIMED_OUT"])
def test_an_app_whose_group_is_hidden_is_known_by_its_definitions(code):
    def positions(group):
        raise error(code)

    admin = Bench(**{"app-eu-seen-changelog": 1, definition_topic("app-eu"): 1})
    topology = admin.run(counting())
    admin.positions = positions
    if code == "TIMED_OUT":
        with pytest.raises(ClientError):
            admin.inventory(topology)
    else:
        assert admin.inventory(topology).unused_topics == ()
        assert "app-eu-seen-changelog" not in take_inventory(admin, "app").internal_topics


def test_the_inventory_says_which_command_holds_the_lock():
    admin = Bench()
    assert take_inventory(admin, "app").moving_to == 0
    admin.cluster.create_topic(reset_topic("app"), 1)
    assert take_inventory(admin, "app").moving_to == -1
    for move, count in (StateMove(Placement(1, 4), {}), 4), (None, 0):
        lock = ResetLock(admin, "app", topics=(), rewritten=(), move=move)
        lock.wait_until_free()
        lock.take()
        assert take_inventory(admin, "app").moving_to == count


def test_the_inventory_tells_the_kinds_of_offsets_apart(tmp_path):
    admin = Bench()
    admin.commit("in", 1, producer="worker")
    admin.commit("in", 2, partition=1, metadata=NOTHING_READ)
    admin.commit("in", 3, partition=2, metadata="")
    admin.commit("in", 4, partition=3)
    found = take_inventory(admin, "app")
    assert (found.fresh, found.foreign_offsets) == ({Partition("in", 1)}, {Partition("in", 2): 3})
    assert found.producers == ("worker",)
    (folder := tmp_path / "worker-1" / "app").mkdir(parents=True)
    assert state_folders(tmp_path, "app") == (folder,)


@pytest.mark.parametrize(
    ("is_merged", "key", "resumes"), [(False, b"k", True), (True, None, True), (True, b"k", False)]
)
def test_lost_offsets_stay_lost_where_records_wait_that_are_read_by_time(is_merged, key, resumes):
    admin = Bench()
    topology = admin.run(built(lambda app, x: x.by(str, name="keyed").count(name="seen")))
    topology = replace(topology, sorted_before=frozenset([KEYED] * is_merged))
    admin.write(KEYED, b"read", key)
    note_inputs(admin, SEEN, **{KEYED: 1})
    admin.delete_group("app")
    inventory = admin.inventory(topology)
    recover_offsets(admin, topology, inventory, read_changelog_ends(admin, topology, inventory))
    assert admin.offsets() == ({Partition(KEYED, 0): 1} if resumes else {})


def test_offsets_are_not_recovered_for_a_topic_that_was_created_anew():
    admin = Bench()
    topology = admin.run(counting())
    note_inputs(admin, SEEN, **{"in": 1})
    admin.cluster.create_topic("in", 1)
    before = admin.cluster.change_count
    assert (check_start(admin, topology).positions, admin.cluster.change_count) == ({}, before)


def test_a_recovered_task_may_not_have_finished_its_migration():
    admin = Bench()
    topology = admin.run(spending(Cents, migrates=True))
    note_inputs(admin, "app-spent-changelog", **{"in": 1})
    admin.delete_group("app")
    inventory = admin.inventory(topology)
    recover_offsets(admin, topology, inventory, read_changelog_ends(admin, topology, inventory))
    found = admin.positions("app")["in", 0]
    assert (found.definition, found.stream_time_ms) == ("", -1)


@pytest.mark.parametrize(("has_run", "migrates"), [(True, True), (False, True), (True, False)])
def test_a_worker_knows_whether_it_may_migrate_rows(has_run, migrates):
    admin = Bench()
    if has_run:
        admin.run(spending(Euros))
    topics = AppTopics(admin, spending(Cents if migrates else Euros, migrates=migrates).topology())
    assert topics.may_migrate == migrates


def test_a_start_refuses_a_grown_input_only_in_the_live_version_and_warns_of_a_history(caplog):
    admin = Bench(**{"in": 4})
    place(admin, range(40), 2)
    with pytest.raises(StateError, match="fewer partitions"):
        AppTopics(admin, counting().topology())
    AppTopics(admin, counting().topology(), is_live=False)
    with pytest.raises(StateError, match="has not ended"):
        AppTopics(admin := Bench(), historic().topology(), is_live=False)
    AppTopics(admin, historic().topology())
    assert "windows keeps only the last" in caplog.text
    note_history_end(admin := Bench(past=1), "app", "past")
    with pytest.raises(StateError, match="was loaded as a history"):
        AppTopics(admin, historic(history=False).topology())


@pytest.mark.parametrize(
    ("at_ms", "key", "waits"), [(0, UUID, True), (1, UUID, False), (0, int, False)]
)
def test_the_spelling_of_keys_is_looked_up_again_right_after_a_conversion(at_ms, key, waits):
    admin, app = Bench(), fl.App("app")
    app.topic("in", key=key, value=int).count(name="seen")
    topology, started_s = admin.run(app, at_ms=at_ms), admin.clock.now_s
    choose_spelling(admin, topology, admin.inventory(topology))
    assert admin.clock.now_s - started_s == RECHECK_AFTER_S * waits
    keep_first_spelling(admin, topology)
    assert ("app.key-spelling" in admin.partition_counts()) is (key is UUID)
    choose_spelling(admin, topology, admin.inventory(topology))
    assert admin.clock.now_s - started_s == RECHECK_AFTER_S * waits


@pytest.mark.parametrize(
    ("needs", "routed", "is_refused"),
    [
        ({}, {0: 1, 1: 1}, False),
        ({"window": fl.tumbling(10)}, {0: 1, 1: 1}, True),
        ({"window": fl.tumbling(10)}, {0: 1}, False),
    ],
)
def test_windows_are_not_backfilled_from_several_partitions_in_turn(needs, routed, is_refused):
    def add(app, numbers):
        numbers.count(name="seen")
        numbers.count(name="new", backfill=True, **needs)

    admin, placement = Bench(), Placement(1, 2)
    old = with_placement(counting().topology(), placement)
    [topic] = (one.name for one in old.internal_topics if one.kind == "repartition")
    admin.run(Mock(topology=lambda: old), partitions=2, offset=1, routed={topic: routed})
    topology = with_placement(built(add).topology(), placement)
    found = advised_findings(topology, admin.inventory(topology))
    assert ["in order" in one.message for one in found] == [True] * is_refused


def test_a_table_that_comes_back_behind_a_new_key_cannot_be_backfilled_again():
    def add(app, numbers):
        numbers.by(str, name="keyed").count(name="seen", backfill=True)

    admin = Bench()
    admin.run(built(add), offset=1)
    assert findings(admin, built(add)) == []
    admin.run(copying(), offset=2)
    assert ["rows of an earlier run" in one.message for one in findings(admin, built(add))] == [
        True
    ]


def regrouping(key, window=None):
    def add(app, numbers):
        rows = numbers.count(name="rows", **({"window": window, "emit": "close"} if window else {}))
        rows.group_by(key, name="by").count(name="groups")

    return built(add)


def by_parity(count: int) -> str:
    return "odd" if count % 2 else "even"


def by_last_bit(count: int) -> str:
    return ("even", "odd")[count & 1]


@pytest.mark.parametrize(
    ("groups", "fits"),
    [
        ({b"odd": b"2", b"even": b"1"}, True),
        ({b"odd": b"2", b"even": b"1", b"gone": None, b"empty": b"0"}, True),
        ({b"odd": b"2", b"even": b"2"}, False),
        ({b"odd": b"2"}, False),
        ({b"odd": b"2", b"even": b"1", b"other": b"1"}, False),
        ({b"odd": b"2", b"even": b"no number"}, False),
    ],
)
def test_a_new_key_function_fits_if_it_gives_the_stored_groups(groups, fits, caplog):
    admin = Bench()
    admin.run(regrouping(by_parity))
    for key, value in (b"a", b"1"), (b"b", b"2"), (b"c", b"3"), (b"d", b"4"), (b"d", None):
        admin.write("app-rows-changelog", key, value=value)
    for key, value in groups.items():
        admin.write("app-groups-changelog", key, value=value)
    for name in "rows", "groups":
        note_inputs(admin, f"app-{name}-changelog", **{"in": 0})
    asked, topology = spy(admin, "stable_offsets"), regrouping(by_last_bit).topology()
    assert admin.inventory(topology).unaffected_groups == ({"groups"} if fits else set())
    assert caplog.text.count("groups fails on its rows") == (b"no number" in groups.values())
    looks = [call for call in asked.call_args_list if len(call.args[0]) == 3]
    assert len(looks) == (1 if fits or caplog.text else 2)
    admin.delete_topic("app-by-repartition")
    assert not admin.inventory(topology).unaffected_groups


def test_the_groups_of_windows_cannot_be_checked():
    admin = Bench()
    admin.run(regrouping(by_parity, fl.tumbling(10)))
    assert not admin.inventory(
        regrouping(by_last_bit, fl.tumbling(10)).topology()
    ).unaffected_groups


def test_a_migration_and_a_backfill_from_rows_need_the_apps_commits():
    def more(spent):
        spent.group_by(bool, name="by").count(name="n", backfill=True)

    admin = Bench()
    admin.run(spending(Euros))
    assert findings(admin, spending(Euros, more=more)) == []
    admin.delete_group("app")
    assert [one.subject for one in findings(admin, spending(Cents, migrates=True))] == ["spent"]
    found = findings(admin, spending(Euros, more=more))
    assert [one.message for one in found] == ["n cannot be backfilled: the app's commits are lost"]


def test_the_topic_of_a_cron_is_the_apps_only_while_it_is_empty():
    admin, topics = Bench(), [cron_topic("app", name + CRON_SUFFIX) for name in "abc"]
    admin.commit(
        topics[0],
        0,
        metadata=encode_position(TaskPosition(stores=("x", "a" + CRON_SUFFIX), offset=0)),
    )
    admin.commit(
        topics[1], 1, metadata=encode_position(TaskPosition(stores=("b" + CRON_SUFFIX,), offset=1))
    )
    admin.commit(topics[2], 0, stores=("a" + CRON_SUFFIX,))
    assert take_inventory(admin, "app").cron_topics == {topics[0]}


def test_only_unused_topics_that_the_app_has_named_are_abandoned():
    admin = Bench(**{"app-foreign-changelog": 1})
    admin.run(rekeying())
    admin.run(counting())
    del admin.cluster.group("app").offsets[KEYED, 0]
    topology = copying().topology()
    assert admin.inventory(topology).abandoned_topics == ["app-latest-changelog", SEEN]
    admin.commit(KEYED, 0)
    assert KEYED in admin.inventory(topology).abandoned_topics


def test_the_topic_of_a_source_is_no_output_that_the_app_would_write_again(caplog):
    def add(app, numbers):
        app.source("rows", Origin(None, []))
        numbers.filter(bool, name="some").to(Target(None), name="copy")

    admin = Bench()
    for topic in "in", "rows":
        admin.write(topic, b"k")
    check_start(admin, built(add).topology())
    assert not caplog.text


def test_a_table_that_a_rebuild_keeps_needs_no_history():
    admin, topology = Bench(past=1), historic(history=False).topology()
    note_history_end(admin, "app", "past")
    inventory = admin.inventory(topology)
    topology = replace(topology, off=frozenset(node for _, node in topology.stores()))
    assert codes(undeclared_histories(admin, topology, inventory)) == []


def test_a_table_that_has_missed_rows_is_reported_before_a_missed_erasure():
    def add(app, numbers):
        numbers.count(name="seen").group_by(str, name="by").count(name="groups")

    admin = Bench()
    admin.run(built(add))
    admin.run(counting(), erasure=ErasureProgress(5))
    found = [one.message for one in findings(admin, built(add)) if one.code]
    assert ["no longer match" in one for one in found] == [True, False]
