"""Steps that were written when a total had no row before its first input."""

import pytest

import flowlog as fl
from flowlog.streams.errors import ProcessingError
from tests.views.shop import Order, shop

TOTAL = "select count(*) as n, sum(total) as s from orders"


def mean(row: dict) -> float:
    return row["s"] / row["n"]


def dict_of(row: dict) -> dict:
    return row


def as_pair(row: dict) -> list:
    return [row["s"], row["n"]]


def quotient(pair: list) -> float:
    return pair[0] / pair[1]


async def awaited_mean(row: dict) -> float:
    return mean(row)


def means(rows: fl.Batch[dict]) -> list[float]:
    return [mean(row) for row in rows]


def highest_mean(highest: float, row: dict) -> float:
    return max(highest, mean(row))


def mean_of_two(left: dict, right: dict) -> float:
    return left["s"] / right["n"]


READERS = {
    "step": lambda app, total: app.stream(total)(mean),
    "second step": lambda app, total: app.stream(app.stream(total)(as_pair))(quotient),
    "after by": lambda app, total: (
        app.stream(total)(as_pair)
        .by(lambda pair: "k", name="keyed")
        .to_table(name="pairs")
        .map(quotient)
    ),
    "async": lambda app, total: app.stream(total)(awaited_mean),
    "batch": lambda app, total: app.stream(total, batch=5)(means),
    "map": lambda app, total: total.map(mean),
    "fold": lambda app, total: app.table(app.stream(total)(dict_of), init=float)(highest_mean),
    "join": lambda app, total: app.join(total, app.view("other", TOTAL))(mean_of_two),
}


@pytest.mark.parametrize("reader", READERS)
def test_a_step_that_divides_by_the_count_runs_and_the_view_keeps_its_row(reader, caplog):
    app = shop()
    total = app.view("report", TOTAL)
    READERS[reader](app, total).to("out")
    with app.test(partitions=2) as t:
        assert dict(t.table(total).items()) == {"all": {"n": 0, "s": None}}
        assert t.read("out") == []
        assert "until a total has input" in caplog.text
        t.send("orders", Order("ada", 30), key="o1")
        assert t.read("out")[-1].value == 30


@pytest.mark.parametrize("is_mapped", [False, True])
def test_a_record_finds_no_row_in_a_total_that_cannot_be_divided_yet(is_mapped):
    app = shop()
    total = app.view("report", TOTAL)
    prices = app.topic("prices", key=str, value=int)

    @app.join(prices, total.map(mean) if is_mapped else total, to="out")
    def share(price: int, row) -> float:
        return price / (row if is_mapped else mean(row))

    with app.test() as t:
        t.send("prices", 3, key="all")
        t.send("orders", Order("ada", 30), key="o1")
        t.send("prices", 15, key="all")
        assert [record.value for record in t.read("out")] == [0.5]


def test_a_left_join_of_tables_goes_on_without_the_total():
    app = shop()

    @app.join(app.table("goals", key=str, value=int), app.view("report", TOTAL), how="left")
    def gap(goal: int, row: dict | None) -> float:
        return goal - (mean(row) if row else 0.0)

    with app.test() as t:
        t.send("goals", 50, key="all")
        assert dict(t.table(gap).items()) == {"all": 50}


def test_a_step_that_takes_the_total_of_no_rows_gets_it():
    app = shop()
    app.stream(app.view("report", TOTAL), to="out")(as_pair)
    with app.test() as t:
        assert [record.value for record in t.read("out")] == [[None, 0]]


@pytest.mark.parametrize("time_ms", [1, 5000])
@pytest.mark.parametrize("is_mapped", [False, True])
def test_a_failure_on_a_total_with_input_still_stops_the_app(is_mapped, time_ms):
    def inverse(row: dict) -> float:
        return row["n"] / row["s"]

    app = shop()
    total = app.view("report", TOTAL)
    (total.map(inverse) if is_mapped else app.stream(total)(inverse)).to("out")
    with app.test() as t, pytest.raises(ProcessingError, match="ZeroDivisionError"):
        t.send("orders", Order("ada", 0), key="o1", timestamp=time_ms)
