"""Whenever an edit makes a fresh run give other rows, the plan has said so; and otherwise it has not."""

import ast
import importlib
import re
import sys
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import NamedTuple

import pytest

from flowlog.streams.topology.graph.walks import reachable
from flowlog.streams.topology.identity.step_digests import StepDigests
from flowlog.streams.topology.topology import all_steps
from tests.streams.simulation.test_stale_tables import plan_of

pytestmark = pytest.mark.thorough

PACKAGE = "edited_shop"
FILES = {path.name: path.read_text() for path in Path(__file__).with_name(PACKAGE).glob("*.py")}


class Edit(NamedTuple):
    file: str
    line: int
    text: str
    kind: str


class Deployed(NamedTuple):
    t: object
    rows: dict
    digests: dict


def edits():
    """For each whole number in the app, its file with that number raised."""
    for file, text in sorted(FILES.items()):
        lines = text.splitlines(keepends=True)
        for node in ast.walk(ast.parse(text)):
            if isinstance(node, ast.Constant) and type(node.value) is int:
                line = lines[node.lineno - 1]
                edited = f"{line[: node.col_offset]}{node.value + 1}{line[node.end_col_offset :]}"
                whole = "".join([*lines[: node.lineno - 1], edited, *lines[node.lineno :]])
                edit = Edit(file, node.lineno, whole, line.partition("# ")[2].strip())
                yield pytest.param(edit, id=f"{file}:{node.lineno}:{node.col_offset}")


@contextmanager
def loaded(folder, files):
    """The app's main module, imported anew from these files."""
    (folder / PACKAGE).mkdir()
    for name, text in files.items():
        (folder / PACKAGE / name).write_text(text)
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(folder)
        patch.setattr(
            "flowlog.streams.serdes.formats.public._numbers", count()
        )  # As in a new process.
        try:
            yield importlib.import_module(f"{PACKAGE}.main")
        finally:
            for name in [name for name in sys.modules if name.startswith(PACKAGE)]:
                del sys.modules[name]


def feed(t, shop):
    old_event = b'{"type": "PaidInEuros", "euros": 3}'
    t.send_raw("shop-accounts-events", old_event, key=b"ada", headers=[("flowlog.version", b"1")])
    for key, rate in ("rate-0", 2), ("rate-1", 3):
        t.send(shop.rates, rate, key=key)
    for limit in 7, 20, 21:
        t.send(shop.limits, limit, key="ada")
    t.send(shop.limits, 10, key="bob")
    t.send(shop.limits, 22, key="eve")
    t.send_raw("orders", b'{"customer": "ada", "cents": 1200}', key=b"ada")
    t.send_raw("reviews", b'{"stars": 3, "votes": 1}', key=b"ada")
    t.send_raw("numbers", b"7", key=b"ada", timestamp=0)
    t.send(shop.clocked, 5000, key="ada")
    for tick, second in (5, 0), (4, 4), (6, 2), (9, 6), (10, 6), (7, 20):
        t.send(shop.ticks, tick, key="ada", timestamp=second * 1000)
    t.execute(shop.accounts, "ada", shop.Pay(10))
    for price, _ in shop.app.topology().connectors[0].source._function(0):
        t.send("prices", price, key="ada")
    t.advance("90s")


def rows_of(t, app):
    """The stored rows of all tables."""
    topology, rows = app.topology(), {}
    for _, node in topology.tables():
        records = t.read_raw(topology.changelog_of(node))
        rows[node.name] = {record.key: record.value for record in records}
    return rows


@pytest.fixture(scope="module")
def deployed(tmp_path_factory):
    """The test driver of the unedited app, its rows, and its digests for `flowlog dev`."""
    with loaded(tmp_path_factory.mktemp("deployed"), FILES) as shop:
        digests = StepDigests(shop.app.topology()).parts
        driver = shop.app.test()
        t = driver.__enter__()
        feed(t, shop)
        rows = rows_of(t, shop.app)
    yield Deployed(t, rows, digests)
    driver.__exit__(None, None, None)


