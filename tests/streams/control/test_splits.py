"""The commits and records that a repartitioning gives the new tasks, and what an aggregate changes in commands."""

from dataclasses import dataclass

import pytest

import flowlog as fl
from flowlog.streams.control.commands.driver import run_command
from flowlog.streams.control.commands.forget.forget import survey_forget
from flowlog.streams.control.commands.forget.forget_plan import plan_forget
from flowlog.streams.control.commands.repartition.repartition import prepare_repartition
from flowlog.streams.control.commands.repartition.repartition_plan import order_warnings
from flowlog.streams.control.commands.reset import plan_reset, survey_reset
from flowlog.streams.errors import StateError
from flowlog.streams.operators.event_sourcing.sealed_events import ERASURE_EPOCH
from flowlog.streams.partitioner import PARTITIONERS, partition_of
from flowlog.streams.stored.changelog import INPUTS_KEY
from flowlog.streams.stored.positions import END_UNKNOWN, Backfill
from flowlog.streams.topology.graph.names import definition_topic
from tests.streams.control.apps import built, copying
from tests.streams.control.bench import Bench
from tests.streams.runtime.small_apps import counting

KEYS = [b"key %d" % n for n in range(16)]
SEEN = "app-seen-changelog"


@dataclass
class Pay:
    cents: int


def banking(**options):
    app = fl.App("app")
    accounts = app.aggregate("accounts", state=int, **options)

    @accounts.command
    def pay(total: int, command: Pay) -> Pay:
        return command

    @accounts.event
    def paid(total: int, event: Pay) -> int:
        return total + event.cents

    return app


def test_each_row_moves_to_its_keys_task_and_a_router_goes_on_in_the_input():
    admin = Bench()
    topology = admin.run(counting(), partitions=2, offset=3, stream_time_ms=7, is_idle=True)
    for key in KEYS:
        admin.write(SEEN, key, partition=partition_of(key, 2))
    command = prepare_repartition(admin, topology, 4)
    [routed] = command.plan.topics.keys() - {SEEN}
    assert command.plan.topics == {SEEN: 4, routed: 4}
    run_command(command)
    rows = {
        (x.key(), x.partition()): x.value()
        for x in admin.cluster.read(SEEN)
        if x.key() != INPUTS_KEY
    }
    assert {place for place, value in rows.items() if value} == {
        (x, partition_of(x, 4)) for x in KEYS
    }
    positions, keyless = admin.positions("app"), partition_of(b"", 4)
    assert [(positions["in", n].offset, positions["in", n].sent) for n in (0, 1)] == [
        (3, {routed: 7})
    ] * 2
    for number in range(4):
        found = positions[routed, number]
        assert (found.offset, found.stream_time_ms, found.is_idle, found.placement) == (
            0,
            7,
            False,
            1,
        )
        assert found.routed == {routed: {0: 3, 1: 3} if number == keyless else {number % 2: 3}}
    run_command(prepare_repartition(admin, topology, 8))
    assert admin.positions("app")[routed, 5].routed == positions[routed, 1].routed


@pytest.mark.parametrize("places", [PARTITIONERS[:1], PARTITIONERS[1:2], PARTITIONERS[:2]])
def test_the_partitioner_of_the_producers_is_found_from_the_rows(places):
    admin = Bench()
    topology = admin.run(counting(), partitions=2)
    for place in places:
        for key in KEYS:
            admin.write(SEEN, key, partition=place(key, 2))
    if len(places) == 2:
        with pytest.raises(StateError, match="rows of seen are partitioned neither"):
            prepare_repartition(admin, topology, 4)
    else:
        placement = prepare_repartition(admin, topology, 4).plan.move.placement
        assert placement.by_crc32 == (() if places[0] is partition_of else ("in",))


def test_an_input_without_state_stays_direct_and_an_app_that_has_not_run_has_no_tasks():
    admin = Bench(**{"in": 2})
    plan = prepare_repartition(admin, counting().topology(), 4).plan
    assert (plan.tasks, plan.topics, plan.is_empty) == ({}, {}, False)
    plan = prepare_repartition(admin, admin.run(copying()), 4).plan
    assert (plan.move.placement.direct, plan.tasks, [*order_warnings(plan)]) == (("in",), {}, [])


def test_a_repartition_topic_with_its_own_count_keeps_it():
    admin = Bench()
    topology = admin.run(
        built(lambda app, x: x.repartition(name="by", partitions=3).count(name="seen"))
    )
    plan = prepare_repartition(admin, topology, 4).plan
    assert (list(plan.tasks.values()), plan.topics) == ([(3, 3)], {})


def test_the_count_must_cover_a_topic_that_has_grown_already():
    admin = Bench()
    topology = admin.run(banking(), partitions=2)
    admin.add_partitions("app-accounts-commands", 5)
    with pytest.raises(StateError, match="choose 6"):
        prepare_repartition(admin, topology, 4)


def test_the_new_task_of_an_aggregate_inherits_what_its_parent_has_not_read():
    admin = Bench()
    command = prepare_repartition(admin, admin.run(banking(), offset=3), 2)
    assert ["is forwarded" in one for one in order_warnings(command.plan)] == [True]
    run_command(command)
    topics = [f"app-accounts-{name}" for name in ("events", "outcomes", "commands")]
    parent, child = (admin.positions("app")[topics[0], number] for number in (0, 1))
    assert (parent.offset, parent.backfills, child.offset) == (3, (), 0)
    assert child.backfills == tuple(Backfill(x, ("accounts",), 3, END_UNKNOWN, 0) for x in topics)


@pytest.mark.parametrize(("count", "is_refused"), [(4, False), (5, True)])
def test_a_reset_needs_events_that_have_grown_to_a_multiple(count, is_refused):
    admin = Bench()
    admin.run(banking(), partitions=2)
    admin.add_partitions("app-accounts-events", count)
    if is_refused:
        with pytest.raises(StateError, match="not a multiple") as caught:
            plan_reset(survey_reset(admin, "app"))
        assert caught.value.try_command == "flowlog app repartition APP 6"
    else:
        assert plan_reset(survey_reset(admin, "app")).placement.partitions == 4


@pytest.mark.parametrize("is_plain", [False, True])
def test_an_erasure_names_the_events_the_secrets_and_the_kept_versions(is_plain):
    admin = Bench(**{definition_topic(app): 1 for app in ("app.v2", "other")})
    topology = admin.run(banking(erasable=True))
    admin.write("app-accounts-events", b"k", headers=None if is_plain else [(ERASURE_EPOCH, b"0")])
    plan = survey_forget(admin, topology, plan_forget(topology, "k", lambda node: b"k"))
    found = {one.kind: one for one in plan.steps}
    assert (found["aggregate"].action, found["kept version"].name) == ("erase", "app.v2")
    assert ("not encrypted" in found["events"].detail) is is_plain
    assert (plan.request.others, found["secrets"].detail[:16]) == (("app.v2",), "until compaction")


def test_an_aggregate_must_be_erasable_in_the_code_and_in_the_workers():
    admin, topology = Bench(), banking(erasable=True).topology()
    with pytest.raises(StateError, match="accounts is not erasable"):
        plan_forget(admin.run(banking()), "k", lambda node: b"k")
    with pytest.raises(StateError, match="run accounts without"):
        survey_forget(admin, topology, plan_forget(topology, "k", lambda node: b"k"))
