"""An operator chain: consecutive stateless steps of an app, compiled into one generated function.

It runs between two places where rows are buffered, such as an input topic and a table.

A *stage* is a step that buffers rows, such as a table, a join or an async step.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from types import FrameType, TracebackType
from typing import Any, Final, NamedTuple

from flowlog.streams.records import UNSET
from flowlog.streams.serdes.serde import Serde

from .graph.nodes import GlobalTableNode, Node, StoreNode
from .graph.topics import Topic

Run = Callable[..., int]

STEP_NAMES: Final = "__flowlog_steps__"
"""A global of generated code: the name of each line's step, for whoever has only a frame."""
BLOCK_PREFIX: Final = "deep_block_"
"""Begins the names of the functions that `deep_blocks.py` moves out of a chain's own."""


@dataclass(frozen=True, slots=True)
class Gate:
    """A place where records dated too far in the future are kept from time-dependent steps.

    steps: the steps that would get them, up to those that depend on time.
    late_topics: the `late=` topics of those that would get their values unchanged.
    serde: of their values.
    """

    steps: tuple[Node, ...]
    late_topics: tuple[Topic[Any, Any], ...]
    serde: Serde[Any] | None


class Given(NamedTuple):
    """The record that a step was given. `raw` is its encoded value, if that is at hand."""

    key: Any
    value: Any
    time_ms: int
    headers: Any
    raw: bytes | None = None


class InputNames(NamedTuple):
    """The names of the generated code's variables that hold a step's input record.

    `yielded` is UNSET until a generator's first result.
    """

    key: str
    value: str | None
    time: str
    headers: str
    raw: str | None
    yielded: str | None = None


UNREAD: Final = InputNames("key", None, "time", "headers", None)
"""For the lines that read a message, before any step has it."""


@dataclass(frozen=True, slots=True)
class OperatorChain:
    """A chain's generated code, and what a task passes to the factory `make` to get its function.

    parameters: every name that `make` takes.
    constants: functions and encoders.
    functions: the names of those that steps call for a record, with their step.
    changers: the names of those that steps over changing rows call, with their step.
    sinks: names of append functions for rows (key, value, timestamp ms, headers, message) to topics.
    stages: names of append functions for rows to steps that gather them, and to which side of them.
    lookups: names of functions from a key to its value in a table.
    clocks: names of the `SentTime`s of repartition topics.
    contexts: names of `Ctx` objects, with their step and the serde of the keys they show.
    aheads: names of `AheadCheck`s, with the repartition topic or step they are for; None: the input.
    units: names of `UnitCheck`s, with the source or step whose times they check.
    step_times: names of `StepTime`s, with the step that may give records earlier times.
    counts: names of the outcome counts of the steps that have no stage to count their records.
    step_lines: for each line of the source, the step it belongs to.
    input_lines: for each line, where that step's record is; None once the step has had an effect.
    """

    name: str
    source: str
    make: Callable[..., Run]
    parameters: tuple[str, ...]
    constants: Mapping[str, Any]
    functions: Mapping[str, Node]
    changers: Mapping[str, Node]
    sinks: Mapping[str, Topic[Any, Any]]
    stages: Mapping[str, tuple[Node, int]]
    lookups: Mapping[str, StoreNode | GlobalTableNode]
    clocks: Mapping[str, Topic[Any, Any]]
    contexts: Mapping[str, tuple[Node, Serde[Any]]]
    aheads: Mapping[str, str | None]
    units: Mapping[str, Node]
    step_times: Mapping[str, Node]
    counts: Mapping[str, Node]
    step_lines: tuple[Node | None, ...]
    input_lines: tuple[InputNames | None, ...]

    @property
    def filename(self) -> str:
        """The file name that tracebacks show for the generated code."""
        return filename_of(self.name)

    def step_of(self, traceback: TracebackType | None) -> Node | None:
        """The step in whose code an exception was raised."""
        step = None
        while traceback is not None:
            if traceback.tb_frame.f_code.co_filename == self.filename:
                step = self.step_lines[traceback.tb_lineno - 1]
            traceback = traceback.tb_next
        return step

    def given_at(self, traceback: TracebackType, message: Any) -> Given | None:
        """The record of the step that raised; None if it must not get that record again.

        It is read from the frame of the chain's function, so other records cost nothing.
        """
        frame = traceback.tb_frame
        while self._is_deep_block(frame) and frame.f_back is not None:
            frame = frame.f_back
        while traceback.tb_next is not None and self._is_deep_block(traceback.tb_next.tb_frame):
            traceback = traceback.tb_next
        names = self.input_lines[traceback.tb_lineno - 1]
        variables = frame.f_locals
        if names is None or (names.yielded and variables[names.yielded] is not UNSET):
            return None
        if names == UNREAD:
            return Given(message.key(), None, message.timestamp()[1], message.headers())
        return Given(  # The code does not load a key or headers that it does not use.
            variables[names.key] if names.key in variables else message.key(),
            variables.get(names.value or ""),
            variables[names.time],
            variables.get(names.headers, None if message is None else message.headers()),
            variables.get(names.raw or ""),
        )

    def _is_deep_block(self, frame: FrameType) -> bool:
        code = frame.f_code
        return code.co_name.startswith(BLOCK_PREFIX) and code.co_filename == self.filename


def filename_of(name: str) -> str:
    """See `OperatorChain.filename`."""
    return f"<flowlog {name}>"
