"""Code changes on simulated workers: what is refused, and what the advised commands lead to."""

from contextlib import closing

import pytest

import flowlog as fl
from flowlog.client.reading.positions import parse_position
from flowlog.errors import FlowlogError
from flowlog.streams.control.commands.forget.forget import survey_forget
from flowlog.streams.control.commands.forget.forget_plan import plan_forget
from flowlog.streams.control.commands.sink_resync import open_for_repair, plan_repair
from flowlog.streams.control.planning.change_survey import survey_change
from flowlog.testing.workers import WorkerSimulation
from tests.io.test_connectors import ListSink
from tests.streams.simulation import commands
from tests.streams.simulation.test_resync import CALM, latest, start, written


def deriving(step=None, version=1):
    app = fl.App("shop", partitions=2, version=version)
    counts = app.topic("in", key=str, value=int).count(name="counts")
    if step:
        step(counts)
    return app


def filtered(counts):
    counts.filter(lambda n: n < 2, name="derived").to("out")


def regrouped(counts):
    counts.group_by(lambda n: n % 2, name="by", key=int).count(name="derived").to("out")


@pytest.mark.parametrize("step", [filtered, regrouped])
def test_a_derived_table_that_was_removed_does_not_start_on_its_old_rows(step):
    with deriving(step).test() as t:
        t.send("in", 1, key="a")
        t.deploy(deriving(step))
        t.deploy(deriving())
        t.send("in", 1, key="a")
        with pytest.raises(FlowlogError, match="has run without derived"):
            t.deploy(deriving(step))


def sinking(sink, below, **options):
    app = fl.App("shop", partitions=2)
    kept = app.topic("in", key=str, value=int).filter(lambda n: n < below, name="kept")
    kept.count(name="counts", **options).to(sink)
    return app


def deploy(simulation, app):
    simulation.deploy(app)
    simulation.start_workers(1)
    simulation.settle(3)


@pytest.mark.parametrize(("has_code", "window"), [(False, None), (True, fl.tumbling(1_000))])
def test_after_a_reset_the_sink_of_a_table_lacks_the_rows_that_are_gone(has_code, window):
    sink = ListSink()
    old, new = sinking(sink, 20, window=window), sinking(sink, 3, window=window)
    with closing(WorkerSimulation(old, 0, faults=CALM, runs_connectors=True)) as simulation:
        start(simulation)
        simulation.settle(3)
        assert len(latest(sink.rows)) >= 7
        simulation.stop_workers()
        simulation.finish(simulation.command(commands.reset(new, has_code=has_code)))
        deploy(simulation, new)
        places = {
            (x.key(), x.partition()) for x in simulation.cluster.read("shop-counts-list-sink")
        }
    assert list(latest(sink.rows).values()) == [1, 1, 1]
    assert len(places) == len(dict(places)) >= 7


@pytest.mark.parametrize("reason", ["expired", "skipped"])
def test_a_reset_that_does_not_read_all_input_deletes_no_row_of_a_target(reason):
    sink = ListSink()
    app = sinking(sink, 20)
    with closing(WorkerSimulation(app, 0, faults=CALM, runs_connectors=True)) as simulation:
        start(simulation)
        simulation.settle(3)
        simulation.stop_workers()
        before, admin = latest(sink.rows), simulation.admin
        if reason == "expired":
            simulation.cluster.trims = True
            admin.delete_records(admin.end_offsets(admin.partitions(["in"])))
        begin = parse_position("start" if reason == "expired" else "end", now_ms=0)
        simulation.finish(simulation.command(commands.reset(app, begin=begin)))
        deploy(simulation, app)
    assert latest(sink.rows) == before != {}


