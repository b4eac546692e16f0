"""Finds the topics that a function writes with `ctx.send` and `ctx.execute`, by reading its source.

`flowlog topology` shows them, `app.caught_up` follows them, and a dead letter notes whether its
step may send commands. The same reading finds out whether a function checks `ctx.is_replaying`.
"""

from __future__ import annotations

import ast
import inspect
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from types import FunctionType
from typing import Any, Final

from flowlog.streams.functions.signatures import signature_of

from .topics import Topic

_REPLAY_CHECK: Final = "ctx.is_replaying?"
"""Stands among the topics, none of which can have this name, for a use of that attribute."""


def sent_topics(function: Callable[..., Any]) -> Iterator[str | None]:
    """The names of the topics; None for each that only the running function knows."""
    return (use for use in _uses_of_context(function) if use != _REPLAY_CHECK)


def checks_for_replay(function: Callable[..., Any]) -> bool:
    """Whether it reads `ctx.is_replaying`. If that is unknown, `sent_topics` has a None."""
    return _REPLAY_CHECK in _uses_of_context(function)


def _uses_of_context(function: Callable[..., Any]) -> Iterator[str | None]:
    parameters = signature_of(function).parameters.values()
    contexts = [parameter.name for parameter in parameters if "Ctx" in str(parameter.annotation)]
    return _sent_by(function, contexts[0], ()) if contexts else iter([None])


def _sent_by(function: Any, context: str, callers: Collection[Any]) -> Iterator[str | None]:
    """The topics that a function sends to.

    `context` is the parameter that gets the `fl.Ctx`. Functions that it is passed to count too.
    """
    if function in callers:
        return
    try:
        body = _Body(inspect.unwrap(function))
    except OSError, TypeError, SyntaxError:  # It has no source.
        yield None
        return
    parents = {child: node for node in body.nodes for child in ast.iter_child_nodes(node)}
    uses = [node for node in body.nodes if isinstance(node, ast.Name) and node.id == context]
    for use in sorted(uses, key=lambda use: (use.lineno, use.col_offset)):
        parent = parents[use]
        call = parents[parent] if isinstance(parent, ast.Attribute | ast.keyword) else parent
        if isinstance(parent, ast.Attribute) and parent.attr not in ("send", "execute"):
            if parent.attr == "is_replaying":
                yield _REPLAY_CHECK
            continue
        if not isinstance(call, ast.Call):
            yield None
        elif call.func is parent:
            named = (
                keyword.value for keyword in call.keywords if keyword.arg in ("topic", "aggregate")
            )
            for target in body.values(next(named, call.args[0] if call.args else call)):
                topic = inspect.getattr_static(target, "commands", target)  # of an aggregate
                name = topic.name if isinstance(topic, Topic) else topic
                yield name if isinstance(name, str) else None
        else:
            for helper in body.values(call.func):
                name = _parameter_for(use, call, helper)
                yield from _sent_by(helper, name, (*callers, function)) if name else [None]


def _parameter_for(argument: ast.expr, call: ast.Call, function: Any) -> str | None:
    if not isinstance(function, FunctionType):
        return None
    names = zip(signature_of(function).parameters, call.args, strict=False)
    given = [*names, *((keyword.arg, keyword.value) for keyword in call.keywords)]
    return next((name for name, value in given if value is argument), None)


class _Body:
    """The source of a function, and the variables that it can see."""

    def __init__(self, function: Any) -> None:
        source = inspect.getsource(function)
        self.nodes = list(
            ast.walk(ast.parse("if 1:\n" + source if source[0].isspace() else source))
        )
        code = function.__code__
        self._locals = {*code.co_varnames, *code.co_cellvars}
        self._outer = dict(function.__globals__)
        for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
            with suppress(ValueError):  # An empty cell.
                self._outer[name] = cell.cell_contents

    def values(self, node: ast.AST) -> list[Any]:
        """What an expression may give; None stands for anything. It runs none of the app's code."""
        match node:
            case ast.Constant(value):
                return [value]
            case ast.Name(name) if name not in self._locals:
                return [self._outer.get(name)]
            case ast.IfExp(_, first, second):
                return self.values(first) + self.values(second)
            case ast.Attribute(owner, name):
                return [
                    inspect.getattr_static(instance, name, None) for instance in self.values(owner)
                ]
            case ast.Subscript(owner, index):
                return [
                    element
                    for container in self.values(owner)
                    for element in _items(container, index)
                ]
        return [None]


def _items(container: Any, index: ast.expr) -> list[Any]:
    if type(container) not in (dict, list, tuple):
        return [None]
    items = container if type(container) is dict else dict(enumerate(container))
    return (
        [items.get(index.value)] if isinstance(index, ast.Constant) else [*items.values()] or [None]
    )
