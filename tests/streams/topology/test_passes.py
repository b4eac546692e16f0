"""The two rules of the compiler: one list has its passes, and they ask a step for facts."""

import ast
import inspect
import pkgutil
from importlib import import_module
from pathlib import Path

from flowlog.streams.topology import compile, passes

FOLDER = Path(compile.__file__).parent
KNOW_CLASSES = FOLDER / "graph" / "nodes", FOLDER / "code" / "fuse.py"


def test_each_pass_is_in_the_list_once_and_says_what_it_does():
    modules = [
        import_module(f"{passes.__name__}.{x.name}") for x in pkgutil.iter_modules(passes.__path__)
    ]
    found = {
        function
        for module in modules
        for name, function in inspect.getmembers(module, inspect.isfunction)
        if name[0] != "_" and function.__annotations__ == {"app": "Compilation", "return": "None"}
    }
    assert found == set(compile.PASSES)
    assert len(found) == len(compile.PASSES)
    assert [one.__name__ for one in found if not one.__doc__] == []


def class_tests(source):
    """The lines that decide by the class of a step. An `assert` only tells the type checker."""
    tree = ast.parse(source)
    asserted = {x for one in ast.walk(tree) if isinstance(one, ast.Assert) for x in ast.walk(one)}
    for node in (one for one in ast.walk(tree) if one not in asserted):
        match node:
            case ast.Call(ast.Name("isinstance"), [_, classes]) | ast.MatchClass(classes):
                names = [one.id for one in ast.walk(classes) if isinstance(one, ast.Name)]
                if any(name.endswith("Node") and name != "Node" for name in names):
                    yield node.lineno


def test_only_the_steps_and_the_code_generator_ask_for_the_class_of_a_step():
    paths = [x for x in FOLDER.rglob("*.py") if not any(map(x.is_relative_to, KNOW_CLASSES))]
    assert len(paths) > 40
    assert [f"{x.name}:{line}" for x in paths for line in class_tests(x.read_text())] == []
    assert list(class_tests(KNOW_CLASSES[1].read_text())), "such lines are found where they exist"
