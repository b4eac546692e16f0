"""Habits of the product's code that ruff has no rule for."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

PRODUCT = Path(__file__).parents[1] / "flowlog"
_MAY_HAVE_TARGETS = re.compile(r"^ *[^\s#,=]+, [^=\n]* = (?:.*,|\($)|^ *\) = ", re.MULTILINE)
"""Spares most files the parser."""


def joint_assignments(source: str) -> Iterator[int]:
    """The lines like `a, b = x, y`, except for swaps and those below `# At once: <the reason>`."""
    if not _MAY_HAVE_TARGETS.search(source):
        return
    lines = ["", *source.split("\n")]
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Assign([ast.Tuple(targets)], ast.Tuple(values)):
                unpacks = any(isinstance(part, ast.Starred) for part in targets + values)
                swaps = sorted(map(ast.unparse, targets)) == sorted(map(ast.unparse, values))
                has_reason = lines[node.lineno - 1].lstrip().startswith("# At once: ")
                if not (unpacks or swaps or has_reason):
                    yield node.lineno


def test_one_statement_assigns_one_thing() -> None:
    found = [
        f"{path.relative_to(PRODUCT.parent)}:{line}"
        for path in sorted(PRODUCT.rglob("*.py"))
        for line in joint_assignments(path.read_text(encoding="utf-8"))
    ]
    assert not found, "write a line for each, or `# At once: <the reason>` above"


@pytest.mark.parametrize(
    ("source", "lines"),
    [
        pytest.param("a, b = 1, 2", [1], id="two values"),
        pytest.param("a.b, c = (\n    1,\n    2,\n)", [1], id="over several lines"),
        pytest.param("a[1, 2], b = 1, 2", [1], id="an item"),
        pytest.param("taken, a.items = a.items, []", [1], id="a take has an order that works"),
        pytest.param("a, b = b, a", [], id="a swap"),
        pytest.param("a, b = divmod(1, 2)", [], id="a result"),
        pytest.param("a, b = *rest, 1", [], id="unpacking"),
        pytest.param("# At once: threads read them.\na.b, a.c = f(), g()", [], id="a reason"),
    ],
)
def test_joint_assignments_are_told_from_swaps_and_unpacking(source: str, lines: list[int]) -> None:
    assert list(joint_assignments(source)) == lines


_EARLIER_RELEASE = re.compile(
    r"\b0\.[1-6]\.0\b|f987fd9|b95a1ce7|02b56778|2c315a43|c0eaebdb|591d001a|ebe4f5be|208a340d"
    r"|\b(?:early|earlier|older|old|first|previous|some)\s+(?:releases?|flowlog)\b(?! of Sarama)"
    r"|\breleases\s+(?:up to|before)\b|\bformat 1\b|is_legacy|warn_deprecated",
    re.IGNORECASE,
)
MAY_NAME_RELEASES = {
    # The recorded facts
    "base/data_paths.py",
    "broker/raft/derived_id.py",
    "io/writing/target_rules.py",
    "streams/control/startup/key_spelling.py",
    "streams/control/startup/view_rounding.py",
    "streams/runtime/results/event_causes.py",
    "streams/serdes/first_keys.py",
    "streams/topology/placement.py",
    # The errors of a migration
    "error_catalogue/codes.toml",
    "streams/migration_errors.py",
}


def test_only_migrations_and_recorded_facts_speak_of_earlier_releases() -> None:
    files = (path for kind in ("py", "c", "h", "js", "toml") for path in PRODUCT.rglob(f"*.{kind}"))
    found = {
        str(path.relative_to(PRODUCT))
        for path in files
        if {"migrations", "vendor"}.isdisjoint(path.relative_to(PRODUCT).parts[:-1])
        and _EARLIER_RELEASE.search(path.read_text(encoding="utf-8"))
    }
    assert found == MAY_NAME_RELEASES