def tables_behind(app, stores):
    """The names of these stores, and of all steps that get their results or look them up."""
    steps = all_steps(app.topology())

    def readers(node):
        return [*node.children, *(step for step in steps if node in step.tables_read)]

    first = [node for _, node in app.topology().stores() if node.name in stores]
    return {node.name for node in reachable(first, readers)}


@pytest.mark.parametrize("edit", list(edits()))
def test_the_plan_names_each_table_that_an_edit_changes(deployed, edit, tmp_path):
    with loaded(tmp_path, FILES | {edit.file: edit.text}) as shop:
        digests = StepDigests(shop.app.topology()).parts
        plan = plan_of(deployed.t, shop.app)
        with shop.app.test() as t:
            feed(t, shop)
            rows = rows_of(t, shop.app)
    changed = {name for name in rows if rows[name] != deployed.rows[name]}
    if edit.kind == "unrelated":
        assert (changed, plan.findings) == (set(), [])
        return
    assert changed, "the input must reach this code"
    assert digests != deployed.digests
    if edit.kind == "undo":
        assert plan.findings == []
        return
    named = {finding.subject for finding in plan.findings}
    assert changed <= tables_behind(shop.app, named)
    assert {finding.recomputes for finding in plan.findings} == {edit.kind != "input"}
    if edit.kind != "input":
        assert {part.action for part in plan.parts if part.name in changed} <= {"recompute"}
    needless = [name for name in named if changed.isdisjoint(tables_behind(shop.app, [name]))]
    assert edit.kind == "any order" or set(needless) <= {"collect"}  # It might query the aggregate.


def without_comments_and_layout(text):
    return ast.unparse(ast.parse(text))


def with_docstrings(text):
    return re.sub(r"(?m)^( *)((?:async def|def|class) .*:\n)", r'\1\2\1    """New."""\n', text)


def with_other_local_names(text):
    return re.sub(r"(?<!-)\b(tick|order|extras)\b", r"a_\1", text)


@pytest.mark.parametrize("rewrite", [str, without_comments_and_layout, with_docstrings])
def test_comments_and_formatting_are_no_edit(deployed, rewrite, tmp_path):
    with loaded(tmp_path, {name: rewrite(text) for name, text in FILES.items()}) as shop:
        assert plan_of(deployed.t, shop.app).findings == []
        assert StepDigests(shop.app.topology()).parts == deployed.digests


def test_the_names_of_local_variables_are_no_edit(deployed, tmp_path):
    files = {name: with_other_local_names(text) for name, text in FILES.items()}
    with loaded(tmp_path, files) as shop:
        assert plan_of(deployed.t, shop.app).findings == []


@pytest.mark.parametrize("variable", ["SHIPPING", "TIP", "DEPOSIT"])
def test_the_environment_is_no_edit_for_the_plan(deployed, variable, tmp_path, monkeypatch):
    monkeypatch.setenv(f"EDITED_SHOP_{variable}", "50")
    with loaded(tmp_path, FILES) as shop:
        assert plan_of(deployed.t, shop.app).findings == []
        with shop.app.test() as t:
            feed(t, shop)
            assert rows_of(t, shop.app) != deployed.rows


def test_a_duration_from_the_environment_is_no_edit(deployed, tmp_path, monkeypatch):
    monkeypatch.setenv("EDITED_SHOP_TTL", "2h")
    with loaded(tmp_path, FILES) as shop:
        assert plan_of(deployed.t, shop.app).findings == []


def test_an_installed_app_has_the_code_of_its_checkout(deployed, tmp_path):
    edited = FILES | {"models.py": FILES["models.py"].replace("order.gross + 2", "order.gross")}
    for folder, files, stale in ("same", FILES, []), ("edited", edited, ["spent"]):
        (packages := tmp_path / folder / "site-packages").mkdir(parents=True)
        with loaded(packages, files) as shop:
            assert [finding.subject for finding in plan_of(deployed.t, shop.app).findings] == stale


