"""The decorators' types, as `mypy --strict` sees them in a user's program."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Any, get_args

import pytest
from mypy import api

import flowlog as fl

HERE = Path(__file__).parent

PROGRAMS = [
    *(HERE.parents[1] / "examples").glob("*.py"),
    HERE.parents[1] / "examples/enrich_orders/enrich.py",
    *HERE.glob("typed_*.py"),
]
MISTAKES = """
import flowlog as fl
app = fl.App("wrong")
names = app.topic("names", value=str)
numbers = app.topic("numbers", value=int)

@app.stream(names)
def wrong_argument(name: int) -> int:
    return name

@app.stream(names)
def right(name: str) -> str:
    return name

right.to(numbers)
right.group_by(lambda name: name.nothing, name="x")

@app.table(names)
def wrong_fold(state: int, name: str) -> str:
    return name
"""


@pytest.fixture(scope="module")
def mypy_cache() -> Path:
    """Kept between runs: mypy then checks only the modules that changed."""
    return HERE.parents[1] / ".mypy_cache" / "user-programs"


def check(cache: Path, *paths: Path) -> str:
    output, errors, _ = api.run(
        [
            "--strict",
            "--follow-imports=silent",
            f"--cache-dir={cache}",
            "--config-file",
            os.fspath(HERE.parents[1] / "pyproject.toml"),
            *map(os.fspath, paths),
        ]
    )
    assert errors == ""
    return output


@pytest.mark.thorough
def test_what_a_user_writes_has_precise_types(mypy_cache: Path) -> None:
    output = check(mypy_cache, *PROGRAMS)
    assert output.startswith("Success"), output


@pytest.mark.thorough
def test_mistakes_are_found_before_anything_runs(mypy_cache: Path, tmp_path: Path) -> None:
    program = tmp_path / "wrong.py"
    program.write_text(MISTAKES)
    output = check(mypy_cache, program)
    lines = {int(line.split(":")[1]) for line in output.splitlines() if ": error:" in line}
    text = MISTAKES.splitlines()
    found = {text[number - 1].strip() for number in lines}
    assert {"@app.stream(names)", "right.to(numbers)", "@app.table(names)"} <= found
    assert any("name.nothing" in line for line in found)


@dataclass
class Add:
    amount: int


def test_annotations_with_and_without_the_optional_types_work_at_run_time() -> None:
    app = fl.App("annotated")
    sums = app.aggregate("sums", state=int)

    @sums.command
    def add(total: int, command: Add) -> Add:
        return command

    @sums.event
    def added(total: int, event: Add) -> int:
        return total + event.amount

    @app.stream(sums.events, to="keys")
    def keys(event: Add, ctx: fl.Ctx[str]) -> str:
        return ctx.key

    @app.table(sums.events)
    def last_key(key: str, event: Add, ctx: fl.Ctx[str] | None = None) -> str:
        return ctx.key

    with app.test() as t:
        t.execute(sums, "ada", Add(1))
        assert [record.value for record in t.read("keys")] == [t.table(last_key)["ada"]] == ["ada"]
    assert get_args(fl.Aggregate[str, int]) == (str, int, Any, Any)
    assert get_args(fl.Aggregate[str, int, Add, Add]) == (str, int, Add, Add)
