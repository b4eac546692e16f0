"""A node states what the runtime has to know, so that a new kind of step needs no change there."""

import ast
from pathlib import Path

import pytest

import flowlog.streams

PACKAGES = "runtime", "control", "transports", "stored", "queries", "activity"


def class_tests(source):
    """The lines that ask for a node's class, with `isinstance`, `type` or `match`."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case (
                ast.Call(func=ast.Name("isinstance" | "issubclass"), args=[_, classes])
                | ast.Compare(left=ast.Call(func=ast.Name("type")), comparators=[classes])
                | ast.MatchClass(cls=classes)
            ) if "Node" in ast.unparse(classes):
                yield node.lineno


def test_each_way_to_ask_for_a_class_is_counted():
    source = "isinstance(a, int | MapNode)\ntype(a) is MapNode\nmatch a:\n case MapNode(): pass"
    assert sorted(class_tests(source + "\nisinstance(a, int)")) == [1, 2, 4]


@pytest.mark.thorough
def test_the_runtime_asks_for_the_class_of_a_node_at_most_ten_times():
    folders = [Path(flowlog.streams.__file__).with_name(name) for name in PACKAGES]
    assert all(folder.is_dir() for folder in folders)
    paths = [path for folder in folders for path in folder.rglob("*.py")]
    found = [f"{path.name}:{line}" for path in paths for line in class_tests(path.read_text())]
    assert len(found) <= 10, found
