"""Builds and compiles the Python source of an operator chain: one function that runs several app steps.

`fuse.py` decides what the lines say. The source defines a factory, `make`, which takes the objects
that the lines use and returns the function.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final

from flowlog.streams.serdes.serde import Serde
from flowlog.streams.topology.graph.nodes import (
    GlobalTableNode,
    Node,
    StoreNode,
)
from flowlog.streams.topology.graph.topics import Topic
from flowlog.streams.topology.operator_chain import (
    STEP_NAMES,
    InputNames,
    OperatorChain,
    filename_of,
)

from .deep_blocks import with_deep_blocks_moved

_ALWAYS: Final = (
    "fail",
    "dropped",
    "keyless",
    "leads",
    "missed_row",
    "moved",
    "newer_row",
    "own_clock",
    "heartbeat",
    "set_aside",
    "time_in",
    "version",
)


@dataclass(frozen=True, slots=True)
class Cursor:
    """The names of the variables that hold the record at a place in the code.

    value is None where it is not decoded; raw is None where the bytes are not at hand.
    may_delete: the value may be `Tombstone`, which only sinks and steps that take deletes get.
    is_shared: a later branch or a table also has the value, so it must not be changed.
    is_ahead: the variable that says whether the time is too far ahead; None where it cannot be.
    """

    value: str | None
    raw: str | None
    serde: Serde[Any] | None
    key: str
    key_serde: Serde[Any] | None
    time: str
    headers: str
    message: str
    may_delete: bool = False
    is_shared: bool = False
    is_ahead: str | None = None


class CodeWriter:
    """A collector of a chain's source lines, the step of each, and its factory's parameters."""

    def __init__(self, name: str, constants: Mapping[str, Any]) -> None:
        self._name = name
        self._lines: list[str] = []
        self._steps: list[Node | None] = []
        self._indent = 0
        self._step: Node | None = None
        self._inputs: list[InputNames | None] = []
        self._input: InputNames | None = None
        self._serial = 0
        self._constants = dict(constants)
        self._functions: dict[str, Node] = {}
        self._changers: dict[str, Node] = {}
        self._sinks: dict[str, Topic[Any, Any]] = {}
        self._stages: dict[str, tuple[Node, int]] = {}
        self._lookups: dict[str, StoreNode | GlobalTableNode] = {}
        self._clocks: dict[str, Topic[Any, Any]] = {}
        self._contexts: dict[str, tuple[Node, Serde[Any]]] = {}
        self._aheads: dict[str, str | None] = {}
        self._units: dict[str, Node] = {}
        self._step_times: dict[str, Node] = {}
        self._counts: dict[str, Node] = {}
        self._outcomes: dict[str, str] = {}
        """By the local variable that counts, the expression that it is added to."""

    def _loop(self, line: str) -> None:
        """Open a loop that may run for long; see `StepHeartbeat`."""
        self._open(line)
        self._line("if heartbeat.is_due: heartbeat.beat()")

    def _end_of_record(self, fail: str) -> None:
        self._indent = 3
        self._close()
        self._open("except Exception as error:")
        self._line(fail)
        self._indent = 1

    @contextmanager
    def _on_exception(self, handler: str | None) -> Iterator[None]:
        """Put the lines written meanwhile in a `try`, if there is a handler."""
        outside = self._indent
        if handler:
            self._open("try:")
        yield
        self._indent = outside
        if handler:
            self._line(f"except Exception as error: {handler}")

    def _open(self, line: str) -> None:
        self._line(line)
        self._indent += 1

    def _close(self) -> None:
        self._indent -= 1

    def _line(self, line: str) -> None:
        self._lines.append("    " * (self._indent + 1) + line)
        self._steps.append(self._step)
        self._inputs.append(self._input)

    def _name_for(self, what: str) -> str:
        self._serial += 1
        return f"{what}_{self._serial}"

    def _constant(self, what: str, value: Any) -> str:
        name = self._name_for(what)
        self._constants[name] = value
        return name

    def _function_of(self, node: Node, function: Any, what: str = "function") -> str:
        name = self._constant(what, function)
        self._functions[name] = node
        return name

    def _append_to(self, topic: Topic[Any, Any]) -> str:
        name = self._name_for("write")
        self._sinks[name] = topic
        return name

    def _stage(self, node: Node, side: int = 0) -> str:
        name = self._name_for("gather")
        self._stages[name] = node, side
        return name

    def _lookup_in(self, table: StoreNode | GlobalTableNode) -> str:
        name = self._name_for("lookup")
        self._lookups[name] = table
        return name

    def _ahead_check(self, owner: str | None) -> str:
        name = self._name_for("ahead")
        self._aheads[name] = owner
        return name

    def _unit_check(self, node: Node) -> str:
        name = self._name_for("unit")
        self._units[name] = node
        return name

    def _step_time(self, node: Node) -> str:
        name = self._name_for("step_time")
        self._step_times[name] = node
        return name

    def _clock_of(self, topic: Topic[Any, Any]) -> str:
        """The variable with the greatest timestamp that was sent to a topic."""
        for clock, known in self._clocks.items():
            if known is topic:
                return f"sent_{clock}"
        clock = self._name_for("clock")
        self._clocks[clock] = topic
        return f"sent_{clock}"

    def _count(self, node: Node, outcome: str = "records") -> str:
        """Count a record in a local variable, which costs far less than a call. Returns its name."""
        counts = next((name for name, known in self._counts.items() if known is node), None)
        counts = counts or self._name_for("counts")
        self._counts[counts] = node
        local = f"{'in' if outcome == 'records' else outcome}_{counts}"
        self._outcomes[local] = f"{counts}[{outcome!r}]"
        self._line(f"{local} += 1")
        return local

    def _end_of_run(self) -> None:
        """Write the `return`, and the lines that set up clocks and counts and store them back."""
        for clock in self._clocks:
            self._first_line(f"sent_{clock} = {clock}.time_ms")
            self._line(f"{clock}.time_ms = sent_{clock}")
        for local, total in self._outcomes.items():
            self._first_line(f"{local} = 0")
            self._line(f"if {local}: {total} += {local}")
        self._line("return stream_time")

    def _first_line(self, line: str) -> None:
        self._lines.insert(1, f"        {line}")
        self._steps.insert(1, None)
        self._inputs.insert(1, None)

    def _drop_unused(self, *names: str) -> None:
        """Take out the assignments of variables that no other line reads."""
        for name in names:
            word = re.compile(rf"\b{name}\b")
            if sum(bool(word.search(line)) for line in self._lines) == 1:
                index = next(number for number, line in enumerate(self._lines) if word.search(line))
                if self._lines[index].strip().startswith(f"{name} = "):
                    del self._lines[index], self._steps[index], self._inputs[index]

    def _finish(self) -> OperatorChain:
        self._drop_unused("headers", "key")
        try:
            return self._compiled()
        except SyntaxError, RecursionError, MemoryError:  # Python's ways to refuse deep blocks.
            moved = with_deep_blocks_moved(self._lines)
        self._lines = [line.text for line in moved]
        self._steps = [self._steps[line.origin] for line in moved]
        self._inputs = [self._inputs[line.origin] for line in moved]
        return self._compiled()

    def _compiled(self) -> OperatorChain:
        parameters = (
            *_ALWAYS,
            *self._constants,
            *self._sinks,
            *self._stages,
            *self._lookups,
            *self._clocks,
            *self._contexts,
            *self._aheads,
            *self._units,
            *self._step_times,
            *self._counts,
        )
        head = f"def make({', '.join(parameters)}):"
        lines = [head, *self._lines, "    return run"]
        source = "\n".join(lines) + "\n"
        step_lines = (None, *self._steps, None)
        return OperatorChain(
            name=self._name,
            source=source,
            make=_Make(source, self._name, tuple(map(_shown_name, step_lines))),
            parameters=parameters,
            constants=self._constants,
            functions=self._functions,
            changers=self._changers,
            sinks=self._sinks,
            stages=self._stages,
            lookups=self._lookups,
            clocks=self._clocks,
            contexts=self._contexts,
            aheads=self._aheads,
            units=self._units,
            step_times=self._step_times,
            counts=self._counts,
            step_lines=step_lines,
            input_lines=(None, *self._inputs, None),
        )


def _shown_name(step: Node | None) -> str | None:
    """The name that users see for a step.

    Users know neither sinks nor the sides of a join as steps.
    """
    if step is None:
        return None
    if step.written_topic:
        return step.parents[0].name
    return step.children[0].name if step.is_side else step.name


class _Make:
    """The generated function `make`, compiled from its source.

    It is pickled as its source: cloudpickle would drop the file name, by which a failure finds its
    step.
    """

    def __init__(self, source: str, name: str, step_names: Sequence[str | None]) -> None:
        self._arguments = source, name, step_names
        self._namespace: dict[str, Any] = {STEP_NAMES: step_names}
        exec(compile(source, filename_of(name), "exec"), self._namespace)

    def __call__(self, *arguments: Any) -> Any:
        return self._namespace["make"](*arguments)

    def __reduce__(self) -> tuple[Any, ...]:
        return _Make, self._arguments
