"""Measures where a worker's time goes, by looking at the task thread's stack from another thread.

The task thread does nothing for it, and a step shows while its batch is still running. The sampler
has to wait for the interpreter lock, up to 5 ms. So it misses some of the bursts that are shorter.

Two clock reads around each call would cost more than a small step, and timing one record in many
would miss a step that is only slow now and then.
"""

from __future__ import annotations

import random
import sys
import threading
import time
from collections import Counter
from dataclasses import dataclass, field
from types import CodeType, FrameType, FunctionType
from typing import Final

from flowlog.streams.runtime.committer import Committer
from flowlog.streams.runtime.session import Session
from flowlog.streams.runtime.steps.async_stage import AsyncStage
from flowlog.streams.runtime.steps.look_ahead import LookAhead
from flowlog.streams.runtime.steps.stages import OperatorStage
from flowlog.streams.topology.operator_chain import STEP_NAMES
from flowlog.streams.transports.direct.group_input import DirectInput
from flowlog.streams.transports.kafka.group_reader import GroupReader

INTERVAL_S: Final = 0.025, 0.075
"""Random within these bounds, so that it does not keep step with the commits."""
ACTIVITIES: Final = ("steps", "polling", "committing", "other")


def _methods(*classes: type) -> frozenset[CodeType]:
    members = (
        member for kind in classes for name, member in vars(kind).items() if name != "__init__"
    )
    return frozenset(member.__code__ for member in members if isinstance(member, FunctionType))


_STAGES: Final = _methods(OperatorStage, AsyncStage)
_LOOK_AHEAD: Final = _methods(LookAhead)
_POLLS: Final = GroupReader.poll, GroupReader.linger, DirectInput.poll, DirectInput.linger
_OUTSIDE_STEPS: Final = {
    **dict.fromkeys((poll.__code__ for poll in _POLLS), "polling"),
    **dict.fromkeys(_methods(Committer), "committing"),
}


def place_of(frame: FrameType | None) -> tuple[str, str | None]:
    """What a stack is doing, as one of `ACTIVITIES`, and in which step. The innermost counts."""
    while frame is not None:
        if activity := _OUTSIDE_STEPS.get(frame.f_code):
            return activity, None
        if step := _step_of(frame):
            return "steps", step
        frame = frame.f_back
    return "other", None


def _step_of(frame: FrameType) -> str | None:
    """The step that a frame runs, if any.

    The frame may be returning meanwhile, and have no line or variables left.
    """
    names: tuple[str | None, ...] | None = frame.f_globals.get(STEP_NAMES)
    if names is not None:
        return names[(frame.f_lineno or 1) - 1]
    if frame.f_code in _STAGES:
        node = getattr(frame.f_locals.get("self"), "node", None)
    elif frame.f_code in _LOOK_AHEAD:
        node = frame.f_locals.get("node")
    else:
        return None
    return None if node is None else str(node.name)


@dataclass(slots=True)
class Times:
    """The profile so far: seconds by activity and by step; see `WorkerReport` and `StepReport`."""

    thread_s: dict[str, float] = field(default_factory=lambda: dict.fromkeys(ACTIVITIES, 0.0))
    busy_s: dict[str, float] = field(default_factory=dict)
    call_s: dict[str, float] = field(default_factory=dict)
    committed_s: dict[str, float] = field(default_factory=dict)
    _commits: int = 0

    def add(self, frame: FrameType | None, session: Session, elapsed_s: float) -> None:
        """One sample stands for all the time since the last."""
        if (commits := session.tasks.counters.commits) != self._commits:
            self._commits = commits
            self.committed_s = {
                name: self.call_s[name] or busy_s for name, busy_s in self.busy_s.items()
            }
        activity, step = place_of(frame)
        self.thread_s[activity] += elapsed_s
        calls: Counter[str] = Counter()
        for node, count in session.pool.places_in_use():
            calls[node.name] += count
        for name in {*+calls, *filter(None, [step])}:
            self.busy_s[name] = self.busy_s.get(name, 0.0) + elapsed_s
            self.call_s[name] = self.call_s.get(name, 0.0) + calls[name] * elapsed_s


class Sampler:
    """A profiler that samples the thread that creates it, until it is closed."""

    def __init__(self, times: Times, session: Session) -> None:
        self._times = times
        self._session = session
        self._watched = threading.get_ident()
        self._is_closed = threading.Event()
        self._thread = threading.Thread(target=self._run, name="flowlog-sampler", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Stop sampling."""
        self._is_closed.set()
        self._thread.join()

    def _run(self) -> None:
        jitter = random.Random()  # The app may have seeded the shared one.
        last_s = time.monotonic()
        while not self._is_closed.wait(jitter.uniform(*INTERVAL_S)):
            before_s = last_s
            last_s = time.monotonic()
            self._times.add(
                sys._current_frames().get(self._watched), self._session, last_s - before_s
            )
