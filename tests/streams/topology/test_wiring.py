"""The texts of the facts are stored in users' clusters. These are the ones that 0.3.0 writes."""

import pytest

from flowlog.streams.topology.graph import wiring as w

STORED = {
    w.Named("agg:n"): "agg:n",
    w.RowsOf("t"): "rows of t",
    w.Input("repartitioned"): "repartitioned input",
    w.OnSide("direct input", "left"): "direct input on the left",
    w.ExactRounding(): "the exact rounding of floats",
    w.Gathered(): "a place in the task of the gathered views",
    w.ViewSql("v", "0a1b"): "the SQL of view v with the plan 0a1b",
    w.EmitsEvery(): "emit=fl.every()",
    w.ClosesAfter("tumbling(1m)", "5s"): 'emit="close" and tumbling(1m) with a total grace of 5s',
    w.MapKeys("str"): "fl.StateMap keys of type str",
    w.Events(): "events",
    w.Erasable(): "erasable=True",
    w.JoinOption("within"): "within=",
    w.HeldToJoin(1, 2): "records held for 1 and 2 ms",
    w.VersionsOf("a, b"): "versions of a, b",
    w.JoinedTables("a", "b", "left"): 'a and b, how="left"',
    w.ForeignKey("id"): 'fk="id"',
    w.ForeignTable("b", "inner"): 'b, how="inner"',
    w.HeldToSort(7): "records held for 7 ms, to be sorted",
    w.IdsIn("id"): "ids in id",
    w.Lag(2): "lag(2)",
    w.OverAllTimes(): "all earlier times",
    w.OverDuration("1h"): "over=1h",
    w.OverRows("all"): "rows=all",
    w.CountWindows(4, 2): "windows of 4 records, every 2",
    w.RowJoin("semi"): 'how="semi"',
    w.RowJoinWithCondition("left"): 'how="left" and a condition',
    w.TopRows(3, "least"): "3 rows, among equals the least key first",
    w.TopRowsWithRanks(3, "greatest"): "3 rows and ranks, among equals the greatest key first",
    w.RankingBy("'n'"): "a ranking by 'n'",
    w.GrowingInput(): "input that only grows",
    w.MergeInput("t", 1, "m"): "t as input 1 of m",
    w.DropsEmpty(True): "drop_empty=True",
    w.SortedList("low"): "a sorted list for low",
}


@pytest.mark.parametrize(("fact", "text"), STORED.items(), ids=STORED.values())
def test_a_fact_keeps_its_text_and_is_read_back_from_it(fact, text):
    assert fact.text == text
    assert fact.fields_in(text) == {name: str(value) for name, value in vars(fact).items()}


def test_no_kind_of_fact_is_left_out_here():
    kinds = {one for one in w.Fact.__subclasses__() if one.__module__ == w.__name__}
    assert kinds == {type(fact) for fact in STORED}


def test_only_the_facts_of_their_kinds_are_delays_or_name_a_view():
    delays = {type(fact) for fact, text in STORED.items() if w.is_delay(text)}
    assert delays == {w.ClosesAfter, w.HeldToJoin, w.HeldToSort}
    assert [view for text in STORED.values() if (view := w.view_in(text))] == ["v"]