def test_forget_takes_no_routed_topic_for_unused_and_a_streams_resync_has_no_gap():
    app = fl.App("shop", partitions=2)
    numbers = app.topic("in", key=str, value=int)
    numbers.count(name="counts")
    numbers.to(ListSink(), name="copy")
    with app.test() as t:
        t.send("in", 1, key="a")
        t.deploy(app, partitions=4)
        admin, topology = t._worker.admin, app.topology()
        plan = survey_forget(admin, topology, plan_forget(topology, "a", lambda node: b"a", ()))
        assert "removed step" not in str(plan.steps)
        t.forget("a")
        sink = next(one for one in topology.connectors if one.name == "copy")
        with open_for_repair(admin, sink) as (_, facts):
            assert not plan_repair(facts, is_emptied=True).gaps
        assert ("skip", "sink", "copy") in [step[:3] for step in plan.steps]


def plan_of(t, app):
    return survey_change(t._worker.admin, app.topology())


def actions(plan):
    return {one.name: one.action for one in plan.parts}


def shop(fold=lambda total, n: total + n, version=1, extra="", **options):
    app = fl.App("shop", version=version, **options)
    orders = app.topic("in", key=str, value=int)

    @app.table(orders)
    def spent(total: int, n: int) -> int:
        return fold(total, n)

    @app.stream(orders)
    async def enrich(n: int) -> None: ...

    spent.to(ListSink())
    orders.by(str, name="by-size").count(name="sizes")
    if extra:
        orders.count(name=extra, backfill=True)
    return app


KEPT = dict.fromkeys(["spent", "sizes", "enrich", "spent-list"], "keep")


@pytest.mark.parametrize("version", [1, 2])
def test_the_plan_is_the_same_before_and_after_the_version_is_raised(version):
    with shop().test() as t:
        t.send("in", 1, key="a")
        plan = plan_of(t, shop(lambda total, n: total - n, version))
    assert actions(plan).items() >= (KEPT | {"spent": "recompute", "spent-list": "correct"}).items()
    assert plan.command == "flowlog app rebuild APP --table spent"
    assert (plan.reads, plan.can_start) == ({"in": 1}, version == 1)


def test_a_restart_is_enough_to_fill_or_remove_a_table():
    with shop().test() as t:
        t.send("in", 1, key="a")
        same, added = plan_of(t, shop()), plan_of(t, shop(extra="n"))
        t.deploy(shop(extra="n"))
        removed = plan_of(t, shop())
    for plan, action in (same, None), (added, "fill"), (removed, "remove"):
        assert actions(plan).items() >= KEPT.items()
        assert (actions(plan).get("n"), bool(plan.reads)) == (action, action == "fill")
        assert (plan.can_start, plan.findings, plan.command) == (True, [], "flowlog worker APP")


@pytest.mark.parametrize(
    ("emit", "command"), [("update", "rebuild APP --table counts"), ("close", "reset shop")]
)
def test_a_reset_is_advised_only_where_a_rebuild_would_be_refused(emit, command):
    old, new = (sinking("out", 9, window=fl.tumbling(ms), emit=emit) for ms in (1_000, 2_000))
    with old.test() as t:
        t.send("in", 1, key="a")
        plan = plan_of(t, new)
        with pytest.raises(FlowlogError) as caught:
            t.deploy(new)
    assert not plan.can_start
    assert plan.command == caught.value.try_command == f"flowlog app {command}"


def regrouped_anew(counts):
    counts.group_by(lambda n: n * 10, name="by", key=int).count(name="derived").to("out")


def test_the_advised_rebuild_corrects_a_table_whose_key_function_has_changed():
    with closing(WorkerSimulation(deriving(regrouped), 0, faults=CALM)) as simulation:
        start(simulation)
        plan = survey_change(simulation.admin, deriving(regrouped_anew).topology())
        assert [one.code for one in plan.findings] == ["STEP_CHANGED"]
        assert "version=2" in plan.hint
        new, tables = deriving(regrouped_anew, version=2), plan.command.split(" --table ")[1:]
        simulation.finish(simulation.command(commands.rebuild(simulation, new, tables=tables)))
        simulation.settle(0.5)
        assert survey_change(simulation.admin, new.topology()).findings == []
        assert sorted(set(latest(written(simulation)).values()) - {b"0"}) == [b"1", b"6"]


