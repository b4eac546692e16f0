"""Annotations whose imports are under `if TYPE_CHECKING:` give the results of plain imports."""

import importlib
import shutil
import subprocess
import sys
from decimal import Decimal
from pathlib import Path
from textwrap import dedent

import pytest

from flowlog.errors import FlowlogError
from flowlog.running.shipping import pack_app

HEAD = """
from __future__ import annotations
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Any, Optional
import msgspec
import flowlog
if TYPE_CHECKING:
    import xml.dom.minidom
    from collections.abc import Iterable, Sequence
    from decimal import Decimal
    from _typeshed import Stub
    import flowlog as fl
    MaybeNumber = Decimal | int | None
app = flowlog.App("shop")
numbers, out = app.topic("in", value=int), app.topic("out", value=Any)
"""


@pytest.fixture
def load(tmp_path, monkeypatch):
    """A function that imports `HEAD` and more text as a module."""
    monkeypatch.syspath_prepend(tmp_path)

    def load(text):
        (tmp_path / "linted.py").write_text(HEAD + dedent(text))
        return importlib.import_module("linted")

    yield load
    sys.modules.pop("linted", None)


def results(module, *values):
    with module.app.test() as test:
        for value in values:
            test.send("in", value, key="a")
        assert not test.dead_letters()
        return [record.value for record in test.read("out")]


