"""The catalogue explains exactly the codes that the source can raise."""

import ast
import re
from pathlib import Path

import pytest

import flowlog
from flowlog import error_catalogue
from flowlog.cli.diagnose.errors import is_kafka_code

CODE = re.compile(r"[A-Z][A-Z_]+")
PASSED_ON = {
    "error.code",
    "reply.code",
    "finding.code",
    "code_of(error)",
    "error.name.upper()",
    "fields.get('code')",
    "_CODES.get(name, name)",
    "code",
}
"""Expressions whose code was made elsewhere: by another error, or by Kafka."""


def raised_codes(sources):
    """The codes of all errors in these modules; fails on one that cannot be read from the syntax."""
    trees = [ast.parse(text) for text in sources if re.search(r"code=|_lines\(|[A-Z]\"\n", text)]
    modules = [list(ast.walk(tree)) for tree in trees]
    everywhere = assignments(node for tree in trees for node in tree.body)
    codes = set()
    for nodes in modules:
        names = everywhere | assignments(nodes)
        for expression in code_expressions(nodes):
            codes.update(values_of(expression, names))
    return codes


def assignments(nodes):
    found = {}
    for node in nodes:
        if isinstance(node, ast.Assign | ast.AnnAssign) and node.value:
            target = node.targets[0] if isinstance(node, ast.Assign) else node.target
            if isinstance(target, ast.Name):
                found.setdefault(target.id, []).append(node.value)
    return found


def code_expressions(nodes):
    for node in nodes:
        match node:
            case ast.Call(func=ast.Name(id="_lines"), args=[code, _, _, _]):  # cli/common/exits.py
                yield code
            case ast.Call(func=ast.Name(id=name) | ast.Attribute(attr=name)):
                if name.endswith(("Error", "__init__", "ChangeFinding", "needs_recompute")):
                    yield from (one.value for one in node.keywords if one.arg == "code")
            case ast.FunctionDef(args=arguments):
                pairs = zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True)
                yield from (value for one, value in pairs if one.arg == "code" and value)
            case ast.AnnAssign(target=ast.Name(id="_CODES"), value=ast.Dict(values=codes)):
                yield from codes  # client/errors.py: our names for librdkafka's errors
            case ast.AnnAssign(target=ast.Name(id="_HINTS"), value=ast.Dict(keys=codes)):
                yield from codes  # and those of Kafka that it has a hint for


def values_of(node, names):
    match node:
        case ast.Constant(value=str(code)) if CODE.fullmatch(code):
            return [code]
        case ast.JoinedStr(values=[ast.Constant(value="HTTP_"), _]):
            return [error_catalogue.HTTP_CODE]
        case ast.Name(id=name) if name in names:
            parts = names[name]
        case ast.IfExp():
            parts = [node.body, node.orelse]
        case ast.BoolOp():
            parts = node.values
        case _:
            assert ast.unparse(node) in PASSED_ON, f"spell out code={ast.unparse(node)}"
            parts = []
    return [code for part in parts for code in values_of(part, names)]


@pytest.fixture(scope="module")
def raised():
    paths = Path(flowlog.__file__).parent.rglob("*.py")
    return raised_codes(path.read_text(encoding="utf-8") for path in paths)


def test_every_code_in_the_source_has_an_entry(raised):
    assert raised - set(error_catalogue.entries()) == set(), "add them to codes.toml"


def test_every_entry_has_a_code_in_the_source_or_in_kafka(raised):
    for code, entry in error_catalogue.entries().items():
        if entry.section == error_catalogue.KAFKA_SECTION:
            assert is_kafka_code(code), code
        else:
            assert code in raised, f"nothing raises {code}"


def test_no_code_is_explained_twice():
    text = Path(error_catalogue.__file__).with_name("codes.toml").read_text(encoding="utf-8")
    assert len(re.findall(r"(?m)^\[", text)) == len(error_catalogue.entries())


def test_codes_are_found_behind_names_conditions_and_defaults():
    constants = 'SHARED: Final = "IMPORTED"\n'
    module = """
def make(*, code="DEFAULT"): ...
def fail(x):
    chosen = "FIRST" if x else "SECOND"
    raise StateError("", code=chosen or SHARED)
"""
    assert raised_codes([constants, module]) == {"DEFAULT", "FIRST", "SECOND", "IMPORTED"}


def test_a_computed_code_is_refused():
    with pytest.raises(AssertionError, match="spell out"):
        raised_codes(['raise StateError("", code=f"{what}_INVALID")'])
