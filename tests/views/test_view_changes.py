"""Adding a view to an app that has run, and editing one."""

import pytest

from flowlog.errors import FlowlogError
from flowlog.streams.control.commands.recompute.code_record import CodeRecord
from flowlog.streams.control.commands.recompute.recompute_plan import Edit
from flowlog.streams.control.planning.change_survey import survey_change
from flowlog.streams.topology.identity.step_digests import StepDigests
from tests.views.shop import JOINED, REVENUE, Order, fill, rows, shop

BEST = f"select * from ({REVENUE}) order by total desc limit 1"
THREE = f"select o.total, p.total as other {JOINED} join orders p on p.customer = c._key"


def made(sql, *, version=1, orders="table", **options):
    app = shop(version=version, orders=orders)
    return app, app.view("report", sql, **options)


def plan_of(t, app):
    return survey_change(t._worker.admin, app.topology())


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("orders", "sql"),
    [
        ("table", BEST),
        ("table", THREE),
        ("table", "select total * 2 as twice from orders"),
        ("table", "select customer from orders union all select _key from customers"),
        ("topic", "select customer, count(*) as n from orders group by all"),
    ],
)
def test_a_view_with_a_backfill_has_the_rows_of_one_that_was_always_there(orders, sql):
    results = []
    for is_added in False, True:
        app, view = made(sql, orders=orders, backfill=is_added)
        with (shop(orders=orders) if is_added else app).test(partitions=2) as t:
            fill(t)
            if is_added:
                views = [one[:3] for one in plan_of(t, app).parts if "report" in one.name]
                assert views == [("report", "view", "fill")]
                t.deploy(app)
                t.crash()
                t.restart()
            first = rows(view)
            t.send("orders", Order("bob", 90), key="o1")
            results.append((first, rows(view)))
    assert results[0] == results[1]
    assert all(results[0])


def test_a_new_view_without_a_backfill_is_refused_by_its_name():
    with shop().test() as t:
        fill(t)
        with pytest.raises(FlowlogError, match=r"^report is new") as refused:
            t.deploy(made(BEST)[0])
        assert "backfill=True" in refused.value.hint


def test_a_join_with_a_stream_is_added_by_a_rebuild():
    options = {"orders": "topic", "keep_streams": True}
    with pytest.raises(FlowlogError, match=r"^report cannot be backfilled.* records of orders"):
        made(REVENUE, backfill=True, **options)[0].topology()
    with shop(orders="topic").test() as t:
        fill(t)
        app, view = made(REVENUE, version=2, **options)
        t.deploy(app)
        assert rows(view) == [("uk", 47), (None, 1)]


@pytest.mark.parametrize(
    ("sql", "expected"),
    [(BEST.replace("sum", "max"), [("uk", 30)]), (REVENUE, [("uk", 47), (None, 1)])],
)
def test_an_edit_is_one_line_of_the_plan_and_takes_a_rebuild(sql, expected):
    with made(BEST)[0].test() as t:
        fill(t)
        plan = plan_of(t, app := made(sql)[0])
        assert [x[:3] for x in plan.parts if "report" in x.name] == [
            ("report", "view", "recompute")
        ]
        [finding] = plan.findings
        assert finding.message.startswith("the query of view report has changed")
        assert plan.command == "flowlog app rebuild APP --table report"
        with pytest.raises(FlowlogError, match="view report has changed"):
            t.deploy(app)
        app, view = made(sql, version=2)
        t.deploy(app, tables=["report"])
        assert rows(view) == expected


@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        (BEST.replace("select", "-- Who buys most?\nSELECT\n "), ""),
        (BEST.replace("limit 1", "limit 2"), "report has changed"),
        (REVENUE, "report has changed"),
    ],
)
def test_dev_recomputes_an_edit_and_no_reformatting(sql, reason):
    old, new = made(BEST)[0], made(sql)[0]
    record, digests = (
        CodeRecord(StepDigests(old.topology()).parts),
        StepDigests(new.topology()).parts,
    )
    with old.test() as t:
        fill(t)
        assert Edit(new.topology(), digests, record, plan_of(t, new), {}, ()).reason == reason
