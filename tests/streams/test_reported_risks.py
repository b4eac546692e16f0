"""Results that may be wrong without any error get a warning or count as a loss. Healthy apps get neither."""

from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal

import pytest

import flowlog as fl
from flowlog.streams.control.checks.topics import prepare_topics
from flowlog.streams.control.planning import rebuild_plan
from flowlog.streams.control.startup.starting import check_start
from flowlog.streams.key_warnings import JoinKeys
from flowlog.streams.losses import noted_losses
from flowlog.streams.runtime.tasks.copartitioning import PlacementCheck
from tests.streams.control.bench import Bench

YEAR_MS = 365 * 86_400_000


@pytest.fixture
def losses():
    """A function that gives the kinds of loss since the test began."""
    before = noted_losses()
    return lambda: set(noted_losses() - before)


def counting(**output_options):
    app = fl.App("app")
    counts = app.topic("in", value=int).count(name="counts")
    counts.to(app.topic("out", value=int, **output_options))
    return app


@pytest.mark.parametrize(("partition", "expected"), [(0, set()), (1, {"keys"})])
def test_a_key_in_two_partitions_is_a_loss(losses, partition, expected):
    admin = Bench()
    admin.write("in", b"k")
    check = PlacementCheck(counting().topology(), {"in": 2})
    check.sample("in", 0, admin.cluster.read("in"))
    check.sample("in", partition, admin.cluster.read("in"))
    assert losses() == expected


@pytest.mark.parametrize(
    ("left", "right", "expected"),
    [
        pytest.param(b"7", b'{"id": 7}', {"keys"}, id="wrapped"),
        pytest.param(b"ab" * 16, b"AB" * 16, {"keys"}, id="a UUID in capitals"),
        pytest.param(b"a", b"A", set(), id="texts that may be two keys"),
        pytest.param(b"7", b"7", set(), id="equal"),
    ],
)
def test_a_join_of_one_key_in_two_spellings_is_a_loss(losses, left, right, expected):
    keys = JoinKeys("join", "left", "right")
    keys.add(0, [left])
    keys.add(1, [right])
    assert losses() == expected


@pytest.mark.parametrize("options", [{}, {"late": "late"}, {"on_error": fl.dlq()}])
def test_a_record_that_is_far_ahead_is_a_loss_unless_it_is_kept(losses, options):
    app = fl.App("app")

    @app.table(app.topic("in", value=int), window=fl.tumbling("1m"), **options)
    def total(total: int, number: int) -> int:
        return total + number

    with app.test(partitions=1) as t:
        t.send("in", 1, key="k")
        t.send("in", 1, key="k", timestamp=200 * YEAR_MS)
    assert losses() == (set() if options else {"ahead"})


def test_offsets_that_another_program_has_set_are_a_loss(losses):
    app = fl.App("app")
    app.topic("in", value=int).to("out")
    admin = Bench()
    topology = admin.run(app, offset=1)
    admin.write("in", b"a", b"b")
    check_start(admin, topology)
    assert not losses()
    admin.commit("in", 2, metadata="")
    check_start(admin, topology)
    assert losses() == {"offsets"}


NOON = datetime.fromisoformat("2026-01-01T12:00Z")


@pytest.mark.parametrize(
    ("key_type", "first", "other", "equal"),
    [
        (Decimal, Decimal("10.5"), Decimal("10.51"), Decimal("10.50")),
        (datetime, NOON, NOON.replace(hour=13), datetime.fromisoformat("2026-01-01T13:00+01:00")),
        (tuple[str, Decimal], ("a", Decimal(1)), ("b", Decimal("1.0")), ("a", Decimal("1.0"))),
    ],
)
def test_a_grouping_by_equal_values_in_two_spellings_is_a_loss(
    losses, key_type, first, other, equal
):
    @dataclass
    class Sale:
        group: key_type

    app = fl.App("app")
    app.topic("in", value=Sale).by("group").count(name="counts")
    with app.test() as t:
        for group in first, other, first:
            t.send("in", Sale(group))
        assert not losses()
        t.send("in", Sale(equal))
    assert losses() == {"keys"}


