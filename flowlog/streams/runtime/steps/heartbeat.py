"""Lets a worker stay in its consumer group during a long batch, or end that batch early.

It gives the worker a callback between two calls of the app's functions. It is not Kafka's group
heartbeat, which the client sends by itself.

Batch sizing (`Pace`) cannot keep every batch short. One record may close any number of windows,
fire as many timers or make as many results, each for a slow step. So every loop that calls the
app's functions has this line, which costs a few nanoseconds:

    if heartbeat.is_due: heartbeat.beat()
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from typing import Any

from flowlog.streams.serdes.dataclass_json import is_native
from flowlog.streams.serdes.serde import Serde


class StepHeartbeat:
    """A flag that asks the task thread to call back. The tasks of one worker share it."""

    __slots__ = ("is_due", "on_beat")

    def __init__(self) -> None:
        self.is_due = False
        """Set by another thread."""
        self.on_beat: Callable[[], None] = lambda: None
        """Ends the batch by raising a `BaseException`, to which no `on_error=` applies."""

    def beat(self) -> None:
        """Clear the flag and call `on_beat`, in the task thread."""
        self.is_due = False
        self.on_beat()

    def before(self, function: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
        """Wrap the function of a fold or a join: see `operators.fold.inlined`."""

        def call(first: Any, second: Any) -> Any:
            if self.is_due:
                self.beat()
            return function(first, second)

        vars(call)["inlined"] = function, self
        return call

    def before_each[T](self, results: Iterable[T]) -> Iterator[T]:
        """Pass on what a generator yields."""
        for result in results:
            if self.is_due:
                self.beat()
            yield result

    def before_serde[T](self, serde: Serde[T]) -> Serde[T]:
        """Wrap a store's JSON serde: its type may have slow validators or serializers."""
        if serde.format != "json" or is_native(serde.encode):
            return serde
        return replace(
            serde, encode=self._before_one(serde.encode), decode=self._before_one(serde.decode)
        )

    def _before_one(self, function: Callable[[Any], Any]) -> Callable[[Any], Any]:
        def call(argument: Any) -> Any:
            if self.is_due:
                self.beat()
            return function(argument)

        return call