def by_initial(key_of, kind):
    app = fl.App("shop")
    groups = app.table("names", value=str).group_by(key_of, name="by", key=str)
    if kind == "count":
        return app, groups.count(name="groups")
    if kind == "agg":
        return app, app.table(groups, name="groups", agg=fl.agg(n=fl.mean(lambda x: len(x) / 10)))

    @app.table(groups, name="groups", init=list)
    def members(names: list[str], name: str) -> list[str]:
        return [*names, name]

    @members.undo
    def _(names: list[str], name: str) -> list[str]:
        return [one for one in names if one != name]

    return app, members


@pytest.mark.parametrize("kind", ["count", "agg", "fold"])
def test_a_key_function_may_be_edited_unless_a_row_gets_another_key(kind):
    app, _ = by_initial(lambda name: name[0], kind)
    with app.test(partitions=3) as t:
        for key, name in zip(
            "1234512", ["cy", "ann", "bob", "Bea", "al", "amy", "abe"], strict=True
        ):
            t.send("names", name, key=key)
        other, _ = by_initial(lambda name: name[0].lower(), kind)
        assert [one.code for one in plan_of(t, other).findings] == ["STEP_CHANGED"]
        with pytest.raises(FlowlogError, match="another key function"):
            t.deploy(other)

        same, groups = by_initial(lambda name: name.strip()[:1], kind)
        assert plan_of(t, same).findings == []
        t.deploy(same)
        t.send("names", " al", key="3")
        rows = dict(t.table(groups).items())
        assert rows["b"] == {"count": 0, "agg": {"n": None}, "fold": []}[kind]


@pytest.mark.parametrize("seed", range(3))
def test_the_changes_in_flight_count_when_a_key_function_is_compared(seed):
    old, same, other = (
        by_initial(one, "count")[0] for one in (lambda x: x[0], lambda x: x[:1], lambda x: x[-1])
    )
    with closing(WorkerSimulation(old, seed, faults=CALM)) as simulation:
        simulation.start_workers(2)
        simulation.settle(0.5)
        for number in range(12):
            name = b"%c!" % (97 + (number * 7 + seed) % 5)
            simulation.write("names", (b"%d" % (number % 5), name, 10**12, None, None))
            simulation.run_for(0.05)
            assert survey_change(simulation.admin, same.topology()).can_start
        simulation.settle(0.5)
        assert not survey_change(simulation.admin, other.topology()).can_start


def joining(fk, name="joined", **options):
    app = fl.App("shop")
    left, right = (app.table(one, key=str, value=str) for one in ("left", "right"))

    @app.join(left, right, fk=fk, name=name, **options)
    def joined(one: str, other: str) -> str:
        return other

    return app, joined


def test_a_join_with_another_fk_function_starts_afresh_under_a_new_name():
    with joining(lambda row: row[0])[0].test() as t:
        for topic, key, value in ("right", "x", "X"), ("right", "y", "Y"), ("left", "a", "xy"):
            t.send(topic, value, key=key)
        with pytest.raises(FlowlogError, match="another key function") as caught:
            t.deploy(joining(lambda row: row[1])[0])
        assert "new name= and backfill=True" in caught.value.hint
        for store in "joined", "joined-subscriptions":
            t._worker.admin.delete_topic(f"shop-{store}-changelog")
        app, joined = joining(lambda row: row[1], "again", backfill=True)
        t.deploy(app)
        assert t.table(joined).get("a") == "Y"


def test_a_migrated_table_is_not_recomputed_along_with_a_changed_one():
    old, new = shop(), shop(lambda total, n: total - n)

    @old.table(old.topics["in"], name="last")
    def number(last: int, n: int) -> int:
        return n

    @new.table(new.topics["in"], name="last")
    def text(last: str, n: int) -> str:
        return str(n)

    @text.migrate
    def _(last: int) -> str:
        return str(last)

    with old.test() as t:
        t.send("in", 1, key="a")
        plan = plan_of(t, new)
    assert actions(plan)["last"] == "migrate"
    assert plan.command == "flowlog app rebuild APP --table spent"
    assert "First run this code" in plan.hint
