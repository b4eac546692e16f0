"""Stages the sinks' output, unseen until published, for `flowlog run` and `flowlog dev`.

Publishing replaces the earlier rows, so a failure leaves the last results.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from flowlog.streams.connectors.clearing import (
    AskingStagedOutput,
    ClearableSink,
    Losses,
    StagedOutput,
)
from flowlog.streams.connectors.protocols import Sink, SinkInfo, SinkRun, SinkWriter
from flowlog.streams.control.commands.recompute.recompute_plan import added_rows
from flowlog.streams.control.resources.connector_runs import outside_errors, outside_run
from flowlog.streams.ports import Admin
from flowlog.streams.topology.graph.connectors import DeclaredSink

from .whole_input import whole_input_run


@dataclass(frozen=True, slots=True)
class _StagingSink:
    """A sink that writes to a staged output, under a given id."""

    info: SinkInfo
    staged_output: StagedOutput
    id: str

    def open(self, run: SinkRun) -> AbstractContextManager[SinkWriter]:
        return self.staged_output.open(replace(run, id=self.id))


class StagedOutputs:
    """What one worker's sinks have staged, until it is published.

    `close` discards what is not published.
    """

    def __init__(
        self,
        admin: Admin,
        sinks: Sequence[DeclaredSink],
        confirm: Callable[[Sequence[str]], None],
        *,
        is_whole: bool,
    ) -> None:
        """`confirm` raises unless the user agrees. Each of its risks follows "Replacing the rows would"."""
        self._admin = admin
        self._sinks = sinks
        self._is_whole = is_whole
        self._confirm = confirm
        self._agreed = set[str]()
        self._stack = ExitStack()
        self._begun: list[tuple[DeclaredSink, StagedOutput]] = []

    def begin(self, replaced_ids: Mapping[str, Collection[str]]) -> dict[str, Sink]:
        """Return what the sinks are to write to. `replaced_ids`: by sink; see `ClearableSink.stage_output`."""
        staging_sinks = dict[str, Sink]()
        shared = dict[Any, Any]()
        for declared in self._sinks:
            if isinstance(declared.sink, ClearableSink):
                run = replace(outside_run(self._admin, declared)[1], counts_rows=True)
                run = replace(run, id=whole_input_run(declared).id) if self._is_whole else run
                with outside_errors(declared):
                    begin = declared.sink.stage_output(run, replaced_ids.get(declared.name), shared)
                    staged_output = self._stack.enter_context(begin)
                if isinstance(staged_output, AskingStagedOutput):
                    staged_output.ask_with(partial(self._ask_about, declared))
                self._begun.append((declared, staged_output))
                staging_sinks[declared.name] = _StagingSink(declared.info, staged_output, run.id)
        return staging_sinks

    def publish(self) -> None:
        """Publish all staged outputs. If the user does not agree to what one destroys, none is published."""
        risks = []
        for sink, staged_output in self._begun:
            if isinstance(staged_output, AskingStagedOutput):
                with outside_errors(sink):
                    risks += _risks_of(sink, staged_output.finish())
        self._ask(risks)
        for sink, staged_output in self._begun:
            with outside_errors(sink):
                staged_output.publish()

    def close(self) -> None:
        self._stack.close()

    def _ask_about(self, sink: DeclaredSink, losses: Losses) -> None:
        self._ask(_risks_of(sink, losses))

    def _ask(self, risks: Sequence[str]) -> None:
        if new_risks := [risk for risk in dict.fromkeys(risks) if risk not in self._agreed]:
            self._confirm(new_risks)
            self._agreed.update(new_risks)


def _risks_of(sink: DeclaredSink, losses: Losses) -> list[str]:
    added = [added_rows(sink, losses.added_count)] if losses.added_count else []
    return [*added, *losses.risks]
