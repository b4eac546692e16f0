"""Each step that users call has an example in its docstring, and the example works."""

import inspect
import textwrap

import pytest

import flowlog as fl
from flowlog.streams.api.stream import StreamFunction, StreamLike
from flowlog.streams.api.table import TableFunction, WindowedTableFunction
from tools.docs.docstrings import examples

STEPS = {
    fl.App: "topic topics_matching source stream table join view cron aggregate global_table resource",
    fl.Stream: "to filter map repartition group_by by count merge to_table in_order distinct lag"
    " rolling count_windows",
    StreamFunction: "on_timer",
    fl.Table: "filter map group_by by index top",
    fl.WindowedTable: "to_table",
    TableFunction: "undo",
    WindowedTableFunction: "merge",
}
GET_NO_ORDERS = {"topic", "topics_matching", "source", "aggregate"}


def example_of(documented):
    [code] = examples(inspect.getdoc(documented))
    return textwrap.dedent(code)


@pytest.mark.parametrize(
    ("owner", "step"), [(owner, step) for owner, steps in STEPS.items() for step in steps.split()]
)
def test_the_example_of_a_step_gives_results(owner, step):
    code = example_of(getattr(owner, step))
    assert f".{step}" in code
    exec(example_of(fl.App), given := {"__name__": __name__})
    exec(code, names := dict(given))
    added = (one for name, one in names.items() if name not in given)
    results = [x for x in added if isinstance(x, StreamLike) and step not in GET_NO_ORDERS]
    for number, one in enumerate(results):
        one.to(f"result-{number}")
    with names["app"].test() as t:
        t.send(names["cities"], "Rome", key="ada")
        for amount in 150, 20:
            t.send(names["orders"], names["Order"]("ada", "tea", amount), key="ada")
        t.advance("2h")
        t.finish()
        assert all(t.read(f"result-{number}") for number in range(len(results)))
