"""A reset loses the most, so advice names it after every other remedy."""

import ast
import re
import tomllib
from pathlib import Path

import pytest

import flowlog
from flowlog.streams.refusals import RESET

ROOT = Path(flowlog.__file__).parent
ADVICE = re.compile(r"[Rr]eset the app|flowlog app reset|\{RESET\}")
EARLIER_REMEDY = re.compile(r"[.;] |, or ")
LATER_REMEDY = re.compile(r"\. |; |, or ")
NO_OTHER_REMEDY = {
    "to drop those rows,": "a table keeps the rows of a deleted topic",
    "has no offsets and reads": "it names a reset as a cause",
}


def texts():
    """Each string of the source that is more than a command, and each remedy of the catalogue."""
    for path in sorted(ROOT.rglob("*.py")):
        if ADVICE.search(source := path.read_text()):
            nodes = list(ast.walk(ast.parse(source)))
            skipped = {id(x.value) for x in nodes if isinstance(x, ast.Expr)}
            skipped |= {id(y) for x in nodes if isinstance(x, ast.JoinedStr) for y in x.values}
            for node in (one for one in nodes if id(one) not in skipped):
                if isinstance(node, ast.JoinedStr):
                    yield "".join(
                        x.value if isinstance(x, ast.Constant) else f"{{{ast.unparse(x.value)}}}"
                        for x in node.values
                    )
                elif isinstance(node, ast.Constant) and isinstance(node.value, str):
                    yield node.value
    for group in tomllib.loads((ROOT / "error_catalogue/codes.toml").read_text()).values():
        yield from (one.get("remedy", "") for one in group.values() if isinstance(one, dict))


def puts_reset_last(text):
    found = ADVICE.search(text)
    before, after = text[: found.start()], text[found.end() :]
    return bool(EARLIER_REMEDY.search(before)) and not LATER_REMEDY.search(after)


def test_every_hint_that_advises_a_reset_has_it_last():
    advice = [x for x in texts() if ADVICE.search(x) and not x.startswith("flowlog app reset")]
    assert len(advice) > 30
    advice.remove(RESET)
    others = [one for one in advice if not puts_reset_last(one)]
    assert [one for one in others if not any(x in one for x in NO_OTHER_REMEDY)] == []
    assert [x for x in NO_OTHER_REMEDY if not any(x in one for one in others)] == []


@pytest.mark.parametrize(
    "hint", ["reset the app", "reset the app; or rename it", "undo it; or reset the app. Or wait"]
)
def test_the_guard_notices_a_reset_that_is_not_last(hint):
    assert not puts_reset_last(hint)
