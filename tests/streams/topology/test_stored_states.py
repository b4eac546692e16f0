from __future__ import annotations

from typing import Any

import pytest

import flowlog as fl
from flowlog.streams.errors import StateError
from flowlog.streams.topology.graph.nodes import FoldNode, StatefulNode


def table_of(**columns: Any) -> FoldNode:
    app = fl.App("shop")
    clicks = app.topic("clicks", value=dict[str, int])
    app.table(clicks, name="times", agg=fl.agg(**columns))
    [(_, node)] = app.topology().tables()
    assert isinstance(node, FoldNode)
    return node


def test_columns_that_are_new_are_told_from_those_that_a_state_has() -> None:
    before = table_of(n=fl.count(), most=fl.max("ms"))
    state = before.state_serde.encode(before.state_serde.type())
    assert before.columns_not_in(state) == []
    assert table_of(n=fl.count()).columns_not_in(state) == []
    assert table_of(n=fl.count(), total=fl.sum("ms")).columns_not_in(state) == ["sum ms"]


def test_a_step_with_a_state_of_its_own_has_no_columns() -> None:
    app = fl.App("shop")

    @app.stream(app.topic("clicks", value=str))
    def newest(click: str, state: fl.State[int]) -> str:
        return click

    [(_, node)] = app.topology().stores()
    assert isinstance(node, StatefulNode)
    assert node.columns_not_in(b"7") == []


def test_a_state_of_another_type_is_an_error_that_names_table_and_way_out() -> None:
    app = fl.App("shop")
    app.topic("clicks", value=str).count(name="counts")
    [(_, node)] = app.topology().tables()
    assert isinstance(node, FoldNode)
    with pytest.raises(
        StateError, match="table counts holds a state that is not of type int"
    ) as caught:
        node.stored_serde("shop").decode(b'"seven"')
    assert caught.value.try_command.startswith("flowlog app rebuild APP --table ")
