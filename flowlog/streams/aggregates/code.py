"""Generates the functions of an `fl.agg` from the lines of its state's parts.

One function serves all columns, so that a record costs one call, and another adds all records of a
key in a batch. The source text is our own template; the only user input in it is field names.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from flowlog.streams.serdes.exact import atoms_of, proof_for

from .inputs import Input, Inputs
from .state import StateBuilder, stored_type


def generate(inputs: Inputs, state: StateBuilder, result: str) -> dict[str, Callable[..., Any]]:
    """The functions by name. `result` is the expression of the result from the state `s`."""
    return _Writer(inputs, state).functions(result)


def storable_classes(values: Input) -> frozenset[type] | None:
    """The classes of the values that can be stored without a check."""
    return atoms_of(int | float | str | bool if values.type is Any else stored_type(values.type))


class _Writer:
    """The code generator for one aggregation."""

    def __init__(self, inputs: Inputs, state: StateBuilder) -> None:
        self._inputs = list(inputs.distinct.values())
        self._state = state
        self._fields = list(state.fields.values())
        self._constants = dict(state.constants)
        for of, values in inputs.distinct.items():
            if not isinstance(of, str):
                self._constants[f"read_{values.variable}"] = of

    def functions(self, result: str) -> dict[str, Callable[..., Any]]:
        checked_lines = self._update_lines("compute", "store", check=self._check_line())
        body = [
            *_function("update(s, v, t=0)", self._update_lines("compute", "store"), "s"),
            *_function("subtract(s, v)", self._update_lines("undo_compute", "undo_store"), "s"),
            *_function("update_group(s, group)", self._group_lines(), "s"),
            *_function("merge(a, b)", self._merge_lines(), "a"),
            *_function("result(s)", [], result),
            *_function(
                "checked(init, check)", _function("call(s, v, t=0)", checked_lines, "s"), "call"
            ),
        ]
        source = "\n".join(_function(f"make({', '.join(self._constants)})", body, "locals()"))
        namespace: dict[str, Any] = {}
        exec(compile(source, "<flowlog agg>", "exec"), namespace)
        functions: dict[str, Callable[..., Any]] = namespace["make"](**self._constants)
        return functions

    def _check_line(self) -> str:
        """The line of code that checks whether a record's values can be stored.

        It tries a state of this record alone, unless the values that it keeps have their declared
        types.
        """
        tests = ["True"]
        for values in self._inputs:
            if not any(part.checks_values for part in self._state.parts_of(values)):
                continue
            variable = values.variable
            if classes := storable_classes(values):
                self._constants[f"fits_{variable}"] = classes
                fits = f"type({variable}) in fits_{variable}"
            else:
                self._constants[f"fits_{variable}"] = proof_for(values.type)
                fits = f"fits_{variable}({variable})"
            tests.append(f"({fits} or {variable} is None)")
        return f"if not ({' and '.join(tests)}): check(update(init(), v))"

    def _update_lines(self, *steps: str, check: str = "") -> Iterator[str]:
        """The body of an update: first all that may raise, then all that changes the state."""
        for values in self._inputs:
            yield f"{values.variable} = {values.code}"
        yield check
        for step in steps:
            for field in self._fields:
                lines = (
                    getattr(field.part, step).format(p=field.name, x=field.variable).splitlines()
                )
                if lines and field.variable:
                    yield f"if {field.variable} is not None:"
                    lines = _indented(lines)
                yield from lines

    def _group_lines(self) -> Iterator[str]:
        """Like `_update_lines`, for a group with the columns of `GroupFold.columns`."""
        names = ["_", "_", "_", "size"]
        for values in self._inputs:
            names.append(f"{values.variable}s")
            if any(part.needs_records for part in self._state.parts_of(values)):
                names.append(f"{values.variable}_records")
        yield f"{', '.join(names)} = group"
        steps = [(field, field.part.group_compute) for field in self._fields]
        steps += [(field, field.part.group_store or field.part.store) for field in self._fields]
        for field, code in steps:
            if code:
                variable = field.variable
                count = f"len({variable}s)" if variable else "size"
                yield f"if {variable}s:" if variable else "if size:"
                yield from _indented(code.format(p=field.name, x=variable, n=count).splitlines())

    def _merge_lines(self) -> Iterator[str]:
        for field in self._fields:
            yield from field.part.merge.format(p=field.name).splitlines()


def _function(head: str, body: Iterable[str], result: str) -> list[str]:
    return [f"def {head}:", *_indented([*body, f"return {result}"])]


def _indented(lines: Iterable[str]) -> list[str]:
    return [f"    {line}" for line in lines]
