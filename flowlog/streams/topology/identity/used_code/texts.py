"""Turns code into a text that differs only if the code may do something else.

The text has no comments, docstrings, annotations, formatting or names of local variables. Apps store
checksums of it, so a change here would make their tables stale.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from types import FunctionType
from typing import Final
from zlib import crc32

from flowlog.streams.topology.identity.checksums import code_text

from .module_source import FunctionSyntax, defaults_of, parameters_of, source_of

WITHOUT_SOURCE: Final = "\0"
"""Marks a text that was made from bytecode or objects, and so is only comparable on the same Python."""
_WITHOUT_EFFECT: Final = {
    "annotation",
    "ctx",
    "kind",
    "returns",
    "simple",
    "type_comment",
    "type_params",
}


def function_text(function: FunctionType) -> str:
    """The text of a function's syntax, or of its bytecode if the source is not at hand."""
    with suppress(RecursionError):  # As for hundreds of `elif`.
        if syntax := source_of(function.__globals__).function_of(function.__code__):
            return definition_text(syntax)
    return WITHOUT_SOURCE + code_text(function.__code__)


@lru_cache(maxsize=4096)
def definition_text(function: FunctionSyntax) -> str:
    """The text of a function's parameters and body, without its name and decorators."""
    body = function.body if isinstance(function.body, list) else [ast.Return(function.body)]
    nodes = [node for statement in body for node in ast.walk(statement)]
    shared = {
        name for node in nodes if isinstance(node, ast.Global | ast.Nonlocal) for name in node.names
    }
    names = [parameter.arg for parameter in parameters_of(function)]
    names += (
        node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)
    )
    local = (name for name in dict.fromkeys(names) if name not in shared)
    numbers = {name: str(number) for number, name in enumerate(local)}
    # A default is no part of the body, so its names are those of the scope around the function.
    return syntax_text(defaults_of(function)) + syntax_text(body, numbers)


def syntax_text(syntax: object, renamed: Mapping[str, str] = {}) -> str:
    """The text of a node of a syntax tree, or of a sequence of them."""
    match syntax:
        case ast.Name():
            return renamed.get(syntax.id, syntax.id)
        case ast.Constant():
            return repr(syntax.value)
        case ast.Expr(ast.Constant()) | ast.Pass() | ast.AnnAssign(value=None):
            return ""
        case ast.AnnAssign(value=ast.expr() as value):
            return syntax_text(ast.Assign([syntax.target], value), renamed)
        case ast.JoinedStr():  # Some versions of Python add empty constants.
            texts = (syntax_text(part, renamed) for part in syntax.values)
            return "f" + "".join(text for text in texts if text != "''")
        case ast.AST():
            fields = (
                (name, syntax_text(value, renamed))
                for name, value in ast.iter_fields(syntax)
                if name not in _WITHOUT_EFFECT
            )
            shown = ",".join(f"{name}={text}" for name, text in fields if text)
            return f"{type(syntax).__name__}({shown})"
        case list() | tuple():
            return ";".join(filter(None, (syntax_text(part, renamed) for part in syntax)))
    return "" if syntax is None else repr(syntax)


def checksum_of(text: str) -> str:
    """A text's checksum. That of bytecode begins with the version of Python and a colon."""
    python = f"{sys.hexversion:x}.{sys.flags.optimize}:" if WITHOUT_SOURCE in text else ""
    return f"{python}{crc32(text.encode(errors='backslashreplace')):x}"