NEW_COMMAND = """
@dataclass
class Refund:
    amount: int

@accounts.command
def refund(account: Account, command: Refund) -> Refund:
    return command

@accounts.event
def refunded(account: Account, event: Refund) -> Account:
    return Account(account.balance - event.amount)
"""
NEW_DISCOUNT = '@discount("bob")\ndef new(cents):\n    return 0\n\n\ndef scaled('
VALIDATOR = '    @field_validator("stars")\n    def _new(cls, stars):\n        return 0\n\n'


@pytest.mark.parametrize(
    ("file", "old", "new", "stale"),
    [
        pytest.param("models", "    LABEL", "    note: str = ''\n    LABEL", [], id="a field"),
        pytest.param("models", "    def label", "    def new(self): ...\n    def label", [], id="a method"),
        pytest.param("models", "PLAIN = 2", "PLAIN = 2\n    GOLD = 3", [], id="a member"),
        pytest.param("main", "count=fl.count(), ", "count=fl.count(), most=fl.max(lambda tick: tick), ", [], id="a column"),
        pytest.param("main", "raised = ", f"from dataclasses import dataclass\n{NEW_COMMAND}raised = ", [], id="a command"),
        pytest.param("main", "app.table(orders, name=\"priced\")", "unused = with_fee(9)\napp.table(orders, name=\"priced\")", [], id="a call of a factory"),
        pytest.param("models", '    @field_validator("votes")', f'{VALIDATOR}    @field_validator("votes")', ["stars"], id="a validator"),
        pytest.param("helpers", "def scaled(", NEW_DISCOUNT, ["helped-total"], id="a registered function"),
        pytest.param("helpers", "    def handle", "    def on_bob(self): return 1\n    def handle", ["dispatched"], id="a method for getattr"),
        pytest.param("models", "    LABEL", "    EXTRA = 0\n    LABEL", ["spent"], id="a constant that overrides"),
        pytest.param("main", "LOW as FLOOR", "UNUSED as FLOOR", ["helped-total"], id="another import"),
        pytest.param("helpers", "@tariff(5)\n", "", ["charged-total"], id="a class that is no longer registered"),
        pytest.param("helpers", "class Rule:", "@tariff(4)\nclass Zoo: ...\nclass Rule:", ["charged-total"], id="a registered class"),
        pytest.param("helpers", "class Check:", "class Day(Rule, level=4): ...\nclass Check:", ["charged-total"], id="a class that its base registers"),
        pytest.param("helpers", "def charges(", "class Small(Check): ...\ndef charges(", ["charged-total"], id="a subclass"),
        pytest.param("settings", "handling=3,", "handling=3, fee=1,", ["points"], id="a setting that had its default"),
        pytest.param("main", "total_of(helped,", "total_of(helped.filter(lambda n: n > 0),", ["helped-total"], id="a filter"),
        pytest.param("main", "@app.table(reviews)", "@app.table(reviews, init=lambda: 1)", ["stars"], id="an init"),
        pytest.param("main", "@app.table(reviews)", "@app.table(reviews, ttl='1h')", ["stars"], id="a ttl"),
        pytest.param("main", "ttl=helpers.TTL", "ttl='2h'", ["recent"], id="another ttl"),
    ],
)  # fmt: skip
def test_new_code_is_an_edit_only_if_earlier_records_would_reach_it(
    deployed, file, old, new, stale, tmp_path
):
    text = FILES[f"{file}.py"]
    assert old in text
    with loaded(tmp_path, FILES | {f"{file}.py": text.replace(old, new)}) as shop:
        assert [finding.subject for finding in plan_of(deployed.t, shop.app).findings] == stale


def test_a_renamed_class_is_no_edit_and_hides_none(deployed, tmp_path):
    renamed = {name: text.replace("Review", "Rating") for name, text in FILES.items()}
    edited = renamed | {"models.py": renamed["models.py"].replace("votes, 10", "votes, 5")}
    for folder, files, stale in ("same", renamed, []), ("edited", edited, ["stars"]):
        (tmp_path / folder).mkdir()
        with loaded(tmp_path / folder, files) as shop:
            assert [finding.subject for finding in plan_of(deployed.t, shop.app).findings] == stale