@pytest.mark.parametrize("exists", [False, True])
def test_only_a_new_dead_letter_topic_is_made_to_keep_its_letters(exists):
    app = fl.App("app", on_error=fl.dlq())
    app.topic("in", value=int).filter(bool).to("out")
    admin = Bench()
    if exists:
        admin.cluster.create_topic("app-dlq", 1)
        admin.alter_topic("app-dlq", {"retention.ms": "5"})
    prepare_topics(admin, app.topology(), partitions=1)
    assert admin.topic_settings("app-dlq")["retention.ms"] == ("5" if exists else "-1")


@pytest.mark.parametrize("start_offset", [0, 1])
def test_only_the_first_start_warns_of_input_that_has_expired(start_offset, caplog):
    admin = Bench()
    admin.write("in", b"a", b"b")
    admin.trim("in", start_offset)
    check_start(admin, counting().topology())
    check_start(admin, admin.run(counting(), offset=2))
    assert caplog.text.count("the first records of in were deleted") == start_offset


@dataclass
class Line:
    unit_price: int = 0


@dataclass
class Order:
    discount_cents: int = 0
    address1: str = ""
    lines: list[Line] = field(default_factory=list)


@pytest.mark.parametrize(
    ("value", "is_warned"),
    [
        (b'{"discountCents": 5}', True),
        (b'{"discuont_cents": 5}', True),
        (b'{"lines": [{"UnitPrice": 5}]}', True),
        (b'{"discount_cents": 5, "discountCents": 5}', False),
        (b'{"discount_code": "x", "address2": "y"}', False),
        (b"not JSON", False),
    ],
)
def test_a_misspelled_optional_field_gets_one_warning(value, is_warned, caplog):
    app = fl.App("app")
    app.topic("in", value=Order).filter(bool).to("out")
    admin = Bench()
    admin.write("in", b"a", b"b", value=value)
    check = PlacementCheck(app.topology(), {"in": 1})
    for _ in range(2):
        check.sample("in", 0, admin.cluster.read("in"))
    assert caplog.text.count("gets its default") == is_warned


def pricing(version=1, **join_options):
    app = fl.App("app", version=version)

    @app.join(app.topic("in", value=int), app.table("prices", value=int), **join_options)
    def priced(count: int, price: int) -> int:
        return count * price

    priced.to_table(name="revenue")
    return app


@pytest.mark.parametrize(("row_ms", "expected"), [(1_000, {"joined_rows"}), (9_000, set())])
def test_a_record_that_was_dropped_before_its_older_row_came_is_a_loss(losses, row_ms, expected):
    with pricing().test(partitions=1) as t:
        t.send("in", 1, key="a", timestamp=5_000)
        t.send("prices", 2, key="b", timestamp=1_000)
        assert not losses()
        t.send("prices", 2, key="a", timestamp=row_ms)
    assert losses() == expected


@pytest.fixture
def plans(monkeypatch):
    """The plans of the test's rebuilds."""
    plans = []
    plan_class = rebuild_plan.RebuildPlan

    def noted_plan(*fields):
        plans.append(plan_class(*fields))
        return plans[-1]

    monkeypatch.setattr(rebuild_plan, "RebuildPlan", noted_plan)
    return plans


@pytest.mark.parametrize("late", [None, "late-clicks"])
def test_the_plan_of_a_rebuild_says_that_late_records_may_count(late, plans):
    def counting_hours(version, grace):
        app = fl.App("app", version=version)
        window = fl.tumbling("1h", grace=grace, retention="90d")
        app.topic("in", value=int).count(name="hours", window=window, late=late).to("out")
        return app

    with counting_hours(1, "1m").test(partitions=1) as t:
        for hour in 1, 5, 1:
            t.send("in", 1, key="a", timestamp=hour * 3_600_000)
        t.deploy(counting_hours(2, "1d"))
    notes = "\n".join(plans[-1].notes)
    assert ("late for hours may count now, although they stay in late-clicks" in notes) == bool(
        late
    )
    assert "those of the last 90d are corrected" in notes


@pytest.mark.parametrize("options", [{}, {"history": "1d"}])
def test_the_plan_of_a_rebuild_names_the_joins_that_get_todays_rows(options, plans):
    with pricing(**options).test(partitions=1) as t:
        t.send("prices", 2, key="a")
        t.send("in", 1, key="a")
        t.deploy(pricing(2, **options))
    assert any("today's rows of prices" in note for note in plans[-1].notes) == (not options)
