"""The manual still has the sections and sentences that the drill follows. Only a release runs the drill."""

import ast

from tests.docs.blocks import DOCS, ROOT
from tests.drill.guide import GuideSection


def texts_passed_to(tree, *functions):
    """The arguments of each call whose arguments are all plain text."""
    for node in ast.walk(tree):
        is_call = isinstance(node, ast.Call) and ast.unparse(node.func) in functions
        if is_call and all(isinstance(argument, ast.Constant) for argument in node.args):
            yield [argument.value for argument in node.args]


def text_of(*pages):
    return " ".join(word for page in pages for word in (DOCS / f"{page}.md").read_text().split())


def test_the_manual_has_what_the_drill_quotes():
    quoted = []
    for path in (ROOT / "tests/drill").glob("*.py"):
        for step in ast.parse(path.read_text()).body:
            sections = list(texts_passed_to(step, "following", "GuideSection"))
            for page, heading in sections:
                GuideSection(page, heading)
            pages = [page for page, _ in sections]
            quoted += [(pages, words) for [words] in texts_passed_to(step, "guide.says") if pages]
            quoted += [([page], words) for page, words in texts_passed_to(step, "says")]
    assert len(quoted) > 20
    assert [(pages, words) for pages, words in quoted if words not in text_of(*pages)] == []