def run(*arguments, folder):
    done = subprocess.run([sys.executable, *arguments], cwd=folder, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.mark.thorough
def test_an_app_with_every_decorator_gives_the_same_results_after_ruff(tmp_path):
    shop = shutil.copytree(Path(__file__).with_name("linted_shop"), tmp_path / "shop")
    plain = run("-m", "shop", folder=tmp_path)
    fix = "--isolated", "--select", "TC", "--fix", "--unsafe-fixes"
    strict = "--config", "lint.flake8-type-checking.strict = true"
    run("-m", "ruff", "check", *fix, *strict, "shop", folder=tmp_path)
    for file, line in [
        ("steps.py", "import flowlog as fl"),
        ("steps.py", "from collections.abc import Iterable"),
        ("steps.py", "from .models import Customer"),
        ("models.py", "from datetime import datetime"),
        ("models.py", "from .parts import Line"),
        ("parts.py", "from decimal import Decimal"),
    ]:
        assert f"\n    {line}" in (shop / file).read_text()
    assert "a is gone" in plain
    assert run("-m", "shop", folder=tmp_path) == plain


@pytest.mark.parametrize(
    "taken", ["Stub | None", "Optional[Stub]", "'Stub[int] | None'", "MaybeNumber", "int[3] | None"]
)
def test_what_is_around_a_name_that_cannot_be_imported_still_counts(load, taken):
    module = load(f"""
        @app.stream(numbers, to=out)
        def twice(number: {taken}, ctx: fl.Ctx) -> Iterable[Stub]:
            return [ctx.key, number or "deleted"]
    """)
    assert results(module, 1, None) == ["a", 1, "a", "deleted"]


def test_a_class_that_is_local_to_another_function_hides_no_other_annotation(load):
    module = load("""
        def make():
            class Local: ...
            def step(number: Local | None) -> int:
                return number or -1
            return step
        numbers.map(make()).to(out)
    """)
    assert results(module, 1, None) == [1, -1]


def test_only_the_imports_that_annotations_need_are_run(load):
    module = load("""
        import xml
        @app.stream(numbers)
        def step(number: int) -> xml.dom.minidom.Text: return number
    """)
    assert module.step._node.function.result_type is module.xml.dom.minidom.Text
    assert not hasattr(module, "Decimal")


def test_a_circular_import_is_tolerated_and_its_module_runs_later(load, tmp_path):
    (tmp_path / "later.py").write_text("from linted import last\nclass Row: ...")
    module = load("""
        if TYPE_CHECKING:
            from later import Row
        @app.stream(numbers, to=out)
        def step(number: Row | None) -> int:
            return number or -1
        last = 1
        import later
    """)
    del sys.modules["later"]
    assert results(module, None) == [-1]


def test_a_resource_is_found_by_the_name_of_a_class_that_cannot_be_imported(load):
    module = load("""
        @app.resource
        def factor() -> Stub:
            return 3
        @app.stream(numbers, to=out)
        def step(number: int, by: fl.Resource[Stub]) -> int:
            return number * by
    """)
    assert results(module, 2) == [6]


NEEDS_THE_CLASS = {
    "topic by name": "@app.stream('other')\ndef step(value: Stub) -> None: ...",
    "output by name": "@app.stream(numbers, to='other')\ndef step(n: int) -> Stub: return n",
    "state": "@app.stream(numbers)\ndef step(n: int, state: fl.State[list[Stub]]) -> None: ...",
    "fold": "@app.table(numbers)\ndef fold(state: Stub, n: int) -> Stub: return state",
    "key": "def key(n: int) -> Stub: return object()\nnumbers.by(key)",
    "stored result": "def f(n: int) -> Stub: return object()\nnumbers.map(f).to_table(name='t')",
    "column": "def f(n: int) -> Stub: return object()\n"
    "app.table(numbers, name='t', agg=flowlog.sum(f))",
    "field": "@dataclass\nclass Row:\n  it: Stub\napp.topic('rows', value=Row)",
    "struct field": "class Row(msgspec.Struct):\n  it: Stub\napp.topic('rows', value=Row)",
    "command": "@dataclass\nclass Row:\n  n: int = 0\n"
    "@app.aggregate('rows', state=Row).command\ndef do(row: Row, command: Stub) -> None: ...",
    "source": "@app.source('rows')\ndef rows(at: int) -> Iterable[tuple[Stub, int]]: yield 1, 1",
}


@pytest.mark.parametrize("case", NEEDS_THE_CLASS)
def test_a_class_that_is_needed_to_decode_is_named_with_the_cure(load, case):
    with pytest.raises(FlowlogError, match="Stub") as refused:
        load(NEEDS_THE_CLASS[case])
    assert refused.value.hint.startswith("import Stub outside `if TYPE_CHECKING:`")


def test_the_error_says_why_the_import_fails(load):
    with pytest.raises(
        FlowlogError, match="`from _typeshed import Stub` fails with ModuleNotFound"
    ):
        load(NEEDS_THE_CLASS["fold"])


RAN_WITHOUT_ANNOTATIONS = {
    "another type": ("@app.stream(numbers, to=out)\ndef f(n: Decimal) -> Any: return n", 1),
    "a list from map": ("def f(n: int) -> Iterable[int]: return [n]\nnumbers.map(f).to(out)", [1]),
    "a batch as a sequence": (
        "@app.stream(numbers, to=out, batch=2)\ndef f(ns: Sequence[int]) -> list[int]: return [*ns]",
        1,
    ),
    "an output of another type": (
        "@app.stream(numbers, to=app.topic('ints', value=int))\n"
        "def f(n: int) -> Decimal | int: return n\nf.to(out)",
        1,
    ),
}


@pytest.mark.parametrize("case", RAN_WITHOUT_ANNOTATIONS)
def test_an_annotation_that_earlier_releases_did_not_read_only_warns(load, case, caplog):
    text, result = RAN_WITHOUT_ANNOTATIONS[case]
    assert results(load(text), 1) == [result]
    assert [record.levelname for record in caplog.records if " f " in f" {record.message}"] == [
        "WARNING"
    ]


def test_a_later_step_may_take_a_narrower_type_than_earlier_releases_knew_of(load):
    module = load("""
        def wide(number: int) -> Decimal | int:
            return number
        def narrow(number: int) -> int:
            return number + 1
        numbers.map(wide).map(narrow).to(out)
    """)
    assert results(module, 1) == [2]


def test_plain_annotations_are_still_checked_beside_imports_for_type_checkers(load):
    with pytest.raises(FlowlogError, match="takes number: str and gets int"):
        load("@app.stream(numbers)\ndef step(number: str) -> None: ...")


def test_another_process_decodes_the_classes_of_an_app_that_it_is_sent(load, tmp_path):
    module = load("""
        class Row(msgspec.Struct):
            price: Decimal
        app.topic("rows", value=Row)
    """)
    (tmp_path / "packed").write_bytes(pack_app(module.app))
    program = """
from flowlog.running.shipping import unpack_app
topic = unpack_app(open("packed", "rb").read()).topics["rows"]
print(repr(topic.value_serde.decode(b'{"price": "1.5"}').price))"""
    assert run("-c", program, folder=tmp_path).strip() == repr(Decimal("1.5"))


def test_the_running_script_is_not_imported_again(tmp_path):
    step = "if TYPE_CHECKING:\n  from main import Row\n@app.stream(numbers)\ndef f(n: Row): ..."
    (tmp_path / "linted.py").write_text(HEAD + step)
    (tmp_path / "main.py").write_text("print('runs')\nclass Row: ...\nimport linted")
    assert run("main.py", folder=tmp_path) == "runs\n"
