"""Stages sink output in drafts, unseen until published, for `flowlog run` and `flowlog dev`.

Publishing replaces the earlier rows, so a failure leaves the last results.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from dataclasses import dataclass, replace
from typing import Any

from flowlog.streams.connectors.clearing import ClearableSink, Draft
from flowlog.streams.connectors.protocols import Sink, SinkInfo, SinkRun, SinkWriter
from flowlog.streams.control.resources.connector_runs import outside_errors, outside_run
from flowlog.streams.ports import Admin
from flowlog.streams.topology.graph.connectors import DeclaredSink

from .whole_input import whole_input_run


@dataclass(frozen=True, slots=True)
class _DraftSink:
    """A sink that writes to a draft, under a given id."""

    info: SinkInfo
    draft: Draft
    id: str

    def open(self, run: SinkRun) -> AbstractContextManager[SinkWriter]:
        return self.draft.open(replace(run, id=self.id))


class Drafts:
    """The drafts of one worker's sinks. `close` discards what is not published."""

    def __init__(self, admin: Admin, sinks: Sequence[DeclaredSink], *, is_whole: bool) -> None:
        self._admin, self._sinks, self._is_whole = admin, sinks, is_whole
        self._stack = ExitStack()
        self._begun: list[tuple[DeclaredSink, Draft]] = []

    def begin(self, replaced_ids: Mapping[str, Collection[str]]) -> dict[str, Sink]:
        """Return what the sinks are to write to. `replaced_ids`: by sink; see `ClearableSink.draft`."""
        draft_sinks, shared = dict[str, Sink](), dict[Any, Any]()
        for declared in self._sinks:
            if isinstance(declared.sink, ClearableSink):
                run = replace(outside_run(self._admin, declared)[1], counts_rows=True)
                run = replace(run, id=whole_input_run(declared).id) if self._is_whole else run
                with outside_errors(declared):
                    begin = declared.sink.draft(run, replaced_ids.get(declared.name), shared)
                    draft = self._stack.enter_context(begin)
                self._begun.append((declared, draft))
                draft_sinks[declared.name] = _DraftSink(declared.info, draft, run.id)
        return draft_sinks

    def publish(self) -> None:
        for sink, draft in self._begun:
            with outside_errors(sink):
                draft.publish()

    def close(self) -> None:
        self._stack.close()
